//! A topic's storage mode changes while it is in use.

use kafka_protocol::ResponseError::InvalidConfig;
use thalweg_remote::store::Operation;

use crate::client::Isolation::{Committed, Uncommitted};
use crate::client::{FetchSession, Producer, retry};
use crate::world::{Setup, Sim, network, pass, simulate, store, until};

/// It has each of the six changes once.
const TOUR: [&str; 6] = ["hybrid", "diskless", "local", "diskless", "hybrid", "local"];

fn quick(setup: Setup) -> Setup {
    setup
        .with_store()
        .with(|it| (it.broker.tier.check_interval_ms, it.broker.tier.gc_grace_ms) = (2000, 2000))
}

fn single_and_cluster(scenario: impl AsyncFn(Sim) + Copy + Send + 'static) {
    simulate(quick(Setup::single()), scenario);
    simulate(quick(Setup::cluster(3)), scenario);
}

async fn request(sim: &Sim, mode: &str) {
    retry(async || sim.set_config(sim.any_node(), "t", "storage.mode", mode).await).await.unwrap();
}

async fn change(sim: &Sim, mode: &str) {
    request(sim, mode).await;
    sim.await_mode("t", mode).await;
}

async fn restart_all(sim: &Sim) {
    sim.nodes().for_each(|node| sim.kill(node));
    sim.nodes().for_each(|node| sim.launch(node));
    sim.healthy().await;
}

#[test]
fn offsets_transactions_and_retries_outlast_every_change() {
    single_and_cluster(async |sim| {
        sim.create_topic("t", 2, &[]).await;
        let (mut idempotent, mut expected) = (Producer::idempotent(&sim).await, Vec::new());
        let (mut kept, mut undone) =
            (Producer::transactional(&sim, "kept").await, Producer::transactional(&sim, "undone").await);
        let deleted = idempotent.batch("t", 0, &["deleted", "deleted too", "survivor"]);
        sim.send(&deleted).await.unwrap();
        sim.delete_records("t", 0, 2).await.unwrap();
        expected.push("survivor".to_owned());
        for (step, mode) in TOUR.into_iter().enumerate() {
            let batch = idempotent.batch("t", 0, &[format!("before {step}")]);
            let offset = sim.send(&batch).await.unwrap();
            expected.push(format!("before {step}"));
            kept.send("t", 0, &[format!("open {step}")]).await.unwrap();
            undone.send("t", 0, &["aborted"]).await.unwrap();
            change(&sim, mode).await;
            if step % 2 == 1 {
                restart_all(&sim).await;
            }
            assert_eq!(sim.send(&batch).await, Ok(offset), "a retry after the change to {mode}");
            assert_eq!(sim.read("t", 0, Committed).await, expected, "{mode}");
            assert_eq!(kept.send("t", 0, &[format!("after {step}")]).await, Ok(offset + 3), "{mode}");
            kept.commit().await.unwrap();
            undone.abort().await.unwrap();
            sim.stable("t", 0).await;
            expected.extend([format!("open {step}"), format!("after {step}")]);
            assert_eq!(sim.read("t", 0, Committed).await, expected, "{mode}");
            assert_eq!([sim.start_offset("t", 0).await, sim.end_offset("t", 1).await], [2, 0]);
        }
        until("the earlier copies have left the store", async || store::holding("survivor").len() == 1).await;
    });
}

#[test]
fn only_a_topic_that_has_become_local_takes_records_during_an_outage() {
    single_and_cluster(async |sim| {
        sim.create_topic("t", 1, &[]).await;
        let mut producer = Producer::plain(&sim);
        for mode in ["diskless", "local"] {
            change(&sim, mode).await;
            sim.produce("t", 0, &["served"]).await;
            let leader = sim.leader("t", 0).await;
            sim.cut_store();
            assert_eq!(
                sim.send_to(leader, &producer.batch("t", 0, &["outage"])).await.is_ok(),
                mode == "local"
            );
            network::heal();
        }
    });
}

#[test]
fn a_change_waits_out_an_outage_and_can_be_taken_back() {
    single_and_cluster(async |sim| {
        sim.create_topic("t", 3, &[]).await;
        sim.produce("t", 0, &["a"]).await;
        sim.cut_store();
        request(&sim, "diskless").await;
        pass(30_000).await;
        sim.produce("t", 0, &["b"]).await;
        assert_eq!(sim.partitions_to_move(1, "t").await, Ok(3));
        change(&sim, "local").await;
        network::heal();
        pass(20_000).await;
        assert_eq!(sim.read("t", 0, Committed).await, ["a", "b"]);
        assert_eq!(store::objects("diskless/segment/"), [""; 0]);
    });
}

/// A change takes about a second here.
#[test]
fn a_kill_at_any_moment_of_a_change_loses_nothing() {
    single_and_cluster(async |sim| {
        sim.create_topic("t", 1, &[]).await;
        let (mut producer, mut expected) = (Producer::idempotent(&sim).await, Vec::new());
        for (step, mode) in (0..18).zip(TOUR.into_iter().cycle()) {
            let (leader, batch) = (sim.leader("t", 0).await, producer.batch("t", 0, &[step.to_string()]));
            request(&sim, mode).await;
            let sending = async {
                pass(step * 50).await;
                sim.send(&batch).await
            };
            let killing = async {
                pass(200 + step * 55).await;
                sim.restart(leader).await;
            };
            assert_eq!(tokio::join!(sending, killing).0, Ok(step as i64));
            sim.await_mode("t", mode).await;
            sim.healthy().await;
            expected.push(step.to_string());
            assert_eq!(sim.read("t", 0, Uncommitted).await, expected, "{mode}");
        }
    });
}

#[test]
fn a_recovery_right_after_a_change_has_what_was_committed_to_the_store() {
    for (from, to) in [("local", "diskless"), ("diskless", "hybrid"), ("diskless", "local")] {
        single_and_cluster(async move |old| {
            old.create_topic("t", 1, &[("storage.mode", from)]).await;
            old.produce("t", 0, &["before"]).await;
            change(&old, to).await;
            if to != "local" {
                old.produce("t", 0, &["after"]).await;
            }
            // Maintenance would delete the earlier copy by now.
            pass(if to == "local" { 5000 } else { 0 }).await;
            old.nodes().for_each(|node| old.kill(node));
            let new = old.recover().await;
            assert_eq!(
                new.read("t", 0, Committed).await,
                ["before", "after"][..1 + usize::from(to != "local")]
            );
            change(&new, from).await;
            assert_eq!(new.produce("t", 0, &["later"]).await, 1 + i64::from(to != "local"));
        });
    }
}

#[test]
fn a_recovery_during_a_change_has_every_partition() {
    for delay_ms in [0, 200, 400] {
        simulate(quick(Setup::single()), async move |old| {
            old.create_topic("t", 8, &[("remote.storage.enable", "true")]).await;
            for partition in 0..8 {
                old.produce("t", partition, &["stored"]).await;
            }
            pass(20_000).await;
            store::set_delay_ms(Operation::Create, 150);
            request(&old, "diskless").await;
            while old.partitions_to_move(1, "t").await == Ok(8) {
                pass(10).await;
            }
            pass(delay_ms).await;
            old.kill(1);
            let new = old.recover().await;
            for partition in 0..8 {
                assert_eq!(new.read("t", partition, Committed).await, ["stored"], "after {delay_ms} ms");
            }
        });
    }
}

#[test]
fn a_topic_that_has_become_local_stays_tiered() {
    simulate(quick(Setup::single()), async |sim| {
        sim.create_topic("t", 1, &[("storage.mode", "diskless")]).await;
        change(&sim, "local").await;
        assert_eq!(sim.set_config(1, "t", "remote.storage.enable", "false").await, Err(InvalidConfig));
    });
}

#[test]
fn a_compacted_topic_keeps_its_last_values_and_its_deletions() {
    single_and_cluster(async |sim| {
        let compacted =
            [("cleanup.policy", "compact"), ("segment.ms", "500"), ("min.cleanable.dirty.ratio", "0")];
        sim.create_topic("t", 1, &compacted).await;
        sim.produce("t", 0, &["kept=1", "gone=1"]).await;
        for (step, mode) in TOUR[..4].iter().enumerate() {
            sim.produce("t", 0, &[format!("key=old {step}"), "gone=".into()]).await;
            sim.produce("t", 0, &[format!("key={step}")]).await;
            change(&sim, mode).await;
            let expected = ["kept=1".to_owned(), "gone=".to_owned(), format!("key={step}")];
            until(&format!("{mode} is compacted"), async || sim.read("t", 0, Committed).await == expected)
                .await;
        }
    });
}

#[test]
fn tombstones_and_markers_expire_on_every_replica_after_a_change_to_local() {
    single_and_cluster(async |sim| {
        let settings = [
            ("storage.mode", "diskless"),
            ("cleanup.policy", "compact"),
            ("segment.ms", "500"),
            ("delete.retention.ms", "1000"),
            ("min.cleanable.dirty.ratio", "0"),
        ];
        sim.setup.borrow_mut().broker.tier.upload_age_max_ms = 1000;
        restart_all(&sim).await;
        sim.create_topic("t", 1, &settings).await;
        sim.produce("t", 0, &["kept=1", "gone=1"]).await;
        change(&sim, "local").await;
        let mut producer = Producer::transactional(&sim, "id").await;
        let tombstone = producer.send("t", 0, &["gone="]).await.unwrap();
        producer.commit().await.unwrap();
        sim.stable("t", 0).await;
        for node in sim.nodes() {
            until(&format!("node {node} has neither the tombstone nor its marker"), async || {
                sim.produce("t", 0, &["busy=1"]).await;
                pass(1000).await;
                let rack = sim.setup_of(node).cluster.rack.unwrap();
                let mut session = FetchSession::new(&sim, node, &rack, Uncommitted);
                session.positions.insert(("t", 0), tombstone);
                let (_, fetched) = session.fetch(500).await.unwrap().remove(0);
                fetched.is_ok_and(|it| it.batches.first().is_some_and(|(at, _)| at.start > tombstone + 1))
            })
            .await;
        }
        let mut records = sim.read("t", 0, Committed).await;
        records.dedup();
        assert_eq!(records, ["kept=1", "busy=1"]);
    });
}

#[test]
fn a_change_needs_a_disk_and_a_store() {
    for setup in [Setup::stateless(), Setup::single()] {
        simulate(setup, async |sim| {
            sim.create_topic("t", 1, &[]).await;
            assert_eq!(sim.set_config(1, "t", "storage.mode", "hybrid").await, Err(InvalidConfig));
        });
    }
}

#[test]
fn a_new_leader_does_not_report_the_start_of_its_disk_as_the_log_start() {
    simulate(quick(Setup::cluster(3)), async |sim| {
        sim.create_topic("t", 1, &[("storage.mode", "hybrid")]).await;
        sim.produce("t", 0, &["only in the store"]).await;
        // The leader is uncertain until it has listed the store, and a fetch must meet that moment.
        store::set_slow_listing("", 200);
        let (leader, mut starts) = (sim.leader("t", 0).await, Vec::new());
        let fetching = async {
            loop {
                starts.extend(sim.fetch(leader, ("t", 0), 1, Committed, 0).await.map(|it| it.log_start));
            }
        };
        let changing = async {
            change(&sim, "local").await;
            pass(1500).await;
        };
        tokio::select! { () = changing => {}, () = fetching => {} }
        starts.dedup();
        assert_eq!(starts, [0, -1, 0]);
    });
}
