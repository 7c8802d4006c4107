//! Tracks a partition's appends until a caller knows how they ended, so that `flush` confirms none that
//! failed. The rule and its bookkeeping are the engine's.

use std::collections::BTreeSet;
use std::sync::Arc;

use thalweg::internal::{Cause, Losses, RefusedBy, Unread};
use thalweg::{AppendError, ReplicaError};
use tokio::sync::watch;

use crate::wal::WalError;

impl Cause for WalError {
    type Partition = Arc<str>;

    fn lost(partition: Arc<str>, cause: Arc<WalError>) -> WalError {
        WalError::EarlierAppendLost { partition, cause }
    }

    fn as_lost(&self) -> Option<(&Arc<str>, &Arc<WalError>)> {
        let WalError::EarlierAppendLost { partition, cause } = self else { return None };
        Some((partition, cause))
    }

    fn stale_mark() -> WalError {
        let why = "the mark was not taken since this partition was opened";
        WalError::Invalid(format!("{why}; get a new one from `mark` or `resume`"))
    }
}

/// The appends that have not ended, numbered in the order of their calls.
#[derive(Default)]
struct Running {
    next_id: u64,
    ids: BTreeSet<u64>,
}

/// Clones share their state.
#[derive(Clone)]
pub(super) struct Outcomes {
    pub name: Arc<str>,
    pub losses: Arc<Losses<WalError>>,
    running: watch::Sender<Running>,
}

/// An entry of [`Running::ids`].
struct Entry {
    outcomes: Outcomes,
    id: u64,
}

/// An error on its way to a caller.
pub(super) struct Failure {
    error: WalError,
    /// Present if records are lost unless a caller receives the error.
    unread: Option<Box<Unread<WalError>>>,
}

impl Outcomes {
    pub(super) fn new(name: &str) -> Outcomes {
        Outcomes { name: name.into(), losses: Arc::default(), running: watch::Sender::default() }
    }

    /// Records that an append has failed.
    pub(super) fn refuse(&self, error: WalError) -> Failure {
        let has_records =
            !matches!(error, WalError::Engine(ReplicaError::Append(AppendError::EmptyBatch(_))));
        let refuse = || self.losses.refuse(self.name.clone(), &error, RefusedBy::Caller);
        Failure { unread: has_records.then(refuse).map(Box::new), error }
    }

    /// Tracks an append from this call on.
    pub(super) fn track<T, F: Future<Output = Result<T, WalError>>>(
        &self,
        append: F,
    ) -> impl Future<Output = Result<T, Failure>> + use<T, F> {
        let mut entry = Entry { outcomes: self.clone(), id: 0 };
        self.running.send_modify(|running| {
            (entry.id, running.next_id) = (running.next_id, running.next_id + 1);
            running.ids.insert(entry.id);
        });
        async move {
            let result = append.await.map_err(|error| entry.outcomes.refuse(error));
            // Only now may a flush go on, because it must find the refusal.
            drop(entry);
            result
        }
    }

    /// Waits until the appends before this call have ended.
    pub(super) fn earlier_appends(&self) -> impl Future<Output = ()> + use<> {
        let mut running = self.running.subscribe();
        let end = running.borrow().next_id;
        async move { drop(running.wait_for(|running| running.ids.first().is_none_or(|id| *id >= end)).await) }
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        self.outcomes.running.send_modify(|running| _ = running.ids.remove(&self.id));
    }
}

impl Failure {
    /// Hands the error to a caller.
    pub(super) fn receive(self) -> WalError {
        self.unread.into_iter().for_each(|unread| unread.received());
        self.error
    }
}

impl From<WalError> for Failure {
    fn from(error: WalError) -> Failure {
        Failure { error, unread: None }
    }
}
