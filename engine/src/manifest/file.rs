//! The manifest on disk: `MANIFEST-<generation>`, a snapshot and the edits after it.
//!
//! An edit takes effect when it is durable. A torn last edit never took effect, and is dropped. Any other
//! corruption fails the open. When the edits outgrow the snapshot, a new generation is written beside the old
//! one and made durable under its own name, and then the old one is removed.

use std::io;
use std::marker::PhantomData;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use thalweg_io::{AlignedBuf, AnyBackend, BLOCK, Backend, FileId, Op, OpenMode, Reactor};

use crate::files::reread::read_settled;
use crate::ids::ShardId;
use crate::manifest::codec::encode_edit;
use crate::manifest::edit::{Change, Edit};
use crate::manifest::history::Opening;
use crate::manifest::load::{Loaded, StoredManifest, parse};
use crate::manifest::predicate::Conflict;
use crate::manifest::snapshot::{Named, write, write_snapshot};
use crate::manifest::state::Manifest;
use crate::planted::{Planted, planted};
use crate::scheduler::Scheduler;

/// Why the manifest could not be read or changed.
#[derive(Debug, thiserror::Error)]
pub enum ManifestError {
    /// An I/O operation failed.
    #[error("manifest {path}: {source}")]
    Io {
        /// The file.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// The file is corrupt, or has lost edits that were durable.
    #[error("manifest {path}, byte {position}: {reason}")]
    Damaged {
        /// The file.
        path: PathBuf,
        /// The byte position in the file.
        position: u64,
        /// What is wrong.
        reason: String,
    },
    /// The edit conflicts with the manifest's state.
    #[error("manifest: {0}")]
    Conflict(#[from] Conflict),
    /// An I/O error occurred while an edit was in flight, so the edit may or may not be durable.
    #[error("manifest {path}: {source}; the last edit may or may not be stored; reopen to recover")]
    Uncertain {
        /// The file.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// An earlier edit failed, so what is on disk is not known.
    #[error("manifest: an earlier edit failed ({0}); reopen to recover")]
    Poisoned(String),
}

/// The name of a generation's file.
#[must_use]
pub(crate) fn manifest_name(generation: u64) -> String {
    format!("MANIFEST-{generation:016x}")
}

/// Parses the generation from a file name, if the name has exactly the engine's format.
pub(crate) fn generation_of(name: &str) -> Option<u64> {
    let generation = u64::from_str_radix(name.strip_prefix("MANIFEST-")?, 16).ok()?;
    (manifest_name(generation) == name).then_some(generation)
}

/// The generation of a backup's manifests. A log starts at 1, and each open for writing adds 1.
pub(crate) const BACKUP_GENERATION: u64 = 0;

/// Smallest file that is worth rewriting, bytes.
const REWRITE_BYTES_MIN: u64 = 1 << 20;
/// Space is preallocated in steps of this many bytes. The unused part reads as zeros.
const RESERVE_BYTES: u64 = 64 << 10;
/// The space that is kept preallocated after the last edit.
const EDIT_ROOM_BYTES: u64 = 16 << 10;

/// The open manifest file of a shard.
pub(crate) struct ManifestFile<B: Backend = AnyBackend> {
    reactor: Reactor,
    /// Throttles the manifest's writes, once the shard is open.
    scheduler: Option<Rc<Scheduler>>,
    dir: PathBuf,
    shard: ShardId,
    directory: u128,
    generation: u64,
    file: FileId,
    end: u64,
    reserved: u64,
    snapshot_bytes: u64,
    last_crc: u32,
    poisoned: Option<String>,
    backend: PhantomData<fn() -> B>,
}

impl<B: Backend> ManifestFile<B> {
    /// Writes the first generation from `manifest`, durable under its name when this returns.
    ///
    /// # Errors
    /// [`ManifestError::Io`].
    pub(crate) async fn create(
        reactor: &Reactor<B>,
        dir: &Path,
        shard: ShardId,
        directory: u128,
        manifest: &Manifest,
        generation: u64,
    ) -> Result<Self, ManifestError> {
        let reactor = &reactor.erased();
        Self::create_with(reactor, dir, shard, directory, manifest, generation).await
    }

    async fn create_with(
        reactor: &Reactor,
        dir: &Path,
        shard: ShardId,
        directory: u128,
        manifest: &Manifest,
        generation: u64,
    ) -> Result<Self, ManifestError> {
        let name = manifest_name(generation);
        let path = dir.join(&name);
        let snapshot = encode_edit(&manifest.snapshot(), shard, directory, 0);
        let written = write_snapshot(reactor, None, dir, &name, snapshot).await;
        let (file, end, last_crc) = written.map_err(|(named, source)| match named {
            Named::No => ManifestError::Io { path, source },
            Named::Perhaps => ManifestError::Uncertain { path, source },
        })?;
        Ok(ManifestFile {
            reactor: reactor.clone(),
            scheduler: None,
            dir: dir.to_owned(),
            shard,
            directory,
            generation,
            file,
            end,
            reserved: end,
            snapshot_bytes: end,
            last_crc,
            poisoned: None,
            backend: PhantomData,
        })
    }

    /// Writes through the scheduler from now on, so that manifest writes don't delay commits.
    pub(crate) fn set_scheduler(&mut self, scheduler: Rc<Scheduler>) {
        self.scheduler = Some(scheduler);
    }

    /// Continues a loaded manifest in a new generation, which records the opening, and removes the old file
    /// with any torn edit. On a full disk it continues in the old file without the opening, because the space
    /// there is for the edits that free the disk. `proven` is a revision that the WAL shows to have been
    /// durable.
    pub(crate) async fn resume(
        reactor: &Reactor,
        dir: &Path,
        shard: ShardId,
        directory: u128,
        stored: &mut StoredManifest,
        proven: u64,
        opening: Option<Opening>,
    ) -> Result<Self, ManifestError> {
        let loaded = &mut stored.loaded;
        let (generation, manifest) = (loaded.generation + 1, &mut loaded.manifest);
        let before = (manifest.revision, manifest.history.clone());
        if let Some(opening) = opening {
            // Each group has the revision, so a reader knows whether its manifest names the group's writer.
            (manifest.revision, manifest.history) = (manifest.revision + 1, manifest.history.with(opening));
        }
        let created = Self::create_with(reactor, dir, shard, directory, manifest, generation).await;
        let mut next = match created {
            Err(ManifestError::Io { source, .. }) if is_full(&source) => {
                (manifest.revision, manifest.history) = before;
                let reopened = Self::reopen(reactor, dir, shard, directory, loaded, proven).await?;
                reopened.remove_older_generations().await?;
                return Ok(reopened);
            }
            created => created?,
        };
        next.remove_older_generations().await?;
        // On a full disk the first edit may be the one that makes room.
        let _ = next.reserve(next.end + EDIT_ROOM_BYTES).await;
        Ok(next)
    }

    /// Continues in the loaded generation, after its last intact edit. If that edit's sync failed, it may be
    /// only in the page cache and never be flushed, so it is written again. An edit that is known to be
    /// durable is not rewritten, because a failed write could corrupt it.
    async fn reopen(
        reactor: &Reactor,
        dir: &Path,
        shard: ShardId,
        directory: u128,
        loaded: &Loaded,
        proven: u64,
    ) -> Result<Self, ManifestError> {
        let (mut generation, mut path) = (loaded.generation, dir.join(manifest_name(loaded.generation)));
        if loaded.last_edit == 0 {
            // If the directory sync failed, the file's name may never become durable. So rename it again.
            let next = dir.join(manifest_name(generation + 1));
            match reactor.run(Op::Rename { from: path.clone(), to: next.clone() }).await {
                Ok(_) => (generation, path) = (generation + 1, next),
                // Some full file systems can't even rename. Keep the old name, which is most likely durable.
                Err(error) if is_full(&error) => {}
                Err(source) => return Err(ManifestError::Io { path, source }),
            }
            let named = reactor.run(Op::SyncDir { path: dir.to_owned() }).await;
            named.map_err(|source| ManifestError::Uncertain { path: path.clone(), source })?;
        }
        let io = |source| ManifestError::Io { path: path.clone(), source };
        let (file, reserved) = reactor.open(&path, OpenMode::ReadWrite).await.map_err(io)?;
        let stored = async {
            let bytes = read_settled(reactor, file, 0, loaded.end as usize).await.map_err(io)?;
            let again = parse(&bytes, &path, generation, shard, directory)?;
            if (again.end, again.last_crc) != (loaded.end, loaded.last_crc) {
                return Err(io(io::Error::other(
                    "repeated reads gave different results; check the device's health, then reopen",
                )));
            }
            // Only the last edit can be unsynced. A snapshot was synced before its rename.
            let is_doubtful = loaded.manifest.revision > proven && loaded.last_edit > 0;
            if is_doubtful {
                let edit = AlignedBuf::padded(&bytes[loaded.last_edit as usize..]);
                write(reactor, None, file, loaded.last_edit, edit).await.map_err(io)?;
            }
            reactor.run(Op::Sync { file }).await.map_err(io)
        };
        if let Err(error) = stored.await {
            let _ = reactor.run(Op::Close { file }).await;
            return Err(error);
        }
        Ok(ManifestFile {
            reactor: reactor.clone(),
            scheduler: None,
            dir: dir.to_owned(),
            shard,
            directory,
            generation,
            file,
            end: loaded.end,
            reserved,
            snapshot_bytes: loaded.snapshot_bytes,
            last_crc: loaded.last_crc,
            poisoned: None,
            backend: PhantomData,
        })
    }

    /// Applies an edit of `changes` to `manifest`, and appends it to the file. It is durable on success.
    ///
    /// # Errors
    /// [`ManifestError::Conflict`] and [`ManifestError::Io`] leave everything as it was. After
    /// [`ManifestError::Uncertain`] what is on disk is not known, and every later edit fails.
    pub(crate) async fn commit(
        &mut self,
        manifest: &mut Manifest,
        changes: Vec<Change>,
    ) -> Result<(), ManifestError> {
        if let Some(reason) = &self.poisoned {
            return Err(ManifestError::Poisoned(reason.clone()));
        }
        let edit = Edit { revision: manifest.revision + 1, snapshot: false, changes };
        let (bytes, crc) = encode_edit(&edit, self.shard, self.directory, self.last_crc);
        let buf = AlignedBuf::padded(&bytes);
        let len = buf.len() as u64;
        // The next open has to cancel the mark of a clean close, even if the disk is full by then.
        let room = if Change::ends_with_clean_close(&edit.changes) { EDIT_ROOM_BYTES } else { 0 };
        // Detect a full disk here, before anything depends on the edit.
        self.reserve(self.end + len + room).await?;
        manifest.apply(&edit)?;
        if let Err(source) = self.append(buf).await {
            self.poisoned = Some(source.to_string());
            return Err(ManifestError::Uncertain { path: self.path(), source });
        }
        (self.end, self.last_crc) = (self.end + len, crc);
        // Preallocate for the next edits now: freeing a full disk by dropping a segment takes an edit too.
        let _ = self.reserve(self.end + EDIT_ROOM_BYTES).await;
        if self.end > (4 * self.snapshot_bytes).max(REWRITE_BYTES_MIN) {
            self.rewrite(manifest).await?;
        }
        Ok(())
    }

    async fn reserve(&mut self, end: u64) -> Result<(), ManifestError> {
        if end <= self.reserved {
            return Ok(());
        }
        let len = end.next_multiple_of(RESERVE_BYTES);
        let allocated = self.reactor.run(Op::Allocate { file: self.file, len }).await;
        allocated.map_err(|source| ManifestError::Io { path: self.path(), source })?;
        self.reserved = len;
        Ok(())
    }

    /// Whether the current generation has edits after its snapshot.
    pub(crate) fn has_edits(&self) -> bool {
        self.end > self.snapshot_bytes
    }

    pub(crate) fn id(&self) -> FileId {
        self.file
    }

    pub(crate) fn path(&self) -> PathBuf {
        self.dir.join(manifest_name(self.generation))
    }

    async fn append(&self, buf: AlignedBuf) -> io::Result<()> {
        assert!(self.end.is_multiple_of(BLOCK as u64), "a torn edit shares no block with a durable one");
        write(&self.reactor, self.scheduler.as_deref(), self.file, self.end, buf).await?;
        if planted(Planted::ManifestNotSynced) {
            return Ok(());
        }
        let synced = self.reactor.run(Op::Sync { file: self.file }).await;
        if planted(Planted::ManifestSyncRetried) && synced.is_err() {
            return self.reactor.run(Op::Sync { file: self.file }).await;
        }
        synced
    }

    /// Starts a new generation from memory. If it cannot be written, the old one stays in force.
    ///
    /// # Errors
    /// [`ManifestError::Uncertain`] and [`ManifestError::Poisoned`], as [`commit`](Self::commit).
    pub(crate) async fn rewrite(&mut self, manifest: &Manifest) -> Result<(), ManifestError> {
        if let Some(reason) = &self.poisoned {
            return Err(ManifestError::Poisoned(reason.clone()));
        }
        let generation = self.generation + 1;
        let name = manifest_name(generation);
        let scheduler = self.scheduler.as_deref();
        let snapshot = encode_edit(&manifest.snapshot(), self.shard, self.directory, 0);
        let written = write_snapshot(&self.reactor, scheduler, &self.dir, &name, snapshot).await;
        let (file, end, last_crc) = match written {
            Ok(written) => written,
            // The new file was not renamed, so the old generation remains valid. A later edit retries.
            Err((Named::No, source)) => {
                tracing::warn!(%source, "could not write a new manifest; continuing with the old one");
                return Ok(());
            }
            // A reopen could find either generation, so no edit may be appended to either.
            Err((Named::Perhaps, source)) => {
                self.poisoned = Some(source.to_string());
                return Err(ManifestError::Uncertain { path: self.dir.join(name), source });
            }
        };
        let old = std::mem::replace(&mut self.file, file);
        (self.generation, self.end, self.reserved, self.snapshot_bytes) = (generation, end, end, end);
        self.last_crc = last_crc;
        let _ = self.reactor.run(Op::Close { file: old }).await;
        if let Err(error) = self.remove_older_generations().await
            && generation == BACKUP_GENERATION + 1
        {
            self.poisoned = Some(error.to_string());
            return Err(ManifestError::Poisoned(error.to_string()));
        }
        let _ = self.reserve(self.end + EDIT_ROOM_BYTES).await;
        Ok(())
    }

    /// A failure to remove an older generation is harmless, because it is never read. But a backup's manifest
    /// must be gone before the next edit, or the directory would look like a backup copied over a log.
    async fn remove_older_generations(&self) -> Result<(), ManifestError> {
        let io = |source| ManifestError::Io { path: self.dir.clone(), source };
        for entry in self.reactor.list(&self.dir).await.map_err(io)? {
            let Some(older) = generation_of(&entry.name).filter(|it| *it < self.generation) else { continue };
            let removed = self.reactor.run(Op::Remove { path: self.dir.join(entry.name) }).await;
            if older == BACKUP_GENERATION {
                removed.map_err(io)?;
                self.reactor.run(Op::SyncDir { path: self.dir.clone() }).await.map_err(io)?;
            }
        }
        Ok(())
    }
}

/// Whether the disk is full, or the user's quota is exceeded.
pub(crate) fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}
