//! A reader's place in one of its partitions, and the checks that keep it from skipping records.

use super::error::PrefixError;
use super::journal::Entry;
use crate::api::fetching::Fetched;
use crate::api::partition::Partition;
use crate::api::shared::AttachError;
use crate::api::shared::changes::Summary;
use crate::api::shared::named::{misses_tombstones, witness_in};
use crate::api::shared::position::Witness;
use crate::ids::{GroupNumber, Offset, PartitionId};
use crate::mailbox::fetch::{FetchError, ReadFrom};
use crate::manifest::History;
use crate::record::BatchView;

pub(super) struct Cursor {
    pub summary: Summary,
    /// Where the next fetch begins.
    pub next: Offset,
    /// Whether it starts at `Earliest` and has not read yet, so that a trim makes it miss nothing.
    awaits_earliest: bool,
    /// Tombstones before this offset may be dropped unread, as for a `NamedReader`.
    first_scan_end: Offset,
    /// A record to compare before the first fetch, because the log's history does not reach back to it.
    unverified: Option<Witness>,
    is_rolled_back: bool,
    /// Whether it waits for its turn, or for a fetch.
    pub is_queued: bool,
}

impl Cursor {
    /// At the first offset of a partition that was created after the reader.
    pub(super) fn new(summary: Summary) -> Cursor {
        Cursor {
            next: Offset(0),
            awaits_earliest: false,
            first_scan_end: summary.end,
            unverified: None,
            is_rolled_back: false,
            is_queued: false,
            summary,
        }
    }

    /// At a stored position. `history` is that of the partition's shard.
    pub(super) fn resume(summary: Summary, stored: &Entry, history: &History) -> Cursor {
        let (next, since) = (stored.offset.unwrap_or_default(), stored.since);
        let is_first_scan = next == Offset(0) || next < since;
        let is_forgiven = is_first_scan && !misses_tombstones(next, since, summary.tombstones_end);
        let seen_end = stored.witness.map_or(next, |seen| next.max(seen.offset + 1));
        let is_proven = history.point_at(GroupNumber(stored.point.group)).opening != 0;
        Cursor {
            next,
            awaits_earliest: stored.offset.is_none(),
            first_scan_end: if is_forgiven { summary.end } else { since },
            unverified: stored.witness.filter(|_| !is_proven),
            is_rolled_back: history.has_replaced(stored.point) || seen_end > summary.end,
            ..Cursor::new(summary)
        }
    }

    /// Moves to `from`, and returns the entry that stores this place.
    pub(super) fn seek(&mut self, partition: &Partition, from: ReadFrom) -> Result<Entry, AttachError> {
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
        (self.next, self.first_scan_end) = (offset.unwrap_or_default(), end);
        self.awaits_earliest = from == ReadFrom::Earliest && self.next < end;
        (self.unverified, self.is_rolled_back) = (None, false);
        Ok(self.entry(partition.id, offset, None))
    }

    fn entry(&self, partition: PartitionId, offset: Option<Offset>, witness: Option<Witness>) -> Entry {
        Entry { partition, offset, witness, point: self.summary.point, since: self.summary.tombstones_end }
    }

    /// Whether it has records to read, or an error to report.
    pub(super) fn is_due(&self) -> bool {
        self.next < self.summary.end || self.is_rolled_back
    }

    /// Fails if the stored position may mean other records than it did.
    pub(super) fn verify(&mut self, partition: &Partition) -> Result<(), PrefixError> {
        // A reader that needs only the disk must not depend on the store.
        let is_on_disk = |seen: &Witness| seen.offset >= self.summary.local_start;
        if let Some(seen) = self.unverified.filter(|seen| !self.is_rolled_back && is_on_disk(seen)) {
            let found = match witness_in(partition, seen.offset) {
                // The feed reports the deletion.
                Err(error) if is_deletion(&error) => None,
                found => found?,
            };
            (self.is_rolled_back, self.unverified) = (found.is_some_and(|it| it.replaces(seen)), None);
        }
        if self.is_rolled_back {
            return Err(PrefixError::RolledBack { partition: self.summary.name.clone(), offset: self.next });
        }
        Ok(())
    }

    /// Takes the result of a fetch at `next`, which is no newer than the summary. It passes each batch to
    /// `deliver`, with the entry that stores the place after it.
    pub(super) fn accept(
        &mut self,
        source: &Partition,
        fetched: Result<Fetched, FetchError>,
        mut deliver: impl FnMut(BatchView, Entry),
    ) -> Result<(), PrefixError> {
        let (partition, offset) = (self.summary.name.clone(), self.next);
        let Summary { end, tombstones_end, .. } = self.summary;
        let failed = |error| PrefixError::Attach(source.named(error).into());
        if self.awaits_earliest || offset == Offset(0) {
            self.first_scan_end = self.first_scan_end.max(tombstones_end);
        }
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
        if misses_tombstones(offset, self.first_scan_end, tombstones_end) {
            return Err(PrefixError::MissedTombstones { partition, offset, end: tombstones_end });
        }
        for batch in fetched.batches.into_iter().take_while(|batch| batch.base_offset() < end) {
            let batch = batch.for_reader(self.next, std::mem::take(&mut self.awaits_earliest));
            let last = batch.records().try_fold(None, |_, record| record.map(Some)).map_err(|error| {
                let (offset, reason) = (batch.base_offset(), error.to_string());
                failed(FetchError::Malformed { partition: source.id, offset, reason })
            })?;
            self.next = batch.end_offset();
            if let Some(witness) = last.as_ref().map(Witness::of) {
                deliver(batch, self.entry(source.id, Some(self.next), Some(witness)));
            }
        }
        (self.next, self.awaits_earliest) = (self.next.max(fetched.next.min(end)), false);
        Ok(())
    }
}

pub(super) fn is_deletion(error: &AttachError) -> bool {
    matches!(error, AttachError::Fetch(it) if matches!(it.source, FetchError::NoSuchPartition(_)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::manifest::HistoryPoint;
    use crate::{Config, Engine, PartitionConfig};

    #[test]
    fn a_witness_is_compared_unless_it_has_left_the_disk_or_was_deleted() {
        let engine = Engine::open_in_memory(Config::small("unused")).unwrap();
        let partition = engine.create("a/1", PartitionConfig::default()).unwrap();
        partition.append_blocking("not the witness").unwrap();
        let verify = |local_start| {
            let (name, point, since) = (partition.name.clone(), HistoryPoint::default(), Offset(0));
            let (end, witness) = (Offset(1), Some(Witness { offset: Offset(0), checksum: 0 }));
            let (is_tiered, is_compacted, tombstones_end) = (true, false, since);
            let summary = Summary { name, local_start, end, tombstones_end, is_tiered, is_compacted, point };
            let stored = Entry { partition: partition.id, offset: Some(end), witness, point, since };
            Cursor::resume(summary, &stored, &History::default()).verify(&partition)
        };
        assert!(matches!(verify(Offset(0)), Err(PrefixError::RolledBack { .. })));
        verify(Offset(1)).unwrap();
        engine.delete("a/1").unwrap();
        verify(Offset(0)).unwrap();
    }
}
