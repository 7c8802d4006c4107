//! Compressed objects: their size, their rewrites, and the memory and requests that they take.

use std::any::Any;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use thalweg::internal::segment::{TRAILER_BYTES, Trailer, decode_footer};
use thalweg::internal::with_format_version;
use thalweg::{Config, FetchOptions, Offset, PartitionConfig, ReadFrom, Record, Retention};
use thalweg_io::isolation::ran_in_child;
use thalweg_remote::internal::store::{Hook, Hooked, Request};
use thalweg_remote::internal::tier::{TierExt, verify};
use thalweg_remote::store::{Memory, Operation, StoreError, StoreFuture};
use thalweg_remote::tier::{KeyCompaction, TierConfig};

use crate::tier::truth::names;
use crate::tier::world::{World, asked, block_on, new_folder, noise, wait};

/// A JSON event of 400 bytes, which shrinks about seven times.
fn event(offset: u64) -> Vec<u8> {
    let mut random = fastrand::Rng::with_seed(offset);
    let (id, trace, status) = (random.u128(..), random.u128(..), random.choice([200, 202, 404]).unwrap());
    let mut event = format!(r#"{{"at":{offset},"id":"{id:032x}","trace":"{trace:032x}","status":{status}"#);
    event += &r#","service":"compute.api.server","level":"INFO""#.repeat(9);
    event.truncate(400);
    event.into()
}

fn world_with(mut world: World, config: TierConfig, adjust: fn(&mut Config)) -> World {
    (world.config, world.adjust) = (TierConfig { check_interval_ms: u64::MAX, ..config }, adjust);
    world.reopen();
    world.tier().assume_fast_link();
    world.log().create("p", PartitionConfig::default().with_tiered(true)).unwrap();
    world
}

fn world(config: TierConfig) -> World {
    world_with(World::new(), config, |_| {})
}

/// Appends `count` records in batches of this size, uploads them, and removes them from the disk.
fn upload(world: &World, count: u64, batch: u64, value: impl Fn(u64) -> Vec<u8>) {
    let (p, from) = (world.partition("p"), world.info("p").log_end.0);
    let record = |at: u64| Record::new(value(at)).with_key((at / 2).to_string());
    let append = |base| p.append(Vec::from_iter((base..base + batch).map(record)));
    for ticket in Vec::from_iter((from..from + count).step_by(batch as usize).map(append)) {
        ticket.wait().unwrap();
    }
    world.flush();
    p.trim_local(Offset(from + count)).wait().unwrap();
}

/// The offsets that the partition has, each of which must have its value.
fn read(world: &World, value: impl Fn(u64) -> Vec<u8>) -> Vec<u64> {
    let records = world.partition("p").read(ReadFrom::Earliest).to_end().records().map(Result::unwrap);
    records.inspect(|(at, it)| assert!(it.value.as_deref() == Some(&value(at.0)))).map(|it| it.0.0).collect()
}

/// How many times its records have shrunk, counting whole objects.
fn ratio(world: &World) -> f64 {
    let status = world.tier().status();
    status.unpacked_bytes as f64 / status.object_bytes as f64
}

#[test]
fn batches_and_single_appends_shrink_by_default_and_both_sizes_survive_a_restart() {
    for batch in [100, 1] {
        let mut world = world(TierConfig { object_bytes_max: 16 << 20, ..asked() });
        upload(&world, 3000, batch, event);
        world.reopen();
        let (status, info) = (world.tier().status(), world.info("p"));
        assert!(status.object_bytes < 3000 * 400 / 6, "{status:?}");
        assert!((3000 * 400..3000 * 490).contains(&status.unpacked_bytes), "{status:?}");
        assert_eq!(info.store_unpacked_bytes, status.unpacked_bytes);
        assert!((status.object_bytes - 8192..status.object_bytes).contains(&info.store_bytes), "{info:?}");
        assert_eq!(read(&world, event), Vec::from_iter(0..3000));
        world.check_store(&*world.store);
    }
}

#[test]
fn noise_is_stored_as_it_is() {
    let [packed, plain] = [true, false].map(|compress| {
        let world = world(TierConfig { compress, ..asked() });
        upload(&world, 500, 10, |_| noise(1000));
        let info = world.info("p");
        assert_eq!(info.store_bytes, info.store_unpacked_bytes);
        world.tier().status().object_bytes
    });
    assert_eq!(packed, plain);
}

#[test]
fn a_log_of_an_older_format_compresses_nothing_until_it_is_upgraded() {
    let adjust = |config: &mut Config| *config = with_format_version(config.clone(), 3);
    let dir = new_folder();
    let mut closed = World::closed(dir.path(), Arc::new(Memory::default()));
    closed.adjust = adjust;
    let mut world = world_with(closed, asked(), adjust);
    let formats = |world: &World| {
        let format = |name: &String| block_on(world.store.get(name)).unwrap()[7];
        names(&*world.store, "catalog/").iter().map(format).max()
    };
    (0..4).for_each(|_| upload(&world, 100, 10, event));
    wait(world.tier().compact_objects()).unwrap();
    assert!(ratio(&world) < 1.0 && world.tier().status().merged_objects == 4);
    assert_eq!(formats(&world), Some(2));
    world.adjust = |_| {};
    // The old batches have no spreads, so only their units can raise the format.
    world.config.object_bytes_max = 1 << 20;
    world.reopen();
    wait(world.tier().trim(world.partition("p").id(), Offset(5))).unwrap();
    wait(world.tier().compact_objects()).unwrap();
    assert!(ratio(&world) > 4.0);
    assert_eq!((formats(&world), read(&world, event)), (Some(3), Vec::from_iter(5..400)));
}

#[test]
fn rewrites_keep_records_compressed_after_compression_is_turned_off() {
    let mut world = world(TierConfig { object_bytes_max: 4 << 20, ..asked() });
    (0..4).for_each(|_| upload(&world, 500, 10, event));
    let (id, mut before) = (world.partition("p").id(), world.catalog());
    world.config.compress = false;
    world.reopen();
    let mut check = |what: &str| {
        let now = world.catalog();
        let runs = [&before, &now].map(|it| it.of_id(id).unwrap());
        assert_ne!(runs[0].runs, runs[1].runs, "{what}");
        // Units that end at other records may be a little larger.
        assert!(runs[1].bytes() <= runs[0].bytes() * 101 / 100, "{what}: {runs:?}");
        before = now;
    };
    world.run_maintenance();
    check("a merge");
    wait(world.tier().trim(id, Offset(105))).unwrap();
    wait(world.tier().compact_objects()).unwrap();
    check("a purge");
    let mut compaction = KeyCompaction::default();
    compaction.dirty_age_min_ms = 0;
    world.tier().set_compaction(id, Some(compaction));
    world.run_maintenance();
    check("compaction by key");
    let packed_bytes = world.info("p").store_bytes;
    upload(&world, 100, 10, event);
    let mixed_bytes = world.info("p").store_bytes;
    assert!(mixed_bytes > packed_bytes + 100 * 400, "new records are plain");
    wait(world.tier().make_single_objects()).unwrap();
    assert_eq!(world.catalog().of_id(id).unwrap().runs.len(), 1);
    assert!(world.info("p").store_bytes.abs_diff(mixed_bytes) < 1000, "each kind stays as it is");
    assert_eq!(read(&world, event), Vec::from_iter((105..2000).step_by(2).chain(2000..2100)));
}

#[test]
fn full_uploads_are_merged_only_if_they_shrink_to_very_little() {
    let merged = |value: fn(u64) -> Vec<u8>| {
        let world = world(asked());
        (0..8).for_each(|_| upload(&world, 300, 100, value));
        world.run_maintenance();
        world.tier().status().merged_objects
    };
    assert_eq!([merged(event), merged(|_| vec![0; 400])], [0, 8]);
}

#[test]
fn retention_counts_stored_bytes() {
    let world = world(asked());
    (0..8).for_each(|_| upload(&world, 300, 100, event));
    let bytes_max = world.info("p").store_bytes * 7 / 16;
    world
        .tier()
        .retain(world.partition("p").id(), Retention { bytes_max: Some(bytes_max), age_max_ms: None });
    world.run_maintenance();
    assert_eq!(read(&world, event), Vec::from_iter(1200..2400));
}

#[test]
fn a_corrupt_unit_loses_only_its_own_records() {
    let mut world = world(TierConfig { object_bytes_max: 4 << 20, ..asked() });
    upload(&world, 1500, 10, event);
    let name = names(&*world.store, "segment/").pop_first().unwrap();
    let mut bytes = block_on(world.store.get(&name)).unwrap().to_vec();
    let trailer = Trailer::read(&bytes[bytes.len() - TRAILER_BYTES..]).unwrap();
    let entry = decode_footer(&bytes[trailer.footer_position as usize..], &trailer).unwrap().entries[2];
    assert!(entry.batches == 1 && entry.end_offset.0 - entry.base_offset.0 < 330, "{entry:?}");
    bytes[entry.position as usize + 1000] ^= 1;
    block_on(world.store.delete(&name)).unwrap();
    block_on(world.store.create(&name, bytes.into())).unwrap();
    world.reopen();
    let options = FetchOptions { bytes_max: 1, ..FetchOptions::default() };
    for offset in (0..1500).step_by(10).map(Offset) {
        let is_lost = (entry.base_offset..entry.end_offset).contains(&offset);
        assert_eq!(world.partition("p").fetch(offset, options).wait().is_err(), is_lost, "{offset}");
    }
    assert_eq!(wait(verify(&world.store, &world.catalog(), |_| {})).unwrap().len(), 1);
}

#[derive(Default)]
struct Ranges(AtomicU64);

impl Hook for Ranges {
    async fn handle<T: Any + Send>(
        &self,
        it: Request<'_>,
        send: StoreFuture<'_, T>,
    ) -> Result<T, StoreError> {
        self.0.fetch_add(u64::from(it.operation == Operation::GetRange), Relaxed);
        send.await
    }
}

#[test]
fn a_scan_takes_fewer_requests_as_the_records_shrink() {
    let [packed, plain] = [true, false].map(|compress| {
        let store = Hooked::new(Arc::new(Memory::default()), Ranges::default());
        let config = TierConfig { compress, object_bytes_max: 4 << 20, ..asked() };
        let world = world_with(World::on(store.clone()), config, |_| {});
        upload(&world, 9000, 100, event);
        store.0.store(0, Relaxed);
        assert_eq!(read(&world, event).len(), 9000);
        store.0.load(Relaxed)
    });
    assert!(3 * packed <= plain, "{packed} and {plain} requests");
}

/// Makes the first upload slow, and records the size of each.
#[derive(Default)]
struct SlowStart(Mutex<Vec<usize>>);

impl Hook for SlowStart {
    async fn handle<T: Any + Send>(
        &self,
        it: Request<'_>,
        send: StoreFuture<'_, T>,
    ) -> Result<T, StoreError> {
        if let Some(body) = it.body.filter(|_| it.name.starts_with("segment/")) {
            if self.0.lock().unwrap().is_empty() {
                tokio::time::sleep(Duration::from_millis(200)).await;
            }
            self.0.lock().unwrap().push(body.len());
        }
        send.await
    }
}

#[test]
fn on_a_slow_link_an_object_ends_early_if_its_records_stop_shrinking() {
    let store = Hooked::new(Arc::new(Memory::default()), SlowStart::default());
    let mut world = World::on(store.clone());
    world.config = TierConfig { object_bytes_max: 4 << 20, ..asked() };
    world.reopen();
    world.create("p", 1 << 30);
    let all_noise = noise(2_000_000);
    let value =
        |at: u64| if at < 100 { vec![0; 1000] } else { all_noise[at as usize * 1000..][..1000].into() };
    upload(&world, 100, 10, value);
    upload(&world, 1900, 10, value);
    // The link carries 128 KiB in a round, and the plan expects twelve times as many bytes of records.
    let sizes = store.0.lock().unwrap().clone();
    assert!(sizes[0] == 8192 && sizes[1] < 420_000, "{sizes:?}");
    assert_eq!(read(&world, value), Vec::from_iter(0..2000));
    world.check_store(&*world.store);
}

#[test]
fn the_rest_of_an_object_that_ended_early_is_uploaded_without_waiting_to_be_due_again() {
    let mut world = World::on(Hooked::new(Arc::new(Memory::default()), SlowStart::default()));
    world.config = TierConfig { object_bytes_max: 4 << 20, upload_bytes_min: 1_000_000, ..asked() };
    world.reopen();
    world.create("p", 1 << 30);
    upload(&world, 100, 10, |_| vec![0; 1000]);
    for value in noise(1_000_000).chunks(10_000) {
        world.partition("p").append(Record::new(value.to_vec())).wait().unwrap();
    }
    world.until("the noise is uploaded", |world| world.info("p").store_end == Some(Offset(200)));
}

/// The most memory that the process has had since the last call.
fn take_peak_bytes() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.strip_suffix("kB")).unwrap();
    std::fs::write("/proc/self/clear_refs", "5").unwrap();
    peak.trim().parse::<u64>().unwrap() << 10
}

#[test]
fn maintenance_and_reads_do_not_hold_the_records_that_they_unpack() {
    const RECORDS: u64 = 2000;
    if ran_in_child() {
        return;
    }
    let world = world(TierConfig { object_bytes_max: 1 << 20, uploads_max: 1, ..asked() });
    let (id, value) = (world.partition("p").id(), |_| vec![0; 48 << 10]);
    (0..20).for_each(|_| upload(&world, RECORDS / 20, 1, value));
    take_peak_bytes();
    let before = take_peak_bytes();
    world.run_maintenance();
    world.tier().set_compaction(id, Some(KeyCompaction::default()));
    world.run_maintenance();
    assert!(ratio(&world) > 300.0, "{:?}", world.tier().status());
    upload(&world, 1, 1, value);
    wait(world.tier().make_single_objects()).unwrap();
    assert_eq!(wait(verify(&world.store, &world.catalog(), |_| {})).unwrap(), []);
    assert_eq!(read(&world, value).len() as u64, RECORDS / 2 + 1);
    let grown = take_peak_bytes().saturating_sub(before);
    assert!(grown < 24 << 20, "{grown} B for 94 MiB of records");
}
