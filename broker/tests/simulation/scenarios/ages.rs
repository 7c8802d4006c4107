//! A record's age counts from the later of its timestamp and its arrival, and open transactions stay whole.

use std::time::Instant;

use thalweg_remote::store::Operation;

use super::replicas::create_on;
use crate::client::Isolation::{Committed, Uncommitted};
use crate::client::{Producer, retry};
use crate::world::{Setup, Sim, pass, simulate, store, until};

type Setting = (&'static str, &'static str);

pub(super) const OLD_MS: i64 = -3 * 86_400_000;
const LOCAL: Setting = ("storage.mode", "local");
pub(super) const TIERED: Setting = ("remote.storage.enable", "true");
pub(super) const DISKLESS: Setting = ("storage.mode", "diskless");
const STORAGES: [Setting; 4] = [LOCAL, TIERED, ("storage.mode", "hybrid"), DISKLESS];
const RETENTION: Setting = ("retention.ms", "12000");
pub(super) const SEALED_SOON: Setting = ("segment.ms", "1000");
const COMPACTED_SOON: Setting = ("max.compaction.lag.ms", "2000");

pub(super) fn with_bucket(setup: Setup) -> Setup {
    setup.with_store().with(|it| {
        let tier = &mut it.broker.tier;
        (tier.upload_age_max_ms, tier.check_interval_ms, tier.gc_grace_ms) = (500, 1000, 1000);
    })
}

/// Creates a topic for each kind of storage, and returns their names.
pub(super) async fn create_all(sim: &Sim, prefix: &str, settings: &[Setting]) -> Vec<String> {
    let mut topics = Vec::new();
    for storage in STORAGES {
        topics.push(format!("{prefix}-{}", if storage == TIERED { "tiered" } else { storage.1 }));
        sim.create_topic(&topics[topics.len() - 1], 1, &[settings, &[storage]].concat()).await;
    }
    topics
}

pub(super) async fn write(sim: &Sim, topics: &[String], shift_ms: i64, record: &str) {
    let mut producer = Producer::plain(sim);
    producer.shift_ms = shift_ms;
    for topic in topics {
        producer.send(topic, 0, &[record]).await.unwrap();
    }
}

async fn has(sim: &Sim, topic: &str, record: &str) -> bool {
    sim.read(topic, 0, Uncommitted).await.iter().any(|it| it == record)
}

#[track_caller]
pub(super) fn check_all<'a>(
    sim: &'a Sim,
    topics: &'a [String],
    record: &'a str,
    wanted: bool,
) -> impl Future + 'a {
    let caller = std::panic::Location::caller();
    async move {
        for topic in topics {
            assert_eq!(has(sim, topic, record).await, wanted, "{record} in {topic}, at {caller}");
        }
    }
}

/// Keeps compaction and merges busy with old events, until `seconds` after `start`.
pub(super) async fn stay_busy(sim: &Sim, topics: &[String], start: Instant, seconds: u64) {
    while start.elapsed().as_secs() < seconds {
        write(sim, topics, OLD_MS, "busy=1").await;
        pass(500).await;
    }
}

#[test]
fn old_events_stay_for_the_retention_and_neither_rewrites_nor_a_restart_renew_it() {
    simulate(with_bucket(Setup::single()), async |sim| {
        let mut topics = create_all(&sim, "plain", &[RETENTION, SEALED_SOON]).await;
        let changelog = [RETENTION, ("cleanup.policy", "compact,delete"), COMPACTED_SOON];
        topics.extend(create_all(&sim, "changelog", &changelog).await);
        let start = Instant::now();
        write(&sim, &topics, OLD_MS, "first=1").await;
        write(&sim, &topics, i64::MIN, "untimed=1").await;
        stay_busy(&sim, &topics, start, 6).await;
        sim.restart(1).await;
        stay_busy(&sim, &topics, start, 10).await;
        check_all(&sim, &topics, "first=1", true).await;
        check_all(&sim, &topics, "untimed=1", true).await;
        stay_busy(&sim, &topics, start, 19).await;
        check_all(&sim, &topics, "first=1", false).await;
        check_all(&sim, &topics, "untimed=1", false).await;
    });
}

#[test]
fn unsealed_old_events_keep_their_arrival_over_a_power_cut() {
    simulate(Setup::single(), async |sim| {
        sim.create_topic("t", 1, &[RETENTION]).await;
        let (topics, start) = (["t".to_owned()], Instant::now());
        write(&sim, &topics, OLD_MS, "old").await;
        pass(6000).await;
        sim.cut_power(1);
        sim.start(1).await;
        until("the record has expired", async || sim.start_offset("t", 0).await == 1).await;
        assert!((12..16).contains(&start.elapsed().as_secs()), "{:?}", start.elapsed());
    });
}

#[test]
fn a_new_replica_and_a_new_storage_mode_keep_the_arrival() {
    for moves_to_bucket in [false, true] {
        simulate(with_bucket(Setup::cluster(2)), async move |sim| {
            create_on(&sim, &[1], &[("retention.ms", "20000"), SEALED_SOON]).await;
            let start = Instant::now();
            write(&sim, &["t".to_owned()], OLD_MS, "old").await;
            pass(8000).await;
            if moves_to_bucket {
                sim.set_config(1, "t", DISKLESS.0, DISKLESS.1).await.unwrap();
                sim.await_mode("t", "diskless").await;
            } else {
                sim.reassign(1, "t", 0, &[2]).await.unwrap();
                until("the partition has moved", async || sim.leader("t", 0).await == 2).await;
            }
            until("the record has expired", async || sim.start_offset("t", 0).await == 1).await;
            assert!((20..26).contains(&start.elapsed().as_secs()), "{:?}", start.elapsed());
        });
    }
}

#[test]
fn a_future_timestamp_keeps_its_record_and_all_later_ones() {
    simulate(with_bucket(Setup::single()), async |sim| {
        let settings =
            [("retention.ms", "3000"), ("cleanup.policy", "compact,delete"), SEALED_SOON, COMPACTED_SOON];
        let (topics, start) = (create_all(&sim, "t", &settings).await, Instant::now());
        write(&sim, &topics, 10_000, "future=1").await;
        write(&sim, &topics, OLD_MS, "old=1").await;
        stay_busy(&sim, &topics, start, 11).await;
        check_all(&sim, &topics, "future=1", true).await;
        check_all(&sim, &topics, "old=1", true).await;
        stay_busy(&sim, &topics, start, 19).await;
        check_all(&sim, &topics, "future=1", false).await;
        check_all(&sim, &topics, "old=1", false).await;
    });
}

#[test]
fn retention_waits_for_an_open_transaction() {
    for setup in [Setup::single(), Setup::cluster(3)] {
        simulate(with_bucket(setup), async |sim| {
            let mut topics = create_all(&sim, "age", &[("retention.ms", "1000"), SEALED_SOON]).await;
            topics.extend(create_all(&sim, "size", &[("retention.bytes", "1"), SEALED_SOON]).await);
            let (mut producer, start) = (Producer::transactional(&sim, "job").await, Instant::now());
            producer.shift_ms = OLD_MS;
            write(&sim, &topics, 0, "before").await;
            pass(2500).await;
            for topic in &topics {
                producer.send(topic, 0, &["open"]).await.unwrap();
            }
            stay_busy(&sim, &topics, start, 6).await;
            sim.restart(1).await;
            write(&sim, &topics, 0, "after").await;
            pass(4000).await;
            check_all(&sim, &topics, "before", false).await;
            check_all(&sim, &topics, "open", true).await;
            retry(async || producer.commit().await).await.unwrap();
            for topic in &topics {
                until("the transaction has expired", async || sim.start_offset(topic, 0).await >= 2).await;
            }
        });
    }
}

#[test]
fn the_compaction_lag_and_a_tombstones_time_count_from_the_arrival() {
    simulate(with_bucket(Setup::single()), async |sim| {
        let settings = [
            ("cleanup.policy", "compact"),
            ("min.compaction.lag.ms", "6000"),
            ("max.compaction.lag.ms", "6000"),
            ("delete.retention.ms", "12000"),
            SEALED_SOON,
        ];
        let (topics, start) = (create_all(&sim, "t", &settings).await, Instant::now());
        write(&sim, &topics, OLD_MS, "key=1").await;
        write(&sim, &topics, OLD_MS, "key=").await;
        stay_busy(&sim, &topics, start, 5).await;
        check_all(&sim, &topics, "key=1", true).await;
        stay_busy(&sim, &topics, start, 11).await;
        check_all(&sim, &topics, "key=1", false).await;
        sim.restart(1).await;
        stay_busy(&sim, &topics, start, 17).await;
        check_all(&sim, &topics, "key=", true).await;
        stay_busy(&sim, &topics, start, 36).await;
        check_all(&sim, &topics, "key=", false).await;
    });
}

#[test]
fn a_search_by_time_goes_by_the_timestamps_and_reads_only_its_run() {
    simulate(with_bucket(Setup::single()), async |sim| {
        let topics = create_all(&sim, "t", &[SEALED_SOON, ("local.retention.ms", "1")]).await;
        for hour in 0..10 {
            write(&sim, &topics, OLD_MS + hour * 3_600_000, "event~100000").await;
            pass(700).await;
        }
        sim.restart(1).await;
        for topic in &topics {
            assert_eq!(sim.end_offset(topic, 0).await, 10);
            let (time, before) = (thalweg_io::wall_ms() + OLD_MS + 8 * 3_600_000, store::range_bytes());
            assert_eq!(sim.list_offset(topic, 0, time, Committed).await, 9);
            assert!(store::range_bytes() - before < 500_000, "{topic} was read from its start");
        }
        assert!(store::requests(Operation::GetRange) > 0);
    });
}

#[test]
fn an_arrival_by_a_clock_that_was_ahead_deletes_nothing_early() {
    simulate(with_bucket(Setup::single()), async |sim| {
        let topics = create_all(&sim, "t", &[RETENTION, SEALED_SOON]).await;
        sim.shift_clock(1, -OLD_MS);
        write(&sim, &topics, OLD_MS, "ahead").await;
        sim.shift_clock(1, OLD_MS);
        write(&sim, &topics, OLD_MS, "right").await;
        pass(5000).await;
        check_all(&sim, &topics, "ahead", true).await;
        check_all(&sim, &topics, "right", true).await;
    });
}
