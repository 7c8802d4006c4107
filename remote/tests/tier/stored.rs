//! After a successful upload, flush or close, the store has all that was durable when the call began.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use thalweg::detail::EraseOptions;
use thalweg::{Config, Engine, Log, Offset, Partition, PartitionConfig, ReadFrom, Record};
use thalweg_remote::internal::tier::read_catalog_root;
use thalweg_remote::store::Folder;
use thalweg_remote::subscriptions::Cursors;
use thalweg_remote::tier::TierConfig;
use thalweg_remote::{open_or_recover, open_with, upload};

use crate::tier::world::{World, asked, block_on, new_folder, noise};

const KEYS: u64 = 200;

fn config(root: &Path) -> Config {
    Config::small(root.join("data"))
}

fn url(root: &Path) -> String {
    format!("file://{}/store", root.display())
}

/// A round has fewer bytes than the link's first window, and covers a small part of a backlog.
fn short_rounds() -> TierConfig {
    TierConfig { object_bytes_max: 64 << 10, uploads_max: 1, ..asked() }
}

fn compact(log: &Log) {
    log.erase(EraseOptions { compact: true, keep_tombstones: false }).unwrap();
}

fn tier(partition: &Partition) {
    partition.configure(PartitionConfig::default().with_tiered(true)).wait().unwrap();
}

/// Creates a local partition in which compaction has emptied most offsets, after `kept` first records.
fn create_compacted(log: &Log, name: &str, kept: u64) -> Partition {
    let config = PartitionConfig::default().with_compact(true).with_tiered(false);
    let partition = log.create(name, config).unwrap();
    let record = |key: u64, bytes| Record::new(noise(bytes)).with_key(key.to_string());
    for key in 0..kept {
        partition.append_blocking(record(KEYS + key, 1)).unwrap();
    }
    for _ in 0..20 {
        partition.append_blocking(Vec::from_iter((0..KEYS).map(|key| record(key, 1)))).unwrap();
    }
    for key in 0..KEYS {
        partition.append_blocking(record(key, 8 << 10)).unwrap();
    }
    compact(log);
    partition
}

fn offsets(partition: &Partition) -> Vec<Offset> {
    partition.read(ReadFrom::Earliest).to_end().records().map(|record| record.unwrap().0).collect()
}

fn recovered_offsets(root: &Path, name: &str) -> Vec<Offset> {
    std::fs::remove_dir_all(root.join("data")).unwrap();
    let engine = open_or_recover(config(root), &url(root), asked()).unwrap();
    offsets(&engine.partition(name).unwrap())
}

/// Where a partition ends in the store.
fn stored_end(root: &Path, partition: &Partition) -> Offset {
    let catalog = block_on(read_catalog_root(&Folder::open(&root.join("store")).unwrap())).unwrap();
    catalog.of_id(partition.id()).unwrap().end()
}

fn open_with_short_rounds(root: &Path) -> Engine {
    open_with(config(root), &url(root), short_rounds()).unwrap()
}

#[test]
fn a_partition_that_was_compacted_before_it_was_tiered_is_uploaded() {
    for (kept, calls_upload) in [(0, true), (0, false), (1, true)] {
        let dir = new_folder();
        let engine = open_with_short_rounds(dir.path());
        let partition = create_compacted(&engine, "p", kept);
        let written = offsets(&partition);
        assert_eq!(written.len() as u64, kept + KEYS);
        tier(&partition);
        if calls_upload {
            upload(&engine).unwrap();
            assert_eq!(stored_end(dir.path(), &partition), written.last().unwrap().plus(1));
        }
        engine.close().unwrap();
        assert_eq!(recovered_offsets(dir.path(), "p"), written);
    }
}

#[test]
fn background_uploads_pass_offsets_that_compaction_has_emptied() {
    let mut world = World::new();
    world.config = TierConfig { upload_age_max_ms: 20, ..short_rounds() };
    world.reopen();
    tier(&create_compacted(world.log(), "p", 1));
    let end = world.info("p").flushed;
    world.until("the partition is uploaded", |world| world.info("p").store_end == Some(end));
}

#[test]
fn last_offsets_without_records_neither_fail_an_upload_nor_hide_other_partitions() {
    let dir = new_folder();
    let engine = open_with_short_rounds(dir.path());
    let local = PartitionConfig::default().with_compact(true).with_tiered(false);
    let emptied = Vec::from_iter((0..6).map(|at| {
        let partition = engine.create(&format!("emptied/{at}"), local).unwrap();
        partition.append_blocking([Record::tombstone("a"), Record::tombstone("b")]).unwrap();
        partition
    }));
    compact(&engine);
    for (at, partition) in emptied.iter().enumerate() {
        partition.trim(Offset(1)).wait().unwrap();
        // With different retentions they share no object, and so fill a round.
        let tiered = PartitionConfig::default().with_tiered(true);
        partition.configure(tiered.with_store_retention_age_max_ms(Some(1 << (30 + at)))).wait().unwrap();
    }
    let last = engine.create("last", PartitionConfig::default()).unwrap();
    last.append_blocking("record").unwrap();
    upload(&engine).unwrap();
    assert_eq!(stored_end(dir.path(), &last), Offset(1));
    engine.close().unwrap();
    assert_eq!(recovered_offsets(dir.path(), "emptied/0"), []);
}

#[test]
fn changes_during_an_upload_neither_fail_it_nor_end_it_early() {
    let dir = new_folder();
    let engine = open_with_short_rounds(dir.path());
    let partition = engine.create("p", PartitionConfig::default()).unwrap();
    let subscription = Cursors::in_log(&engine).unwrap().subscription("s", &partition);
    let is_done = AtomicBool::new(false);
    let change = |step: u64| {
        let end = partition.append_blocking(["a", "b"].map(Record::new)).unwrap().end_offset();
        partition.trim(Offset(end.0.saturating_sub(3))).wait().unwrap();
        subscription.seek(Offset(end.0 - step % 2)).wait().unwrap();
        partition.configure(PartitionConfig::default().with_compact_lag_ms(step % 2)).wait().unwrap();
        engine.create("brief", PartitionConfig::default()).unwrap().append_blocking("a").unwrap();
        engine.delete("brief").unwrap();
    };
    std::thread::scope(|scope| {
        scope.spawn(|| {
            for step in (0..).take_while(|_| !is_done.load(Ordering::Relaxed)) {
                change(step);
            }
        });
        let uploading = scope.spawn(|| {
            for _ in 0..40 {
                let end = partition.append_blocking("own").unwrap().end_offset();
                upload(&engine).unwrap();
                let info = partition.info().wait().unwrap();
                assert!(info.store_end.unwrap_or_default().max(info.local_start) >= end, "{end}: {info:?}");
            }
        });
        let uploaded = uploading.join();
        is_done.store(true, Ordering::Relaxed);
        uploaded.unwrap();
    });
    engine.close().unwrap();
}
