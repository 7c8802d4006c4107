//! The result of an [`ObjectLog`](super::ObjectLog)'s operation, for async and for blocking programs.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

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
pub struct Pending<T> {
    /// None in a forked child.
    state: Option<ProcessLocal<State<T>>>,
    last_step: Option<LastStep<T>>,
}

type LastStep<T> = Box<dyn FnOnce(&mut T) -> Result<(), WalError> + Send + Sync>;

enum State<T> {
    Running(JoinHandle<Result<T, Failure>>),
    /// None once the caller has the error.
    Refused(Option<Box<Failure>>),
}

impl<T> std::fmt::Debug for Pending<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Pending").finish_non_exhaustive()
    }
}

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
        Pending { state: Some(ProcessLocal::new(State::Running(on.handle.spawn(work)))), last_step: None }
    }

    /// An append that was refused at once. Dropping it is a loss before the next append is made.
    pub(super) fn refused(failure: Failure) -> Self {
        Pending { state: Some(ProcessLocal::new(State::Refused(Some(Box::new(failure))))), last_step: None }
    }

    /// Runs `step` on a successful result when a caller takes it.
    pub(super) fn finish_with(
        self,
        step: impl FnOnce(&mut T) -> Result<(), WalError> + Send + Sync + 'static,
    ) -> Self {
        Pending { last_step: Some(Box::new(step)), ..self }
    }

    /// Fails with [`AppendError::Forked`].
    pub(super) fn forked() -> Self {
        Pending { state: None, last_step: None }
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
        let Some(state) = self.state.as_mut().filter(|state| !state.is_inherited()) else {
            return Poll::Ready(Err(WalError::Engine(AppendError::Forked.into())));
        };
        let result = match &mut **state {
            State::Running(task) => ready!(Pin::new(task).poll(context)).map_err(|_| WalError::Closed)?,
            State::Refused(failure) => Err(*failure.take().expect("it is not polled after it has resolved")),
        };
        let mut value = result.map_err(Failure::receive)?;
        Poll::Ready(self.last_step.take().map_or(Ok(()), |step| step(&mut value)).map(|()| value))
    }
}
