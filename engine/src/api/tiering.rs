//! What an engine does about its tiered storage: it applies the directory's record of the store, and ends the
//! uploads before the shards.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use crate::api::log::Log;
use crate::api::log_ext::LogExt;
use crate::files::store_record::{STORE_NAME, StoreRecord};
use crate::ids::{Offset, PartitionId};

/// Tiered storage that an [`Engine`](crate::Engine) owns.
pub trait OwnedTier: Send + Sync {
    /// Uploads the log's records, does the store's maintenance that is due, and stops. It keeps to the log's
    /// [limit](crate::internal::LogExt::close_limit). The shards serve reads, and have no append left.
    ///
    /// # Errors
    /// Why the store lacks some of them.
    fn close(self: Box<Self>) -> Result<(), Arc<str>>;
}

/// Lets [`hold_appends`](LogExt::hold_appends) and [`refuse_tiered_changes`](LogExt::refuse_tiered_changes)
/// work, and marks the log as one with a store.
pub(super) fn add_gate(log: &Log) {
    let gate = Arc::default();
    log.links().iter().for_each(|link| _ = link.mailbox.gate.set(Arc::clone(&gate)));
}

/// Applies what a directory that has been opened for writing records about its store.
pub(super) fn apply_record(log: &Log, data_dir: &Path) {
    let refusal = match StoreRecord::read(data_dir) {
        Ok(None) => return,
        Ok(Some(record)) => record.refusal(),
        Err(error) => Some(format!("cannot read {}: {error}", data_dir.join(STORE_NAME).display()).into()),
    };
    add_gate(log);
    log.refuse_tiered_changes(refusal);
}

/// Stands in for the tier of a directory that was opened without its store. Only a tier knows what earlier
/// runs have uploaded, so this fails the close for the records of this run.
pub(super) struct NoUploads {
    log: Log,
    ends_at_opening: BTreeMap<PartitionId, Offset>,
}

fn backlog_ends(log: &Log) -> BTreeMap<PartitionId, Offset> {
    let backlog = (0..log.shards()).flat_map(|shard| log.untiered(shard).wait().unwrap_or_default());
    backlog.map(|it| (it.partition, it.to)).collect()
}

impl NoUploads {
    /// None if the log has no store.
    pub(super) fn of(log: &Log) -> Option<Box<dyn OwnedTier>> {
        log.links()[0].mailbox.gate.get()?;
        Some(Box::new(NoUploads { log: log.clone(), ends_at_opening: backlog_ends(log) }))
    }
}

impl OwnedTier for NoUploads {
    fn close(self: Box<Self>) -> Result<(), Arc<str>> {
        let has_grown = |(id, end): (&PartitionId, &Offset)| self.ends_at_opening.get(id) < Some(end);
        if !backlog_ends(&self.log).iter().any(has_grown) {
            return Ok(());
        }
        Err("the log was opened without its store; `thalweg_remote::open` uploads the new records".into())
    }
}
