//! A fetch reads only what it sends, and only into memory that it has reserved.

use std::time::Instant;

use futures_util::future::join_all;
use kafka_protocol::messages::FetchRequest;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};

use crate::client::Isolation::Committed;
use crate::client::{FetchSession, text};
use crate::scenarios::replicas::create_on;
use crate::scenarios::slow_clients::slowly;
use crate::world::{Setup, Sim, network, pass, simulate, store, until};

const LARGE_BYTES: usize = 2_200_000;
const LARGE: &str = "large~2200000";
/// Just over a consumer's limit for a partition.
const MEDIUM_BYTES: usize = 1_060_000;
const MEDIUM: &str = "medium~1060000";
const CLIENT_TIMEOUT_MS: u64 = 12_000;

const UNLIMITED: (&str, &str) = ("max.message.bytes", "9000000");
const SEALED: (&str, &str) = ("segment.ms", "1000");
const OFFLOADED: (&str, &str) = ("local.retention.ms", "1000");
const TIERED: &[(&str, &str)] = &[UNLIMITED, SEALED, OFFLOADED, ("remote.storage.enable", "true")];

/// With memory for one large batch at a time.
fn tight(setup: Setup) -> Setup {
    setup.with(|it| {
        let broker = &mut it.broker;
        (broker.limits.responses_bytes_max, broker.limits.client_timeout_ms) = (3 << 20, CLIENT_TIMEOUT_MS);
        (broker.engine.limits.batch_bytes_max, broker.tier.cache_bytes) = (8 << 20, 4 << 20);
        broker.tier.upload_age_max_ms = 1000;
    })
}

fn consumer(sim: &Sim, node: i32, partitions: &[(&'static str, i32)]) -> FetchSession {
    let mut session = FetchSession::new(&sim.new_client(), node, &format!("rack-{node}"), Committed);
    session.positions.extend(partitions.iter().map(|key| (*key, 0)));
    session
}

async fn poll(session: &mut FetchSession) -> Vec<String> {
    let listed = session.fetch(500).await.unwrap();
    listed.into_iter().flat_map(|it| it.1).flat_map(|it| it.records).map(|it| it.1).collect()
}

/// Asks for the start of `t/0`, and never reads the response.
async fn stall(sim: &Sim, node: i32) -> impl Sized + use<> {
    let partitions = vec![FetchPartition::default().with_partition_max_bytes(1 << 20)];
    let topics = vec![FetchTopic::default().with_topic(text("t")).with_partitions(partitions)];
    let request = FetchRequest::default().with_topics(topics).with_rack_id(text(&format!("rack-{node}")));
    let mut connection = sim.new_client().connect(node).await.unwrap();
    connection.send(&request, 12).await.unwrap();
    connection
}

/// Returns the most bytes that the start can have brought from the bucket into the cache again.
async fn empty_caches(sim: &Sim, node: i32) -> usize {
    pass(20_000).await;
    sim.stop(node).await;
    let before = store::range_bytes();
    sim.start(node).await;
    sim.healthy().await;
    pass(10_000).await;
    (store::range_bytes() - before)
        .min(sim.setup.borrow().broker.tier.clone().resolved().cache_bytes as usize)
}

fn bytes_read(sim: &Sim, node: i32) -> usize {
    sim.disk(node).files.bytes_read() as usize + store::range_bytes()
}

#[test]
fn each_batch_is_read_once_wherever_it_is() {
    let with_store = || Setup::single().with_store();
    for (setup, settings) in [
        (Setup::single().with(|it| it.broker.engine.wal.file_bytes = 16 << 20), &[UNLIMITED][..]),
        (Setup::single(), &[UNLIMITED, SEALED]),
        (with_store(), TIERED),
        (with_store(), &[UNLIMITED, SEALED, OFFLOADED, ("storage.mode", "hybrid")]),
        (Setup::stateless(), &[UNLIMITED]),
    ] {
        simulate(tight(setup), async move |sim| {
            sim.create_topic("t", 6, settings).await;
            for index in 0..6 {
                sim.produce("t", index, &["small"]).await;
                sim.produce("t", index, &[MEDIUM]).await;
            }
            let cached = empty_caches(&sim, 1).await;
            let (before, mut count) = (bytes_read(&sim, 1), 0);
            let mut session = consumer(&sim, 1, &[0, 1, 2, 3, 4, 5].map(|index| ("t", index)));
            until("all is read", async || {
                count += poll(&mut session).await.len();
                count == 12
            })
            .await;
            let read = bytes_read(&sim, 1) - before;
            let expected = 6 - cached / MEDIUM_BYTES..=6;
            assert!(expected.contains(&(read / MEDIUM_BYTES)), "{read} B were read with {settings:?}");
            assert_eq!(sim.fetch_memory_bytes(1), 0);
        });
    }
}

#[test]
fn stalled_consumers_hold_memory_only_until_others_need_it_or_until_their_timeout() {
    for (setup, node, settings) in [
        (Setup::single(), 1, &[UNLIMITED][..]),
        (Setup::single().with_store(), 1, TIERED),
        // A follower.
        (Setup::cluster(3), 3, &[UNLIMITED]),
    ] {
        simulate(tight(setup), async move |sim| {
            match node {
                1 => sim.create_topic("t", 1, settings).await,
                _ => create_on(&sim, &[2, node], settings).await,
            }
            sim.produce("t", 0, &[LARGE]).await;
            empty_caches(&sim, node).await;
            network::set_window(500_000);
            let (before, start) = (bytes_read(&sim, node), Instant::now());
            let _stalled = join_all((0..20).map(|_| stall(&sim, node))).await;
            pass(100).await;
            let mut session = consumer(&sim, node, &[("t", 0)]);
            until("it has the record", async || poll(&mut session).await == [LARGE]).await;
            let read = (bytes_read(&sim, node) - before) / LARGE_BYTES;
            assert!(read <= 21 && start.elapsed().as_secs() < 5, "{read} reads in {:?}", start.elapsed());
            assert_eq!(sim.fetch_memory_bytes(node), 0);
            if settings != TIERED {
                let _alone = stall(&sim, node).await;
                pass(CLIENT_TIMEOUT_MS - 1000).await;
                let reserved = sim.fetch_memory_bytes(node);
                assert!((LARGE_BYTES..LARGE_BYTES + 10_000).contains(&reserved), "{reserved} B");
                pass(2000).await;
                assert_eq!(sim.fetch_memory_bytes(node), 0);
            }
        });
    }
}

#[test]
fn smaller_batches_pass_those_that_wait_for_memory() {
    simulate(tight(Setup::single()), async |sim| {
        sim.create_topic("t", 2, &[UNLIMITED]).await;
        sim.produce("t", 0, &[LARGE]).await;
        network::set_window(500_000);
        let _stalled = join_all((0..40).map(|_| stall(&sim, 1))).await;
        pass(100).await;
        let (mut session, start) = (consumer(&sim, 1, &[("t", 1)]), Instant::now());
        for batch in [["small"], [MEDIUM]] {
            let (records, _) = tokio::join!(poll(&mut session), sim.produce("t", 1, &batch));
            assert_eq!(records, batch);
        }
        assert_eq!(start.elapsed().as_secs(), 0);
        assert!(sim.fetch_memory_bytes(1) > LARGE_BYTES, "large batches still take turns");
    });
}

#[test]
fn slow_consumers_do_not_wait_for_each_other() {
    for (record, bytes) in [(LARGE, LARGE_BYTES), (MEDIUM, MEDIUM_BYTES)] {
        let setup = tight(Setup::single()).with(|it| it.broker.limits.responses_bytes_max = 0);
        simulate(setup, async move |sim| {
            sim.create_topic("t", 1, &[UNLIMITED]).await;
            sim.produce("t", 0, &[record]).await;
            // Each response takes longer than the client timeout.
            network::set_window(bytes / 14);
            let consume = async |number: u64| {
                pass(number * 1100).await;
                let start = Instant::now();
                assert_eq!(slowly(1000, poll(&mut consumer(&sim, 1, &[("t", 0)]))).await, [record]);
                start.elapsed().as_secs()
            };
            let seconds = join_all([0, 1, 2, 3, 4].map(&consume)).await;
            assert!(seconds.iter().all(|it| (14..20).contains(it)), "{seconds:?}");
        });
    }
}

#[test]
fn a_busy_local_partition_does_not_starve_a_large_batch_in_the_store() {
    simulate(tight(Setup::single().with_store()), async |sim| {
        sim.create_topic("busy", 1, &[]).await;
        sim.create_topic("t", 1, TIERED).await;
        sim.produce("t", 0, &[LARGE]).await;
        empty_caches(&sim, 1).await;
        let (mut session, before) = (consumer(&sim, 1, &[("busy", 0), ("t", 0)]), store::range_bytes());
        // The local records wait neither for the batch's size nor for its download.
        for expected in [&["small"][..], &["small"], &[LARGE, "small"]] {
            pass(200).await;
            sim.produce("busy", 0, &["small"]).await;
            assert_eq!(poll(&mut session).await, expected);
        }
        assert_eq!((store::range_bytes() - before) / LARGE_BYTES, 1);
    });
}
