//! A store that is away for hours, by a clock that only the test moves.

use std::any::Any;
use std::future::{pending, poll_fn};
use std::ops::Range;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;

use thalweg::{Config, OwnedShard, ReadFrom};
use thalweg_io::sim::{SimDisk, SimOptions};
use thalweg_remote::internal::store::{Hook, Hooked, Request};
use thalweg_remote::store::{Memory, RetryConfig, StoreError, StoreFuture};
use thalweg_remote::tier::TierConfig;
use tokio::time::Instant;

use super::*;

/// How long the store is away.
const AWAY: Duration = Duration::from_secs(2 * 3600);
/// A producer sends so often, unless it waits for an answer.
const EVERY: Duration = Duration::from_millis(500);
/// Bytes of each of its records, on disk.
const RECORD_BYTES: u64 = 1072;
/// What it sends in an hour and a half.
const BACKLOG_BYTES_MAX: u64 = 90 * 60 * 2 * RECORD_BYTES;

/// Steps of time for who waits for something, and for who does not.
const LOOK: Duration = Duration::from_millis(1);
const REST: Duration = Duration::from_millis(100);

/// A store that gives no answer while it is away.
#[derive(Default)]
struct Silent {
    away: AtomicBool,
}

impl Hook for Silent {
    async fn handle<T: Any + Send>(&self, _: Request<'_>, send: StoreFuture<'_, T>) -> Result<T, StoreError> {
        if self.away.load(Ordering::Relaxed) { pending().await } else { send.await }
    }
}

/// A log on a simulated disk, on the test's own thread, as its tier is.
struct World {
    disk: SimDisk,
    shard: OwnedShard,
}

impl World {
    fn new() -> World {
        let options = SimOptions { latency_ns_min: 0, latency_ns_max: 0, ..SimOptions::kind() };
        let disk = SimDisk::with_options(1, options);
        let mut config = Config::new("data");
        config.wal.file_bytes = 1 << 20;
        config.cache.bytes = 4 << 20;
        config.group.bytes_max = 64 << 10;
        config.limits.batch_bytes_max = 64 << 10;
        config.segment.promote_partitions_max = 0; // segments without the gaps between small groups
        let shard = OwnedShard::open_on(disk.backend(), config, None).unwrap();
        World { disk, shard }
    }

    /// Lets time pass, and everybody do what there is to do then.
    async fn pass(&mut self, time: Duration) {
        self.disk.advance_us(time.as_micros() as u64);
        tokio::time::advance(time).await;
        loop {
            // All other tasks go on until each of them waits for something.
            tokio::task::yield_now().await;
            if !self.shard.turn() {
                return;
            }
        }
    }

    async fn until_done<F: Future>(&mut self, work: F) -> F::Output {
        let mut work = pin!(work);
        loop {
            if let Poll::Ready(done) = poll_fn(|context| Poll::Ready(work.as_mut().poll(context))).await {
                return done;
            }
            self.pass(LOOK).await;
        }
    }

    /// Sends a record as a producer does that waits for its answer, which is held back where it has to be.
    /// Returns how long the append took.
    async fn produce(&mut self, to: &Partition, tiering: &History, number: u64) -> Duration {
        let began = Instant::now();
        let appended = self.until_done(to.append(format!("{number:01000}"))).await;
        assert_eq!(appended.unwrap().base_offset, Offset(number));
        let took = began.elapsed();
        tiering.watch();
        let answered = took + tiering.wait().unwrap_or_default();
        while began.elapsed() < answered.max(EVERY) {
            self.pass(REST).await;
        }
        took
    }
}

#[tokio::test(start_paused = true)]
async fn two_hours_without_the_store_slow_producers_down_and_lose_nothing() {
    fastrand::seed(1); // draws the pauses before the store is asked again
    let mut world = World::new();
    let log = world.shard.log().clone();
    // The disk would keep a tenth of what comes to wait.
    let retention = Retention { bytes_max: Some(1 << 20), age_max_ms: None };
    let config = PartitionConfig::default().with_retention(retention).with_tiered(true);
    let creating = log.start_create("p", config);
    let p = world.until_done(creating).await.unwrap();
    let store = Arc::new(Hooked::<Silent>::default());
    let retrying = Arc::new(RetryingStore::new(store.clone(), RetryConfig::default()).unwrap());
    let config = TierConfig {
        backlog_bytes_max: BACKLOG_BYTES_MAX,
        object_bytes_max: 1 << 20,
        ..TierConfig::default()
    };
    let starting = Tier::start_within(&log, retrying.clone(), Arc::new(Memory::default()), config, false);
    let tiering = History::new(world.until_done(starting).await.unwrap(), retrying);
    let mut next = 0;
    while next < 100 {
        world.produce(&p, &tiering, next).await;
        next += 1;
    }
    world.until_done(tiering.tier.flush()).await.unwrap();

    store.away.store(true, Ordering::Relaxed);
    let (kept, went) = (tiering.tier.remote_range(p.id()).unwrap().end, Instant::now());
    let (mut warned_at, mut slowed_at) = (None, None);
    while went.elapsed() < AWAY {
        world.produce(&p, &tiering, next).await;
        next += 1;
        let (found, waits) = (tiering.tier.pressure(), (next - kept.0) * RECORD_BYTES);
        let computed = waits as f64 / BACKLOG_BYTES_MAX as f64;
        assert!((found - computed).abs() < 0.01, "{found}, and {computed} after {:?}", went.elapsed());
        warned_at = warned_at.or(tiering.warned.load(Ordering::Relaxed).then_some(found));
        slowed_at = slowed_at.or(tiering.wait().map(|_| found));
    }
    let is_in = |range: Range<f64>, at: Option<f64>| at.is_some_and(|at| range.contains(&at));
    assert!(is_in(0.80..0.81, warned_at) && is_in(0.95..0.96, slowed_at), "{warned_at:?} {slowed_at:?}");
    assert_eq!(tiering.wait(), Some(WAIT.1), "more waits than should, and nobody is refused");
    let info = world.until_done(p.describe()).await.unwrap();
    assert!(info.local_start <= kept, "what is on disk only stays there: {info:?}");

    store.away.store(false, Ordering::Relaxed);
    let back = Instant::now();
    while tiering.tier.pressure() > 0.05 {
        let took = world.produce(&p, &tiering, next).await;
        next += 1;
        assert!(took < Duration::from_millis(100), "an append took {took:?} beside the uploads");
        assert!(back.elapsed() < AWAY / 4, "it does not drain: {:?}", tiering.status());
    }
    assert_eq!(tiering.wait(), None);
    check(&mut world, &p, kept, next).await;
}

/// All records are there in their order, and the disk has let go of those that were there only until `kept`.
async fn check(world: &mut World, p: &Partition, kept: Offset, end: u64) {
    for _ in 0..50 {
        world.pass(REST).await;
    }
    let info = world.until_done(p.describe()).await.unwrap();
    assert!(info.local_start > kept, "{info:?}");
    let mut reader = p.read(ReadFrom::Earliest).to_end();
    let mut next = 0;
    while let Some(batch) = world.until_done(reader.next_batch()).await {
        for record in batch.unwrap().records() {
            let record = record.unwrap();
            assert_eq!(record.offset, Offset(next));
            assert_eq!(record.value(), Some(format!("{next:01000}").as_bytes()));
            next += 1;
        }
    }
    assert_eq!(next, end);
}

#[test]
fn producers_wait_the_longer_the_fuller_it_is() {
    let ms = |pressure| wait_of(pressure).map(|wait| wait.as_millis());
    assert_eq!(ms(0.94), None);
    assert_eq!((ms(0.95), ms(1.0), ms(7.0)), (Some(50), Some(1000), Some(1000)));
}
