//! The future of a partition's creation.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use crate::api::log::Log;
use crate::api::partition::Partition;
use crate::api::ticket::Ticket;
use crate::ids::PartitionId;
use crate::mailbox::request::ControlError;
use crate::mailbox::slot::block_on;

/// A pending creation of a partition: a future that can also be waited for. Dropping it discards the result,
/// but the partition is still created.
#[must_use = "the partition exists when this resolves"]
pub struct Creating {
    pub(super) log: Log,
    #[allow(clippy::type_complexity)]
    pub(super) started: Option<Result<(Arc<str>, Ticket<Result<PartitionId, ControlError>>), ControlError>>,
}

impl Creating {
    /// Blocks until the creation is durable.
    ///
    /// # Errors
    /// [`ControlError`].
    pub fn wait(self) -> Result<Partition, ControlError> {
        block_on(self)
    }
}

impl Future for Creating {
    type Output = Result<Partition, ControlError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let (name, mut ticket) = match self.started.take().expect("polled until it resolves, and not after") {
            Ok(started) => started,
            Err(error) => return Poll::Ready(Err(error)),
        };
        let Poll::Ready(made) = Pin::new(&mut ticket).poll(context) else {
            self.started = Some(Ok((name, ticket)));
            return Poll::Pending;
        };
        Poll::Ready(made.map(|id| self.log.handle(name, id)))
    }
}
