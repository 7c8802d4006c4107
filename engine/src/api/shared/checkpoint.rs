//! A stored position, and the rule that tells whether the log still continues from it.

use std::ops::Range;

use super::view::LogView;
use crate::api::fetching::FetchOptions;
use crate::api::partition::Partition;
use crate::api::partition_ext::PartitionExt;
use crate::api::reader::tombstones::Tombstones;
use crate::api::shared::AttachError;
use crate::api::shared::server::Described;
use crate::ids::{GroupNumber, Offset, PartitionId};
use crate::mailbox::fetch::FetchError;
use crate::manifest::{History, HistoryPoint};
use crate::record::{BatchView, RecordView};

/// An offset of a partition, and what identifies the records before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Checkpoint {
    /// The partition.
    pub partition: PartitionId,
    /// None for the first offset that tiered storage has when it is first read.
    pub offset: Option<Offset>,
    /// It is compared only where the log's history does not reach back to `point`.
    pub witness: Option<Witness>,
    /// A commit group by which the records before the offset were written.
    pub point: HistoryPoint,
    /// See [`Tombstones::since`].
    pub since: Offset,
}

/// A record that the reader has seen. A log that has another one at this offset was rolled back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Witness {
    /// Its offset.
    pub offset: Offset,
    /// Its checksum.
    pub checksum: u32,
}

/// Computes the checksum of a witness. Each kind of stored position has its own.
pub type Checksum = fn(&RecordView<'_>) -> u32;

impl Witness {
    /// The checksum in the files of named readers. A batch's own would not do, because compaction changes it.
    pub(super) fn checksum(record: &RecordView<'_>) -> u32 {
        let start = crc32c::crc32c(&record.timestamp_ms.to_le_bytes());
        [record.key(), record.value()].into_iter().flatten().fold(start, crc32c::crc32c_append)
    }

    pub(super) fn of(record: &RecordView<'_>) -> Witness {
        Witness { offset: record.offset, checksum: Witness::checksum(record) }
    }

    /// Whether the partition still has this record. None if it is gone or corrupt, which proves nothing.
    fn is_kept(self, partition: &Partition, checksum: Checksum) -> Result<Option<bool>, AttachError> {
        let options = FetchOptions { bytes_max: 1, ..FetchOptions::default() };
        let batches = match partition.fetch(self.offset, options).wait() {
            Ok(fetched) => fetched.batches,
            Err(FetchError::BelowLogStart { .. } | FetchError::NotOnDisk { .. }) => return Ok(None),
            Err(error) if error.is_corrupt() => return Ok(None),
            Err(error) => return Err(partition.named(error).into()),
        };
        let is_rewritten =
            |batch: &BatchView| batch.is_opaque() && batch.header().record_count < batch.header().offset_span;
        let Some(batch) = batches.into_iter().next().filter(|it| !is_rewritten(it)) else { return Ok(None) };
        let batch = batch.for_reader(self.offset, true);
        // A later record means that compaction has removed the witness.
        let found = batch.records().next().and_then(Result::ok).filter(|it| it.offset <= self.offset);
        Ok(found.map(|it| it.offset == self.offset && checksum(&it) == self.checksum))
    }
}

/// Why a log does not continue from a [`Checkpoint`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Discontinuity {
    /// Another partition has the name.
    OtherPartition,
    /// The log has lost records before the position in a restore, rollback or repair.
    RolledBack,
    /// The records from the position to this offset were trimmed.
    Trimmed(Offset),
    /// Compaction has dropped tombstones between the position and this offset.
    MissedTombstones(Offset),
}

impl Checkpoint {
    /// The offset at which the first fetch begins.
    pub(super) fn next(&self) -> Offset {
        self.offset.unwrap_or_default()
    }

    /// Maps this position to `partition`, which a recovery or a takeover has created in place of the
    /// original. Both reuse lost offsets, so the store must have the exact record that was read last.
    ///
    /// # Errors
    /// That record cannot be read at present.
    pub fn carried_over(
        self,
        partition: &Partition,
        local_start: Offset,
        checksum: Checksum,
    ) -> Result<Option<Checkpoint>, AttachError> {
        let last = self.witness.filter(|it| it.offset.plus(1) >= self.next() && it.offset < local_start);
        let is_kept = last.map_or(Ok(None), |it| it.is_kept(partition, checksum))? == Some(true);
        Ok(is_kept.then_some(Checkpoint { partition: partition.id, point: HistoryPoint::default(), ..self }))
    }

    /// Whether [`is_rolled_back`](Self::is_rolled_back) may hold although the partition has not grown.
    pub(super) fn is_doubtful(&self, end: Offset, history: &History) -> bool {
        self.next() > end || history.has_replaced(self.point)
    }

    /// Whether the log has lost a record before the position. The partition has the offsets `on_disk`, and
    /// its shard has the `history`. If only later records were lost, this moves the point before them.
    pub(super) fn is_rolled_back(
        &mut self,
        (view, partition): (&LogView, &Partition),
        on_disk: Range<Offset>,
        history: &History,
        checksum: Checksum,
    ) -> Result<bool, AttachError> {
        assert_eq!(self.partition, partition.id, "a position is compared with its own partition");
        if self.next() > on_disk.end {
            return Ok(true);
        }
        if history.has_replaced(self.point) {
            // One opening of the log gives out each offset once. So if the opening that the reader has seen
            // is also the one that wrote the record before the position, the reader has seen that record.
            let Some(point) = view.exact_point(partition, self.next())? else { return Ok(true) };
            if self.next() > Offset(0) && (point.opening == 0 || point.opening != self.point.opening) {
                return Ok(true);
            }
            self.point = point;
            self.witness = None;
        }
        let is_proven = history.point_at(GroupNumber(self.point.group)).opening != 0;
        // A reader that needs only the disk must not depend on the store.
        match self.witness.filter(|seen| !is_proven && seen.offset >= on_disk.start) {
            Some(seen) if seen.offset >= on_disk.end => Ok(true),
            Some(seen) => Ok(seen.is_kept(partition, checksum)? == Some(false)),
            None => Ok(false),
        }
    }

    /// Checks that the partition that was `found` continues from here. Returns the rule for further reads.
    pub(super) fn check(
        &mut self,
        view: &LogView,
        found: &Described,
        checksum: Checksum,
    ) -> Result<Result<Tombstones, Discontinuity>, AttachError> {
        let Described { partition, info, history, shortfall, .. } = found;
        if self.partition != info.id {
            return Ok(Err(Discontinuity::OtherPartition));
        }
        if let Some(error) = shortfall.clone().filter(|_| self.next() > info.flushed) {
            return Err(partition.named(error).into());
        }
        if self.is_rolled_back((view, partition), info.local_start..info.flushed, history, checksum)? {
            return Ok(Err(Discontinuity::RolledBack));
        }
        if self.next() < info.local_start {
            let first = partition.first_offset(info).map_err(|error| partition.named(error))?;
            if self.next() < first {
                return Ok(Err(Discontinuity::Trimmed(first)));
            }
        }
        let mut tombstones = Tombstones::resumed(self.since);
        let continues = tombstones.check(self.next(), info.tombstones_end, info.clean_end);
        Ok(if continues { Ok(tombstones) } else { Err(Discontinuity::MissedTombstones(info.tombstones_end)) })
    }
}

impl LogView {
    /// The earliest point that the view knows for the records before `end`. None if the last of those has
    /// left the disk, because the view then cannot tell which group had it.
    pub(super) fn exact_point(
        &self,
        partition: &Partition,
        end: Offset,
    ) -> Result<Option<HistoryPoint>, AttachError> {
        Ok(self.exact_points(partition, vec![end])?[0])
    }

    /// As [`exact_point`](Self::exact_point), for several ends at once.
    pub(super) fn exact_points(
        &self,
        partition: &Partition,
        ends: Vec<Offset>,
    ) -> Result<Vec<Option<HistoryPoint>>, AttachError> {
        let (id, name) = (partition.id, partition.name.clone());
        self.ask(move |server| {
            let points: Vec<_> =
                ends.iter().map(|end| server.history_point(id, *end)).collect::<Result<_, _>>()?;
            // Afterwards, because a lookup may have refreshed the view.
            let on_disk = server.find(&name, Some(id)).map(|it| it.info.local_start..it.info.flushed);
            let is_known =
                |end: Offset| end == Offset(0) || on_disk.as_ref().is_some_and(|it| it.contains(&(end - 1)));
            Ok(ends.into_iter().zip(points).map(|(end, point)| is_known(end).then_some(point)).collect())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Config, Engine, PartitionConfig};

    #[test]
    fn without_a_history_the_witness_is_compared_unless_it_has_left_the_disk() {
        let dir = tempfile::tempdir().unwrap();
        let engine = Engine::open(Config::small(dir.path())).unwrap();
        engine.create("a", PartitionConfig::default()).unwrap().append_blocking("not the witness").unwrap();
        let view = LogView::open(dir.path()).unwrap();
        let partition = view.partition("a").unwrap();
        let is_rolled_back = |local_start, checksum: Checksum| {
            let mut stored = Checkpoint {
                partition: partition.id,
                offset: Some(Offset(1)),
                witness: Some(Witness { offset: Offset(0), checksum: 0 }),
                point: HistoryPoint::default(),
                since: Offset(0),
            };
            let on_disk = Offset(local_start)..Offset(1);
            stored.is_rolled_back((&view, &partition), on_disk, &History::default(), checksum).unwrap()
        };
        assert!(is_rolled_back(0, Witness::checksum));
        assert!(!is_rolled_back(1, Witness::checksum) && !is_rolled_back(0, |_| 0));
    }
}
