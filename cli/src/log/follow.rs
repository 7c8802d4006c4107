//! `thalweg log tail -f`: follows a partition through any number of writers.

use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, ensure};
use thalweg::{AttachError, Config, Offset, PartitionInfo, ReadFrom};

use crate::log::origin::warn_if_skipped;
use crate::log::records::{Printer, Start};
use crate::open;

/// The shortest pause between two polls that find nothing.
const PAUSE_MIN: Duration = Duration::from_millis(2);

/// Prints the records from `next` on, until the printer has had enough.
pub(super) fn follow(
    config: &Config,
    partition: &PartitionInfo,
    next: Offset,
    printer: &mut Printer,
) -> anyhow::Result<()> {
    let name = &partition.name;
    let open = |from| {
        let reader = open::reader(&config.data_dir, name, from)?;
        let reader = reader.with_context(|| {
            format!("cannot follow {name:?}: it is a replica, whose end may be truncated")
        })?;
        ensure!(reader.info().id == partition.id, "{name:?} was deleted and created again");
        Ok(reader)
    };
    let mut reader = open(ReadFrom::Offset(next))?;
    while !printer.is_done() {
        let (mut start, skipped) = (Start::Offset(reader.position()), reader.skipped());
        let next = reader.try_next();
        warn_if_skipped(name, reader.skipped() - skipped);
        if let Err(AttachError::NoSuchPartition(_)) = next {
            // Its error says what has become of the name.
            open(ReadFrom::Latest)?;
        }
        match next? {
            Some(batch) => _ = start.visit_batch(&batch, &mut |record| printer.record(record))?,
            None => {
                printer.flush()?;
                sleep(reader.poll_interval().max(PAUSE_MIN));
            }
        }
    }
    printer.flush()
}
