//! The partition that a route reads, through a view of its log.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use thalweg::internal::manifest::HistoryPoint;
use thalweg::internal::{PartitionExt, ViewExt};
use thalweg::{AttachError, BatchView, FetchError, FetchOptions, LogView, Offset, Partition, PartitionInfo};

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
    #[error("its position belongs to another partition, or this one was deleted and created again")]
    Recreated,
    #[error(
        "it was forwarded up to offset {next}, but now ends at {end}: the log was restored or rolled back"
    )]
    Shorter { next: u64, end: Offset },
    #[error("the record at offset {0} is not the one that was forwarded: the log was restored or repaired")]
    OtherRecord(u64),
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
}

pub(super) struct Source {
    view: LogView,
    partition: Partition,
    pub is_compacted: bool,
    /// Tombstones before this offset may be dropped unread during this run. A route that begins among
    /// compacted records would otherwise stop whenever compaction drops one whose value is long gone.
    first_scan_end: AtomicU64,
}

impl Source {
    pub(super) fn open(view: &LogView, name: &str) -> Result<Source, AttachError> {
        let (partition, is_compacted) = (view.partition(name)?, view.describe_local(name)?.config.compact);
        Ok(Source { view: view.clone(), partition, is_compacted, first_scan_end: 0.into() })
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
        self.first_scan_end.store(info.flushed.0, Relaxed);
        Ok(Position {
            log: self.identity(),
            partition: self.partition.id().0.into(),
            next,
            point: Some(self.point_at(next)?),
            since: dropped_past(&info, next),
            last: None,
            batch: None,
        })
    }

    /// Fails unless this partition is the one that `position` was taken of, and still has what follows it.
    pub(super) async fn check(&self, position: &Position) -> anyhow::Result<()> {
        let (info, next) = (self.describe()?, position.next);
        ensure!(position.log == self.identity(), Mismatch::OtherLog(position.log.clone()));
        ensure!(position.partition == u64::from(info.id.0), Mismatch::Recreated);
        ensure!(next <= info.flushed.0, Mismatch::Shorter { next, end: info.flushed });
        self.check_start(&info, next)?;
        check_tombstones(&info, next, position.since.unwrap_or_default())?;
        if next == 0 || position.since.is_some() {
            self.first_scan_end.store(info.flushed.0, Relaxed);
        }
        self.check_last(position, &info).await?;
        ensure!(
            !self.view.was_rolled_back(info.id, position.point.unwrap_or_default())?,
            Mismatch::RolledBack(next)
        );
        Ok(())
    }

    /// Fails if compaction has dropped a tombstone after `position`. Call it after reading from there.
    /// Returns the position's new `since`.
    pub(super) async fn check_read(&self, position: &Position) -> anyhow::Result<Option<u64>> {
        let info = self.known().await?;
        if position.next == 0 {
            self.first_scan_end.fetch_max(info.tombstones_end.0, Relaxed);
        }
        check_tombstones(&info, position.next, self.first_scan_end.load(Relaxed))?;
        Ok(dropped_past(&info, position.next))
    }

    async fn check_last(&self, position: &Position, info: &PartitionInfo) -> anyhow::Result<()> {
        // A route that needs only the disk must not depend on the store.
        let Some(last) = position.last.filter(|last| last.offset >= info.local_start.0) else {
            return Ok(());
        };
        let options = FetchOptions { bytes_max: 1, ..FetchOptions::default() };
        let batches = match self.partition.fetch(Offset(last.offset), options).await {
            // Retention has taken the evidence.
            Err(FetchError::BelowLogStart { .. } | FetchError::NotOnDisk { .. }) => return Ok(()),
            fetched => fetched?.batches,
        };
        let found =
            batches.iter().flat_map(BatchView::records).flatten().find(|it| it.offset.0 == last.offset);
        // So may compaction.
        let is_same = found.map_or(info.config.compact, |record| Fingerprint::from(&record) == last);
        ensure!(is_same, Mismatch::OtherRecord(last.offset));
        Ok(())
    }

    /// The batches from `from` on, of which there may be none after a short wait. The last one may exceed
    /// `bytes_max`.
    pub(super) async fn read(&self, from: u64, bytes_max: u32) -> anyhow::Result<Stretch> {
        let (mut stretch, mut bytes) = (Stretch { batches: Vec::new(), next: from, end: from }, 0);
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
            let is_last = fetched.next >= fetched.end || fetched.next.0 <= stretch.next;
            stretch.next = stretch.next.max(fetched.next.0);
            stretch.end = fetched.end.0;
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

fn dropped_past(info: &PartitionInfo, next: u64) -> Option<u64> {
    Some(info.tombstones_end.0).filter(|end| *end > next)
}

fn check_tombstones(info: &PartitionInfo, next: u64, since: u64) -> anyhow::Result<()> {
    let end = info.tombstones_end;
    let has_missed = next > 0 && end.0 > next.max(since);
    ensure!(!has_missed, Mismatch::MissedTombstones { next, end });
    Ok(())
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
