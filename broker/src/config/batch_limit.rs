//! The largest batch that the engine of a broker takes, now and in release e0d8571.

use thalweg::Config;
use thalweg::config::WalConfig;
use thalweg::superblock::{SUPERBLOCK_NAME, Superblock};
use thalweg_io::BLOCK;

/// A value of 64 MiB, and 1 MiB for its key, headers and framing.
pub(super) const BATCH_BYTES_DEFAULT: u32 = 65 << 20;
/// The default of release e0d8571.
const EARLIER_BYTES_DEFAULT: u64 = 12_000_000;
/// What that release needed beside a batch, in a WAL file and in a chunk of the tail cache.
const FILE_OVERHEAD: u64 = 80 << 10;
const CHUNK_OVERHEAD: u64 = 8 << 10;
/// The least that the engine accepts.
const BATCH_BYTES_MIN: u64 = 1024;

/// Lowers `limits.batch_bytes_max`, if it has the broker's default, to the limit of release e0d8571 with
/// the same settings and data directory. There a batch must fit a WAL file, a chunk of the tail cache and the
/// append queue. Only a cluster that may have such nodes needs this.
#[must_use]
pub fn fit_batch_limit(mut engine: Config) -> Config {
    if engine.limits.batch_bytes_max != BATCH_BYTES_DEFAULT {
        return engine;
    }
    let mut file_bytes = engine.wal.file_bytes;
    if file_bytes == WalConfig::default().file_bytes {
        // Opening the directory reports a superblock that cannot be read.
        let bytes = thalweg_io::small_file::read(&engine.data_dir, SUPERBLOCK_NAME).unwrap_or_default();
        if let Ok(superblock) = Superblock::decode(&bytes) {
            file_bytes = superblock.wal_file_bytes;
        }
    }
    let chunk_bytes =
        engine.cache.bytes / (u64::from(engine.group.in_flight_max) + 4) / BLOCK as u64 * BLOCK as u64;
    let fits = file_bytes.saturating_sub(FILE_OVERHEAD).min(chunk_bytes.saturating_sub(CHUNK_OVERHEAD));
    engine.limits.batch_bytes_max =
        fits.min(engine.limits.queue_bytes_max).clamp(BATCH_BYTES_MIN, EARLIER_BYTES_DEFAULT) as u32;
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
        assert_eq!(limit(|_| {}), 12_000_000);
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
