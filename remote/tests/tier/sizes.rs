//! Records of all sizes.

use std::sync::Arc;

use thalweg::{Offset, PartitionConfig, ReadFrom, Record};
use thalweg_remote::store::Memory;

use crate::tier::truth::load;
use crate::tier::world::{World, new_folder, noise};

#[test]
fn records_of_very_different_sizes_fit_into_objects() {
    let mut world = World::new();
    world.close();
    world.config.object_bytes_max = 56 << 20;
    world.config.upload_bytes_min = u64::MAX;
    world.config.upload_age_max_ms = 3_600_000;
    world.open();
    let config = PartitionConfig::default().with_tiered(true);
    let a = world.log().create("a", config).unwrap();
    let append = |count: u64, bytes: usize| {
        let records = (0..count).map(|_| Record::new(noise(bytes))).collect::<Vec<_>>();
        a.append(records)
    };
    for _ in 0..25 {
        let tickets: Vec<_> = (0..50).map(|_| append(1, 60 << 10)).collect();
        tickets.into_iter().for_each(|ticket| assert!(ticket.wait().is_ok()));
    }
    let tickets: Vec<_> = (0..200).map(|_| append(1000, 1)).collect();
    tickets.into_iter().for_each(|ticket| assert!(ticket.wait().is_ok()));
    world.flush();
    let manifest = load(&*world.store);
    assert_eq!(manifest.partitions[&0].end(), 201_250);
    assert!(manifest.files.values().all(|object| object.bytes < 60 << 20));
}

#[test]
fn a_batch_larger_than_objects_are_has_one_of_its_own() {
    const LARGE: usize = 66 << 20;
    let dir = new_folder();
    let mut world = World::closed(dir.path(), Arc::new(Memory::default()));
    world.adjust = |config| {
        let largest = (LARGE as u64).next_multiple_of(4 << 20);
        config.limits.batch_bytes_max = largest as u32;
        config.limits.queue_bytes_max = largest;
        config.group.in_flight_max = 1;
        config.wal.file_bytes = largest + (4 << 20);
        config.cache.bytes = 6 * largest;
    };
    world.open();
    let config = PartitionConfig::default().with_tiered(true);
    let a = world.log().create("a", config).unwrap();
    let sizes = [1000, LARGE, 1000];
    for (byte, size) in (1..).zip(sizes) {
        a.append(vec![Record::new(vec![byte; size])]).wait().unwrap();
    }
    world.flush();
    let objects = load(&*world.store).files.into_values().map(|object| object.bytes as usize);
    assert!(objects.max().unwrap() < LARGE + (1 << 20), "nothing else is in it");
    a.trim_local(Offset(3)).wait().unwrap();
    let read = a.read(ReadFrom::Offset(Offset(0))).to_end().records();
    let read = read.map(|record| record.unwrap().1.value.unwrap());
    let found: Vec<_> = read.map(|value| (value[0], value.len())).collect();
    assert_eq!(found, [(1, 1000), (2, LARGE), (3, 1000)]);
}
