//! The defaults and `Config::small` open any log.

use thalweg_io::sim::{SimDisk, SimOptions};

use crate::api::owned::OwnedShard;
use crate::{Config, OpenError, PartitionConfig, ReadFrom};

/// Opens the log, checks that it has a batch for each of `sizes`, and appends batches of up to 1 MiB.
fn live(disk: &SimDisk, config: &Config, sizes: &mut Vec<usize>) -> OwnedShard {
    let mut shard = OwnedShard::open_on(disk.backend(), config.clone(), None).unwrap();
    let p = match shard.log().partition("p") {
        Ok(p) => p,
        Err(_) => shard.block_on(shard.log().start_create("p", PartitionConfig::default())).unwrap(),
    };
    let largest = config.limits.batch_bytes_max.min(1 << 20) as usize - 1000;
    for size in [100, largest, largest / 2, largest / 3].repeat(20) {
        shard.block_on(p.append(vec![7; size])).unwrap();
        sizes.push(size);
    }
    let (mut reader, mut found) = (p.read(ReadFrom::Earliest).to_end(), Vec::new());
    while let Some(batch) = shard.block_on(reader.next_batch()) {
        found.extend(batch.unwrap().records().map(|record| record.unwrap().value().unwrap().len()));
    }
    assert_eq!(found, *sizes);
    shard
}

#[test]
fn each_preset_opens_a_log_of_any_settings_after_a_close_and_after_a_crash() {
    let presets = [Config::new("data"), Config::small("data")];
    let mut tiny = super::config();
    tiny.wal.file_bytes = 128 << 10;
    for made in presets.iter().chain([&tiny]) {
        let (disk, mut sizes) = (SimDisk::with_options(1, SimOptions::kind()), Vec::new());
        live(&disk, made, &mut sizes).close().unwrap();
        for config in presets.iter().rev().chain([&presets[1], made]) {
            drop(live(&disk, config, &mut sizes));
            disk.crash();
        }
    }
}

#[test]
fn a_chosen_group_size_that_the_files_cannot_hold_is_named() {
    let (disk, mut config) = (SimDisk::new(1), Config::new("data"));
    drop(OwnedShard::open_on(disk.backend(), Config::small("data"), None).unwrap());
    config.group.bytes_max = 2 << 20;
    let opened = OwnedShard::open_on(disk.backend(), config.clone(), None);
    let Some(OpenError::Config(error)) = opened.err() else { panic!("it was not refused") };
    assert!(error.to_string().starts_with("group.bytes_max=2097152: must be at most 966656,"), "{error}");
    config.group.bytes_max = 966_656;
    OwnedShard::open_on(disk.backend(), config, None).unwrap();
}
