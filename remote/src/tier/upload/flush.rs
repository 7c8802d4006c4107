//! Repeats upload rounds until no batch below some offsets is left on disk only.

use std::collections::BTreeMap;

use thalweg::internal::UploadBacklog;
use thalweg::{Offset, PartitionId};

use super::backlog::{has_batch, measure};
use super::round::Round;
use super::task::Uploader;
use crate::tier::error::{TierError, not_uploaded};

impl Uploader {
    /// Uploads the flushed records of `only` one partition, or else all that the store lacks.
    pub(super) async fn flush(&mut self, only: Option<PartitionId>) -> Result<(), TierError> {
        // Fix the end offsets first: under constant ingest the backlog is never empty.
        let untiered = measure(&self.cx.log, &self.cx.shared).await.into_iter().flatten();
        let untiered = untiered.filter(|each| only.is_none_or(|only| only == each.partition));
        let ends = untiered.map(|each| (each.partition, each.to)).collect();
        self.flush_to(ends).await?;
        if only.is_some() {
            return Ok(());
        }
        self.sync_changes().await?;
        // A shard that has ended reports no backlog.
        if self.cx.log.ended().is_some() { Err(TierError::Stopped) } else { Ok(()) }
    }

    /// Uploads these partitions up to these offsets.
    pub(super) async fn flush_to(
        &mut self,
        mut ends: BTreeMap<PartitionId, Offset>,
    ) -> Result<(), TierError> {
        let mut unread = None;
        // Where each backlog started after the last empty round.
        let mut last_starts = BTreeMap::new();
        loop {
            match self.upload(Some(&ends)).await? {
                Round::Progressed => {}
                Round::Idle => return unread.map_or(Ok(()), |error| Err(TierError::Unread(error))),
                // Upload the other partitions anyway.
                Round::Unreadable(error, partitions) => {
                    ends.retain(|partition, _| !partitions.contains(partition));
                    unread = Some(error);
                }
                Round::Empty => {
                    let left = self.backlogs_with_batches(&ends).await;
                    let starts = BTreeMap::from_iter(left.iter().map(|it| (it.partition, it.from)));
                    if let Some(UploadBacklog { name, from, .. }) = left.first()
                        && starts == last_starts
                    {
                        let reason = format!("the uploads of {name} do not get past offset {from}");
                        return Err(not_uploaded(&*self.cx.store, &reason));
                    }
                    ends.retain(|partition, _| starts.contains_key(partition));
                    last_starts = starts;
                }
            }
        }
    }

    /// The backlogs that have a batch below these offsets, or cannot be read.
    async fn backlogs_with_batches(&self, ends: &BTreeMap<PartitionId, Offset>) -> Vec<UploadBacklog> {
        let cx = &*self.cx;
        let mut left = Vec::new();
        for backlog in measure(&cx.log, &cx.shared).await.into_iter().flatten() {
            let Some(&end) = ends.get(&backlog.partition) else { continue };
            let backlog = UploadBacklog { to: end, ..backlog };
            if has_batch(&cx.log, &cx.shared, &backlog).await {
                left.push(backlog);
            }
        }
        left
    }
}
