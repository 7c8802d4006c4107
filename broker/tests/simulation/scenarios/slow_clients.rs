//! Under a memory limit, a client's speed costs only that client.

use std::pin::pin;
use std::time::Instant;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::join_all;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::{FetchRequest, ProduceRequest};

use crate::client::Isolation::Uncommitted;
use crate::client::{Connection, EARLIEST_LOCAL, Producer, text};
use crate::scenarios::memory_limit::limited;
use crate::world::{Sim, network, pass, simulate, until};

const ORDINARY: &str = "ordinary~900000";
/// A slow client moves this much ten times a second.
const WINDOW_BYTES: usize = 25_000;

/// Lets a transfer move one window in each period.
pub(super) async fn slowly<T>(period_ms: u64, transfer: impl Future<Output = T>) -> T {
    let mut transfer = pin!(transfer);
    loop {
        if let Some(done) = (&mut transfer).now_or_never() {
            return done;
        }
        pass(period_ms).await;
    }
}

/// Sends a fetch from the start of a topic's first partitions, and does not read the response.
async fn ask(sim: &Sim, topic: &str, partitions: i32, min_bytes: i32) -> Connection {
    let partition = |index| FetchPartition::default().with_partition(index).with_partition_max_bytes(1 << 20);
    let partitions = (0..partitions).map(partition).collect();
    let topics = vec![FetchTopic::default().with_topic(text(topic)).with_partitions(partitions)];
    let request = FetchRequest::default().with_topics(topics).with_min_bytes(min_bytes);
    let mut connection = sim.new_with_timeout(600_000).connect(1).await.unwrap();
    connection.send(&request.with_max_wait_ms(30_000), 12).await.unwrap();
    connection
}

/// The batches of each partition. None if the broker has closed the connection.
async fn receive(mut connection: Connection) -> Option<Vec<Bytes>> {
    let partitions = connection.receive::<FetchRequest>(12).await.ok()?.responses.remove(0).partitions;
    Some(partitions.into_iter().map(|it| it.records.unwrap_or_default()).collect())
}

/// Creates `other`, whose record needs most of the memory for fetches.
async fn create_other(sim: &Sim) {
    sim.create_topic("other", 1, &[]).await;
    sim.produce("other", 0, &["other~1040000"]).await;
}

async fn fetch_other_at_once(sim: &Sim) {
    let start = Instant::now();
    assert!(receive(ask(sim, "other", 1, 1).await).await.unwrap()[0].len() > 1_040_000);
    assert!(start.elapsed().as_millis() < 500, "{:?}", start.elapsed());
}

#[test]
fn even_a_small_response_has_a_reservation() {
    simulate(limited(), async |sim| {
        sim.create_topic("t", 1, &[]).await;
        sim.produce("t", 0, &["small~100000"]).await;
        network::set_window(WINDOW_BYTES);
        let _paused = join_all((0..5).map(|_| ask(&sim, "t", 1, 1))).await;
        pass(1000).await;
        assert_eq!(sim.fetch_memory_bytes(1) / 100_000, 5);
    });
}

#[test]
fn slow_consumers_delay_no_other_and_get_the_same_bytes() {
    let offloaded = [("remote.storage.enable", "true"), ("segment.ms", "500"), ("local.retention.ms", "500")];
    let with_store = limited().with_store().with(|it| it.broker.tier.upload_age_max_ms = 500);
    for (setup, settings) in [(limited(), &[][..]), (with_store, &offloaded)] {
        let settings = settings.to_vec();
        simulate(setup, async move |sim| {
            create_other(&sim).await;
            sim.create_topic("t", 4, &settings).await;
            let mut counts = [0; 4];
            for number in 0..60 {
                let (index, bytes) = (fastrand::usize(..3), [10, 400, 3000, 40_000][number % 4]);
                sim.produce("t", index as i32, &[format!("{number}~{bytes}")]).await;
                counts[index] += 1;
            }
            sim.produce("t", 3, &[ORDINARY]).await;
            counts[3] += 1;
            for (index, count) in (0..).zip(counts).filter(|_| !settings.is_empty()) {
                let is_cold =
                    async || sim.list_offset("t", index, EARLIEST_LOCAL, Uncommitted).await == count;
                until("the records have left the disk", is_cold).await;
            }
            let mut stored = Vec::new();
            for index in 0..4 {
                stored.push(read_all(&sim, index, counts[index as usize]).await);
            }
            network::set_window(WINDOW_BYTES);
            let replay = async |number: u64| {
                pass(number * 300).await;
                let found =
                    slowly(100, receive(ask(&sim, "t", 4, 1).await)).await.expect("it stays connected");
                assert!(found.iter().zip(&stored).all(|(found, stored)| stored.starts_with(found)));
                found.iter().map(Bytes::len).sum::<usize>()
            };
            let others = async {
                for _ in 0..20 {
                    pass(250).await;
                    fetch_other_at_once(&sim).await;
                }
            };
            let (sizes, ()) = tokio::join!(join_all((0..6).map(replay)), others);
            assert!(sizes.iter().all(|it| *it > 2 * WINDOW_BYTES), "{sizes:?}");
            assert_eq!(sim.fetch_memory_bytes(1), 0);
        });
    }
}

#[test]
fn a_slow_consumer_does_not_keep_the_responses_of_others_small() {
    simulate(limited(), async |sim| {
        sim.create_topic("t", 16, &[]).await;
        for index in (0..16).cycle().take(16 * 24) {
            sim.produce("t", index, &["small~16000"]).await;
        }
        let fetch = async || receive(ask(&sim, "t", 16, 1).await).await.unwrap().concat().len();
        let alone = fetch().await;
        network::set_window(WINDOW_BYTES);
        let _paused = ask(&sim, "t", 16, 1).await;
        pass(1000).await;
        assert!(sim.fetch_memory_bytes(1) > 1_000_000, "it holds all that is spare");
        assert_eq!(fetch().await, alone);
    });
}

/// The batches of a partition of `t`, which have one record each.
async fn read_all(sim: &Sim, index: i32, count: i64) -> Vec<u8> {
    let (mut all, mut offset, mut parsed) = (Vec::new(), 0, 0);
    while offset < count {
        let partition = FetchPartition::default().with_partition(index).with_fetch_offset(offset);
        let partitions = vec![partition.with_partition_max_bytes(1 << 20)];
        let topics = vec![FetchTopic::default().with_topic(text("t")).with_partitions(partitions)];
        let mut response = sim.call(1, &FetchRequest::default().with_topics(topics), 12).await.unwrap();
        all.extend(response.responses.remove(0).partitions.remove(0).records.unwrap_or_default());
        while parsed < all.len() {
            parsed += 12 + u32::from_be_bytes(*all[parsed + 8..].first_chunk().unwrap()) as usize;
            offset += 1;
        }
    }
    all
}

#[test]
fn a_response_whose_dropped_records_have_changed_is_not_completed() {
    let compacted = [("cleanup.policy", "compact"), ("max.compaction.lag.ms", "4000")];
    for is_compacted in [false, true] {
        simulate(limited(), async move |sim| {
            create_other(&sim).await;
            sim.create_topic("t", 1, if is_compacted { &compacted } else { &[] }).await;
            // All have the same size, so only the checksum shows that others have taken their places.
            let write = async || {
                for key in 0..9 {
                    sim.produce("t", 0, &[format!("{key}={}", "x".repeat(100_000))]).await;
                }
            };
            write().await;
            network::set_window(WINDOW_BYTES);
            let paused = ask(&sim, "t", 1, 1).await;
            pass(200).await;
            fetch_other_at_once(&sim).await;
            assert_eq!(sim.fetch_memory_bytes(1), 0);
            write().await;
            if !is_compacted {
                sim.delete_records("t", 0, 9).await.unwrap();
            }
            pass(60_000).await;
            assert_eq!(sim.read("t", 0, Uncommitted).await.len(), 9);
            assert!(receive(paused).await.is_none());
        });
    }
}

#[test]
fn a_fetch_that_waits_for_more_records_responds_when_its_memory_is_needed() {
    simulate(limited(), async |sim| {
        create_other(&sim).await;
        sim.create_topic("t", 1, &[]).await;
        sim.produce("t", 0, &[ORDINARY]).await;
        let (waiting, start) = (ask(&sim, "t", 1, 1 << 20).await, Instant::now());
        let other = async {
            pass(5000).await;
            fetch_other_at_once(&sim).await;
        };
        let receiving =
            async { (receive(waiting).await.unwrap()[0].len() / 1000, start.elapsed().as_secs()) };
        assert_eq!(tokio::join!(receiving, other).0, (900, 5));
    });
}

#[test]
fn slow_producers_delay_no_fast_one() {
    simulate(limited(), async |sim| {
        sim.create_topic("t", 1, &[]).await;
        let batch = Producer::plain(&sim).batch("t", 0, &[ORDINARY]);
        network::set_window(WINDOW_BYTES);
        let produce_slowly = async |_| {
            let mut connection = sim.new_with_timeout(600_000).connect(1).await.unwrap();
            for _ in 0..2 {
                slowly(100, connection.send(&batch.request, 11)).await.unwrap();
                connection.receive::<ProduceRequest>(11).await.unwrap();
            }
        };
        let fast = async {
            for _ in 0..10 {
                pass(2000).await;
                let start = Instant::now();
                sim.send_to(1, &batch).await.unwrap();
                assert!(start.elapsed().as_millis() < 500, "{:?}", start.elapsed());
            }
        };
        tokio::join!(join_all((0..6).map(produce_slowly)), fast);
        assert_eq!(sim.end_offset("t", 0).await, 22);
    });
}
