//! The engine and the topic registry that the unit tests of this folder run on.

use tempfile::TempDir;
use thalweg::{Config, Engine};

use crate::metadata::Journal;
use crate::topics::Catalog;

/// A small engine in a temporary directory. Keep the directory until the engine is dropped.
pub(super) fn open_engine() -> (TempDir, Engine) {
    let dir = tempfile::tempdir().unwrap();
    let mut config = Config::new(dir.path());
    (config.threads.pin, config.commit.strategy) = (false, thalweg::config::CommitSetting::Dsync);
    (config.wal.file_bytes, config.cache.bytes) = (4 << 20, 16 << 20);
    (dir, Engine::open(config).unwrap())
}

/// Loads the topic registry, as the broker does at startup.
pub(super) fn open_catalog(engine: &Engine) -> Catalog {
    let (journal, mut found) = Journal::open(engine).unwrap();
    Catalog::open(engine, journal, &mut found, 10).unwrap()
}
