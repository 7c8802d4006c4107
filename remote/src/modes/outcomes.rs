//! Tracks a partition's appends until a caller knows how they ended, so that `flush` confirms none that
//! failed.

use std::collections::BTreeMap;

use thalweg::{CallerThread, Unreported};
use tokio::sync::watch;

use crate::wal::WalError;

#[derive(Debug, Default)]
struct State {
    next_id: u64,
    /// The appends that are running, and those whose error waits in a `Pending`.
    open: BTreeMap<u64, Option<WalError>>,
    /// The latest error that was dropped unread, and the flushes that have yet to return one.
    dropped: Option<WalError>,
    unreported: Unreported,
}

/// Clones share their state.
#[derive(Clone, Debug, Default)]
pub(super) struct Outcomes(watch::Sender<State>);

/// An entry of [`State::open`].
#[derive(Debug)]
struct Entry {
    outcomes: Outcomes,
    id: u64,
    thread: CallerThread,
}

/// An error on its way to a caller.
#[derive(Debug)]
pub(super) struct Failure {
    error: WalError,
    /// Present if the next flush must return the error unless a caller receives it.
    entry: Option<Entry>,
}

impl Outcomes {
    fn begin(&self, thread: CallerThread) -> Entry {
        let mut id = 0;
        self.0.send_modify(|state| {
            (id, state.next_id) = (state.next_id, state.next_id + 1);
            state.open.insert(id, None);
        });
        Entry { outcomes: self.clone(), id, thread }
    }

    /// Tracks an append from this call on.
    pub(super) fn track<T, F: Future<Output = Result<T, WalError>>>(
        &self,
        append: F,
    ) -> impl Future<Output = Result<T, Failure>> + use<T, F> {
        let entry = self.begin(CallerThread::current());
        async move { append.await.map_err(|error| entry.fail(error)) }
    }

    /// Waits for the appends before this call, and fails if one has failed without a caller knowing.
    pub(super) fn of_earlier(
        &self,
        thread: CallerThread,
    ) -> impl Future<Output = Result<(), Failure>> + use<> {
        let (outcomes, end) = (self.clone(), self.0.borrow().next_id);
        async move {
            let have_ended = |state: &State| state.open.range(..end).all(|(_, error)| error.is_some());
            drop(outcomes.0.subscribe().wait_for(have_ended).await);
            let (mut dropped, mut unread) = (None, None);
            outcomes.0.send_modify(|state| {
                dropped = state.dropped.clone().filter(|_| state.unreported.is_due(thread));
                state.unreported.reported_to(thread);
                unread = state.open.range(..end).find_map(|(_, error)| error.clone());
            });
            match dropped {
                // The result of this flush may be dropped too.
                Some(error) => Err(outcomes.begin(thread).fail(error)),
                None => unread.map_or(Ok(()), |error| Err(error.into())),
            }
        }
    }
}

impl Entry {
    fn fail(self, error: WalError) -> Failure {
        self.outcomes.0.send_modify(|state| _ = state.open.insert(self.id, Some(error.clone())));
        Failure { error, entry: Some(self) }
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        self.outcomes.0.send_modify(|state| {
            if let Some(unread) = state.open.remove(&self.id).flatten() {
                state.dropped = Some(unread);
                state.unreported.add(self.thread);
            }
        });
    }
}

impl Failure {
    /// Hands the error to a caller.
    pub(super) fn receive(self) -> WalError {
        if let Some(entry) = &self.entry {
            entry.outcomes.0.send_modify(|state| _ = state.open.remove(&entry.id));
        }
        self.error
    }
}

impl From<WalError> for Failure {
    fn from(error: WalError) -> Failure {
        Failure { error, entry: None }
    }
}
