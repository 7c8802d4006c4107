//! Where a reading command gets its records: a data directory, or a running writer that shares its tail.

use anyhow::Context;
use thalweg::{
    AttachError, BatchView, Config, Engine, Offset, Partition, PartitionInfo, ReadFrom, SharedReader,
};

use crate::log::records::{Start, Visit};
use crate::open;
use crate::output::remark;
use crate::values::size;

const BATCHES_BYTES_MAX: usize = 64 << 20;

/// The flag of the commands that write.
#[derive(Debug, clap::Args)]
pub(crate) struct ShareArgs {
    /// Let `log read`, `log tail` and `log export` run beside this command, through SIZE of shared memory for
    /// each shard [default: 32MiB]
    #[arg(
        long, value_name = "SIZE", num_args = 0..=1, require_equals = true, default_missing_value = "32MiB",
        value_parser = size::bytes
    )]
    share_tail: Option<u64>,
}

impl ShareArgs {
    pub(crate) fn apply(&self, engine: &Engine) -> std::io::Result<()> {
        self.share_tail.map_or(Ok(()), |bytes| engine.share_tail(bytes))
    }
}

enum Access {
    Directory(Box<Engine>, Partition),
    Writer(Box<SharedReader>),
}

/// A partition that is open for reading, up to where it ended then.
pub(crate) struct Origin {
    pub info: PartitionInfo,
    access: Access,
}

/// A reader beside the writer; none if no running writer shares its tail.
pub(crate) fn attach(config: &Config, name: &str, from: ReadFrom) -> anyhow::Result<Option<SharedReader>> {
    match SharedReader::attach(&config.data_dir, name, from) {
        Err(AttachError::NotShared(_) | AttachError::WriterStopped(_)) => Ok(None),
        attached => Ok(Some(attached?)),
    }
}

impl Origin {
    pub(crate) fn open(config: Config, name: &str) -> anyhow::Result<Origin> {
        // Without this file no writer shares, and opening the directory explains whatever else is wrong.
        if config.data_dir.join("SHARED-0").exists()
            && let Some(reader) = attach(&config, name, ReadFrom::Earliest)?
        {
            return Ok(Origin {
                info: reader.info().clone(),
                access: Access::Writer(Box::new(reader.to_end())),
            });
        }
        let engine = open::open_read_only(config)?;
        let partition = open::partition_to_read(&engine, name)?;
        Origin::of(engine, partition)
    }

    pub(crate) fn of(engine: Engine, partition: Partition) -> anyhow::Result<Origin> {
        let info = open::describe(&engine, &partition)?;
        Ok(Origin { info, access: Access::Directory(Box::new(engine), partition) })
    }

    /// Visits the records from `start` to the end, until `visit` breaks.
    pub(crate) fn visit(&mut self, start: Start, visit: &mut Visit<'_>) -> anyhow::Result<()> {
        let name = &self.info.name;
        let skipped = match &mut self.access {
            Access::Directory(_, partition) => {
                let mut reader = partition.read(start.into()).to_end();
                visit_all(name, &mut reader, start, visit)?;
                reader.skipped()
            }
            Access::Writer(reader) => {
                let before = reader.skipped();
                reader.seek(start.into())?;
                visit_all(name, &mut *reader, start, visit)?;
                reader.skipped() - before
            }
        };
        warn_if_skipped(name, skipped);
        Ok(())
    }

    /// The batches from `next` on, up to the end or to about `BATCHES_BYTES_MAX`.
    pub(crate) fn batches(&mut self, next: Offset) -> anyhow::Result<Vec<BatchView>> {
        warn_if_skipped(&self.info.name, self.info.log_start.0.saturating_sub(next.0));
        let from = ReadFrom::Offset(next.max(self.info.log_start));
        let batches = match &mut self.access {
            Access::Directory(_, partition) => take_some(partition.read(from).to_end()),
            Access::Writer(reader) => {
                reader.seek(from)?;
                take_some(&mut *reader)
            }
        };
        batches.with_context(|| format!("cannot read {:?}", self.info.name))
    }

    pub(crate) fn close(self) -> anyhow::Result<()> {
        match self.access {
            Access::Directory(engine, _) => Ok(engine.close()?),
            Access::Writer(_) => Ok(()),
        }
    }
}

fn take_some<E: std::error::Error + Send + Sync + 'static>(
    mut batches: impl Iterator<Item = Result<BatchView, E>>,
) -> anyhow::Result<Vec<BatchView>> {
    let (mut taken, mut bytes) = (Vec::new(), 0);
    while bytes < BATCHES_BYTES_MAX
        && let Some(batch) = batches.next().transpose()?
    {
        bytes += batch.bytes().len();
        taken.push(batch);
    }
    Ok(taken)
}

fn visit_all<E: std::error::Error + Send + Sync + 'static>(
    name: &str,
    batches: impl Iterator<Item = Result<BatchView, E>>,
    mut start: Start,
    visit: &mut Visit<'_>,
) -> anyhow::Result<()> {
    for batch in batches {
        if start.visit_batch(&batch.with_context(|| format!("cannot read {name:?}"))?, visit)?.is_break() {
            break;
        }
    }
    Ok(())
}

/// Retention may overtake a reader.
pub(crate) fn warn_if_skipped(name: &str, skipped: u64) {
    if skipped > 0 {
        remark(format_args!("warning: {name:?}: {skipped} offsets were trimmed before they were read"));
    }
}
