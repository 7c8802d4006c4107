//! The network between a device and its store.

use std::any::Any;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use thalweg_remote::internal::store::{Hook, Request};
use thalweg_remote::store::{Failure, Operation, StoreError, StoreFuture, report_progress};

pub(crate) const URL: &str = "file:///simulated/bucket";
/// A slow link moves this much in a millisecond.
const SLOW_BYTES: usize = 2 << 10;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum State {
    #[default]
    Up,
    Slow,
    Down,
    /// The store no longer accepts the device's key.
    Revoked,
    /// It goes down after this many steps. Each request has two, so the last response may be lost.
    Failing(u32),
}

impl State {
    pub(crate) fn is_reliable(self) -> bool {
        matches!(self, State::Up | State::Slow)
    }
}

#[derive(Default)]
pub(crate) struct Link {
    state: Mutex<State>,
    writes: AtomicU64,
}

impl Link {
    pub(crate) fn set(&self, state: State) {
        *self.state.lock().unwrap() = state;
    }

    /// How many requests have tried to change the store.
    pub(crate) fn writes(&self) -> u64 {
        self.writes.load(Ordering::SeqCst)
    }

    fn step(&self) -> Result<State, Failure> {
        match &mut *self.state.lock().unwrap() {
            State::Down | State::Failing(0) => Err(Failure::Unreachable),
            State::Revoked => Err(Failure::Refused),
            State::Failing(steps) => {
                *steps -= 1;
                Ok(State::Up)
            }
            state => Ok(*state),
        }
    }
}

impl Hook for Link {
    fn url(&self) -> Option<&str> {
        Some(URL)
    }

    fn attests(&self) -> bool {
        true
    }

    async fn handle<T: Any + Send>(
        &self,
        request: Request<'_>,
        send: StoreFuture<'_, T>,
    ) -> Result<T, StoreError> {
        if self.step().map_err(|failure| request.error(failure))? == State::Slow {
            for piece in request.body.iter().flat_map(|body| body.chunks(SLOW_BYTES)) {
                tokio::time::sleep(Duration::from_millis(1)).await;
                report_progress(piece.len() as u64);
            }
        }
        if matches!(request.operation, Operation::Create | Operation::Multipart | Operation::Delete) {
            self.writes.fetch_add(1, Ordering::SeqCst);
        }
        let response = send.await;
        self.step().map_err(|failure| request.error(failure))?;
        response
    }
}
