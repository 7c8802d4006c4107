//! Tests of the validation of settings.

use super::*;

#[track_caller]
fn refused(key: &str, change: impl FnOnce(&mut Config)) {
    let mut config = Config::new("x");
    change(&mut config);
    assert_eq!(config.validate().unwrap_err().key, key);
}

#[test]
fn the_defaults_are_valid() {
    Config::default().validate().unwrap();
}

#[test]
fn an_impossible_setting_is_named() {
    refused("shards", |c| c.shards = Some(0));
    refused("group.bytes_max", |c| c.group.bytes_max = 4097);
    refused("wal.file_bytes", |c| c.wal.file_bytes = 4096);
    refused("cache.bytes", |c| c.cache.bytes = 1 << 20);
    refused("limits.queue_bytes_max", |c| c.limits.queue_bytes_max = 1);
    refused("read.fetch_bytes_max", |c| c.read.fetch_bytes_max = 1);
    refused("segment.check_interval_ms", |c| c.segment.check_interval_ms = u64::MAX);
    refused("group.linger_us", |c| c.group.linger_us = 1_000_001);
    refused("threads.poll_us", |c| c.threads.poll_us = u32::MAX);
    refused("maintenance.disk_iops", |c| c.maintenance.disk_iops = 1);
    refused("data_dir", |c| c.data_dir = PathBuf::new());
}

#[test]
fn two_logs_of_one_process_open_with_their_own_settings() {
    let open = |purge_within_ms, pin| {
        let dir = tempfile::tempdir().unwrap();
        let mut config = Config::small(dir.path());
        (config.maintenance.purge_within_ms, config.threads.pin) = (purge_within_ms, pin);
        config.prepare_log = pin;
        (crate::Engine::open(config).unwrap(), dir)
    };
    let logs = [open(1000, true), open(2000, false)];
    let found = logs.each_ref().map(|(log, _)| (log.maintenance().purge_within_ms, log.cores().len()));
    assert_eq!(found, [(1000, 1), (2000, 0)]);
    let (log, _) = &logs[0];
    log.configure_maintenance(MaintenanceConfig::default()).unwrap();
    assert_eq!(log.maintenance().index_bytes_max, 16 << 20);
}

#[test]
fn the_least_that_a_message_names_is_enough() {
    for (in_flight_max, bytes_max) in [(1, 4096), (2, 1 << 20), (30, 5 << 20), (64, 4096)] {
        let mut config = Config::new("x");
        config.group.in_flight_max = in_flight_max;
        (config.group.bytes_max, config.limits.batch_bytes_max) = (bytes_max, 1 << 30);
        config.wal.file_bytes = config.file_bytes_min();
        config.cache.bytes = config.cache_bytes_min();
        config.validate().unwrap();
        let chunks = u64::from(in_flight_max) + CACHE_CHUNKS_SPARE;
        assert!(config.cache.bytes / config.chunk_bytes() >= chunks, "{in_flight_max} in flight");
        refused("cache.bytes", |c| *c = less(&config, |c| &mut c.cache.bytes));
        refused("wal.file_bytes", |c| *c = less(&config, |c| &mut c.wal.file_bytes));
    }
}

fn less(config: &Config, field: impl FnOnce(&mut Config) -> &mut u64) -> Config {
    let mut config = config.clone();
    *field(&mut config) -= BLOCK as u64;
    config
}
