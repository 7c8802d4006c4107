//! A wrong clock expires nothing, and followers leave retention to their leader.

use thalweg_remote::store::{Failure, Operation};

use super::replicas::create_on;
use crate::client::Isolation::Committed;
use crate::client::{Batch, Producer, retry};
use crate::world::{Setup, Sim, pass, simulate, store, until};

const MONTH_MS: i64 = 30 * 86_400_000;

/// One of everything that expires within a month.
struct Perishables {
    batch: Batch,
    teller: Producer,
}

impl Perishables {
    async fn write(sim: &Sim) -> Perishables {
        let batch = Producer::idempotent(sim).await.batch("t", 0, &["kept"]);
        assert_eq!(sim.send(&batch).await, Ok(0));
        sim.commit_offset("group", "t", 0, 1).await.unwrap();
        Perishables { batch, teller: Producer::transactional(sim, "teller").await }
    }

    async fn check(&self, sim: &Sim) {
        assert_eq!(sim.send(&self.batch).await, Ok(0), "the producer is remembered");
        assert_eq!(sim.read("t", 0, Committed).await, ["kept"]);
        assert_eq!(sim.committed_offset("group", "t", 0).await, Ok(1));
        assert_eq!(Producer::transactional(sim, "teller").await.id, self.teller.id);
    }
}

/// The broker dates the records, and the bucket soon has the only copy.
async fn create(sim: &Sim) {
    let mut settings = vec![("message.timestamp.type", "LogAppendTime")];
    if sim.setup.borrow().broker.store.url.is_some() {
        settings.extend([("remote.storage.enable", "true"), ("local.retention.ms", "500")]);
    }
    sim.create_topic("t", 1, &settings).await;
}

fn with_bucket(setup: Setup) -> Setup {
    setup
        .with_store()
        .with(|it| (it.broker.tier.upload_age_max_ms, it.broker.tier.check_interval_ms) = (500, 1000))
}

/// Lets every periodic job run once.
async fn sweep(sim: &Sim) {
    sim.skip_seconds(56).await;
    pass(8000).await;
}

async fn reports_clock(sim: &Sim, node: i32) -> bool {
    let nodes = sim.status(1).await.unwrap().nodes;
    nodes.iter().any(|it| it.id == node && it.problems.iter().any(|it| it.contains("the clock is 2592000 s")))
}

/// Where a node's replica of `t` starts.
async fn local_start(sim: &Sim, node: i32) -> u64 {
    let marks = sim.on_node(node, |broker| {
        broker.log.partitions().iter().find(|it| it.name().starts_with("topics/t/")).unwrap().watermarks()
    });
    pass(10).await;
    marks.await.unwrap().local_start().0
}

#[test]
fn a_node_whose_clock_is_ahead_reports_it_and_expires_nothing_in_any_role() {
    for setup in [Setup::cluster(3), with_bucket(Setup::cluster(3)), Setup::cluster(2)] {
        simulate(setup, async |sim| {
            create(&sim).await;
            let written = Perishables::write(&sim).await;
            for node in sim.nodes() {
                sim.shift_clock(node, MONTH_MS);
                pass(2500).await;
                assert!(reports_clock(&sim, node).await);
                sim.shift_clock(node, -MONTH_MS);
                pass(1000).await;
                assert!(!reports_clock(&sim, node).await);
            }
            sim.shift_clock(1, MONTH_MS);
            sim.restart(1).await;
            sweep(&sim).await;
            written.check(&sim).await;
        });
    }
}

#[test]
fn what_is_written_while_a_clock_is_behind_does_not_expire_early() {
    for setup in [Setup::single(), Setup::cluster(2), Setup::cluster(3)] {
        simulate(setup, async |sim| {
            create(&sim).await;
            let node = sim.leader("t", 0).await;
            sim.shift_clock(node, -MONTH_MS);
            pass(1000).await;
            let written = Perishables::write(&sim).await;
            sim.shift_clock(node, MONTH_MS);
            sweep(&sim).await;
            written.check(&sim).await;
        });
    }
}

#[test]
fn a_broker_that_cannot_compare_clocks_believes_a_jump_only_once_it_has_lasted() {
    for setup in [Setup::single(), Setup::cluster(1)] {
        simulate(setup, async |sim| {
            create(&sim).await;
            let written = Perishables::write(&sim).await;
            sim.nodes().for_each(|node| sim.shift_clock(node, MONTH_MS));
            pass(2000).await;
            sim.restart(1).await;
            sweep(&sim).await;
            written.check(&sim).await;
            sim.skip_hours(1).await;
            sweep(&sim).await;
            assert_eq!(sim.read("t", 0, Committed).await, ["kept"], "the restart has not forgotten the jump");
            sim.skip_hours(7 * 24).await;
            for node in sim.nodes() {
                until("the replica is empty", async || local_start(&sim, node).await == 1).await;
            }
            until("the record has expired", async || sim.start_offset("t", 0).await == 1).await;
        });
    }
}

#[test]
fn a_jump_that_a_broker_has_seen_does_not_age_the_records_from_before_it() {
    simulate(Setup::single(), async |sim| {
        create(&sim).await;
        sim.produce("t", 0, &["kept"]).await;
        sim.shift_clock(1, MONTH_MS);
        pass(2000).await;
        for hours in [1, 6 * 24] {
            sim.skip_hours(hours).await;
            sweep(&sim).await;
            assert_eq!(sim.read("t", 0, Committed).await, ["kept"]);
        }
        sim.skip_hours(25).await;
        until("the record has expired", async || sim.start_offset("t", 0).await == 1).await;
    });
}

#[test]
fn a_broker_that_is_killed_remembers_a_jump() {
    // The first kill comes before or after the jump is trusted.
    for running_seconds in [0, 1500] {
        simulate(Setup::single(), async move |sim| {
            create(&sim).await;
            sim.produce("t", 0, &["kept"]).await;
            sim.shift_clock(1, MONTH_MS);
            pass(2000).await;
            sim.skip_seconds(running_seconds).await;
            for _ in 0..2 {
                pass(2000).await;
                sim.kill(1);
                sim.skip_seconds(1500).await;
                sim.start(1).await;
                sweep(&sim).await;
                assert_eq!(sim.read("t", 0, Committed).await, ["kept"]);
            }
        });
    }
}

#[test]
fn a_broker_that_stops_right_after_a_jump_remembers_it() {
    simulate(Setup::single(), async |sim| {
        create(&sim).await;
        sim.produce("t", 0, &["kept"]).await;
        sim.shift_clock(1, MONTH_MS);
        sim.stop(1).await;
        sim.start(1).await;
        sim.skip_hours(1).await;
        sweep(&sim).await;
        assert_eq!(sim.read("t", 0, Committed).await, ["kept"]);
    });
}

#[test]
fn a_broker_stamps_the_hosts_time_while_it_distrusts_its_clock() {
    const SLEEP_MS: i64 = 8 * 3_600_000;
    for setup in [Setup::single(), Setup::stateless(), Setup::cluster(1)] {
        simulate(setup, async |sim| {
            create(&sim).await;
            sim.produce("t", 0, &["before"]).await;
            // Each record is the first one at or after its time.
            for (offset, shift_ms) in [(1, SLEEP_MS), (2, 2 * SLEEP_MS)] {
                sim.shift_clock(1, SLEEP_MS);
                pass(2000).await;
                let before_ms = thalweg_io::wall_ms() + shift_ms;
                sim.produce("t", 0, &["awake"]).await;
                let found = sim.list_offset_at(1, ("t", 0), before_ms, Committed).await.unwrap();
                assert_eq!(found.offset, offset);
                assert!(found.timestamp <= thalweg_io::wall_ms() + shift_ms);
            }
        });
    }
}

#[test]
fn a_clock_that_was_set_back_does_not_refuse_producers_that_agree_with_it() {
    simulate(Setup::single(), async |sim| {
        sim.create_topic("t", 1, &[("message.timestamp.before.max.ms", "60000")]).await;
        sim.shift_clock(1, -MONTH_MS);
        pass(2000).await;
        let mut producer = Producer::plain(&sim);
        producer.shift_ms = -MONTH_MS;
        producer.send("t", 0, &["accepted"]).await.unwrap();
    });
}

#[test]
fn a_wrong_clock_is_never_believed_while_the_store_contradicts_it() {
    for setup in [with_bucket(Setup::single()), Setup::stateless(), with_bucket(Setup::cluster(1))] {
        simulate(setup, async |sim| {
            create(&sim).await;
            sim.shift_clock(1, -MONTH_MS);
            pass(2000).await;
            sim.skip_hours(1).await;
            pass(2000).await;
            let written = Perishables::write(&sim).await;
            sim.kill(1);
            sim.shift_clock(1, 2 * MONTH_MS);
            for _ in 0..2 {
                sim.restart(1).await;
                pass(2000).await;
                sweep(&sim).await;
                sim.skip_hours(1).await;
                sweep(&sim).await;
                written.check(&sim).await;
            }
            sim.produce("t", 0, &["written meanwhile"]).await;
            sweep(&sim).await;
            sim.skip_hours(8 * 24).await;
            until("the records have expired", async || sim.start_offset("t", 0).await == 2).await;
        });
    }
}

#[test]
fn a_jump_is_not_believed_while_the_store_refuses_to_tell_its_time_and_retention_goes_on() {
    for setup in [Setup::single(), Setup::cluster(1)] {
        simulate(setup.with_store(), async |sim| {
            sim.create_topic("t", 1, &[]).await;
            sim.produce("t", 0, &["kept"]).await;
            store::refuse(Operation::Create, Failure::Refused, |_| true);
            sim.shift_clock(1, MONTH_MS);
            for _ in 0..2 {
                pass(2000).await;
                sim.skip_seconds(1500).await;
                sweep(&sim).await;
                assert_eq!(sim.read("t", 0, Committed).await, ["kept"]);
                sim.kill(1);
                sim.start(1).await;
            }
            sim.skip_hours(8 * 24).await;
            until("the record has expired", async || sim.start_offset("t", 0).await == 1).await;
        });
    }
}

#[test]
fn the_first_start_after_a_recovery_or_a_restore_doubts_the_new_machines_clock() {
    let check = async |new: Sim| {
        new.start(1).await;
        sweep(&new).await;
        assert_eq!(new.read("t", 0, Committed).await, ["kept"]);
        new.skip_hours(8 * 24).await;
        until("the record has expired", async || new.start_offset("t", 0).await == 1).await;
    };
    let prepare = async |old: &Sim| {
        create(old).await;
        old.produce("t", 0, &["kept"]).await;
        pass(3000).await;
        let new = Sim::new(old.setup.borrow().clone());
        new.shift_clock(1, MONTH_MS);
        new
    };
    simulate(with_bucket(Setup::single()), async move |old| {
        let new = prepare(&old).await;
        old.kill(1);
        new.offline(1, crate::world::recover).await;
        check(new).await;
    });
    simulate(Setup::cluster(1), async move |old| {
        let new = prepare(&old).await;
        new.restore_cluster(&old.back_up(1, "first").await.unwrap(), "--new-cluster").await.unwrap();
        old.kill(1);
        check(new).await;
    });
}

#[test]
fn a_broker_that_never_runs_for_long_still_expires_records_after_a_downtime() {
    for (setup, pause_seconds) in [Setup::single(), Setup::stateless()].into_iter().zip([300, 86_400]) {
        simulate(setup, async move |sim| {
            create(&sim).await;
            sim.produce("t", 0, &["expires"]).await;
            sim.stop(1).await;
            sim.skip_hours(8 * 24).await;
            for _ in 0..5 {
                sim.start(1).await;
                pass(3000).await;
                sim.stop(1).await;
                sim.skip_seconds(pause_seconds).await;
            }
            sim.start(1).await;
            until("the record has expired", async || sim.start_offset("t", 0).await == 1).await;
        });
    }
}

#[test]
fn a_broker_whose_clock_is_set_after_its_first_start_stores_the_real_time() {
    crate::world::run(0, async || {
        let sim = Sim::new(Setup::single());
        sim.shift_clock(1, -MONTH_MS);
        sim.start(1).await;
        sim.shift_clock(1, MONTH_MS);
        create(&sim).await;
        let written = Perishables::write(&sim).await;
        sim.restart(1).await;
        sim.skip_hours(1).await;
        sweep(&sim).await;
        written.check(&sim).await;
        sim.skip_hours(7 * 24).await;
        until("the offset has expired", async || sim.committed_offset("group", "t", 0).await == Ok(-1)).await;
    });
}

#[test]
fn a_transaction_times_out_neither_early_nor_late_when_the_clock_jumps() {
    simulate(Setup::single(), async |sim| {
        sim.create_topic("t", 1, &[]).await;
        let mut producer = Producer::init(&sim, Some("teller"), 10_000).await.unwrap();
        producer.send("t", 0, &["committed"]).await.unwrap();
        sim.shift_clock(1, MONTH_MS);
        pass(3000).await;
        producer.commit().await.unwrap();
        producer.send("t", 0, &["abandoned"]).await.unwrap();
        sim.shift_clock(1, -MONTH_MS);
        sim.stable("t", 0).await;
        assert_eq!(sim.read("t", 0, Committed).await, ["committed"]);
    });
}

#[test]
fn followers_trim_to_their_leaders_start_and_no_further() {
    simulate(Setup::cluster(3), async |sim| {
        create_on(&sim, &[1, 2, 3], &[]).await;
        sim.produce("t", 0, &["old"]).await;
        pass(1000).await;
        // The followers' clocks are right, but the leader's is not, and it has not been demoted yet.
        sim.shift_clock(1, -MONTH_MS);
        retry(async || sim.set_config(1, "t", "retention.ms", "100").await).await.unwrap();
        pass(2500).await;
        for node in sim.nodes() {
            assert_eq!(local_start(&sim, node).await, 0);
        }
        sim.kill(3);
        sim.disk(2).leave_free(0);
        sim.shift_clock(1, MONTH_MS);
        pass(3000).await;
        assert_eq!(local_start(&sim, 2).await, 1);
        sim.disk(2).repair();
        sim.start(3).await;
        pass(2000).await;
        assert_eq!(local_start(&sim, 3).await, 1);
    });
}

#[test]
fn a_leader_that_sleeps_through_every_timeout_undoes_nothing_when_it_wakes() {
    simulate(with_bucket(Setup::cluster(3)), async |sim| {
        create_on(&sim, &[1, 2, 3], &[("retention.ms", "600000")]).await;
        sim.create_topic("moved", 3, &[]).await;
        let written = Perishables::write(&sim).await;
        let mut producer = Producer::transactional(&sim, "sleeper").await;
        sim.produce("moved", 0, &["kept"]).await;
        producer.send("moved", 0, &["timed out"]).await.unwrap();
        sim.set_config(1, "moved", "storage.mode", "diskless").await.unwrap();
        pass(250).await;
        sim.pause(1);
        retry(async || sim.set_config(2, "t", "retention.ms", "-1").await).await.unwrap();
        sim.skip_hours(1).await;
        sim.pause(1);
        pass(5000).await;
        sim.resume(1);
        sim.healthy().await;
        sim.await_mode("moved", "diskless").await;
        sim.stable("moved", 0).await;
        assert!(producer.commit().await.is_err());
        assert_eq!(sim.read("moved", 0, Committed).await, ["kept"]);
        assert_eq!(local_start(&sim, 1).await, 0);
        written.check(&sim).await;
    });
}
