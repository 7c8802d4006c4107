//! Tells a reader of many partitions which of them an update of the view has changed.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Waker;

use crate::ids::{Offset, PartitionId};
use crate::mailbox::fetch::FetchError;
use crate::manifest::HistoryPoint;
use crate::recovery::live::LiveLog;
use crate::shard::turn::Shard;

/// What a reader needs to know of a partition.
pub(in crate::api) struct Summary {
    pub name: Arc<str>,
    /// The first offset on the disk.
    pub local_start: Offset,
    pub end: Offset,
    pub tombstones_end: Offset,
    pub clean_end: Offset,
    pub is_tiered: bool,
    pub is_compacted: bool,
    /// A point in the shard's history at which the partition had its records before `end`. It is the default
    /// while the view is catching up with the manifest.
    pub point: HistoryPoint,
}

/// What has happened since the reader last asked.
#[derive(Default)]
pub(in crate::api) struct Changes {
    /// The partitions that have changed. A deleted one has no summary, and may have had any name.
    pub partitions: BTreeMap<PartitionId, Option<Summary>>,
    /// Why the last update may have missed changes.
    pub error: Option<FetchError>,
}

/// The changes to the partitions whose names begin with a prefix. The view reports each one before it serves
/// a fetch from the changed state.
pub(in crate::api) struct ChangeFeed {
    prefix: String,
    /// The view follows the writer while there is a waker.
    pending: Mutex<(Changes, Option<Waker>)>,
}

impl ChangeFeed {
    pub(in crate::api) fn new(prefix: &str) -> Arc<ChangeFeed> {
        Arc::new(ChangeFeed { prefix: prefix.to_owned(), pending: Mutex::default() })
    }

    fn lock(&self) -> MutexGuard<'_, (Changes, Option<Waker>)> {
        self.pending.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(in crate::api) fn take(&self) -> Changes {
        std::mem::take(&mut self.lock().0)
    }

    /// Has `waker` called after the next change. Returns whether the view must be told to follow the writer.
    pub(super) fn wait(&self, waker: &Waker) -> bool {
        // Dropping a waker may run any code, so that must wait for the unlock.
        let replaced = self.lock().1.replace(waker.clone());
        replaced.is_none()
    }

    pub(super) fn is_waiting(&self) -> bool {
        self.lock().1.is_some()
    }

    /// Reports the present state of the partitions `ids`.
    pub(super) fn report(
        &self,
        live: &LiveLog,
        shards: &[Shard],
        ids: &[PartitionId],
        error: Option<FetchError>,
    ) {
        let mut pending = self.lock();
        let (changes, waker) = &mut *pending;
        for &id in ids {
            let state = shards[id.0 as usize % shards.len()].core.state();
            let partition = state.partitions.get(id);
            if partition.is_none_or(|it| it.name.starts_with(&self.prefix)) {
                let summary = partition.map(|it| Summary {
                    name: it.name.clone(),
                    local_start: it.log_start,
                    end: it.flushed,
                    tombstones_end: it.tombstones_end,
                    clean_end: it.clean_end(),
                    is_tiered: state.may_be_stored(id, it),
                    is_compacted: it.is_compacted(),
                    point: live.history_point(&state, id, it.flushed).unwrap_or_default(),
                });
                changes.partitions.insert(id, summary);
            }
        }
        changes.error = error;
        let waker = waker.take_if(|_| !changes.partitions.is_empty() || changes.error.is_some());
        drop(pending);
        waker.into_iter().for_each(Waker::wake);
    }
}
