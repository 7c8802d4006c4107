//! A write in flight.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};

use thalweg::Ticket;
use thalweg::detail::WriteResult;

use crate::Result;
use crate::wait::wait;

/// Resolves when a write is durable, and with it all earlier writes to its groups. It is a future that needs
/// no runtime, and can be waited for. Dropping it does not take the write back.
#[derive(Default)]
#[must_use = "a write is not durable until this resolves"]
pub struct Saving {
    pub(super) tickets: Vec<Ticket<WriteResult>>,
    /// Each group's durable version, and what it is afterwards.
    pub(super) versions: Vec<(Arc<AtomicU64>, u64)>,
}

impl Saving {
    /// Blocks until the write is durable.
    ///
    /// # Errors
    /// [`Error::Engine`](crate::Error::Engine).
    pub fn wait(mut self) -> Result<()> {
        self.tickets.drain(..).try_for_each(|ticket| wait(ticket).map(drop))?;
        self.finish();
        Ok(())
    }

    fn finish(&mut self) {
        for (durable, version) in self.versions.drain(..) {
            durable.fetch_max(version, Ordering::Release);
        }
    }
}

impl Future for Saving {
    type Output = Result<()>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Result<()>> {
        while let Some(ticket) = self.tickets.first_mut() {
            let written = ready!(Pin::new(ticket).poll(context));
            drop(self.tickets.remove(0));
            written?;
        }
        self.finish();
        Poll::Ready(Ok(()))
    }
}
