//! Keeps up with a manifest that another process writes, by reading only its new edits.

use std::io;
use std::path::Path;

use thalweg_io::{BLOCK, FileId, Op, OpenMode, Reactor};

use crate::files::reread::read;
use crate::ids::ShardId;
use crate::manifest::codec::decode_any_edit;
use crate::manifest::file::{ManifestError, manifest_name};
use crate::manifest::load::{Loaded, load_stored};

/// Applies the edits that were written since `loaded` was read, without their changes to replicas.
pub(crate) async fn refresh(
    reactor: &Reactor,
    dir: &Path,
    shard: ShardId,
    directory: u128,
    loaded: &mut Loaded,
) -> Result<(), ManifestError> {
    // Loading it again reports an error that persists.
    if !follow_generation(reactor, dir, loaded).await.unwrap_or(false) {
        *loaded = load_stored(reactor, dir, shard, directory, OpenMode::Read).await?.loaded;
    }
    Ok(())
}

/// Returns false if another generation has replaced the loaded one.
async fn follow_generation(reactor: &Reactor, dir: &Path, loaded: &mut Loaded) -> io::Result<bool> {
    let open = |generation| reactor.open(dir.join(manifest_name(generation)), OpenMode::Read);
    if let Ok((file, _)) = open(loaded.generation.wrapping_add(1)).await {
        return reactor.run(Op::Close { file }).await.map(|()| false);
    }
    let (file, len) = open(loaded.generation).await?;
    let follows = apply_new_edits(reactor, file, len, loaded).await;
    reactor.run(Op::Close { file }).await.and(follows)
}

async fn apply_new_edits(reactor: &Reactor, file: FileId, len: u64, loaded: &mut Loaded) -> io::Result<bool> {
    if read(reactor, file, loaded.end, BLOCK).await? == [0; BLOCK] {
        return Ok(true);
    }
    let bytes = read(reactor, file, loaded.end, len.saturating_sub(loaded.end) as usize).await?;
    let mut rest = &bytes[..];
    while let Ok((frame, edit, _)) = decode_any_edit(rest) {
        if frame.previous != loaded.last_crc || loaded.manifest.apply(&edit).is_err() {
            return Ok(false);
        }
        let padded = (frame.len as usize).next_multiple_of(BLOCK);
        (loaded.last_edit, loaded.last_crc) = (loaded.end, frame.crc);
        loaded.end += padded as u64;
        rest = rest.get(padded..).unwrap_or_default();
    }
    Ok(true)
}
