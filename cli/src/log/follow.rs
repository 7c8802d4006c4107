//! `thalweg log tail -f`: follows a partition through any number of writers.

use std::thread::sleep;
use std::time::{Duration, SystemTime};

use thalweg::{AttachError, Config, Offset, ReadFrom, SharedReader};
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
    name: &str,
    mut next: Offset,
    printer: &mut Printer,
) -> anyhow::Result<()> {
    // Each writer writes the lock file as it starts. The directory is not kept open, which would lock it.
    let last_start = || config.data_dir.join(LOCK_FILE).metadata().and_then(|it| it.modified()).ok();
    let mut read_after: Option<SystemTime> = None;
    while !printer.is_done() {
        printer.flush()?;
        let started = last_start();
        // This also gives a writer that is starting the time to share its tail.
        sleep(WRITER_PAUSE);
        if let Some(reader) = origin::attach(config, name, ReadFrom::Offset(next))? {
            (next, read_after) = (follow_writer(reader, printer)?, None);
        } else if started != read_after {
            let mut origin = match Origin::open(config.clone(), name) {
                Err(_) if origin::attach(config, name, ReadFrom::Latest)?.is_some() => continue,
                opened => opened?,
            };
            printer.print(&mut origin, Start::Offset(next))?;
            (next, read_after) = (origin.info.flushed, started);
            origin.close()?;
        }
    }
    Ok(())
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
