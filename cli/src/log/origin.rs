//! Where a reading command gets its records: a reader that takes no lock, or an open engine.

use anyhow::Context;
use thalweg::{BatchView, Config, Engine, Partition, PartitionInfo, ReadFrom, SharedReader};

use crate::log::records::{Start, Visit};
use crate::open;
use crate::output::remark;
use crate::values::size;

/// The flag of the commands that write.
#[derive(Debug, clap::Args)]
pub(crate) struct ShareArgs {
    /// Let readers in other processes, such as `log tail -f`, follow this command through SIZE of shared
    /// memory for each shard instead of polling its files [default: 32MiB]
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
    Engine(Box<Engine>, Partition),
    Shared(Box<SharedReader>),
}

/// A partition that is open for reading, up to where it ended then.
pub(crate) struct Origin {
    pub info: PartitionInfo,
    access: Access,
}

impl Origin {
    pub(crate) fn open(config: Config, name: &str) -> anyhow::Result<Origin> {
        if let Some(reader) = open::reader(&config.data_dir, name, ReadFrom::Earliest)? {
            let info = reader.info().clone();
            return Ok(Origin { info, access: Access::Shared(Box::new(reader.to_end())) });
        }
        // A running writer may truncate a replica, so the lock has to keep writers out.
        let engine = open::open_read_only(config)?;
        let partition = open::partition_to_read(&engine, name)?;
        Origin::of(engine, partition)
    }

    pub(crate) fn of(engine: Engine, partition: Partition) -> anyhow::Result<Origin> {
        let info = open::describe(&engine, &partition)?;
        Ok(Origin { info, access: Access::Engine(Box::new(engine), partition) })
    }

    /// Visits the records from `start` to the end, until `visit` breaks.
    pub(crate) fn visit(&mut self, start: Start, visit: &mut Visit<'_>) -> anyhow::Result<()> {
        let name = &self.info.name;
        let skipped = match &mut self.access {
            Access::Engine(_, partition) => {
                let mut reader = partition.read(start.into()).to_end();
                visit_all(name, &mut reader, start, visit)?;
                reader.skipped()
            }
            Access::Shared(reader) => {
                let before = reader.skipped();
                reader.seek(start.into())?;
                visit_all(name, &mut *reader, start, visit)?;
                reader.skipped() - before
            }
        };
        warn_if_skipped(name, skipped);
        Ok(())
    }

    pub(crate) fn close(self) -> anyhow::Result<()> {
        match self.access {
            Access::Engine(engine, _) => Ok(engine.close()?),
            Access::Shared(_) => Ok(()),
        }
    }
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
