//! A wrong time does not stop retention, and the broker names whatever does hold it back.

use std::time::Instant;

use thalweg::internal::planted::{Planted, plant};
use thalweg_remote::store::{Failure, Operation};

use super::ages::{
    DISKLESS, OLD_MS, SEALED_SOON, TIERED, check_all, create_all, stay_busy, with_bucket, write,
};
use super::replicas::create_on;
use crate::client::Producer;
use crate::world::{Setup, Sim, network, pass, simulate, store, until};

const YEAR_MS: i64 = 365 * 86_400_000;
const RETENTION: (&str, &str) = ("retention.ms", "12000");

/// The shift that turns the present into microseconds.
fn microseconds() -> i64 {
    999 * thalweg_io::wall_ms()
}

/// The reasons that a node's metric has for a topic.
fn holds_on(sim: &Sim, node: i32, topic: &str) -> Vec<&'static str> {
    let holds = sim.on_node(node, |broker| broker.topics.retention_holds());
    holds.iter().filter(|(name, ..)| name == topic).map(|(.., hold)| hold.name()).collect()
}

async fn holds(sim: &Sim, topic: &str) -> Vec<&'static str> {
    holds_on(sim, sim.leader(topic, 0).await, topic)
}

async fn await_holds(sim: &Sim, topics: &[String], wanted: &[&str]) {
    for topic in topics {
        until(&format!("{topic} reports {wanted:?}"), async || holds(sim, topic).await == wanted).await;
    }
}

/// Waits until the topics are empty, which must be no later than `seconds` after `start`.
async fn await_empty(sim: &Sim, topics: &[String], start: Instant, seconds: u64) {
    for topic in topics {
        let is_empty = async || sim.start_offset(topic, 0).await == sim.end_offset(topic, 0).await;
        until(&format!("{topic} is empty"), is_empty).await;
    }
    assert!(start.elapsed().as_secs() <= seconds, "{:?}", start.elapsed());
}

#[test]
fn what_arrives_during_a_brief_jump_of_the_clock_expires_on_time() {
    for restarts in [false, true] {
        simulate(with_bucket(Setup::single()), async move |sim| {
            let mut topics = create_all(&sim, "plain", &[RETENTION]).await;
            topics.extend(create_all(&sim, "sealed", &[RETENTION, SEALED_SOON]).await);
            let append_time = [RETENTION, SEALED_SOON, ("message.timestamp.type", "LogAppendTime")];
            let dated_by_broker = create_all(&sim, "dated", &append_time).await;
            let (mut producer, start) = (Producer::transactional(&sim, "job").await, Instant::now());
            sim.shift_clock(1, YEAR_MS);
            write(&sim, &dated_by_broker, 0, "ahead").await;
            if restarts {
                sim.restart(1).await;
            }
            write(&sim, &topics, 0, "ahead").await;
            write(&sim, &topics, i64::MIN, "untimed").await;
            for topic in &topics {
                producer.send(topic, 0, &["before a marker"]).await.unwrap();
            }
            producer.commit().await.unwrap();
            pass(2000).await;
            sim.shift_clock(1, -YEAR_MS);
            topics.extend(dated_by_broker);
            pass(7000).await;
            check_all(&sim, &topics, "ahead", true).await;
            await_empty(&sim, &topics, start, 24).await;
        });
    }
}

/// Writes one of each kind of batch that a broker stamps, and returns the topics.
async fn write_stamped(sim: &Sim, settings: &[(&'static str, &'static str)]) -> Vec<String> {
    let append_time = [settings, &[("message.timestamp.type", "LogAppendTime")]].concat();
    let dated = create_all(sim, "dated", &append_time).await;
    let untimed = create_all(sim, "untimed", settings).await;
    let marked = create_all(sim, "marked", settings).await;
    let mut producer = Producer::transactional(sim, "job").await;
    sim.shift_clock(1, YEAR_MS);
    write(sim, &dated, 0, "ahead").await;
    write(sim, &untimed, i64::MIN, "ahead").await;
    for topic in &marked {
        producer.send(topic, 0, &["ahead"]).await.unwrap();
    }
    producer.commit().await.unwrap();
    pass(2000).await;
    // This arrival is the latest of its run, and well after the marker's stamp.
    write(sim, &marked, 0, "late").await;
    sim.shift_clock(1, -YEAR_MS);
    [dated, untimed, marked].concat()
}

#[test]
fn stamps_from_a_wrong_clock_expire_with_the_records_after_them() {
    for (settings, restarts) in
        [(&[RETENTION][..], false), (&[RETENTION], true), (&[RETENTION, SEALED_SOON], true)]
    {
        simulate(with_bucket(Setup::single()), async move |sim| {
            let topics = write_stamped(&sim, settings).await;
            let start = Instant::now();
            write(&sim, &topics, OLD_MS, "right").await;
            if restarts {
                sim.restart(1).await;
            }
            pass(7000).await;
            check_all(&sim, &topics, "ahead", true).await;
            await_empty(&sim, &topics, start, 20).await;
        });
    }
}

#[test]
fn a_stamp_from_a_wrong_clock_that_was_believed_does_not_hold_retention_back() {
    crate::world::run(0, async || {
        let sim = Sim::new(Setup::single());
        sim.shift_clock(1, YEAR_MS);
        sim.start(1).await;
        let settings = [("retention.ms", "3600000"), ("message.timestamp.type", "LogAppendTime")];
        sim.create_topic("t", 1, &settings).await;
        sim.produce("t", 0, &["ahead"]).await;
        sim.shift_clock(1, -YEAR_MS);
        for (seconds, start) in [(1500, 0), (1500, 0), (3600, 1)] {
            pass(3000).await;
            sim.skip_seconds(seconds).await;
            pass(3000).await;
            assert_eq!(sim.start_offset("t", 0).await, start);
        }
    });
}

#[test]
fn a_producers_future_timestamp_keeps_its_record_after_a_jump_of_the_clock_has_ended() {
    simulate(Setup::single(), async |sim| {
        let topics = ["t".to_owned()];
        sim.create_topic("t", 1, &[RETENTION]).await;
        sim.shift_clock(1, YEAR_MS);
        write(&sim, &topics, 0, "ahead").await;
        sim.shift_clock(1, -YEAR_MS);
        write(&sim, &topics, 3_600_000, "future").await;
        pass(40_000).await;
        check_all(&sim, &topics, "future", true).await;
    });
}

#[test]
fn old_events_stay_whether_the_clock_was_behind_or_has_just_been_set_right() {
    for stays_shifted in [false, true] {
        simulate(with_bucket(Setup::single()), async move |sim| {
            let topics = create_all(&sim, "t", &[("retention.ms", "86400000"), SEALED_SOON]).await;
            sim.shift_clock(1, if stays_shifted { YEAR_MS } else { -YEAR_MS });
            write(&sim, &topics, OLD_MS, "old").await;
            write(&sim, &topics, microseconds(), "wrong unit").await;
            pass(3000).await;
            if !stays_shifted {
                sim.shift_clock(1, YEAR_MS);
            }
            sim.skip_hours(1).await;
            pass(5000).await;
            check_all(&sim, &topics, "old", true).await;
            check_all(&sim, &topics, "wrong unit", true).await;
            sim.skip_hours(24).await;
            await_empty(&sim, &topics, Instant::now(), 10).await;
        });
    }
}

#[test]
fn a_follower_expires_what_its_leader_stamped_by_a_wrong_clock() {
    simulate(with_bucket(Setup::cluster(2)), async |sim| {
        let topics = create_all(&sim, "t", &[RETENTION, SEALED_SOON]).await;
        let start = Instant::now();
        // Without a majority, neither node knows which clock is right.
        for node in sim.nodes() {
            sim.shift_clock(node, YEAR_MS);
            write(&sim, &topics, OLD_MS, "ahead").await;
            sim.shift_clock(node, -YEAR_MS);
        }
        sim.stop(1).await;
        sim.start(1).await;
        check_all(&sim, &topics, "ahead", true).await;
        await_empty(&sim, &topics, start, 40).await;
    });
}

#[test]
fn a_timestamp_in_the_wrong_unit_counts_from_its_arrival() {
    for setup in [Setup::single(), Setup::cluster(3)] {
        simulate(with_bucket(setup), async |sim| {
            let mut topics = create_all(&sim, "plain", &[RETENTION, SEALED_SOON]).await;
            let changelog =
                [RETENTION, ("cleanup.policy", "compact,delete"), ("max.compaction.lag.ms", "2000")];
            topics.extend(create_all(&sim, "changelog", &changelog).await);
            let start = Instant::now();
            write(&sim, &topics, microseconds(), "micro=1").await;
            write(&sim, &topics, 1000 * microseconds(), "nano=1").await;
            stay_busy(&sim, &topics, start, 10).await;
            check_all(&sim, &topics, "micro=1", true).await;
            stay_busy(&sim, &topics, start, 20).await;
            check_all(&sim, &topics, "micro=1", false).await;
            check_all(&sim, &topics, "nano=1", false).await;
        });
    }
}

#[test]
fn restarts_do_not_renew_records_whose_timestamps_all_have_the_wrong_unit() {
    for setup in [Setup::single(), Setup::stateless()] {
        let is_stateless = setup.broker.store.url.is_some();
        simulate(with_bucket(setup), async move |sim| {
            let topics = if is_stateless {
                sim.create_topic("t", 1, &[RETENTION]).await;
                vec!["t".to_owned()]
            } else {
                create_all(&sim, "t", &[RETENTION, SEALED_SOON]).await
            };
            let start = Instant::now();
            write(&sim, &topics, microseconds(), "first").await;
            pass(3000).await;
            check_all(&sim, &topics, "first", true).await;
            while start.elapsed().as_secs() < 20 {
                sim.restart(1).await;
                write(&sim, &topics, microseconds(), "later").await;
                pass(5000).await;
            }
            check_all(&sim, &topics, "first", false).await;
        });
    }
}

#[test]
fn what_an_earlier_release_has_stored_and_merged_expires_but_not_early() {
    for is_upgraded in [true, false] {
        simulate(with_bucket(Setup::single()), async move |sim| {
            plant(Some(Planted::FutureTimesBelieved));
            let settings = [("retention.ms", "30000"), SEALED_SOON];
            let mut topics = create_all(&sim, "unit", &settings).await;
            write(&sim, &topics, microseconds(), "wrong").await;
            let jumped = create_all(&sim, "jump", &settings).await;
            sim.shift_clock(1, YEAR_MS);
            write(&sim, &jumped, 0, "wrong").await;
            pass(2000).await;
            sim.shift_clock(1, -YEAR_MS);
            topics.extend(jumped);
            stay_busy(&sim, &topics, Instant::now(), 35).await;
            write(&sim, &topics, 0, "young").await;
            pass(4000).await;
            check_all(&sim, &topics, "wrong", true).await;
            plant((!is_upgraded).then_some(Planted::FutureTimesBelieved));
            sim.restart(1).await;
            pass(20_000).await;
            check_all(&sim, &topics, "young", true).await;
            pass(20_000).await;
            check_all(&sim, &topics, "wrong", !is_upgraded).await;
            check_all(&sim, &topics, "young", !is_upgraded).await;
        });
    }
}

#[test]
fn a_timestamp_in_the_wrong_unit_holds_back_neither_compaction_nor_its_tombstone() {
    simulate(with_bucket(Setup::single()), async |sim| {
        let lags = [("min.compaction.lag.ms", "6000"), ("max.compaction.lag.ms", "6000")];
        let others = [("cleanup.policy", "compact"), ("delete.retention.ms", "12000"), SEALED_SOON];
        let (topics, start) = (create_all(&sim, "t", &[&lags[..], &others].concat()).await, Instant::now());
        write(&sim, &topics, microseconds(), "key=1").await;
        write(&sim, &topics, microseconds(), "key=").await;
        stay_busy(&sim, &topics, start, 5).await;
        check_all(&sim, &topics, "key=1", true).await;
        stay_busy(&sim, &topics, start, 16).await;
        check_all(&sim, &topics, "key=1", false).await;
        check_all(&sim, &topics, "key=", true).await;
        stay_busy(&sim, &topics, start, 45).await;
        check_all(&sim, &topics, "key=", false).await;
    });
}

#[test]
fn uploaded_records_leave_the_disk_whatever_their_timestamps() {
    simulate(with_bucket(Setup::single()), async |sim| {
        for (topic, shift_ms) in [("near", YEAR_MS), ("far", microseconds())] {
            sim.create_topic(topic, 1, &[TIERED, ("retention.ms", "-1"), ("local.retention.ms", "2000")])
                .await;
            let topics = [topic.to_owned()];
            write(&sim, &topics, shift_ms, "future").await;
            write(&sim, &topics, 0, "later").await;
            pass(8000).await;
            assert_eq!(sim.on_node(1, |it| it.topics.topic(topic).unwrap().partitions[0].local_start()), 2);
            check_all(&sim, &topics, "future", true).await;
        }
    });
}

#[test]
fn a_future_timestamp_and_an_open_transaction_are_reported_in_every_mode_until_they_pass() {
    for setup in [Setup::single(), Setup::cluster(3)] {
        simulate(with_bucket(setup), async |sim| {
            let settings = [("retention.ms", "2000"), SEALED_SOON];
            let future = create_all(&sim, "future", &settings).await;
            let (open, busy) =
                (create_all(&sim, "open", &settings).await, create_all(&sim, "busy", &settings).await);
            let (mut producer, start) =
                (Producer::init(&sim, Some("job"), 600_000).await.unwrap(), Instant::now());
            write(&sim, &future, 60_000, "future").await;
            for topic in &open {
                producer.send(topic, 0, &["open"]).await.unwrap();
            }
            stay_busy(&sim, &busy, start, 25).await;
            for (topics, wanted) in
                [(&future, &["future_timestamp"][..]), (&open, &["open_transaction"]), (&busy, &[])]
            {
                for topic in topics {
                    assert_eq!(holds(&sim, topic).await, wanted, "{topic}");
                }
            }
            producer.commit().await.unwrap();
            let all = [open, future].concat();
            await_empty(&sim, &all, start, 70).await;
            await_holds(&sim, &all, &[]).await;
        });
    }
}

#[test]
fn a_clock_in_doubt_is_reported_in_every_mode() {
    simulate(with_bucket(Setup::single()), async |sim| {
        let topics = create_all(&sim, "t", &[("retention.ms", "600000"), SEALED_SOON]).await;
        write(&sim, &topics, 0, "kept").await;
        pass(3000).await;
        // The store's clock would settle the doubt.
        store::refuse(Operation::Create, Failure::Refused, |name| name.starts_with("trial/"));
        sim.shift_clock(1, YEAR_MS);
        await_holds(&sim, &topics, &["clock"]).await;
        sim.shift_clock(1, -YEAR_MS);
        await_holds(&sim, &topics, &[]).await;
        check_all(&sim, &topics, "kept", true).await;
    });
}

#[test]
fn a_follower_whose_wrong_clock_keeps_uploaded_records_on_its_disk_reports_that() {
    simulate(with_bucket(Setup::cluster(3)), async |sim| {
        create_on(&sim, &[1, 2, 3], &[TIERED, ("local.retention.ms", "2000")]).await;
        sim.shift_clock(3, YEAR_MS);
        sim.produce("t", 0, &["uploaded"]).await;
        until("the follower reports its clock", async || holds_on(&sim, 3, "t") == ["clock"]).await;
        assert!(holds(&sim, "t").await.is_empty());
        sim.shift_clock(3, -YEAR_MS);
        until("the follower reports nothing", async || holds_on(&sim, 3, "t").is_empty()).await;
    });
}

#[test]
fn an_outage_of_the_store_is_reported_for_the_disk_and_for_the_store() {
    simulate(with_bucket(Setup::single()), async |sim| {
        let topics = ["tiered".to_owned(), "diskless".to_owned()];
        sim.create_topic("tiered", 1, &[TIERED, RETENTION]).await;
        sim.create_topic("diskless", 1, &[DISKLESS, RETENTION]).await;
        write(&sim, &topics, 0, "uploaded").await;
        pass(3000).await;
        sim.cut_store();
        write(&sim, &topics[..1], 0, "waiting").await;
        await_holds(&sim, &topics[..1], &["upload", "store"]).await;
        await_holds(&sim, &topics[1..], &["store"]).await;
        network::heal();
        await_empty(&sim, &topics, Instant::now(), 120).await;
        await_holds(&sim, &topics, &[]).await;
    });
}

#[test]
fn offsets_and_transactional_ids_expire_after_a_brief_jump_of_the_clock() {
    simulate(Setup::single(), async |sim| {
        sim.create_topic("t", 1, &[]).await;
        sim.shift_clock(1, YEAR_MS);
        sim.commit_offset("group", "t", 0, 1).await.unwrap();
        let id = Producer::transactional(&sim, "job").await.id;
        sim.shift_clock(1, -YEAR_MS);
        pass(3000).await;
        sim.skip_hours(6 * 24).await;
        pass(3000).await;
        assert_eq!(sim.committed_offset("group", "t", 0).await, Ok(1));
        sim.skip_hours(2 * 24).await;
        until("the offset has expired", async || sim.committed_offset("group", "t", 0).await == Ok(-1)).await;
        pass(3000).await;
        assert_ne!(Producer::transactional(&sim, "job").await.id, id);
    });
}
