//! Records come back from the store as from the disk.

use std::any::Any;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use thalweg::internal::LogExt;
use thalweg::{Config, FetchOptions, Offset, Partition, PartitionConfig, ReadFrom, Record};
use thalweg_io::isolation::ran_in_child;
use thalweg_remote::internal::store::{Hook, Hooked, Request};
use thalweg_remote::internal::tier::TierExt;
use thalweg_remote::store::{Operation, StoreError, StoreFuture};
use thalweg_remote::tier::TierConfig;
use tokio::time::timeout;

use crate::tier::world::{PATIENCE, World, asked, new_folder, noise, wait};

#[test]
fn a_reader_from_the_start_sees_everything_while_the_disk_forgets() {
    let mut world = World::new();
    world.create("a", 1 << 20);
    world.create("b", 1 << 20);
    for round in 0..6 {
        for name in ["a", "b"] {
            world.fill(name, round * 2000, (round + 1) * 2000);
        }
        world.check("a", 0, (round + 1) * 2000);
    }
    world.flush();
    world.until("the disk forgets", |world| world.info("a").local_start > Offset(6000));
    for name in ["a", "b"] {
        assert_eq!(world.info(name).log_start, Offset(0));
        world.check(name, 0, 12_000);
        world.check(name, 4321, 12_000);
    }
    world.reopen();
    assert_eq!(world.info("a").log_start, Offset(0));
    world.check("a", 0, 12_000);
    world.fill("a", 12_000, 13_000);
    world.check("a", 0, 13_000);
}

#[test]
fn a_time_is_found_in_the_store_and_on_disk() {
    let world = World::new();
    world.create("a", 300 << 10);
    world.fill("a", 0, 4000);
    world.flush();
    world.until("the disk forgets", |world| world.info("a").local_start > Offset(1000));
    let local = world.info("a").local_start.0;
    for wanted in [0, 1, 777, local - 1, local, 3999] {
        let from = ReadFrom::Timestamp(1000 + wanted as i64);
        let (offset, _) = world.partition("a").read(from).to_end().records().next().unwrap().unwrap();
        assert_eq!(offset, Offset(wanted));
    }
}

/// Counts what is read.
#[derive(Default)]
struct Counting {
    reads: AtomicU64,
    bytes: AtomicU64,
}

impl Hook for Counting {
    async fn handle<T: Any + Send>(
        &self,
        request: Request<'_>,
        send: StoreFuture<'_, T>,
    ) -> Result<T, StoreError> {
        if request.operation == Operation::GetRange {
            self.reads.fetch_add(1, Ordering::Relaxed);
            self.bytes.fetch_add(request.limit, Ordering::Relaxed);
        }
        send.await
    }
}

#[test]
fn one_cold_record_of_a_large_object_costs_two_requests_and_a_piece() {
    fetch_one_cold_record(50, |_| {}, |_| {});
}

#[test]
fn one_cold_record_costs_no_more_among_batches_of_a_megabyte() {
    let large = |config: &mut Config| {
        config.limits.batch_bytes_max = 1 << 20;
        config.wal.file_bytes = 8 << 20;
        config.cache.bytes = config.cache_bytes_min();
    };
    fetch_one_cold_record(1000, large, |a| assert!(a.trim_local(Offset(41_000)).wait().is_ok()));
}

fn fetch_one_cold_record(batch_records: usize, adjust: fn(&mut Config), forget: fn(&Partition)) {
    let store = Arc::new(Hooked::<Counting>::default());
    let dir = new_folder();
    let mut world = World::closed(dir.path(), store.clone());
    world.adjust = adjust;
    world.config.object_bytes_max = 56 << 20;
    world.config.upload_bytes_min = u64::MAX;
    world.config.upload_age_max_ms = 3_600_000;
    world.open();
    world.tier().assume_fast_link();
    let a = world.create("a", 1 << 20);
    for _ in 0..11 {
        let append = |_| a.append((0..batch_records).map(|_| Record::new(noise(1000))).collect::<Vec<_>>());
        let tickets: Vec<_> = (0..5000 / batch_records).map(append).collect();
        tickets.into_iter().for_each(|ticket| assert!(ticket.wait().is_ok()));
    }
    world.flush();
    let status = world.tier().status();
    assert!(status.objects == 1 && status.object_bytes > 50 << 20, "as large as they get: {status:?}");
    forget(&a);
    world.until("the disk forgets", |world| world.info("a").local_start > Offset(40_000));
    check_one_cold_record(&store, &a);
}

#[test]
fn one_cold_record_costs_no_more_in_an_object_of_512_mib() {
    let store = Arc::new(Hooked::<Counting>::default());
    let mut world = World::on(store.clone());
    world.config = TierConfig { object_bytes_max: 16 << 20, check_interval_ms: u64::MAX, ..asked() };
    world.reopen();
    // Batches of 32 KiB make the largest index.
    let a = world.create("a", 1 << 20);
    for round in 0..32_i64 {
        let batch = |nth: i64| {
            Vec::from_iter((0..32).map(|_| Record::new(noise(1024)).at_ms(1000 + round * 512 + nth)))
        };
        let tickets: Vec<_> = (0..512).map(|nth| a.append(batch(nth))).collect();
        tickets.into_iter().for_each(|ticket| assert!(ticket.wait().is_ok()));
        world.flush();
    }
    wait(world.tier().make_single_objects()).unwrap();
    let status = world.tier().status();
    assert!(status.objects == 1 && status.object_bytes > 512 << 20, "{status:?}");
    world.until("the disk forgets", |world| world.info("a").local_start > Offset(40_000));
    check_one_cold_record(&store, &a);
    // It is read again in turns, between which uploads go on.
    let turns = (1..20).find(|_| {
        world.run_maintenance();
        world.tier().status().scrubbed_objects > 0
    });
    assert!(turns >= Some(8) && world.tier().status().damaged_objects == 0, "{turns:?}");

    a.trim_local(Offset(512 << 10)).wait().unwrap();
    world.config.cache_bytes = 1 << 20;
    world.reopen();
    check_an_index_that_is_too_long_for_the_cache(&store, &world.partition("a"));
}

/// It has 384 KiB, and is read in quarters between which nothing is lost.
fn check_an_index_that_is_too_long_for_the_cache(store: &Counting, a: &Partition) {
    let first = |from| a.read(from).to_end().next().unwrap().unwrap().base_offset();
    let before = store.bytes.load(Ordering::Relaxed);
    a.fetch(Offset(300_000), thalweg::FetchOptions::default()).wait().unwrap();
    let moved = store.bytes.load(Ordering::Relaxed) - before;
    assert!((1..=(128 + 320) << 10).contains(&moved), "{moved} B");
    for batch in [4096, 8192, 12_288].into_iter().flat_map(|seam| seam - 4..seam + 4) {
        assert_eq!(first(ReadFrom::Offset(Offset(batch * 32))), Offset(batch * 32));
        assert_eq!(first(ReadFrom::Timestamp(1000 + batch as i64)), Offset(batch * 32));
    }
    let all = a.read(ReadFrom::Earliest).to_end().map(|batch| batch.unwrap().base_offset().0);
    assert!(all.eq((0..512 << 10).step_by(32)));
}

fn check_one_cold_record(store: &Counting, a: &Partition) {
    let (reads, bytes) = (store.reads.load(Ordering::Relaxed), store.bytes.load(Ordering::Relaxed));
    let batch = a.fetch(Offset(32_100), thalweg::FetchOptions::default()).wait().unwrap();
    assert!(batch.batches[0].base_offset() <= Offset(32_100));
    let (reads, bytes) =
        (store.reads.load(Ordering::Relaxed) - reads, store.bytes.load(Ordering::Relaxed) - bytes);
    println!("{reads} requests for {bytes} B");
    assert!((1..=2).contains(&reads) && bytes <= 1 << 20);
}

#[test]
fn a_reader_of_more_than_the_cache_holds_gets_little_from_the_store_twice() {
    let store = Arc::new(Hooked::<Counting>::default());
    let mut world = World::on(store.clone());
    world.config = TierConfig { object_bytes_max: 8 << 20, cache_bytes: 8 << 20, ..asked() };
    world.reopen();
    world.create("a", 1 << 20);
    world.fill("a", 0, 32_000);
    world.flush();
    world.partition("a").trim_local(Offset(32_000)).wait().unwrap();
    let before = store.bytes.load(Ordering::Relaxed);
    world.check("a", 0, 32_000);
    let (moved, kept) = (store.bytes.load(Ordering::Relaxed) - before, world.tier().status().object_bytes);
    // The cache promises nothing: on a busy machine a piece that was read ahead is read again now and then.
    println!("{moved} B were read of {kept} B");
    assert!((world.info("a").store_bytes..=kept + kept / 4).contains(&moved));
}

#[test]
fn readers_beside_appends_share_the_quota_and_get_on_even_if_they_are_impatient() {
    const READERS: u64 = 16;
    const RECORDS: u64 = 500;
    const QUOTA_BYTES_PER_S: u64 = 4 << 20;
    // Readers get three times the rate of all appends that the process makes on the device, other tests' too.
    if ran_in_child() {
        return;
    }
    let mut world = World::new();
    let names: Vec<_> = (0..READERS).map(|nth| format!("old-{nth}")).collect();
    for name in &names {
        let old = world.create(name, 1 << 30);
        world.fill(name, 0, RECORDS);
        world.flush();
        old.trim_local(Offset(RECORDS)).wait().unwrap();
    }
    let cores = world.log().spare_cores() as u64;
    world.config.read_bytes_per_core_s = (QUOTA_BYTES_PER_S / cores).max(1 << 20);
    world.close();
    // The first commit after this counts as active for a second, which is longer than the bound below.
    let begin = Instant::now();
    world.open();
    let new = world.log().create("new", PartitionConfig::default()).unwrap();
    // Each gives up long before it is its turn, as a consumer's fetch does, and asks again.
    let read = async |name: &String| {
        let (old, mut at) = (world.partition(name), Offset(0));
        while at < Offset(RECORDS) {
            new.append(Record::new("beside")).await.unwrap();
            let fetch = old.fetch(at, FetchOptions::default());
            if let Ok(fetched) = timeout(Duration::from_millis(20), fetch).await {
                let fetched = fetched.unwrap();
                assert_eq!(fetched.batches[0].base_offset(), at);
                at = fetched.next;
            }
        }
    };
    let all = wait(async { Ok(timeout(PATIENCE, join_all(names.iter().map(read))).await) });
    all.unwrap().expect("all get to their end");
    let least_s =
        (READERS * RECORDS * 1000) as f64 / (world.config.read_bytes_per_core_s * cores) as f64 / 3.0;
    assert!(begin.elapsed().as_secs_f64() > least_s, "{:?} for 8 MB", begin.elapsed());
}
