//! What a reading command does about records that it needs and cannot get.

use std::fmt::Display;

use anyhow::anyhow;
use thalweg::{AttachError, FetchError, Offset, PartitionError, PartitionInfo};

use crate::terminal::errors::{Hint, WithHint};
use crate::terminal::output::remark;

const HOW_TO_SKIP: &str = "to go on without those records, add --skip-trimmed";

/// The flag of the commands that read records.
#[derive(Clone, Copy, Debug, clap::Args)]
pub(crate) struct Trimmed {
    /// Warn and go on if retention or a trim removes records before they are read, instead of failing
    #[arg(long)]
    pub skip_trimmed: bool,
}

impl Trimmed {
    /// Fails if `count` offsets of `partition` were missed, or only warns if that was asked for.
    pub(crate) fn check(self, partition: impl Display, count: u64) -> anyhow::Result<()> {
        if count == 0 {
            return Ok(());
        }
        let message = format!("{partition}: {count} offsets were trimmed before they were read");
        if !self.skip_trimmed {
            return Err(anyhow!(message)).hint(HOW_TO_SKIP);
        }
        remark(format_args!("warning: {message}"));
        Ok(())
    }
}

/// Names the flag if a reader has failed because of a trim.
pub(crate) fn explain(error: anyhow::Error) -> anyhow::Error {
    let cause = match error.downcast_ref() {
        Some(AttachError::Fetch(PartitionError { source, .. })) => Some(source),
        _ => error.downcast_ref::<FetchError>(),
    };
    match cause {
        Some(FetchError::BelowLogStart { .. }) => error.context(Hint(HOW_TO_SKIP.into())),
        _ => error,
    }
}

/// Fails if tiered storage may have records from `from` on that the disk lacks. No command runs it to read.
pub(crate) fn require_on_disk(info: &PartitionInfo, from: Offset) -> anyhow::Result<()> {
    let (name, start) = (&info.name, info.local_start);
    anyhow::ensure!(
        !info.config.tiered || from >= start,
        "{name:?}: the records before offset {start} are not on this disk, and may be in tiered storage, \
         which this command does not read"
    );
    Ok(())
}
