//! What stays in the store, and what goes.

use std::collections::BTreeMap;
use std::sync::Arc;

use thalweg::internal::replacing;
use thalweg::{Offset, PartitionConfig, ReadFrom, Record, Retention};
use thalweg_remote::store::Memory;
use thalweg_remote::tier::{TierConfig, recover};

use crate::tier::world::{World, asked, value, wait};

fn objects(world: &World) -> usize {
    wait(async { Ok(world.store.list("segment/", "", 100_000).await.unwrap().len()) }).unwrap()
}

#[test]
fn small_objects_are_merged_and_read_the_same() {
    let mut world = World::new();
    for name in ["a", "b", "c"] {
        world.create(name, 1 << 30);
    }
    for round in 0..24 {
        for name in ["a", "b", "c"] {
            world.fill(name, round * 10, (round + 1) * 10);
        }
        world.flush();
    }
    let before = objects(&world);
    assert!(before >= 24, "{before}");
    (0..3).for_each(|_| world.run_maintenance());
    let status = world.tier().status();
    assert!(status.merged_objects >= 16, "{status:?}");
    assert!(objects(&world) < before / 2, "the merged ones are gone: {} of {before}", objects(&world));
    for name in ["a", "b", "c"] {
        let partition = world.partition(name);
        partition.trim_local(Offset(240)).wait().unwrap();
        world.check(name, 0, 240);
    }
    world.reopen();
    world.check("b", 0, 240);
}

#[test]
fn retention_of_the_whole_acts_on_store_and_disk() {
    let world = World::new();
    world.create("a", 1 << 30);
    world.fill("a", 0, 2000);
    world.flush();
    let id = world.partition("a").id();
    let retention = Retention { bytes_max: Some(1 << 20), age_max_ms: None };
    world.tier().retain(id, retention);
    let before = objects(&world);
    (0..3).for_each(|_| world.run_maintenance());
    let info = world.info("a");
    assert!(info.log_start > Offset(500) && info.log_start < Offset(1000), "{info:?}");
    assert_eq!(info.log_start, info.local_start);
    assert!(objects(&world) < before, "objects without records go");
    world.check("a", info.log_start.0, 2000);
}

#[test]
fn a_deleted_partition_leaves_nothing_behind() {
    let world = World::new();
    world.create("a", 1 << 30);
    world.create("b", 1 << 30);
    world.fill("a", 0, 2000);
    world.flush();
    world.fill("b", 0, 100);
    world.flush();
    world.log().delete("a").unwrap();
    (0..3).for_each(|_| world.run_maintenance());
    let status = world.tier().status();
    assert_eq!((status.partitions, objects(&world)), (1, status.objects as usize), "{status:?}");
    // Another one of the name begins anew.
    world.create("a", 1 << 30);
    world.fill("a", 0, 100);
    world.flush();
    world.check("a", 0, 100);
    assert_eq!(world.tier().status().partitions, 2);
}

#[test]
fn trimmed_records_are_gone_from_the_store_too() {
    let mut world = World::new();
    let a = world.create("a", 300 << 10);
    world.fill("a", 0, 3000);
    world.flush();
    // The tier trims only the store, so the disk's retention must have passed that offset.
    world.until("the disk forgets", |world| world.info("a").local_start > Offset(1234));
    wait(world.tier().trim(a.id(), Offset(1234))).unwrap();
    for _ in 0..2 {
        assert_eq!(world.info("a").log_start, Offset(1234));
        world.check("a", 1234, 3000);
        world.reopen();
    }
}

/// Damages one of the objects.
pub(crate) fn damage(world: &World, at: usize) {
    wait(async {
        let objects = world.store.list("segment/", "", 10).await.unwrap();
        let whole = world.store.get(&objects[at].name).await.unwrap();
        let mut damaged = whole.to_vec();
        damaged[100] ^= 1;
        world.store.delete(&objects[at].name).await.unwrap();
        world.store.create(&objects[at].name, damaged.into()).await.unwrap();
        Ok(())
    })
    .unwrap();
}

#[test]
fn an_object_that_is_lost_for_good_keeps_nothing_else_waiting() {
    let world = World::new();
    let a = world.create("a", 1 << 30);
    for round in 0..24 {
        world.fill("a", round * 10, (round + 1) * 10);
        world.flush();
    }
    a.trim_local(Offset(240)).wait().unwrap();
    damage(&world, 0);
    (0..3).for_each(|_| world.run_maintenance());
    let status = world.tier().status();
    assert!(status.merged_objects >= 16 && status.damaged_objects > 0, "{status:?}");
    assert_eq!(objects(&world) as u64, status.objects, "what nobody wants is gone");
    world.check("a", 10, 240);
}

#[test]
fn a_damaged_object_is_made_anew_from_the_disk() {
    let world = World::new();
    world.create("a", 1 << 30);
    world.fill("a", 0, 100);
    world.flush();
    damage(&world, 0);
    world.run_maintenance();
    let status = world.tier().status();
    assert_eq!((status.damaged_objects, status.objects), (1, 1), "{status:?}");
    world.partition("a").trim_local(Offset(100)).wait().unwrap();
    world.check("a", 0, 100);
}

#[test]
fn no_key_comes_back_with_an_object_that_is_made_anew() {
    let mut world = World::new();
    let config = PartitionConfig::default().with_compact(true).with_tiered(true).with_tombstone_age_ms(0);
    let config = config.with_expire_by_timestamp(true);
    let keys = world.log().create("keys", config).unwrap();
    keys.append(Record::new("v").with_key("gone")).wait().unwrap();
    world.flush();
    keys.append(vec![Record::tombstone("gone").at_ms(1), Record::new("v").with_key("there")]).wait().unwrap();
    world.flush();
    // The WAL file with them is compacted only when it is full.
    for name in ["x", "y", "z"] {
        world.log().create(name, PartitionConfig::default()).unwrap();
        world.fill(name, 0, 1500);
    }
    world.until("value and tombstone leave the disk", |world| world.info("keys").merged.is_some());
    world.reopen(); // what is cached is shown whole
    assert_eq!(objects(&world), 2);
    damage(&world, 1);
    world.until("it is found, and made anew", |world| {
        world.run_maintenance();
        world.tier().status().damaged_objects > 0 && objects(world) == 1
    });
    let keys = world.partition("keys");
    keys.trim_local(Offset(3)).wait().unwrap();
    let records = keys.read(ReadFrom::Earliest).to_end().records();
    let left: Vec<_> = records.map(|record| record.unwrap().1.key.unwrap()).collect();
    assert_eq!(left, ["there"]);
}

#[test]
fn a_repair_from_a_compacted_disk_keeps_a_key_whose_last_value_was_not_uploaded() {
    let mut world = World::new();
    let config = PartitionConfig::default().with_compact(true).with_tiered(true);
    let keys = world.log().create("keys", config).unwrap();
    keys.append(vec![Record::new("old").with_key("a"), Record::new("only").with_key("b")]).wait().unwrap();
    world.flush();
    keys.append(Record::new("new").with_key("a")).wait().unwrap();
    // The WAL file with them is compacted only when it is full.
    for name in ["x", "y", "z"] {
        world.log().create(name, PartitionConfig::default()).unwrap();
        world.fill(name, 0, 1500);
    }
    world.until("the old value leaves the disk", |world| world.info("keys").merged.is_some());
    world.reopen();
    let corrupt = world.catalog().objects.into_keys().next().unwrap();
    damage(&world, 0);
    world.until("it is repaired", |world| {
        world.run_maintenance();
        !world.catalog().objects.contains_key(&corrupt)
    });
    let keys = world.partition("keys");
    assert_eq!(world.tier().remote_range(keys.id()).unwrap().end, Offset(3));
    keys.trim_local(Offset(3)).wait().unwrap();
    let values = keys.read(ReadFrom::Earliest).to_end().records().map(|it| it.unwrap().1.value.unwrap());
    assert_eq!(Vec::from_iter(values), ["only", "new"]);
}

#[test]
fn the_stored_data_of_a_compacted_partition_is_bounded() {
    let mut world = World::new();
    let config = PartitionConfig::default().with_compact(true).with_tiered(true);
    let keys = world.log().create("keys", config).unwrap();
    for round in 0..130u32 {
        let records = (0..50).map(|key| Record::new(value("keys", round.into())).with_key(format!("k{key}")));
        keys.append(records.collect::<Vec<_>>()).wait().unwrap();
    }
    world.flush();
    let before = world.tier().status();
    assert!(before.unpacked_bytes > 6 << 20);
    // The WAL file with the last of them is compacted only when it is full.
    for name in ["x", "y", "z"] {
        world.log().create(name, PartitionConfig::default()).unwrap();
        world.fill(name, 0, 1500);
    }
    world.until("the disk has the last values", |world| world.info("keys").bytes < 400 << 10);
    // Not while a compaction gets in the way; and what nobody refers to any more goes with the next.
    world.until("the store has little more", |world| {
        world.run_maintenance();
        let now = world.tier().status();
        now.unpacked_bytes < before.unpacked_bytes / 4 && now.object_bytes < before.object_bytes / 4
    });
    // From the store alone each key still has its last value.
    world.close();
    let mut again = World::on(Arc::new(Memory::default()));
    again.close();
    again.store = world.store.clone();
    again.open_log();
    wait(async { Ok(recover(again.log(), again.store.clone(), again.copy(), |_, _| {}).await.unwrap()) })
        .unwrap();
    again.start(false).unwrap();
    let mut last = BTreeMap::new();
    for record in again.partition("keys").read(ReadFrom::Earliest).to_end().records() {
        let (_, record) = record.unwrap();
        last.insert(record.key.unwrap(), record.value.unwrap());
    }
    assert_eq!(last.len(), 50);
    assert!(last.values().all(|found| found == value("keys", 129).as_bytes()));
    again.keeps_working();
}

#[test]
fn offsets_without_records_are_covered_by_what_follows_them() {
    let world = World::new();
    let compacted = PartitionConfig::default().with_compact(true);
    let a = world.log().create("a", compacted).unwrap();
    for _ in 0..300 {
        let records = (0..10).map(|key| Record::new(vec![b'v'; 1000]).with_key(format!("key {key}")));
        a.append(records.collect::<Vec<_>>()).wait().unwrap();
    }
    world.until("the first records are gone", |_| {
        let mut reader = a.read(ReadFrom::Earliest).to_end();
        reader.next().unwrap().unwrap().base_offset() > Offset(0)
    });
    a.configure(replacing(PartitionConfig::default().with_tiered(true))).wait().unwrap();
    world.flush();
    let kept = world.tier().remote_range(a.id());
    assert_eq!(kept, Some(Offset(0)..Offset(3000)));
    world.run_maintenance();
}

#[test]
fn what_many_partitions_have_in_many_objects_is_brought_together() {
    let mut world = World::new();
    // Each object is more than half full, and has 20 partitions.
    world.config = TierConfig { object_bytes_max: 400 << 10, ..asked() };
    world.reopen();
    let names: Vec<_> = (0..40).map(|n| format!("p{n:02}")).collect();
    names.iter().for_each(|name| drop(world.create(name, 1 << 30)));
    for round in 0..10 {
        names.iter().for_each(|name| world.fill(name, round * 10, round * 10 + 10));
        world.flush();
    }
    let runs = |world: &World| {
        let catalog = world.catalog();
        catalog.partitions.values().map(|kept| kept.runs.len()).max().unwrap()
    };
    assert_eq!(runs(&world), 10, "the case that is meant");
    while runs(&world) > 4 {
        let before = world.catalog().number;
        world.run_maintenance();
        assert_ne!(world.catalog().number, before, "it goes on until it is done");
    }
    world.run_maintenance();
    for reopened in [false, true] {
        if reopened {
            world.reopen();
        }
        // From the store alone.
        for name in &names {
            world.partition(name).trim_local(Offset(100)).wait().unwrap();
            world.check(name, 0, 100);
        }
    }
}
