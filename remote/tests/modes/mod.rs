//! The storage modes: one conformance suite for each of their traits, and `ObjectLog`.

mod conformance;
mod exit;
mod flush;
mod object_log;
mod older_copies;
mod released;
mod second_handles;
mod shared;
mod subscriptions;

fn small_engine() -> thalweg::Config {
    let mut config = thalweg::Config::default();
    (config.wal.file_bytes, config.cache.bytes, config.threads.pin) = (4 << 20, 16 << 20, false);
    config.limits.batch_bytes_max = 1 << 20;
    config
}
