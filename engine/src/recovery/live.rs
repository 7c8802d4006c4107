//! Reads a shard's files while its writer runs in another process.
//!
//! The writer says which commit group is durable, so the end of the WAL needs no decision. Files may change
//! or go at any moment, and the caller retries after any error.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;

use thalweg_io::{Backend, OpenMode, Reactor};

use crate::config::Config;
use crate::files::names::file_path;
use crate::ids::{FileNumber, GroupNumber};
use crate::manifest::{StoredManifest, load_stored};
use crate::recovery::footer::read_footer;
use crate::recovery::recover::{RecoverError, Recovering, ShardPlace, wal_identity};
use crate::recovery::replay::FoundSegment;
use crate::wal::scan::scan;

/// How often the manifest is read again because reading footers took time.
const RELOADS_MAX: usize = 3;

/// The footers that were read before, by file and checksum.
pub(crate) type Footers = BTreeMap<(FileNumber, u32), FoundSegment>;

/// The shard as it was when `durable` was its last group, or later.
pub(crate) async fn read_live<B: Backend>(
    reactor: &Reactor<B>,
    place: ShardPlace,
    config: Arc<Config>,
    durable: GroupNumber,
    footers: &mut Footers,
) -> Result<Recovering<B>, RecoverError> {
    let loaded = load_with_footers(reactor, &place, footers).await?;
    let (manifest, identity) = (&loaded.manifest, wal_identity(&place, &loaded.manifest));
    let files = manifest.wal_files.iter().copied();
    let scanned = scan(reactor, &place.dir, files, &[], &identity, durable, OpenMode::Read).await;
    let mut scan = scanned.map_err(|source| RecoverError::Io { path: place.dir.clone(), source })?;
    if scan.tail.missing <= durable {
        let (path, position) = (file_path(&place.dir, scan.tail.file), scan.tail.position);
        let reason = format!("the durable group {} cannot be read", scan.tail.missing);
        return Err(RecoverError::Damaged { path, position, reason });
    }
    scan.groups.retain(|group| group.header.number <= durable);
    Ok(Recovering::beside_writer(reactor, place, config, loaded, scan, footers.values().cloned().collect()))
}

/// Returns a recent manifest, whose segments are exactly those in `footers`.
async fn load_with_footers<B: Backend>(
    reactor: &Reactor<B>,
    place: &ShardPlace,
    footers: &mut Footers,
) -> Result<StoredManifest, RecoverError> {
    let mut reloads = 0;
    loop {
        let directory = place.superblock.directory;
        let loaded = load_stored(reactor, &place.dir, place.shard, directory, OpenMode::Read).await?;
        let segments = &loaded.manifest.segments;
        footers.retain(|(file, crc), _| segments.get(file).is_some_and(|meta| meta.footer_crc == *crc));
        let is_recent = footers.len() == segments.len();
        for meta in segments.values() {
            if let Entry::Vacant(new) = footers.entry((meta.file, meta.footer_crc)) {
                new.insert(read_footer(reactor, place, meta).await?);
            }
        }
        if is_recent || reloads == RELOADS_MAX {
            return Ok(loaded);
        }
        reloads += 1;
    }
}
