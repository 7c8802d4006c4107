//! A log whose store is on S3, Azure or Google: real requests, over connections that break.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use thalweg_remote::store::{ObjectStore, RetryConfig, RetryingStore};
use tokio::runtime::Runtime;

use crate::proxy::{self, Lasts};
use crate::store::elsewhere::{self, with_keys};
use crate::store::google;
use crate::store::server::{self, FAULTS, Fault, KEY, SECRET};
use crate::tier::faults::put_through_everything;
use crate::tier::single;
use crate::tier::truth::rounds;

/// Seeds of the everyday run.
const SEEDS: u64 = 4;
/// The most bytes that a connection lasts for: some objects of the world's.
const LASTS_MAX: u64 = 1 << 20;

/// In a hurry, since nothing here is far away; and yet some of what fails gets past it.
fn patient(store: Arc<dyn ObjectStore>) -> Arc<dyn ObjectStore> {
    let config = RetryConfig {
        timeout_ms: 200,
        deadline_ms: 1000,
        backoff_ms: 5,
        backoff_max_ms: 50,
        ..RetryConfig::default()
    };
    Arc::new(RetryingStore::new(store, config).unwrap())
}

/// Returns what happened on the way, and how often the line broke.
fn over_a_line_that_breaks(seed: u64) -> (BTreeSet<Fault>, u64) {
    let mut random = fastrand::Rng::with_seed(seed);
    let runtime = Runtime::new().unwrap();
    let (server, truth) = runtime.block_on(server::start(&[]));
    let truth = with_keys(&truth, (KEY, SECRET));
    let bad = runtime.block_on(server.listen(&FAULTS, random.u8(10..40), seed));
    let lasts = move |_| Lasts { requests: random.u64(..LASTS_MAX), answers: random.u64(..LASTS_MAX) };
    let (broken, hung_up) = proxy::start(&bad, lasts);
    let way = patient(with_keys(&server::url(&broken), (KEY, SECRET)));
    // What is wrong with this way stays so: at last the log is opened with another.
    put_through_everything(seed, way, &truth, || {});
    let happened = server.happened.lock().unwrap().keys().copied().collect();
    (happened, hung_up.load(Ordering::Relaxed))
}

#[test]
fn tiered_data_on_s3_is_intact_despite_network_faults() {
    if let Ok(seed) = std::env::var("THALWEG_TIER_SEED") {
        println!("{:?}", over_a_line_that_breaks(seed.parse().unwrap()));
        return;
    }
    let lives = std::thread::scope(|scope| {
        let some = |first| (first..SEEDS * rounds()).step_by(4).map(over_a_line_that_breaks).collect();
        let threads = [0, 1, 2, 3].map(|first| scope.spawn(move || -> Vec<_> { some(first) }));
        threads.map(|lives| lives.join().unwrap()).concat()
    });
    let happened: BTreeSet<_> = lives.iter().flat_map(|(happened, _)| happened).collect();
    let hung_up: u64 = lives.iter().map(|(_, hung_up)| hung_up).sum();
    assert!(happened.len() == FAULTS.len() && hung_up > SEEDS, "not tried: {happened:?}, {hung_up}");
}

#[test]
fn tiered_data_on_minio_is_intact() {
    let Some((_minio, store)) = elsewhere::minio() else { return };
    put_through_everything(0, store.clone(), &store, || {});
}

#[test]
fn tiered_data_on_azurite_is_intact() {
    let Some((_azurite, store)) = elsewhere::azurite() else { return };
    put_through_everything(0, store.clone(), &store, || {});
}

#[test]
fn tiered_data_on_the_gcs_emulator_is_intact() {
    let runtime = Runtime::new().unwrap();
    let Some((_emulator, store)) = runtime.block_on(google::start()) else { return };
    put_through_everything(0, store.clone(), &store, || {});
}

#[test]
fn single_objects_are_whole_whatever_happens_on_the_way() {
    let runtime = Runtime::new().unwrap();
    for seed in 0..rounds() {
        let (server, truth) = runtime.block_on(server::start(&[]));
        let bad = server::url(&runtime.block_on(server.listen(&FAULTS, 30, seed)));
        // On a busy machine, a dozen attempts at one part outlast the default deadline.
        let config =
            RetryConfig { timeout_ms: 1000, deadline_ms: 600_000, backoff_ms: 5, ..Default::default() };
        let way = RetryingStore::new(with_keys(&bad, (KEY, SECRET)), config).unwrap();
        single::by_way_of(Arc::new(way), with_keys(&truth, (KEY, SECRET)));
    }
}

#[test]
fn single_objects_on_minio_are_whole() {
    let Some((_minio, store)) = elsewhere::minio() else { return };
    single::by_way_of(store.clone(), store);
}

#[test]
fn single_objects_on_azurite_are_whole() {
    let Some((_azurite, store)) = elsewhere::azurite() else { return };
    single::by_way_of(store.clone(), store);
}
