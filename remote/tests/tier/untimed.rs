//! Batches without a timestamp in the object store.

use thalweg::{Batch, Offset, ReadFrom, Retention};

use crate::tier::world::World;

#[test]
fn batches_without_a_timestamp_are_kept_and_found_by_time() {
    let world = World::new();
    let partition = world.create("a", 1 << 30);
    for max_timestamp_ms in [1000, 1000, -1, 1000] {
        let batch = Batch::Opaque { bytes: vec![7; 100].into(), count: 1, max_timestamp_ms };
        partition.append(batch).wait().unwrap();
        world.flush();
    }
    world.tier().retain(partition.id(), Retention { bytes_max: None, age_max_ms: Some(3_600_000) });
    (0..3).for_each(|_| world.run_maintenance());
    assert!(world.info("a").log_start <= Offset(2), "{:?}", world.info("a"));

    partition.trim(Offset(4)).wait().unwrap(); // from the disk only
    let first = partition.read(ReadFrom::Timestamp(5000)).to_end().next().unwrap().unwrap();
    assert_eq!(first.base_offset(), Offset(2));

    world.tier().retain(partition.id(), Retention { bytes_max: None, age_max_ms: Some(1) });
    world.until("expired", |world| {
        world.run_maintenance();
        world.info("a").log_start == Offset(4)
    });
}
