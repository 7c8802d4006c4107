//! What a shard keeps while it only views files that another process may change.

use rustc_hash::FxHashSet;
use thalweg_io::Nanos;

use crate::ids::{Offset, PartitionId};
use crate::mailbox::Request;
use crate::mailbox::fetch::{FetchError, FetchRequest};
use crate::mailbox::query::QueryRequest;
use crate::state::State;

#[derive(Default)]
pub(crate) struct ViewState {
    /// Fetches whose reads failed. Only a newer manifest shows whether the records are corrupt or moved.
    pub failed: Vec<(FetchRequest, FetchError)>,
    /// Fetches to retry, and when. A task that waited instead could wake up in the middle of an update.
    pub retries: Vec<(Nanos, FetchRequest)>,
    /// From this time on, a lookup waits for a refresh.
    pub stale_at: Nanos,
    /// The lookups that wait for it.
    pub held: Vec<Request>,
    pub is_replaced: bool,
    pub outage: Option<Outage>,
}

impl ViewState {
    /// Whether a fetch has to wait for a refresh.
    pub(crate) fn is_stale_for(&self, fetch: &FetchRequest, now: Nanos) -> bool {
        // A long read would otherwise share the disk with refreshes, and chase the writer.
        !fetch.continues && now >= self.stale_at || fetch.remote.stored_end > Offset(0)
    }

    /// Keeps a request that must not be served from a stale view, and returns any other.
    pub(crate) fn hold_if_stale(&mut self, request: Request, now: Nanos) -> Option<Request> {
        let is_stale = match &request {
            Request::Fetch(fetch) => self.is_stale_for(fetch, now),
            Request::Query(QueryRequest::Describe(..) | QueryRequest::Watermarks(..)) => now >= self.stale_at,
            Request::Query(QueryRequest::Answer(..)) => true,
            _ => false,
        };
        if is_stale {
            self.held.push(request);
            return None;
        }
        Some(request)
    }
}

/// What a shard's readers lack, because the view cannot follow one of the log's shards.
#[derive(PartialEq)]
pub(crate) enum Outage {
    /// It is this shard, which serves nothing.
    Own(FetchError),
    /// These partitions have changed in or after an atomic append that only the other shard can prove
    /// complete. They are served up to there.
    Other(FetchError, FxHashSet<PartitionId>),
}

impl State {
    /// The error with which a view rejects fetches of a partition, if it does.
    pub(crate) fn view_refusal(&self, id: PartitionId) -> Option<FetchError> {
        let view = self.view.as_ref()?;
        if view.is_replaced {
            return Some(FetchError::Replaced);
        }
        if let Some(Outage::Own(error)) = &view.outage {
            return Some(error.clone());
        }
        // Only the writer knows its high watermark.
        self.partitions.get(id)?.replica.as_ref().map(|_| FetchError::Replica(id))
    }

    /// Why a view may not have the end of a partition. A reader that gets there must fail instead of ending.
    pub(crate) fn view_shortfall(&self, id: PartitionId) -> Option<FetchError> {
        match self.view.as_ref()?.outage.as_ref()? {
            Outage::Own(error) => Some(error.clone()),
            Outage::Other(error, partitions) => partitions.contains(&id).then(|| error.clone()),
        }
    }
}
