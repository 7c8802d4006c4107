//! A reader's place in one of its partitions, and the checks that keep it from skipping records.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::error::PrefixError;
use crate::api::fetching::Fetched;
use crate::api::log::Log;
use crate::api::partition::Partition;
use crate::api::reader::tombstones::Tombstones;
use crate::api::shared::changes::Summary;
use crate::api::shared::checkpoint::{Checkpoint, Witness};
use crate::api::shared::{AttachError, LogView};
use crate::ids::{Offset, PartitionId};
use crate::mailbox::fetch::{FetchError, ReadFrom};
use crate::manifest::History;
use crate::record::BatchView;

/// Partitions that have changed. A deleted one has no summary.
pub(super) type Summaries = BTreeMap<PartitionId, Option<Summary>>;

pub(super) struct Cursor {
    pub summary: Summary,
    /// Where the next fetch begins.
    pub next: Offset,
    /// Whether it starts at `Earliest` and has not read yet, so that a trim makes it miss nothing.
    awaits_earliest: bool,
    tombstones: Tombstones,
    /// A stored position to compare with the log before the first fetch, and the history of its shard.
    unverified: Option<Box<(Checkpoint, History)>>,
    /// The opening of the log that has written the last record that was read, or 0 if that is unknown.
    opening: u64,
    /// Whether it waits for its turn, or for a fetch.
    pub is_queued: bool,
}

impl Cursor {
    /// At the first offset of a partition that was created after the reader.
    pub(super) fn new(summary: Summary) -> Cursor {
        let (next, tombstones) = (Offset(0), Tombstones::default());
        Cursor {
            summary,
            next,
            awaits_earliest: false,
            tombstones,
            unverified: None,
            opening: 0,
            is_queued: false,
        }
    }

    /// At a stored position. `history` is that of the partition's shard.
    pub(super) fn resume(summary: Summary, stored: &Checkpoint, history: &History) -> Cursor {
        Cursor {
            next: stored.next(),
            awaits_earliest: stored.offset.is_none(),
            tombstones: Tombstones::resumed(stored.since),
            unverified: Some(Box::new((*stored, history.clone()))),
            ..Cursor::new(summary)
        }
    }

    /// Whether no tombstone that the reader needs has been dropped.
    fn check_tombstones(&mut self, clean_end: Offset) -> bool {
        let offset = if self.awaits_earliest { Offset(0) } else { self.next };
        self.tombstones.check(offset, self.summary.tombstones_end, clean_end)
    }

    /// Moves to `from`, and returns the entry that stores this place.
    pub(super) fn seek(&mut self, partition: &Partition, from: ReadFrom) -> Result<Checkpoint, AttachError> {
        let Summary { local_start, end, is_tiered, .. } = self.summary;
        // Only a read can tell where tiered storage starts.
        let start = Some(local_start).filter(|start| !is_tiered || *start == Offset(0));
        let offset = match from {
            ReadFrom::Earliest => Ok(start),
            ReadFrom::Latest => Ok(Some(end)),
            ReadFrom::Offset(wanted) if wanted > end => {
                Err(FetchError::BeyondEnd { partition: partition.id, wanted, end })
            }
            ReadFrom::Offset(wanted) => Ok(Some(wanted)),
            ReadFrom::Timestamp(_) => {
                let first = partition.read(from).to_end().records().next().transpose();
                first.map(|it| Some(it.map_or(end, |(at, _)| at.max(start.unwrap_or_default()).min(end))))
            }
        };
        let offset = offset.map_err(|error| partition.named(error))?;
        self.next = offset.unwrap_or_default();
        self.awaits_earliest = from == ReadFrom::Earliest && self.next < end;
        self.unverified = None;
        self.opening = 0;
        self.tombstones = Tombstones::default();
        assert!(self.check_tombstones(self.summary.clean_end), "a new position has missed nothing");
        Ok(self.entry(partition.id, offset, None))
    }

    fn entry(&self, partition: PartitionId, offset: Option<Offset>, witness: Option<Witness>) -> Checkpoint {
        Checkpoint { partition, offset, witness, point: self.summary.point, since: self.tombstones.since() }
    }

    /// Whether it has records to read, or an error to report.
    pub(super) fn is_due(&self) -> bool {
        let end = self.summary.end;
        self.next < end
            || self.unverified.as_deref().is_some_and(|(it, history)| it.is_doubtful(end, history))
    }

    /// Fails if the stored position may mean other records than it did.
    pub(super) fn verify(&mut self, view: &LogView, partition: &Partition) -> Result<(), PrefixError> {
        let Some((stored, history)) = self.unverified.as_deref_mut() else { return Ok(()) };
        let on_disk = self.summary.local_start..self.summary.end;
        match stored.is_rolled_back((view, partition), on_disk, history, Witness::checksum) {
            Ok(true) => {
                return Err(PrefixError::RolledBack {
                    partition: self.summary.name.clone(),
                    offset: self.next,
                });
            }
            // The feed reports a deletion.
            Err(error) if !is_deletion(&error) => return Err(error.into()),
            _ => self.unverified = None,
        }
        Ok(())
    }

    /// Takes the result of a fetch at `next`, which is no newer than the summary. It passes each batch to
    /// `deliver`, with the entry that stores the place after it. A reader that stores those gives its `view`.
    pub(super) fn accept(
        &mut self,
        source: &Partition,
        view: Option<&LogView>,
        fetched: Result<Fetched, FetchError>,
        clean_end: Offset,
        mut deliver: impl FnMut(BatchView, Checkpoint),
    ) -> Result<(), PrefixError> {
        let (partition, offset) = (self.summary.name.clone(), self.next);
        let Summary { end, tombstones_end, .. } = self.summary;
        let failed = |error| PrefixError::Attach(source.named(error).into());
        let fetched = match fetched {
            Err(FetchError::BelowLogStart { log_start, .. }) if self.awaits_earliest => {
                self.next = log_start;
                self.awaits_earliest = log_start < end;
                return Ok(());
            }
            Err(FetchError::BelowLogStart { log_start, .. }) => {
                return Err(PrefixError::Overtaken { partition, offset, log_start });
            }
            fetched => fetched.map_err(failed)?,
        };
        if !self.check_tombstones(clean_end) {
            return Err(PrefixError::MissedTombstones { partition, offset, end: tombstones_end });
        }
        // The summary's point serves for all records of its own opening. Earlier ones need their own, or the
        // loss of that opening would refuse their position.
        let ends = || fetched.batches.iter().map(BatchView::end_offset).collect();
        let view = view.filter(|_| self.opening != self.summary.point.opening);
        let points = view.and_then(|view| view.exact_points(source, ends()).ok()).unwrap_or_default();
        let points = points.into_iter().chain(std::iter::repeat(None));
        for (batch, point) in fetched.batches.into_iter().take_while(|it| it.base_offset() < end).zip(points)
        {
            let batch = batch.for_reader(self.next, std::mem::take(&mut self.awaits_earliest));
            let last = batch.records().try_fold(None, |_, record| record.map(Some)).map_err(|error| {
                let (offset, reason) = (batch.base_offset(), error.to_string());
                failed(FetchError::Malformed { partition: source.id, offset, reason })
            })?;
            self.next = batch.end_offset();
            if let Some(witness) = last.as_ref().map(Witness::of) {
                let entry = self.entry(source.id, Some(self.next), Some(witness));
                self.opening = point.map_or(self.opening, |it| it.opening);
                deliver(batch, Checkpoint { point: point.unwrap_or(entry.point), ..entry });
            }
        }
        (self.next, self.awaits_earliest) = (self.next.max(fetched.next.min(end)), false);
        Ok(())
    }
}

/// Moves the entries to the partitions that a recovery or a takeover has created in place of theirs.
/// Returns whether the store has confirmed any.
pub(super) fn carry_over(
    log: &Log,
    stored: &mut BTreeMap<Arc<str>, Checkpoint>,
    partitions: &Summaries,
    is_other_directory: bool,
) -> Result<bool, AttachError> {
    let mut is_confirmed = false;
    for (id, summary) in partitions.iter().filter_map(|(id, it)| Some((*id, it.as_ref()?))) {
        let entry = stored.get_mut(&summary.name).filter(|it| is_other_directory || it.partition != id);
        let Some(entry) = entry else { continue };
        let partition = partition_of(log, id, summary);
        if let Some(carried) = entry.carried_over(&partition, summary.local_start, Witness::checksum)? {
            (*entry, is_confirmed) = (carried, true);
        } else if is_other_directory {
            // No opening of this directory has written that point, so the entry counts as rolled back.
            (entry.partition, entry.point.group) = (id, u64::MAX);
        }
    }
    Ok(is_confirmed)
}

pub(super) fn partition_of(log: &Log, id: PartitionId, summary: &Summary) -> Partition {
    Partition::new(id, summary.name.clone(), log.links()[id.0 as usize % log.shards()].clone())
}

pub(super) fn is_deletion(error: &AttachError) -> bool {
    match error {
        AttachError::Fetch(error) => matches!(error.source, FetchError::NoSuchPartition(_)),
        error => matches!(error, AttachError::NoSuchPartition(_)),
    }
}
