//! `thalweg log tail -f`: follows a partition through any number of writers.

use std::future::poll_fn;
use std::task::{Poll, Waker};
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, ensure};
use thalweg::detail::LockError;
use thalweg::internal::block_on;
use thalweg::{AttachError, BatchView, Config, Offset, OpenError, Partition, PartitionInfo, ReadFrom};
use thalweg_io::lock::LOCK_FILE;
use thalweg_remote::Archive;

use crate::commands::log::decoder::Decoder;
use crate::open;
use crate::records::reading::{Printer, Start};
use crate::records::trimmed::{self, Trimmed, reach};

/// How often a replica's directory is polled for a writer that has come and gone.
const REPLICA_PAUSE: Duration = Duration::from_millis(200);
/// The most that is read from a replica before it is printed.
const REPLICA_BYTES_MAX: usize = 64 << 20;

/// Prints the records from `next` on, until the printer has had enough.
pub(super) fn follow(
    config: &Config,
    partition: &PartitionInfo,
    next: Offset,
    trimmed: Trimmed,
    printer: &mut Printer,
) -> anyhow::Result<()> {
    let name = &partition.name;
    let open = |from| -> anyhow::Result<_> {
        let reader = open::reader(&config.data_dir, name, from, trimmed)?;
        reader.iter().try_for_each(|reader| require_same(partition, reader.info()))?;
        Ok(reader)
    };
    let Some(mut reader) = open(ReadFrom::Offset(next))? else {
        return follow_replica(config, partition, next, trimmed, printer);
    };
    let mut decoder = Decoder::new(partition, Start::Offset(next), Offset(u64::MAX));
    while !printer.is_done() {
        let skipped = reader.skipped();
        let next = match reader.poll_next(&mut std::task::Context::from_waker(Waker::noop())) {
            Poll::Ready(next) => next.transpose(),
            Poll::Pending => {
                printer.flush()?;
                block_on(poll_fn(|context| match reader.poll_next(context) {
                    // Report skipped records now, because no other may follow.
                    Poll::Pending if reader.skipped() != skipped => Poll::Ready(Ok(None)),
                    polled => polled.map(Option::transpose),
                }))
            }
        };
        trimmed.check(format_args!("{name:?}"), reader.skipped() - skipped)?;
        match next {
            Ok(Some(batch)) => _ = decoder.visit(&batch, &mut |record| printer.record(record))?,
            Ok(None) => {}
            Err(AttachError::Replica(_)) => {
                return follow_replica(config, partition, reader.position(), trimmed, printer);
            }
            Err(error @ AttachError::NoSuchPartition(_)) => {
                // Opening again says what has become of the name.
                open(ReadFrom::Latest)?;
                return Err(error.into());
            }
            Err(error) => return printer.flush().and(Err(trimmed::explain(error.into()))),
        }
    }
    printer.flush()
}

/// As [`follow`], for the records that reach a store.
pub(super) fn follow_uploads(
    archive: &Archive,
    partition: &PartitionInfo,
    next: Offset,
    trimmed: Trimmed,
    printer: &mut Printer,
) -> anyhow::Result<()> {
    let (name, stored) = (&partition.name, archive.partition(&partition.name)?);
    require_same(partition, &stored.info().wait()?)?;
    let reader = stored.read(ReadFrom::Offset(next));
    let mut reader = if trimmed.skip_trimmed { reader.skip_trimmed() } else { reader };
    let mut decoder = Decoder::new(partition, Start::Offset(next), Offset(u64::MAX));
    while !printer.is_done() {
        let skipped = reader.skipped();
        let Some(batch) = reader.next() else { break };
        trimmed.check(format_args!("{name:?}"), reader.skipped() - skipped)?;
        let batch = batch.with_context(|| format!("cannot read {name:?}")).map_err(trimmed::explain)?;
        _ = decoder.visit(&batch, &mut |record| printer.record(record))?;
        printer.flush()?;
    }
    Ok(())
}

fn require_same(partition: &PartitionInfo, found: &PartitionInfo) -> anyhow::Result<()> {
    ensure!(found.id == partition.id, "{:?} was deleted and created again", partition.name);
    Ok(())
}

/// A running writer may truncate a replica, so this reads only while the directory is closed.
fn follow_replica(
    config: &Config,
    partition: &PartitionInfo,
    mut next: Offset,
    trimmed: Trimmed,
    printer: &mut Printer,
) -> anyhow::Result<()> {
    let (mut read_after, mut printed) = (None, None);
    while !printer.is_done() {
        printer.flush()?;
        // Each writer rewrites the lock file as it starts.
        let started = Some(config.data_dir.join(LOCK_FILE).metadata().and_then(|it| it.modified()).ok());
        let read = if started == read_after {
            None
        } else {
            read_replica(config, partition, next, trimmed, printed.as_ref())?
        };
        let Some((batches, end)) = read else {
            sleep(REPLICA_PAUSE);
            continue;
        };
        let mut decoder = Decoder::new(partition, Start::Offset(next), Offset(u64::MAX));
        for batch in &batches {
            if decoder.visit(batch, &mut |record| printer.record(record))?.is_break() {
                break;
            }
        }
        next = batches.last().map_or(end, BatchView::end_offset);
        printed = batches.last().cloned().or(printed);
        read_after = started.filter(|_| next >= end);
    }
    printer.flush()
}

/// Some batches from `next` on, and the replica's end; none while a writer runs. They are printed after the
/// directory is closed, because printing may block and an open directory locks writers out.
fn read_replica(
    config: &Config,
    partition: &PartitionInfo,
    next: Offset,
    trimmed: Trimmed,
    printed: Option<&BatchView>,
) -> anyhow::Result<Option<(Vec<BatchView>, Offset)>> {
    let engine = match open::open_read_only(config.clone()) {
        Err(error) if matches!(error.downcast_ref(), Some(OpenError::Lock(LockError::Held { .. }))) => {
            return Ok(None);
        }
        opened => opened?,
    };
    let name = &partition.name;
    let replica = open::partition_to_read(&engine, name)?;
    let mut info = open::describe(&engine, &replica)?;
    require_same(partition, &info)?;
    let end = info.flushed;
    ensure!(next <= end, "{name:?} was truncated to offset {}, below records that were printed", end.0);
    if let Some(printed) = printed {
        ensure!(!is_replaced(&replica, printed), "{name:?} was truncated, and printed records were replaced");
    }
    reach(&replica, &mut info, next)?;
    trimmed.check(format_args!("{name:?}"), info.log_start.0.saturating_sub(next.0))?;
    let (mut batches, mut bytes) = (Vec::new(), 0);
    for batch in replica.read(ReadFrom::Offset(next.max(info.log_start))).to_end() {
        let batch = batch.with_context(|| format!("cannot read {name:?}"))?;
        bytes += batch.bytes().len();
        batches.push(batch);
        if bytes >= REPLICA_BYTES_MAX {
            break;
        }
    }
    engine.close()?;
    Ok(Some((batches, end)))
}

/// Whether another record now has the offset of the last one in `printed`. Retention or compaction may have
/// removed that record, which replaces nothing.
fn is_replaced(replica: &Partition, printed: &BatchView) -> bool {
    let Some(old) = printed.records().flatten().last() else { return false };
    let Some(Ok(batch)) = replica.read(ReadFrom::Offset(old.offset)).to_end().next() else { return false };
    let new = batch.records().flatten().find(|new| new.offset == old.offset);
    new.is_some_and(|new| {
        (new.timestamp_ms, new.key(), new.value()) != (old.timestamp_ms, old.key(), old.value())
    })
}
