//! The partition that a route reads, through a view of its log.

use std::sync::Mutex;
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use thalweg::internal::manifest::HistoryPoint;
use thalweg::internal::{
    Checkpoint, Discontinuity, PartitionExt, Tombstones, ViewExt, Witness, clean_end_of,
};
use thalweg::{
    AttachError, BatchView, FetchError, FetchOptions, LogView, Offset, Partition, PartitionId, PartitionInfo,
};
use thalweg_io::mutex::lock;

use crate::commands::log::decoder::kafka_header;
use crate::commands::log::forward::position::{Fingerprint, Position};
use crate::records::reading::Place;
use crate::terminal::errors::WithHint;
use crate::terminal::output::remark;

/// How long a read waits for new records.
const WAIT: Duration = Duration::from_millis(200);

/// The log no longer continues from a route's position.
#[derive(Debug, thiserror::Error)]
pub(super) enum Mismatch {
    #[error(
        "its position belongs to another log ({0}): the log was replaced, or another one uses this topic"
    )]
    OtherLog(String),
    #[error(
        "its position, offset {next}, belongs to another log ({log}), and this log's store lacks the last \
         record that was forwarded"
    )]
    NotInStore { log: String, next: u64, local_start: u64 },
    #[error("its position belongs to another partition, or this one was deleted and created again")]
    Recreated,
    #[error(
        "it was forwarded up to offset {next}, but now ends at {end}: the log was restored or rolled back"
    )]
    Shorter { next: u64, end: Offset },
    #[error(
        "the records before offset {0} are not those that were forwarded: the log was restored or rolled back"
    )]
    RolledBack(u64),
    #[error("compaction has dropped tombstones among the offsets {next}..{end} before they were forwarded")]
    MissedTombstones { next: u64, end: Offset },
    #[error("the offsets {next}..{start} were deleted by retention or a trim before they were forwarded")]
    Trimmed { next: u64, start: Offset },
    #[error("the offsets {next}..{start} are only in tiered storage; name the object store with --store")]
    Tiered { next: u64, start: Offset },
}

/// Consecutive batches, and the offset after them.
pub(super) struct Stretch {
    pub batches: Vec<BatchView>,
    pub next: u64,
    /// The end of the partition when they were read.
    pub end: u64,
    /// No tombstone before this offset deletes one of their values.
    pub clean_end: Offset,
}

pub(super) struct Source {
    view: LogView,
    partition: Partition,
    pub is_compacted: bool,
    tombstones: Mutex<Tombstones>,
}

impl Source {
    pub(super) fn open(view: &LogView, name: &str) -> Result<Source, AttachError> {
        let (partition, is_compacted) = (view.partition(name)?, view.describe_local(name)?.config.compact);
        Ok(Source { view: view.clone(), partition, is_compacted, tombstones: Mutex::default() })
    }

    /// The partition with all that has been acknowledged. Its start is the disk's.
    pub(super) fn describe(&self) -> anyhow::Result<PartitionInfo> {
        let info = self.view.describe_local(self.partition.name())?;
        ensure!(info.id == self.partition.id(), Mismatch::Recreated);
        Ok(info)
    }

    /// The partition as far as the view has followed the log.
    async fn known(&self) -> anyhow::Result<PartitionInfo> {
        self.partition.describe().await.map_or_else(|| self.describe(), Ok)
    }

    /// The first offset that can be read.
    pub(super) fn start(&self) -> anyhow::Result<u64> {
        let info = self.describe()?;
        match self.partition.first_offset(&info) {
            Err(FetchError::NotOnDisk { .. }) => Ok(info.local_start.0),
            first => Ok(first?.0),
        }
    }

    fn identity(&self) -> String {
        format!("{:032x}", self.view.identity())
    }

    /// The point in the log's history at which the partition had its records before `end`.
    pub(super) fn point_at(&self, end: u64) -> Result<HistoryPoint, AttachError> {
        self.view.history_point(self.partition.id(), Offset(end))
    }

    /// The position of a route that starts at `place`.
    pub(super) fn position_at(&self, place: Place) -> anyhow::Result<Position> {
        let mut info = self.describe()?;
        let next = place.resolve(&self.partition, &mut info)?.0;
        *lock(&self.tombstones) = Tombstones::default();
        let since = self.check_tombstones(&info, next, info.clean_end)?;
        Ok(Position {
            log: self.identity(),
            partition: self.partition.id().0.into(),
            next,
            point: Some(self.point_at(next)?),
            since,
            last: None,
            batch: None,
        })
    }

    /// Fails unless this partition is the one that `position` was taken of, and still has what follows it.
    /// After a recovery from the store, it moves the position to the recovered partition.
    pub(super) fn check(&self, position: &mut Position) -> anyhow::Result<()> {
        let (info, next) = (self.describe()?, position.next);
        let mut stored = Checkpoint {
            partition: PartitionId(u32::try_from(position.partition).map_err(|_| Mismatch::Recreated)?),
            offset: Some(Offset(next)),
            witness: position.last.map(|last| Witness { offset: Offset(last.offset), checksum: last.crc32c }),
            point: position.point.unwrap_or_default(),
            since: Offset(position.since.unwrap_or_default()),
        };
        if (position.log != self.identity() || stored.partition != info.id)
            && let Some(carried) = stored.carried_over(&self.partition, info.local_start, checksum)?
        {
            stored = carried;
            position.log = self.identity();
            position.partition = info.id.0.into();
            position.point = None;
        }
        if position.log != self.identity() {
            let log = position.log.clone();
            // A recovery leaves the store's records off the disk.
            let may_be_recovered = info.config.tiered && info.local_start > Offset(0);
            ensure!(may_be_recovered, Mismatch::OtherLog(log));
            bail!(Mismatch::NotInStore { log, next, local_start: info.local_start.0 });
        }
        let checked = self.view.check_position(&info.name, &mut stored, checksum);
        let checked = checked.or_else(|error| self.check_start(&info, next).and(Err(error.into())))?;
        *lock(&self.tombstones) = checked.map_err(|discontinuity| match discontinuity {
            Discontinuity::OtherPartition => Mismatch::Recreated,
            Discontinuity::RolledBack if next > info.flushed.0 => {
                Mismatch::Shorter { next, end: info.flushed }
            }
            Discontinuity::RolledBack => Mismatch::RolledBack(next),
            Discontinuity::Trimmed(start) => Mismatch::Trimmed { next, start },
            Discontinuity::MissedTombstones(end) => Mismatch::MissedTombstones { next, end },
        })?;
        Ok(())
    }

    /// Fails if compaction has dropped a tombstone after `position`, from which `stretch` was read.
    /// Returns the position's new `since`.
    pub(super) async fn check_read(
        &self,
        position: &Position,
        stretch: &Stretch,
    ) -> anyhow::Result<Option<u64>> {
        self.check_tombstones(&self.known().await?, position.next, stretch.clean_end)
    }

    fn check_tombstones(
        &self,
        info: &PartitionInfo,
        next: u64,
        clean_end: Offset,
    ) -> anyhow::Result<Option<u64>> {
        let (mut tombstones, end) = (lock(&self.tombstones), info.tombstones_end);
        // A route that starts at the partition's start has no key that a tombstone could delete.
        let is_at_start = *tombstones == Tombstones::default() && next <= info.log_start.0;
        let offset = Offset(if is_at_start { 0 } else { next });
        ensure!(tombstones.check(offset, end, clean_end), Mismatch::MissedTombstones { next, end });
        Ok(Some(tombstones.since().0).filter(|since| *since > next))
    }

    /// The batches from `from` on, of which there may be none after a short wait. The last one may exceed
    /// `bytes_max`.
    pub(super) async fn read(&self, from: u64, bytes_max: u32) -> anyhow::Result<Stretch> {
        let mut stretch = Stretch { batches: Vec::new(), next: from, end: from, clean_end: Offset(u64::MAX) };
        let mut bytes = 0;
        // A view that is slower than its writer may find a later end at every fetch.
        let mut first_end = None;
        loop {
            let wait = stretch.next == from;
            let options = FetchOptions { bytes_max: bytes_max - bytes, wait, ..FetchOptions::default() };
            let fetching = self.partition.fetch(Offset(stretch.next), options);
            // Only a fetch at the end is given up: one from a slow disk would never finish otherwise.
            let mut fetching = std::pin::pin!(fetching);
            let fetched = loop {
                match tokio::time::timeout(WAIT, &mut fetching).await {
                    Ok(fetched) => break fetched,
                    Err(_) if self.known().await?.flushed.0 <= stretch.next => return Ok(stretch),
                    Err(_) => {}
                }
            };
            let fetched = match fetched {
                Ok(fetched) => fetched,
                // What has been read is forwarded first.
                Err(_) if !wait => return Ok(stretch),
                Err(error @ FetchError::History { .. }) => return Err(error.into()),
                Err(error) => return self.check_start(&self.describe()?, from).and(Err(error.into())),
            };
            self.inspect(&fetched.batches, stretch.next)?;
            bytes = bytes.saturating_add(u32::try_from(fetched.memory_bytes()).unwrap_or(u32::MAX));
            let end = *first_end.get_or_insert(fetched.end);
            let is_last = fetched.next >= end || fetched.next.0 <= stretch.next;
            stretch.next = stretch.next.max(fetched.next.0);
            stretch.end = fetched.end.0;
            stretch.clean_end = stretch.clean_end.min(clean_end_of(&fetching));
            stretch.batches.extend(fetched.batches);
            if is_last || bytes >= bytes_max {
                return Ok(stretch);
            }
        }
    }

    fn check_start(&self, info: &PartitionInfo, next: u64) -> anyhow::Result<()> {
        let first =
            if next < info.local_start.0 { self.partition.first_offset(info) } else { Ok(Offset(next)) };
        match first {
            Err(FetchError::NotOnDisk { .. }) => bail!(Mismatch::Tiered { next, start: info.local_start }),
            Ok(start) if next < start.0 => bail!(Mismatch::Trimmed { next, start }),
            first => Ok(first.map(drop)?),
        }
    }

    fn inspect(&self, batches: &[BatchView], mut next: u64) -> anyhow::Result<()> {
        let name = self.partition.name();
        for batch in batches {
            if kafka_header(name, batch).is_some() {
                return Err(anyhow!("it belongs to a broker's topic")).hint(
                    "pipe `thalweg topic consume` or `thalweg log export` into `thalweg topic produce`",
                );
            }
            let base = batch.base_offset().0;
            if base > next && !self.is_compacted {
                remark(format_args!(
                    "warning: {name:?}: the offsets {next}..{base} have no record: they were compacted, or \
                     lost in a repair"
                ));
            }
            next = batch.end_offset().0;
        }
        Ok(())
    }
}

fn checksum(record: &thalweg::RecordView<'_>) -> u32 {
    Fingerprint::from(record).crc32c
}

/// Names the record in an error of its decoding. Boxed, so that a task can keep it across an `await`.
pub(super) fn records(
    batches: &[BatchView],
) -> Box<dyn Iterator<Item = anyhow::Result<thalweg::RecordView<'_>>> + Send + '_> {
    Box::new(batches.iter().flat_map(|batch| {
        batch
            .records()
            .map(|record| record.with_context(|| format!("batch at offset {}", batch.base_offset())))
    }))
}
