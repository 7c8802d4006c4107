//! What a reading command does about records that it needs and cannot get.

use std::fmt::Display;

use anyhow::anyhow;
use thalweg::internal::PartitionExt;
use thalweg::{AttachError, FetchError, Offset, Partition, PartitionError, PartitionInfo};

use crate::terminal::errors::{Hint, WithHint};
use crate::terminal::output::remark;

pub(crate) const HOW_TO_SKIP: &str = "to go on without those records, add --skip-trimmed";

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

/// Names the flag if a reader has failed because of a trim, or for lack of the store.
pub(crate) fn explain(error: anyhow::Error) -> anyhow::Error {
    let cause = match error.downcast_ref() {
        Some(AttachError::Fetch(PartitionError { source, .. })) => Some(source),
        _ => error.downcast_ref::<FetchError>(),
    };
    match cause {
        Some(FetchError::BelowLogStart { .. } | FetchError::MissedTombstones { .. }) => {
            error.context(Hint(HOW_TO_SKIP.into()))
        }
        Some(FetchError::NotOnDisk { .. }) => {
            error.context(Hint("name the object store with --store".into()))
        }
        _ => error,
    }
}

/// Says how to read only the disk, if a reader has failed because of the store.
pub(crate) fn offer_disk(error: anyhow::Error, info: &PartitionInfo) -> anyhow::Error {
    let is_of_store = error.chain().any(|it| matches!(it.downcast_ref(), Some(FetchError::History { .. })));
    if is_of_store && info.local_start < info.flushed {
        error.context(Hint(how_to_read_disk(info)))
    } else {
        error
    }
}

pub(crate) fn how_to_read_disk(info: &PartitionInfo) -> String {
    format!("to go on without the records in the store, add `--from {}`", info.local_start)
}

/// Tiered storage may have the records that a command needs, and it does not know the store.
#[derive(Debug, thiserror::Error)]
#[error(
    "{0:?}: the records before offset {1} are not on this disk, and may be in tiered storage; to read them, \
     name the log's object store with --store"
)]
pub(crate) struct NotOnDisk(String, Offset);

/// Extends `info` over tiered storage, if a read from `from` needs it.
pub(crate) fn reach(partition: &Partition, info: &mut PartitionInfo, from: Offset) -> anyhow::Result<()> {
    if from < info.local_start {
        info.log_start = partition.first_offset(info).map_err(|error| match error {
            FetchError::NotOnDisk { .. } => anyhow!(NotOnDisk(info.name.clone(), info.local_start)),
            error => anyhow!(error).context(format!("cannot read {:?}", info.name)),
        })?;
    }
    Ok(())
}
