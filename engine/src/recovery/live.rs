//! Reads a shard's files while its writer may run in another process.
//!
//! The caller knows a group that recovery will keep, so the end of the WAL needs no decision. Files may
//! change or go at any moment, and the caller retries after any error.

use std::sync::Arc;

use thalweg_io::{OpenMode, Reactor};

use crate::config::Config;
use crate::files::names::file_path;
use crate::ids::GroupNumber;
use crate::manifest::load_stored;
use crate::recovery::indexes::{Footers, FoundRuns};
use crate::recovery::recover::{RecoverError, Recovering, ShardPlace, wal_identity};
use crate::recovery::replay::FoundSegment;
use crate::wal::scan::scan_up_to;

/// The shard as it was when `durable` was its last group, or later.
pub(crate) async fn read_live(
    reactor: &Reactor,
    place: ShardPlace,
    config: Arc<Config>,
    durable: GroupNumber,
    footers: &mut Footers,
) -> Result<Recovering, RecoverError> {
    let directory = place.superblock.directory;
    let loaded = load_stored(reactor, &place.dir, place.shard, directory, OpenMode::Read).await?;
    let (manifest, identity) = (&loaded.manifest, wal_identity(&place, &loaded.manifest));
    // The WAL comes first, because it changes soonest. It is not needed once a later group is sealed.
    // Until then a missing file must not pass for the end of the log.
    let files = manifest.wal_files.iter().copied().filter(|_| manifest.floor_group <= durable.next());
    let scanned = scan_up_to(reactor, &place.dir, files, &identity, durable).await;
    let scan = scanned.map_err(|source| RecoverError::Io { path: place.dir.clone(), source })?;
    if let Some((file, reason)) = scan.files.iter().find_map(|it| Some((it.number, it.flaw.clone()?))) {
        return Err(RecoverError::Damaged { path: file_path(&place.dir, file), position: 0, reason });
    }
    if scan.tail.missing <= durable {
        let (path, position) = (file_path(&place.dir, scan.tail.file), scan.tail.position);
        let reason = format!("the durable group {} cannot be read", scan.tail.missing);
        return Err(RecoverError::Damaged { path, position, reason });
    }
    let mut runs = FoundRuns::read(reactor, &place, &loaded, footers).await?;
    let key = |footer: &FoundSegment| (footer.file, manifest.segments[&footer.file].footer_crc);
    *footers = runs.footers.iter().map(|footer| (key(footer), footer.clone())).collect();
    runs.discard_truncated(reactor, &place, &loaded, &scan).await?;
    Ok(Recovering::beside_writer(reactor, place, config, loaded, scan, runs))
}
