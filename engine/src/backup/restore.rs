//! Makes a new data directory from a backup.
//!
//! The directory is built in place, because it may be a mount point. Its superblock is written first, under a
//! name that marks the restore as unfinished, and is renamed last. After a crash the directory is therefore
//! either complete, or refuses to open and holds only copies, which the next restore removes.

use std::cell::RefCell;
use std::io;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use thalweg_io::lock::{LOCK_FILE, LockError};
use thalweg_io::staging::StagingBackend;
use thalweg_io::{BLOCK, DirLock, OpenMode, boot, small_file};

use crate::backup::copy::Copier;
use crate::backup::marker::{MARKER_NAME, Marker};
use crate::backup::tree::{block_on_both, open_tree};
use crate::backup::{BackupError, BackupProgress, Status, Tree};
use crate::files::names::{file_number, file_path};
use crate::files::store_record::{STORE_NAME, of_copy, store_url};
use crate::ids::{FileNumber, GroupNumber, ShardId};
use crate::manifest::{ManifestError, StoredManifest, load_stored};
use crate::recovery::open::{RESTORING_NAME, is_shard_name};
use crate::recovery::recover::ShardPlace;
use crate::scheduler::Scheduler;
use crate::superblock::SUPERBLOCK_NAME;

/// Why a restore did not complete. A failed restore changes neither the backup nor any existing data.
///
/// ```
/// # use thalweg::*;
/// # let dir = tempfile::tempdir()?;
/// # let data = dir.path().join("data");
/// # let engine = Engine::open(Config::small(&data))?;
/// # let backup = dir.path().join("backup");
/// engine.backup(&backup).wait()?;
/// engine.close()?;
/// let over_a_log = restore(&backup, &data);
/// assert!(matches!(over_a_log, Err(RestoreError::Refused { .. })));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RestoreError {
    /// The source is not a backup, or the target is not empty.
    #[error("cannot restore: {path} {reason}")]
    Refused {
        /// The source or the target.
        path: PathBuf,
        /// Why it was refused.
        reason: String,
    },
    /// The backup is corrupt, or the target's device has corrupted the copy.
    #[error("{path}, byte {position}: {reason}; run `thalweg verify` on the backup")]
    Corrupt {
        /// The file.
        path: PathBuf,
        /// The byte position in the file.
        position: u64,
        /// What is wrong.
        reason: String,
    },
    /// A log has the backup or the target open.
    #[error(transparent)]
    Lock(#[from] LockError),
    /// Reading the backup or writing the copy failed, for example because the target is full.
    #[error("{path}: {source}")]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// The progress callback cancelled the restore.
    #[error("the restore was cancelled")]
    Cancelled,
}

fn failed(error: BackupError) -> RestoreError {
    match error {
        BackupError::Target { path, reason } => RestoreError::Refused { path, reason },
        BackupError::Corrupt { path, position, reason } => RestoreError::Corrupt { path, position, reason },
        BackupError::Lock(error) => RestoreError::Lock(error),
        BackupError::Io { path, source } => RestoreError::Io { path, source },
        BackupError::Cancelled => RestoreError::Cancelled,
        BackupError::Log(_) | BackupError::Unsupported => unreachable!("a restore has no open log"),
    }
}

/// Copies the backup in `backup` to `data_dir`, checks every checksum of the copy, and makes it durable.
/// Returns the size of the files in `total_bytes`.
///
/// `data_dir` must be absent or empty, so move an old log away first. After a crash it does not open until
/// the call is repeated. The backup is only read.
///
/// # Errors
/// [`RestoreError`].
pub fn restore(backup: impl AsRef<Path>, data_dir: impl AsRef<Path>) -> Result<BackupProgress, RestoreError> {
    restore_with_progress(backup.as_ref(), data_dir.as_ref(), &mut |_| ControlFlow::Continue(()))
}

/// Like [`restore`], but calls `progress` at least once per MiB copied, and stops if it returns `Break`.
///
/// # Errors
/// [`RestoreError`].
pub fn restore_with_progress(
    backup: &Path,
    data_dir: &Path,
    progress: &mut dyn FnMut(BackupProgress) -> ControlFlow<()>,
) -> Result<BackupProgress, RestoreError> {
    let refuse = |path: &Path, reason: &str| {
        Err(RestoreError::Refused { path: path.to_owned(), reason: reason.to_owned() })
    };
    if !small_file::exists(backup, MARKER_NAME) || !small_file::exists(backup, SUPERBLOCK_NAME) {
        return refuse(backup, "is not a complete backup: it lacks the file BACKUP or SUPERBLOCK");
    }
    let io = |source| RestoreError::Io { path: data_dir.to_owned(), source };
    let absolute = std::path::absolute(data_dir).map_err(io)?;
    if absolute.parent().is_some_and(|parent| small_file::exists(parent, SUPERBLOCK_NAME)) {
        return refuse(data_dir, "is directly inside a data directory");
    }
    let _backup_lock = DirLock::acquire_shared(backup, Duration::ZERO)?;
    if !small_file::exists(&absolute, ".") {
        boot::create_data_dir(&absolute).map_err(io)?;
    }
    let (source, target) = (open_tree(backup).map_err(failed)?, open_tree(data_dir).map_err(failed)?);
    // Locking creates a file, so first check that the directory holds no other data.
    target.reactor.block_on(check_unused(&target)).map_err(failed)?;
    let _lock = DirLock::acquire(data_dir, Duration::ZERO)?;
    let store =
        store_url(backup).map_err(|source| RestoreError::Io { path: backup.join(STORE_NAME), source })?;
    block_on_both(&target, &source, restore_trees(&source, &target, store.as_deref(), progress))
}

/// Restores the root of `source` to the root of `target`. The caller drives the reactors of both. `store` is
/// the URL that the backup has recorded.
pub(crate) async fn restore_trees<B: StagingBackend>(
    source: &Tree<B>,
    target: &Tree<B>,
    store: Option<&str>,
    progress: &mut dyn FnMut(BackupProgress) -> ControlFlow<()>,
) -> Result<BackupProgress, RestoreError> {
    check_unused(target).await.map_err(failed)?;
    let (status, progress) = (&Status::default(), RefCell::new(progress));
    let scheduler = &Scheduler::offline(target.reactor.erased());
    let check_wanted = &|| match progress.borrow_mut()(status.progress()) {
        ControlFlow::Continue(()) => Ok(()),
        ControlFlow::Break(()) => Err(BackupError::Cancelled),
    };
    clear(target, scheduler).await.map_err(failed)?;
    let root = Path::new("");
    if let Err(error) =
        fill(Copier { source, target, dir: root, scheduler, status, check_wanted }, store).await
    {
        if let Err(error) = clear(target, scheduler).await {
            tracing::warn!(%error, "could not remove the files of a failed restore; the next one will retry");
        }
        return Err(failed(error));
    }
    target.rename(RESTORING_NAME.as_ref(), SUPERBLOCK_NAME.as_ref()).await.map_err(failed)?;
    target.sync_dir(root).await.map_err(failed)?;
    Ok(status.progress())
}

/// Refuses a directory unless it is empty or holds an unfinished restore.
async fn check_unused<B: StagingBackend>(target: &Tree<B>) -> Result<(), BackupError> {
    let names = Vec::from_iter(target.list(Path::new("")).await?.into_iter().map(|entry| entry.name));
    let has = |name: &str| names.iter().any(|it| it == name);
    let is_unfinished = has(RESTORING_NAME) && !has(SUPERBLOCK_NAME);
    match names.iter().find(|name| ![LOCK_FILE, "lost+found"].contains(&name.as_str())) {
        Some(name) if !is_unfinished => Err(BackupError::Target {
            path: target.root.clone(),
            reason: format!("is not empty: it has {name:?}. Move its files away, or choose a new directory"),
        }),
        _ => Ok(()),
    }
}

/// Removes what a restore has written. The file that marks the restore as unfinished is removed last.
async fn clear<B: StagingBackend>(target: &Tree<B>, scheduler: &Scheduler) -> Result<(), BackupError> {
    let root = Path::new("");
    for entry in target.list(root).await? {
        if is_shard_name(&entry.name) || [MARKER_NAME, STORE_NAME].contains(&entry.name.as_str()) {
            target.remove(scheduler, entry.name.as_ref()).await?;
        }
    }
    target.sync_dir(root).await?;
    target.remove(scheduler, RESTORING_NAME.as_ref()).await
}

/// Writes the whole data directory. Only the final rename of the superblock is left to the caller.
async fn fill<B: StagingBackend>(copier: Copier<'_, B>, store: Option<&str>) -> Result<(), BackupError> {
    let Copier { source, target, dir, status, .. } = copier;
    let (superblock, block) = copier.read_superblock().await?;
    let mut shards = Vec::new();
    for place in (0..superblock.shards).map(|shard| ShardPlace::new(ShardId(shard), superblock)) {
        let (stored, wal) = read_shard(source, &place).await?;
        shards.push((place, stored, wal));
    }
    let wal_bytes = shards.iter().flat_map(|(.., wal)| wal).map(|(_, len)| *len);
    let segments = shards.iter().flat_map(|(_, stored, _)| stored.manifest.segments.values());
    status.total_bytes.store(wal_bytes.chain(segments.map(|meta| meta.file_bytes)).sum(), Relaxed);
    target.write(RESTORING_NAME.as_ref(), &block).await?;
    target.sync_dir(dir).await?;
    for (place, stored, wal) in &shards {
        target.create_dir(&place.dir).await?;
        for &(file, len) in wal {
            copier.copy(&file_path(&place.dir, file), len, len).await?;
        }
        let check = copier.check_wal(place, &stored.manifest, GroupNumber(0)).await?;
        for meta in stored.manifest.segments.values() {
            copier.copy_segment(&file_path(&place.dir, meta.file), meta, &check).await?;
        }
        copier.finish_shard(place, &stored.manifest).await?;
    }
    if let Some(url) = store {
        target.write(&dir.join(STORE_NAME), of_copy(url).as_bytes()).await?;
    }
    // Reset the fields that opening the backup may have set: they do not apply to this new copy.
    let marker = Marker::decode(&source.last_block(MARKER_NAME.as_ref()).await?);
    let marker = Marker { restore_id: 0, handled_by: Vec::new(), ..marker };
    target.write(MARKER_NAME.as_ref(), &marker.encode()).await?;
    target.sync_dir(dir).await
}

/// Returns a shard's manifest, and the number and length of each of its WAL files that exists.
async fn read_shard<B: StagingBackend>(
    source: &Tree<B>,
    place: &ShardPlace,
) -> Result<(StoredManifest, Vec<(FileNumber, u64)>), BackupError> {
    let (reactor, identity) = (&source.reactor.erased(), place.superblock.directory);
    let loaded = load_stored(reactor, &place.dir, place.shard, identity, OpenMode::Read).await;
    let stored = loaded.map_err(|error| match error {
        ManifestError::Damaged { path, position, reason } => {
            BackupError::Corrupt { path: source.root.join(path), position, reason }
        }
        ManifestError::Io { path, source: error } => source.error(&path)(error),
        error => source.error(&place.dir)(io::Error::other(error)),
    })?;
    let entries = source.list(&place.dir).await?;
    let files = entries.iter().filter_map(|entry| Some((file_number(&entry.name)?, entry.len)));
    // A file that ends inside a block is corrupt. The WAL check reports that later.
    let whole_blocks = |(file, len): (FileNumber, u64)| (file, len - len % BLOCK as u64);
    let wal = files.filter(|(file, _)| stored.manifest.wal_files.contains(file)).map(whole_blocks).collect();
    Ok((stored, wal))
}
