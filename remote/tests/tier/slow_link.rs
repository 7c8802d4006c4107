//! A program's log on a link of 1 Mbit/s.

use std::any::Any;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use thalweg::{AppendError, Config, Engine, PartitionConfig, Record};
use thalweg_remote::internal::store::{Hook, Hooked, Request};
use thalweg_remote::internal::tier::read_catalog_root;
use thalweg_remote::internal::tiered::Attachment;
use thalweg_remote::store::{Memory, RetryConfig, RetryingStore, StoreError, StoreFuture, report_progress};
use thalweg_remote::tier::TierConfig;

use crate::tier::world::{World, block_on, new_folder, noise};

const BYTES_PER_MS: usize = 125;

#[derive(Default)]
struct Uplink {
    turn: tokio::sync::Mutex<()>,
    sent: AtomicU64,
}

impl Hook for Uplink {
    async fn handle<T: Any + Send>(
        &self,
        it: Request<'_>,
        send: StoreFuture<'_, T>,
    ) -> Result<T, StoreError> {
        for piece in it.body.unwrap_or_default().chunks(50 * BYTES_PER_MS) {
            let _turn = self.turn.lock().await;
            tokio::time::sleep(Duration::from_millis((piece.len() / BYTES_PER_MS) as u64)).await;
            self.sent.fetch_add(piece.len() as u64, Relaxed);
            report_progress(piece.len() as u64);
        }
        send.await
    }
}

/// Opens the log, and appends so many records of this size, each in a batch of its own.
fn run(root: &Path, link: &Arc<Hooked<Uplink>>, records: usize, bytes: usize) -> Engine {
    let mut config = Config::new(root.join("data")).with_shards(1);
    (config.threads.pin, config.wal.file_bytes, config.cache.bytes) = (false, 16 << 20, 32 << 20);
    let store = Arc::new(RetryingStore::new(link.clone(), RetryConfig::default()).unwrap());
    let attachment = Attachment::new(&root.join("data"), "file:///unused", TierConfig::default());
    let engine = Attachment { store, ..attachment.unwrap() }.open(|| Engine::open(config)).unwrap();
    let partition = engine.open_or_create("p", PartitionConfig::default().with_tiered(true)).unwrap();
    (0..records).for_each(|_| _ = partition.append_blocking(Record::new(noise(bytes))).unwrap());
    engine
}

fn stored_bytes(link: &Hooked<Uplink>) -> u64 {
    block_on(read_catalog_root(link)).unwrap().object_bytes()
}

#[test]
fn each_short_run_stores_most_of_what_it_sends() {
    let (dir, link) = (new_folder(), Hooked::new(Arc::new(Memory::default()), Uplink::default()));
    let mut before = 0;
    for records in [500, 0] {
        let closed = run(dir.path(), &link, records, 8 << 10).close_timeout(Duration::from_secs(3));
        assert!(matches!(closed, Err(AppendError::NotUploaded(_))), "{closed:?}");
        let (stored, sent) = (stored_bytes(&link), link.sent.load(Relaxed));
        assert!(stored > before && 2 * stored > sent, "{stored} B of {sent} B, and {before} B before");
        before = stored;
    }
}

#[test]
fn a_close_waits_for_one_batch_that_takes_longer_than_any_timeout() {
    const BYTES: usize = 10_500 * BYTES_PER_MS;
    let (dir, link) = (new_folder(), Hooked::new(Arc::new(Memory::default()), Uplink::default()));
    run(dir.path(), &link, 1, BYTES).close().unwrap();
    assert!(stored_bytes(&link) > BYTES as u64 && link.sent.load(Relaxed) < BYTES as u64 * 11 / 10);
}

#[test]
fn a_flush_passes_offsets_that_compaction_has_emptied() {
    let mut world = World::new();
    world.leave();
    let partition = world.log().create("p", PartitionConfig::default().with_compact(true)).unwrap();
    let append = |key: u64, bytes| partition.append(Record::new(noise(bytes)).with_key(key.to_string()));
    let tickets = (0..20_000).map(|_| append(0, 1)).chain((0..400).map(|key| append(key, 8 << 10)));
    Vec::from_iter(tickets).into_iter().for_each(|ticket| _ = ticket.wait().unwrap());
    world.until("the first records are compacted", |_| {
        partition.read(thalweg::ReadFrom::Earliest).records().next().unwrap().unwrap().0.0 >= 20_000
    });
    partition.configure(PartitionConfig::default().with_tiered(true)).wait().unwrap();
    world.start(false).unwrap();
    world.flush();
    assert_eq!(world.catalog().of_id(partition.id()).unwrap().end().0, 20_400);
}
