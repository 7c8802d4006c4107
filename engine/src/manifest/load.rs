//! Reads the newest generation of a manifest, and applies its edits in order.

use std::io;
use std::ops::Deref;
use std::path::Path;

use thalweg_io::{BLOCK, FileId, Op, OpenMode, Reactor};

use crate::files::reread::{READS_MAX, Writer, read, settle};
use crate::ids::ShardId;
use crate::manifest::codec::decode_edit;
use crate::manifest::edit::Change;
use crate::manifest::file::{BACKUP_GENERATION, ManifestError, generation_of, manifest_name};
use crate::manifest::state::Manifest;

/// The engine never writes a manifest that is larger than this.
const MANIFEST_BYTES_MAX: u64 = 4 << 30;

/// A manifest as it was loaded from its file.
#[derive(Clone)]
pub(crate) struct Loaded {
    /// The state after the last intact edit.
    pub manifest: Manifest,
    /// Generation of the file.
    pub generation: u64,
    /// The byte position after the last intact edit.
    pub end: u64,
    /// Bytes of the snapshot at the front.
    pub snapshot_bytes: u64,
    /// The byte position at which the last intact edit starts.
    pub last_edit: u64,
    /// The checksum of the last intact edit.
    pub last_crc: u32,
    /// What was dropped after the last intact edit, if anything: its position and why.
    pub torn: Option<(u64, String)>,
}

/// A loaded manifest, and how its shard ended.
#[derive(Clone)]
pub(crate) struct StoredManifest {
    pub loaded: Loaded,
    /// Whether the last edit is that of a [clean close](Change::clean_close).
    pub is_closed: bool,
}

impl Deref for StoredManifest {
    type Target = Loaded;

    fn deref(&self) -> &Loaded {
        &self.loaded
    }
}

/// Reads the newest generation in `dir`. Opened for writing, it is synced before it is read.
///
/// # Errors
/// [`ManifestError::Io`] of kind `NotFound` if there is none; [`ManifestError::Damaged`] if it
/// can't be trusted.
pub(crate) async fn load_stored(
    reactor: &Reactor,
    dir: &Path,
    shard: ShardId,
    directory: u128,
    mode: OpenMode,
) -> Result<StoredManifest, ManifestError> {
    load_newest(reactor, dir, shard, directory, mode, Writer::Excluded).await
}

/// As [`load_stored`], for a reader that holds no lock.
pub(crate) async fn load_live(
    reactor: &Reactor,
    dir: &Path,
    shard: ShardId,
    directory: u128,
) -> Result<StoredManifest, ManifestError> {
    load_newest(reactor, dir, shard, directory, OpenMode::Read, Writer::MayAppend).await
}

async fn load_newest(
    reactor: &Reactor,
    dir: &Path,
    shard: ShardId,
    directory: u128,
    mode: OpenMode,
    writer: Writer,
) -> Result<StoredManifest, ManifestError> {
    let io = |source| ManifestError::Io { path: dir.to_owned(), source };
    let names = reactor.list(dir).await.map_err(io)?;
    let newest = names.iter().filter_map(|entry| generation_of(&entry.name)).max();
    let generation =
        newest.ok_or_else(|| io(io::Error::new(io::ErrorKind::NotFound, "there is no MANIFEST-* file")))?;
    let stored = load_generation(reactor, dir, generation, shard, directory, mode, writer).await?;
    if generation == BACKUP_GENERATION || names.iter().all(|it| it.name != manifest_name(BACKUP_GENERATION)) {
        return Ok(stored);
    }
    // Opening a backup writes its manifest again, and removes the original before any edit.
    match load_generation(reactor, dir, BACKUP_GENERATION, shard, directory, OpenMode::Read, writer).await {
        Ok(backup) if stored.last_edit > 0 || !backup.manifest.has_contents_of(&stored.manifest) => {
            let reason = format!(
                "this manifest of a backup lies beside {}, so the backup was copied over the files of a log, \
                 and the two are mixed. Restore the backup into an empty directory",
                manifest_name(generation)
            );
            Err(ManifestError::Damaged {
                path: dir.join(manifest_name(BACKUP_GENERATION)),
                position: 0,
                reason,
            })
        }
        Err(ManifestError::Io { source, .. }) if source.kind() == io::ErrorKind::NotFound => Ok(stored),
        backup => backup.map(|_| stored),
    }
}

async fn load_generation(
    reactor: &Reactor,
    dir: &Path,
    generation: u64,
    shard: ShardId,
    directory: u128,
    mode: OpenMode,
    writer: Writer,
) -> Result<StoredManifest, ManifestError> {
    let path = dir.join(manifest_name(generation));
    let io = |source| ManifestError::Io { path: path.clone(), source };
    let (file, len) = reactor.open(&path, mode).await.map_err(io)?;
    let loaded = async {
        let mut bytes = read_whole(reactor, file, len, mode).await.map_err(io)?;
        let mut parsed = parse(&bytes, &path, generation, shard, directory);
        for _ in 0..READS_MAX {
            // Reread the bytes that end or corrupt the manifest, in case the device misread them.
            let doubtful = match &parsed {
                Ok(loaded) => loaded.end,
                Err(ManifestError::Damaged { position, .. }) => *position,
                Err(_) => break,
            };
            let from = (doubtful as usize).min(bytes.len());
            let settled = settle(reactor, file, from as u64, &bytes[from..], writer).await.map_err(io)?;
            let Some(others) = settled else { break };
            bytes[from..].copy_from_slice(&others);
            parsed = parse(&bytes, &path, generation, shard, directory);
        }
        parsed
    };
    let loaded = loaded.await;
    reactor.run(Op::Close { file }).await.map_err(io)?;
    loaded
}

async fn read_whole(reactor: &Reactor, file: FileId, len: u64, mode: OpenMode) -> io::Result<Vec<u8>> {
    if len > MANIFEST_BYTES_MAX {
        return Err(io::Error::other(format!("{len} B is too long for a manifest")));
    }
    if mode == OpenMode::ReadWrite {
        // After a failed sync, the page cache may hold data that the disk lacks.
        reactor.run(Op::Sync { file }).await?;
    }
    read(reactor, file, 0, len as usize).await
}

/// Decodes a manifest file's bytes, and applies its edits in order.
///
/// # Errors
/// [`ManifestError::Damaged`] for anything but a torn last edit.
pub(super) fn parse(
    bytes: &[u8],
    path: &Path,
    generation: u64,
    shard: ShardId,
    directory: u128,
) -> Result<StoredManifest, ManifestError> {
    let damaged = |position: usize, reason: String| ManifestError::Damaged {
        path: path.to_owned(),
        position: position as u64,
        reason,
    };
    let mut manifest = Manifest::default();
    let (mut at, mut last_edit, mut last_crc, mut snapshot_bytes, mut torn) = (0, 0, 0, 0, None);
    let mut is_closed = false;
    while at < bytes.len() {
        let (frame, edit) = match decode_edit(&bytes[at..]) {
            Ok(decoded) => decoded,
            Err(error) => {
                if at == 0 || whole_edit_behind(&bytes[at..]) {
                    return Err(damaged(at, error.to_string()));
                }
                if bytes[at..].chunks(BLOCK).any(|block| *block != [0; BLOCK][..block.len()]) {
                    torn = Some((at as u64, error.to_string()));
                }
                break;
            }
        };
        if (frame.shard, frame.directory) != (shard, directory) {
            return Err(damaged(at, "belongs to another data directory or shard".into()));
        }
        if edit.snapshot != (at == 0) || (at > 0 && frame.previous != last_crc) {
            return Err(damaged(at, "does not follow the edit before it".into()));
        }
        manifest.apply(&edit).map_err(|conflict| damaged(at, conflict.to_string()))?;
        (last_edit, last_crc) = (at as u64, frame.crc);
        is_closed = Change::ends_with_clean_close(&edit.changes);
        at += (frame.len as usize).next_multiple_of(BLOCK);
        if edit.snapshot {
            snapshot_bytes = at as u64;
        }
    }
    if manifest.revision == 0 {
        return Err(damaged(0, "holds no edit".into()));
    }
    is_closed &= torn.is_none();
    let loaded = Loaded { manifest, generation, end: at as u64, snapshot_bytes, last_edit, last_crc, torn };
    Ok(StoredManifest { loaded, is_closed })
}

/// Whether an intact edit starts at a later block. If so, the bad edit before it is corrupt and not torn.
fn whole_edit_behind(bytes: &[u8]) -> bool {
    (BLOCK..bytes.len()).step_by(BLOCK).any(|at| decode_edit(&bytes[at..]).is_ok())
}
