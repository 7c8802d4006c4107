//! Batches with an old timestamp or none, in the object store.

use thalweg::{Batch, Offset, PartitionConfig, ReadFrom, Record, Retention};
use thalweg_remote::tier::KeyCompaction;

use crate::tier::world::World;

#[test]
fn batches_without_a_timestamp_are_kept_and_found_by_time() {
    let world = World::new();
    let partition = world.create("a", 1 << 30);
    partition.configure(PartitionConfig::default().with_expire_by_timestamp(true)).wait().unwrap();
    for max_timestamp_ms in [1000, 1000, -1, 1000] {
        let batch = Batch::Opaque { bytes: vec![7; 100].into(), count: 1, max_timestamp_ms };
        partition.append(batch).wait().unwrap();
        world.flush();
    }
    world.tier().retain(partition.id(), Retention { bytes_max: None, age_max_ms: Some(3_600_000) });
    (0..3).for_each(|_| world.run_maintenance());
    assert!(world.info("a").log_start <= Offset(2), "{:?}", world.info("a"));

    partition.trim_local(Offset(4)).wait().unwrap();
    let first = partition.read(ReadFrom::Timestamp(5000)).to_end().next().unwrap().unwrap();
    assert_eq!(first.base_offset(), Offset(2));

    world.tier().retain(partition.id(), Retention { bytes_max: None, age_max_ms: Some(1) });
    world.until("expired", |world| {
        world.run_maintenance();
        world.info("a").log_start == Offset(4)
    });
}

#[test]
fn old_events_count_from_their_arrival_and_expire_only_by_a_move_of_the_start() {
    let world = World::new();
    let partition = world.create("a", 1 << 30);
    let mut compaction = KeyCompaction::default();
    (compaction.dirty_percent_min, compaction.dirty_age_min_ms) = (0, 0);
    let append = |key: &'static str, timestamp_ms| {
        partition.append(Record { timestamp_ms, ..Record::new("v").with_key(key) }).wait().unwrap();
    };
    append("first", Some(1));
    world.flush();
    world.tier().retain(partition.id(), Retention { bytes_max: None, age_max_ms: Some(3_600_000) });
    [("second", Some(1)), ("young", None), ("after it", Some(1))]
        .into_iter()
        .for_each(|it| append(it.0, it.1));
    world.flush();
    (0..3).for_each(|_| world.run_maintenance());
    assert_eq!(world.info("a").log_start, Offset(0));

    partition.configure(PartitionConfig::default().with_expire_by_timestamp(true)).wait().unwrap();
    world.until("the start is inside a run", |world| {
        // Each compaction needs a new record.
        append("later", None);
        world.flush();
        world.tier().set_compaction(partition.id(), Some(compaction));
        world.run_maintenance();
        world.info("a").log_start >= Offset(2)
    });
    let offsets = partition.read(ReadFrom::Earliest).to_end().records().map(|it| it.unwrap().0);
    assert_eq!(Vec::from_iter(offsets.take(2)), [Offset(2), Offset(3)]);
}
