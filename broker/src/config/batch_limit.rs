//! The largest batch that the engine takes. Unless it is set, it shrinks to what the WAL files and the tail
//! cache can hold, so that a directory with small WAL files can be served.

use thalweg::Config;
use thalweg::config::WalConfig;
use thalweg::superblock::{SUPERBLOCK_NAME, Superblock};

/// Room for a `max.message.bytes` of 10 MiB. The default tail cache is cut into chunks of this size, and
/// three of them hold a default WAL file with little waste.
pub(super) const BATCH_BYTES_DEFAULT: u32 = 12_000_000;
/// The least that the engine accepts.
const BATCH_BYTES_MIN: u32 = 1024;

/// Lowers `limits.batch_bytes_max`, if it has the broker's default, to the largest value that the other
/// settings and the WAL files of an existing data directory allow.
#[must_use]
pub fn fit_batch_limit(mut engine: Config) -> Config {
    if engine.limits.batch_bytes_max != BATCH_BYTES_DEFAULT {
        return engine;
    }
    let mut trial = engine.clone();
    if trial.wal.file_bytes == WalConfig::default().file_bytes {
        // Opening the directory reports a superblock that cannot be read.
        let bytes = thalweg_io::small_file::read(&engine.data_dir, SUPERBLOCK_NAME).unwrap_or_default();
        if let Ok(superblock) = Superblock::decode(&bytes) {
            trial.wal.file_bytes = superblock.wal_file_bytes;
        }
    }
    // If not even the least fits, validation names the setting that is at fault.
    let (mut fits, mut too_large) = (BATCH_BYTES_MIN, BATCH_BYTES_DEFAULT + 1);
    while too_large - fits > 1 {
        trial.limits.batch_bytes_max = fits.midpoint(too_large);
        *(if trial.validate().is_ok() { &mut fits } else { &mut too_large }) = trial.limits.batch_bytes_max;
    }
    engine.limits.batch_bytes_max = fits;
    engine
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::BrokerConfig;

    fn limit(change: impl FnOnce(&mut Config)) -> u32 {
        let mut engine = BrokerConfig::default().engine;
        engine.data_dir = "/nonexistent".into();
        change(&mut engine);
        fit_batch_limit(engine).limits.batch_bytes_max
    }

    #[test]
    fn the_default_shrinks_to_what_fits_and_a_given_limit_stays() {
        assert_eq!(limit(|_| {}), BATCH_BYTES_DEFAULT);
        assert!((3 << 20..4 << 20).contains(&limit(|engine| engine.wal.file_bytes = 4 << 20)));
        assert!((4 << 20..6 << 20).contains(&limit(|engine| engine.cache.bytes = 32 << 20)));
        assert_eq!(limit(|engine| engine.limits.queue_bytes_max = 5_000_000), 5_000_000);
        assert_eq!(limit(|engine| engine.limits.batch_bytes_max = 1 << 30), 1 << 30);
    }

    #[test]
    fn the_wal_files_of_an_existing_directory_count() {
        let dir = tempfile::tempdir().unwrap();
        let mut made = Config::new(dir.path());
        (made.threads.pin, made.commit.strategy) = (false, thalweg::config::CommitSetting::Dsync);
        made.wal.file_bytes = 2 << 20;
        thalweg::Engine::open(made).unwrap().close().unwrap();
        assert!((1 << 20..2 << 20).contains(&limit(|engine| engine.data_dir = dir.path().into())));
    }
}
