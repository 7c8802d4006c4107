//! The settings that an existing data directory fixed when it was created.

use std::fs;

use thalweg::Config;
use thalweg::superblock::{SUPERBLOCK_NAME, Superblock};

use crate::config::layers::{Layers, Source};

/// Takes the directory's values where the user set none, and lowers a default group size that its WAL files
/// cannot hold. `prefix` is what precedes the engine's keys in `layers`.
///
/// A value that the user set stays, and a directory that cannot be read is ignored: opening reports both.
pub(super) fn adopt(config: &mut Config, layers: &mut Layers, prefix: &str) {
    let stored = fs::read(config.data_dir.join(SUPERBLOCK_NAME)).ok();
    let Some(stored) = stored.and_then(|bytes| Superblock::decode(&bytes).ok()) else { return };
    let before = config.clone();
    config.adopt_stored(stored.shards, stored.wal_file_bytes);
    if *layers.source(&format!("{prefix}group.bytes_max")) != Source::Default {
        config.group.bytes_max = before.group.bytes_max;
    }
    for (key, changed) in [
        ("shards", config.shards != before.shards),
        ("wal.file_bytes", config.wal.file_bytes != before.wal.file_bytes),
        ("group.bytes_max", config.group.bytes_max != before.group.bytes_max),
    ] {
        if changed {
            layers.note(&format!("{prefix}{key}"), Source::DataDir);
        }
    }
}
