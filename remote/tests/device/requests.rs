//! What a quiet log costs in requests.

use std::any::Any;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use thalweg::{Config, Engine, PartitionConfig};
use thalweg_remote::Archive;
use thalweg_remote::internal::store::{Hook, Hooked, Request};
use thalweg_remote::store::{Memory, Operation, StoreError, StoreFuture};
use thalweg_remote::tier::{Tier, TierConfig};

#[derive(Default)]
struct Counter(Mutex<Vec<Operation>>);

impl Counter {
    fn take(&self) -> Vec<Operation> {
        std::mem::take(&mut self.0.lock().unwrap())
    }
}

impl Hook for Counter {
    async fn handle<T: Any + Send>(
        &self,
        request: Request<'_>,
        send: StoreFuture<'_, T>,
    ) -> Result<T, StoreError> {
        self.0.lock().unwrap().push(request.operation);
        send.await
    }
}

async fn start(engine: &Engine, store: &Arc<Hooked<Counter>>) -> Tier {
    engine.create("p", PartitionConfig::default().with_tiered(true)).unwrap();
    let copy = Arc::new(Memory::default());
    Tier::start_within(engine, store.clone(), copy, TierConfig::default(), false).await.unwrap()
}

async fn upload_record(engine: &Engine, tier: &Tier) {
    engine.partition("p").unwrap().append_blocking("reading").unwrap();
    tier.flush().await.unwrap();
}

#[tokio::test]
async fn an_archive_opens_with_at_most_20_requests_after_any_number_of_uploads() {
    let (dir, store) = (tempfile::tempdir().unwrap(), Arc::<Hooked<Counter>>::default());
    let engine = Engine::open(Config::small(dir.path().join("data"))).unwrap();
    let tier = start(&engine, &store).await;
    let mut most = 0;
    for uploads in 1..=100 {
        upload_record(&engine, &tier).await;
        store.take();
        let archive = Archive::with_store(store.clone()).unwrap();
        most = most.max(store.take().len());
        assert_eq!(archive.partitions().unwrap()[0].log_end.0, uploads);
    }
    println!("an opening took up to {most} requests");
    assert!(most <= 20, "{most}");
}

/// Left to itself, the paused clock would skip hours whenever a task waits for a shard.
async fn idle(hours: usize) {
    for _ in 0..hours * 120 {
        tokio::time::advance(Duration::from_secs(30)).await;
        tokio::task::spawn_blocking(|| std::thread::sleep(Duration::from_millis(2))).await.unwrap();
    }
}

#[tokio::test]
async fn an_idle_log_writes_nothing_and_lists_about_once_a_minute() {
    const HOURS: usize = 4;
    let (dir, store) = (tempfile::tempdir().unwrap(), Arc::<Hooked<Counter>>::default());
    let engine = Engine::open(Config::small(dir.path().join("data"))).unwrap();
    let tier = start(&engine, &store).await;
    upload_record(&engine, &tier).await;
    tokio::time::pause();
    idle(1).await;
    store.take();
    idle(HOURS).await;
    let requests = store.take();
    println!("a day has {} requests", requests.len() * 24 / HOURS);
    assert!(!requests.contains(&Operation::Create), "{requests:?}");
    assert!(requests.len() * 24 / HOURS <= 1900, "{requests:?}");
}
