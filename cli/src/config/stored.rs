//! The settings that an existing data directory fixed when it was created.

use thalweg::Config;
use thalweg::internal::adopt_directory;

use crate::config::layers::{Layers, Source};

/// Takes the directory's values where the user set none, and records it as their source. `prefix` is what
/// precedes the engine's keys in `layers`.
pub(super) fn adopt(config: &mut Config, layers: &mut Layers, prefix: &str) {
    let before = config.clone();
    adopt_directory(config);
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
