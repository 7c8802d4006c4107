//! Keeps a program's record of its store, the file `STORE`, in line with what the store shows.

use std::path::PathBuf;
use std::time::Duration;

use thalweg::Log;
use thalweg::internal::{LogExt, StoreRecord, StoreRole};

/// A data directory's claim to the store at a URL. Its tier starts whatever the state of that store is.
pub struct Claim {
    pub(crate) log: Log,
    pub(crate) data_dir: PathBuf,
    pub(crate) url: String,
    /// Whether the store has passed the trial of conditional create for this directory.
    pub(crate) is_tried: bool,
    /// How long the opening may wait for the store.
    pub(crate) wait: Duration,
}

impl Claim {
    /// A full disk must not keep a log from its store, which is what frees space, so this only warns.
    fn write(&self, record: &StoreRecord) {
        if let Err(error) = record.write(&self.data_dir) {
            tracing::warn!(%error, "cannot update the file STORE; the next opening will retry");
        }
    }

    /// Call it once the store has passed all checks, and has recorded this opening.
    pub(crate) fn confirm(&self) {
        self.write(&StoreRecord { url: self.url.clone(), role: StoreRole::Owner });
        self.log.refuse_tiered_appends(None);
    }

    /// Call it when the store shows that this directory is not its owner.
    pub(crate) fn lose(&self) {
        let record = StoreRecord { url: self.url.clone(), role: StoreRole::Displaced };
        self.log.refuse_tiered_appends(record.refusal());
        // Keep the record of another store, because this URL may be mistyped.
        if StoreRecord::read(&self.data_dir).is_ok_and(|found| found.is_none_or(|it| it.url == self.url)) {
            self.write(&record);
        }
    }
}
