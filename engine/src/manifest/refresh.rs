//! Keeps up with a manifest that another process writes, by reading only its new edits.

use std::io;
use std::ops::Range;
use std::path::Path;

use thalweg_io::{BLOCK, FileId, Op, OpenMode, Reactor};

use crate::files::reread::read;
use crate::ids::ShardId;
use crate::manifest::codec::decode_edit;
use crate::manifest::edit::Change;
use crate::manifest::file::{ManifestError, manifest_name};
use crate::manifest::load::{StoredManifest, load_live};

/// The position of the checksum within an edit.
const CRC_BYTES: Range<usize> = 8..12;

/// Applies the edits that were written since `stored` was read.
pub(crate) async fn refresh(
    reactor: &Reactor,
    dir: &Path,
    shard: ShardId,
    directory: u128,
    stored: &mut StoredManifest,
) -> Result<(), ManifestError> {
    // On an error, load the whole manifest again, which reports the error if it persists.
    if !follow_generation(reactor, dir, stored).await.unwrap_or(false) {
        *stored = load_live(reactor, dir, shard, directory).await?;
    }
    Ok(())
}

/// Returns false if another generation, or a restored file, has replaced the loaded one.
async fn follow_generation(reactor: &Reactor, dir: &Path, loaded: &mut StoredManifest) -> io::Result<bool> {
    let open = |generation| reactor.open(dir.join(manifest_name(generation)), OpenMode::Read);
    if let Ok((file, _)) = open(loaded.generation.wrapping_add(1)).await {
        return reactor.run(Op::Close { file }).await.map(|()| false);
    }
    let (file, len) = open(loaded.generation).await?;
    let follows = apply_new_edits(reactor, file, len, loaded).await;
    reactor.run(Op::Close { file }).await.and(follows)
}

async fn apply_new_edits(
    reactor: &Reactor,
    file: FileId,
    len: u64,
    stored: &mut StoredManifest,
) -> io::Result<bool> {
    let StoredManifest { loaded, is_closed } = stored;
    // Most edits take one block, so one request covers the last edit and the place of the next.
    let mut blocks = read(reactor, file, loaded.last_edit, 2 * BLOCK).await?;
    if blocks[CRC_BYTES] != loaded.last_crc.to_le_bytes() {
        return Ok(false);
    }
    if loaded.end - loaded.last_edit > BLOCK as u64 {
        blocks = read(reactor, file, loaded.end, BLOCK).await?;
    }
    if blocks.ends_with(&[0; BLOCK]) {
        return Ok(true);
    }
    let bytes = read(reactor, file, loaded.end, len.saturating_sub(loaded.end) as usize).await?;
    let mut rest = &bytes[..];
    while let Ok((frame, edit)) = decode_edit(rest) {
        if frame.previous != loaded.last_crc || loaded.manifest.apply(&edit).is_err() {
            return Ok(false);
        }
        *is_closed = Change::ends_with_clean_close(&edit.changes);
        let padded = (frame.len as usize).next_multiple_of(BLOCK);
        (loaded.last_edit, loaded.last_crc) = (loaded.end, frame.crc);
        loaded.end += padded as u64;
        rest = rest.get(padded..).unwrap_or_default();
    }
    Ok(true)
}
