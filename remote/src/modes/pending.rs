//! The result of an [`ObjectLog`](super::ObjectLog)'s operation, for async and for blocking programs.

use std::pin::Pin;
use std::task::{Context, Poll};

use thalweg::AppendError;
use thalweg_io::fork::{Origin, ProcessLocal};
use tokio::runtime::Handle;
use tokio::task::JoinHandle;

use crate::modes::outcomes::Failure;
use crate::threads::block_on;
use crate::wal::WalError;

/// A log's runtime, and the process that has its threads.
#[derive(Clone)]
pub(super) struct Spawner {
    pub handle: Handle,
    pub origin: Origin,
}

impl Spawner {
    pub(super) fn new(handle: Handle) -> Spawner {
        Spawner { handle, origin: Origin::current() }
    }
}

/// An operation that has started. Await it in any runtime, or [`wait`](Self::wait) for it. Dropping it only
/// forgets the result.
#[must_use = "the operation has succeeded only when this resolves without an error"]
#[derive(Debug)]
pub struct Pending<T>(Option<ProcessLocal<JoinHandle<Result<T, Failure>>>>);

impl<T: Send + 'static> Pending<T> {
    pub(super) fn spawn(
        on: &Spawner,
        work: impl Future<Output = Result<T, WalError>> + Send + 'static,
    ) -> Self {
        Pending::spawn_tracked(on, async { Ok(work.await?) })
    }

    /// As [`spawn`](Self::spawn), for work whose failure must reach some caller.
    pub(super) fn spawn_tracked(
        on: &Spawner,
        work: impl Future<Output = Result<T, Failure>> + Send + 'static,
    ) -> Self {
        if on.origin.is_inherited() {
            return Pending::forked();
        }
        Pending(Some(ProcessLocal::new(on.handle.spawn(work))))
    }

    /// Fails with [`AppendError::Forked`].
    pub(super) fn forked() -> Self {
        Pending(None)
    }

    /// Blocks until it has ended.
    ///
    /// # Errors
    /// Those of the operation.
    pub fn wait(self) -> Result<T, WalError> {
        block_on(self)
    }
}

impl<T> Future for Pending<T> {
    type Output = Result<T, WalError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let Some(task) = self.0.as_mut().filter(|task| !task.is_inherited()) else {
            return Poll::Ready(Err(WalError::Engine(AppendError::Forked.into())));
        };
        let joined = Pin::new(&mut **task).poll(context);
        joined.map(|joined| joined.map_err(|_| WalError::Closed)?.map_err(Failure::receive))
    }
}
