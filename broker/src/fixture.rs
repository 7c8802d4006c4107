//! The engine that unit tests run on.

use tempfile::TempDir;
use thalweg::{Config, Engine};

/// A small engine in a temporary directory. Keep the directory until the engine is dropped.
pub(crate) fn open_engine() -> (TempDir, Engine) {
    let dir = tempfile::tempdir().unwrap();
    let mut config = Config::new(dir.path());
    (config.threads.pin, config.commit.strategy) = (false, thalweg::config::CommitSetting::Dsync);
    (config.wal.file_bytes, config.cache.bytes) = (4 << 20, 16 << 20);
    config.limits.batch_bytes_max = 1 << 20;
    (dir, Engine::open(config).unwrap())
}
