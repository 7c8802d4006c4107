//! The target directory: what a backup may replace, and how it does so atomically.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use thalweg_io::OpenMode;
use thalweg_io::lock::LOCK_FILE;
use thalweg_io::staging::StagingBackend;

use crate::backup::marker::{MARKER_NAME, Marker};
use crate::backup::{BackupError, Tree};
use crate::files::names::file_number;
use crate::files::store_record::STORE_NAME;
use crate::ids::ShardId;
use crate::manifest::{BACKUP_GENERATION, load_stored, manifest_name};
use crate::recovery::recover::ShardPlace;
use crate::scheduler::Scheduler;
use crate::superblock::{SUPERBLOCK_NAME, Superblock};

const STAGING_SUFFIX: &str = ".thalweg-partial";
const PREVIOUS_SUFFIX: &str = ".thalweg-previous";

/// Whether `name` looks like the temporary directory of another backup, which would remove it.
pub(super) fn is_reserved(name: &Path) -> bool {
    [STAGING_SUFFIX, PREVIOUS_SUFFIX].iter().any(|suffix| name.to_string_lossy().ends_with(suffix))
}

/// Where the backup `name` is built.
pub(super) fn staging_name(name: &Path) -> PathBuf {
    with_suffix(name, STAGING_SUFFIX)
}

fn with_suffix(name: &Path, suffix: &str) -> PathBuf {
    let mut name = name.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

pub(super) struct Target<'a, B: StagingBackend> {
    pub tree: &'a Tree<B>,
    scheduler: &'a Scheduler,
    pub name: &'a Path,
    pub staging: PathBuf,
    /// A temporary name for the previous backup, on a file system that cannot swap two names atomically.
    previous: PathBuf,
}

impl<'a, B: StagingBackend> Target<'a, B> {
    pub(super) fn new(tree: &'a Tree<B>, scheduler: &'a Scheduler, name: &'a Path) -> Self {
        let (staging, previous) = (staging_name(name), with_suffix(name, PREVIOUS_SUFFIX));
        Target { tree, scheduler, name, staging, previous }
    }

    /// Cleans up after an interrupted backup, and leaves an empty staging directory.
    pub(super) async fn prepare(&self) -> Result<(), BackupError> {
        let tree = self.tree;
        let has_previous = tree.list(&self.previous).await?.iter().any(|it| it.name == SUPERBLOCK_NAME);
        if has_previous && tree.list(self.name).await?.is_empty() {
            tree.rename(&self.previous, self.name).await?;
        }
        tree.create_dir(&self.staging).await?;
        // Sync first, or a power cut could undo a killed process's swap after the old backup is emptied.
        tree.sync_dir(Path::new("")).await?;
        tree.clear(self.scheduler, &self.staging).await
    }

    /// Call this only after [`check`](Self::check): until then, the previous backup may be the only one.
    pub(super) async fn remove_previous(&self) -> Result<(), BackupError> {
        self.tree.remove(self.scheduler, &self.previous).await
    }

    /// Checks that the target is empty, or is an unmodified backup of the log `identity`. `own` is that log's
    /// marker. Returns the marker of the existing backup, if there is one.
    pub(super) async fn check(&self, identity: u128, own: &Marker) -> Result<Option<Marker>, BackupError> {
        let tree = self.tree;
        let refuse = |why: &str| self.refusal(why);
        let mut entries = tree.list(self.name).await?;
        if entries.is_empty() {
            return Ok(None);
        }
        if !entries.iter().any(|entry| entry.name == MARKER_NAME) {
            return Err(refuse("it is neither empty nor a backup"));
        }
        let superblock = Superblock::decode(&tree.last_block(&self.name.join(SUPERBLOCK_NAME)).await?);
        let superblock = superblock.map_err(|error| refuse(&error.to_string()))?;
        if superblock.directory != identity {
            return Err(refuse("it is a backup of another log"));
        }
        let marker = Marker::decode(&tree.last_block(&self.name.join(MARKER_NAME)).await?);
        if !own.may_replace(&marker) {
            return Err(refuse(
                "another copy of this log has made it since a restore separated the two, so it may have \
                 records that this one lacks",
            ));
        }
        for place in (0..superblock.shards).map(|shard| ShardPlace::new(ShardId(shard), superblock)) {
            let dir = self.name.join(&place.dir);
            let loaded =
                load_stored(&tree.reactor.erased(), &dir, place.shard, identity, OpenMode::Read).await;
            let loaded = loaded.map_err(|error| refuse(&error.to_string()))?;
            if loaded.generation != BACKUP_GENERATION || loaded.last_edit > 0 {
                return Err(refuse("it has been opened for writing, and may have records of its own"));
            }
            entries.retain(|entry| Path::new(&entry.name) != place.dir);
            entries.extend(tree.list(&dir).await?.into_iter().filter(|it| file_number(&it.name).is_none()));
        }
        let known = [SUPERBLOCK_NAME, MARKER_NAME, STORE_NAME, LOCK_FILE, &manifest_name(BACKUP_GENERATION)];
        match entries.iter().find(|entry| !known.contains(&entry.name.as_str())) {
            Some(other) => Err(refuse(&format!("it has {:?}, which is no part of a backup", other.name))),
            None => Ok(Some(marker)),
        }
    }

    pub(super) fn refusal(&self, why: &str) -> BackupError {
        let (path, reason) = (self.tree.root.join(self.name), format!("{why}; choose another directory"));
        BackupError::Target { path, reason }
    }

    /// Puts the complete staging directory in the target's place.
    pub(super) async fn publish(&self, replaces: bool) -> Result<(), BackupError> {
        let (tree, parent) = (self.tree, Path::new(""));
        if !replaces {
            tree.rename(&self.staging, self.name).await?;
            return tree.sync_dir(parent).await;
        }
        let old = match tree.reactor.with_backend(|backend| backend.exchange(&self.staging, self.name)) {
            Err(error) if matches!(error.kind(), ErrorKind::InvalidInput | ErrorKind::Unsupported) => {
                tree.rename(self.name, &self.previous).await?;
                if let Err(error) = tree.rename(&self.staging, self.name).await {
                    return tree.rename(&self.previous, self.name).await.and(Err(error));
                }
                &self.previous
            }
            exchanged => exchanged.map(|()| &self.staging).map_err(tree.error(self.name))?,
        };
        tree.sync_dir(parent).await?;
        self.discard(old).await;
        Ok(())
    }

    /// Removes an incomplete or replaced backup.
    pub(super) async fn discard(&self, dir: &Path) {
        if let Err(error) = self.tree.remove(self.scheduler, dir).await {
            tracing::warn!(%error, "could not remove a backup's unused files; the next backup will retry");
        }
    }
}
