//! `thalweg log tail -f`: follows a partition through any number of writers.

use std::thread::sleep;
use std::time::{Duration, SystemTime};

use thalweg::{AttachError, BatchView, Config, Offset, PartitionInfo, ReadFrom, SharedReader};
use thalweg_io::lock::LOCK_FILE;

use crate::log::origin::{self, Origin, warn_if_skipped};
use crate::log::records::{Printer, Start};

/// How often a running writer is polled.
const RECORD_PAUSE: Duration = Duration::from_millis(2);
/// How often the directory is polled for a writer.
const WRITER_PAUSE: Duration = Duration::from_millis(200);

/// Prints the records from `next` on, until the printer has had enough.
pub(super) fn follow(
    config: &Config,
    partition: &PartitionInfo,
    mut next: Offset,
    printer: &mut Printer,
) -> anyhow::Result<()> {
    // Each writer writes the lock file as it starts. The directory is not kept open, which would lock it.
    let last_start = || config.data_dir.join(LOCK_FILE).metadata().and_then(|it| it.modified()).ok();
    let name = &partition.name;
    let check = |now: &PartitionInfo| {
        anyhow::ensure!(now.id == partition.id, "{name:?} was deleted and created again");
        Ok(())
    };
    let mut read_after: Option<SystemTime> = None;
    while !printer.is_done() {
        printer.flush()?;
        let started = last_start();
        // This also gives a writer that is starting the time to share its tail.
        sleep(WRITER_PAUSE);
        if let Some(reader) = origin::attach(config, name, ReadFrom::Offset(next))? {
            check(reader.info())?;
            (next, read_after) = (follow_writer(reader, printer)?, None);
        } else if started != read_after {
            let mut origin = match Origin::open(config.clone(), name) {
                Err(_) if origin::attach(config, name, ReadFrom::Latest)?.is_some() => continue,
                opened => opened?,
            };
            check(&origin.info)?;
            let (batches, end) = (origin.batches(next)?, origin.info.flushed);
            // Before printing, which may block: the open directory locks a writer out.
            origin.close()?;
            let mut start = Start::Offset(next);
            for batch in &batches {
                if start.visit_batch(batch, &mut |record| printer.record(record))?.is_break() {
                    break;
                }
            }
            next = batches.last().map_or(end, BatchView::end_offset);
            read_after = started.filter(|_| next >= end);
        }
    }
    printer.flush()
}

/// Returns where to go on when the writer has stopped.
fn follow_writer(mut reader: SharedReader, printer: &mut Printer) -> anyhow::Result<Offset> {
    while !printer.is_done() {
        let (mut start, skipped) = (Start::Offset(reader.position()), reader.skipped());
        let next = reader.try_next();
        warn_if_skipped(&reader.info().name, reader.skipped() - skipped);
        match next {
            Ok(Some(batch)) => _ = start.visit_batch(&batch, &mut |record| printer.record(record))?,
            Ok(None) => {
                printer.flush()?;
                sleep(RECORD_PAUSE);
            }
            Err(AttachError::WriterStopped(_)) => break,
            Err(error) => return Err(error.into()),
        }
    }
    Ok(reader.position())
}
