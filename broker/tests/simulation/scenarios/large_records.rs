//! Records that are larger than a WAL file and than the block cache.
//!
//! `THALWEG_LARGE_MIB` is their size. From 64 on, the brokers have the default sizes of files and caches.

use kafka_protocol::ResponseError::MessageTooLarge;
use thalweg_broker::config::BrokerConfig;
use thalweg_remote::store::Operation;

use crate::client::Isolation::Committed;
use crate::client::{Producer, retry};
use crate::world::{Setup, Sim, network, number_from_env, pass, simulate, store};

const UNLIMITED: (&str, &str) = ("max.message.bytes", "2147283647");

fn value_bytes() -> usize {
    (number_from_env("THALWEG_LARGE_MIB").unwrap_or(3) as usize) << 20
}

fn large(key: &str, fill: &str) -> String {
    format!("{key}={}", fill.repeat(value_bytes()))
}

fn with_default_limit(setup: Setup) -> Setup {
    setup.with(|it| {
        let (broker, defaults) = (&mut it.broker, BrokerConfig::default().engine);
        (broker.tier.check_interval_ms, broker.tier.gc_grace_ms) = (2000, 2000);
        broker.engine.limits = defaults.limits;
        broker.engine.limits.batch_bytes_max = thalweg_broker::config::BATCH_BYTES_DEFAULT;
        if value_bytes() >= 64 << 20 {
            (broker.engine.wal, broker.engine.group, broker.engine.cache) =
                (defaults.wal, defaults.group, defaults.cache);
        } else {
            broker.tier.cache_bytes = 4 << 20;
        }
    })
}

async fn assert_holds(sim: &Sim, expected: &[String]) {
    let found = sim.read("t", 0, Committed).await;
    assert!(found == expected, "records of {:?} B", Vec::from_iter(found.iter().map(String::len)));
}

async fn cut_power(sim: &Sim) {
    sim.nodes().for_each(|node| sim.cut_power(node));
    sim.nodes().for_each(|node| sim.launch(node));
    sim.healthy().await;
}

async fn fill(sim: &Sim, settings: &[(&str, &str)]) -> [String; 3] {
    sim.create_topic("t", 1, &[settings, &[UNLIMITED]].concat()).await;
    let records = ["first=1".to_owned(), large("large", "x"), "last=3".to_owned()];
    for record in &records {
        sim.produce("t", 0, &[record]).await;
    }
    assert_holds(sim, &records).await;
    records
}

fn outlasts_a_power_cut_and_the_disks(setup: Setup, mode: &'static str) {
    simulate(with_default_limit(setup.with_store()), async move |sim| {
        let records = fill(&sim, &[("storage.mode", mode), ("remote.storage.enable", "true")]).await;
        cut_power(&sim).await;
        assert_holds(&sim, &records).await;
        pass(30_000).await;
        sim.nodes().for_each(|node| sim.kill(node));
        let successor = sim.recover().await;
        assert_holds(&successor, &records).await;
        assert_eq!(successor.config(1, "t", UNLIMITED.0).await.unwrap(), UNLIMITED.1);
    });
}

#[test]
fn a_single_broker_keeps_them_in_every_mode() {
    for mode in ["local", "hybrid", "diskless"] {
        outlasts_a_power_cut_and_the_disks(Setup::single(), mode);
    }
    outlasts_a_power_cut_and_the_disks(Setup::stateless(), "diskless");
}

#[test]
fn a_cluster_keeps_them_in_every_mode() {
    for mode in ["local", "hybrid", "diskless"] {
        outlasts_a_power_cut_and_the_disks(Setup::cluster(3), mode);
    }
}

#[test]
fn a_follower_catches_up_and_a_change_of_mode_copies_them() {
    simulate(with_default_limit(Setup::cluster(3).with_store()), async |sim| {
        let mut records = fill(&sim, &[]).await.to_vec();
        let leader = sim.leader("t", 0).await;
        sim.kill(leader);
        records.push(large("missed", "y"));
        sim.produce("t", 0, &records[3..]).await;
        sim.start(leader).await;
        sim.healthy().await;
        for mode in ["diskless", "hybrid", "local"] {
            retry(async || sim.set_config(1, "t", "storage.mode", mode).await).await.unwrap();
            sim.await_mode("t", mode).await;
            assert_holds(&sim, &records).await;
        }
    });
}

#[test]
fn a_slow_link_carries_each_of_them_once() {
    simulate(with_default_limit(Setup::cluster(3)), async |sim| {
        sim.create_topic("t", 10, &[UNLIMITED]).await;
        sim.healthy().await;
        sim.kill(3);
        for partition in 0..10 {
            sim.produce("t", partition, &[large("large", "x")]).await;
        }
        // Frames for the killed process are dropped meanwhile, or they would be counted too.
        pass(10_000).await;
        // Each takes longer than a leader waits for an acknowledgement.
        network::set_bandwidth(value_bytes() as u64 / 3);
        let before = network::bytes_sent();
        sim.start(3).await;
        pass(40_000).await;
        sim.healthy().await;
        assert_eq!((network::bytes_sent() - before) / value_bytes(), 10);
    });
}

#[test]
fn slow_consumers_share_the_memory_for_one() {
    let setup =
        Setup::single().with(|it| it.broker.limits.responses_bytes_max = value_bytes() as u64 * 3 / 2);
    simulate(with_default_limit(setup), async |sim| {
        for (topic, record) in [("t", large("large", "x")), ("small", "a=1".to_owned())] {
            sim.create_topic(topic, 1, &[UNLIMITED]).await;
            sim.produce(topic, 0, &[record]).await;
        }
        let fetch = async |topic: &str, after_ms| {
            pass(after_ms).await;
            sim.fetch(1, (topic, 0), 0, Committed, 100).await.unwrap().records.len()
        };
        assert_eq!(fetch("t", 0).await, 1);
        network::set_bandwidth(value_bytes() as u64 / 6);
        // They take turns with the memory for one record.
        let counts = tokio::join!(fetch("t", 0), fetch("t", 100), fetch("t", 5500), fetch("small", 200));
        assert_eq!(counts, (1, 1, 1, 1));
    });
}

#[test]
fn compaction_keeps_the_latest() {
    for setup in [Setup::single(), Setup::stateless()] {
        simulate(with_default_limit(setup), async |sim| {
            let [first, _, last] =
                fill(&sim, &[("cleanup.policy", "compact"), ("max.compaction.lag.ms", "4000")]).await;
            let expected = [first, last, large("large", "y"), "end=4".to_owned()];
            sim.produce("t", 0, &expected[2..]).await;
            pass(60_000).await;
            cut_power(&sim).await;
            assert_holds(&sim, &expected).await;
        });
    }
}

#[test]
fn a_download_that_outlasts_its_fetch_serves_the_next() {
    let setup = Setup::single().with_store().with(|it| it.broker.store.requests.timeout_ms = 30_000);
    simulate(with_default_limit(setup), async |sim| {
        let records = fill(&sim, &[("remote.storage.enable", "true")]).await;
        pass(30_000).await;
        sim.kill(1);
        let successor = sim.recover().await;
        store::set_delay_ms(Operation::GetRange, 12_000);
        assert_holds(&successor, &records).await;
    });
}

#[test]
fn only_the_batch_that_cannot_be_stored_is_refused() {
    simulate(Setup::cluster(3), async |sim| {
        sim.create_topic("t", 1, &[UNLIMITED]).await;
        // The engine takes 128 B of its limit, and Kafka's framing of this record 74 B.
        let most = sim.setup_of(1).broker.engine.limits.batch_bytes_max as usize - 128 - 74;
        let mut producer = Producer::plain(&sim);
        assert_eq!(producer.send("t", 0, &["x".repeat(most + 1)]).await, Err(MessageTooLarge));
        assert_eq!(producer.send("t", 0, &["x".repeat(most)]).await, Ok(0));
    });
}
