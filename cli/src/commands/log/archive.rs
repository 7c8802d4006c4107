//! The `--store` flag of the commands that read.

use thalweg::internal::superblock::SUPERBLOCK_NAME;
use thalweg_remote::Archive;
use thalweg_remote::internal::archive::Source;

use crate::commands::log::store::StoreArgs;
use crate::global::Global;
use crate::open;

/// Where a command reads the records that have left the disk.
#[derive(Debug, clap::Args)]
pub(crate) struct ArchiveArgs {
    /// Read tiered records from this object store, instead of the one that the data directory has recorded.
    /// Without a data directory, all commands but `forward` read what has been uploaded there
    #[arg(long, value_name = "URL")]
    store: Option<String>,
}

impl ArchiveArgs {
    /// Lets every view of this process read the store.
    pub(super) fn read_through(&self) {
        self.store.as_deref().map_or(Source::Recorded, Source::at).make_default();
    }

    /// The store, for a command that reads through an engine that may write.
    pub(super) fn for_writer(&self) -> StoreArgs {
        StoreArgs { store: self.store.clone() }
    }

    /// Opens the store alone if no data directory is named, and the default one does not exist. Otherwise as
    /// [`read_through`](Self::read_through).
    pub(super) fn open(&self, global: &Global) -> anyhow::Result<Option<Archive>> {
        let is_named = global.data_dir.is_some() || global.config.is_some();
        if let Some(url) = &self.store
            && !is_named
            && !open::config(global)?.data_dir.join(SUPERBLOCK_NAME).exists()
        {
            return Ok(Some(Archive::open(url)?));
        }
        self.read_through();
        Ok(None)
    }
}
