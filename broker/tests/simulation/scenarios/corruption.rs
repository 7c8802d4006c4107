//! Replicas with corrupt batches, and hybrid partitions whose objects are lost.

use thalweg_remote::store::ObjectStore;

use crate::client::Isolation::Committed;
use crate::client::Producer;
use crate::scenarios::replicas::create_on;
use crate::world::{Setup, Sim, network, pass, simulate, store};

#[test]
fn two_replicas_that_are_corrupt_in_different_places_serve_every_record() {
    simulate(Setup::cluster(3), async |sim| {
        create_on(&sim, &[2, 3], &[("segment.ms", "1000")]).await;
        let records = ["first record", "second record", "third record"];
        for record in records {
            sim.produce("t", 0, &[record]).await;
            pass(3000).await;
        }
        for (node, record) in [2, 3].into_iter().zip(records) {
            sim.stop(node).await;
            assert!(sim.disk(node).corrupt(".log", record) > 0);
            sim.start(node).await;
            sim.healthy().await;
        }
        for _ in 0..2 {
            assert_eq!(sim.read("t", 0, Committed).await, records);
        }
    });
}

#[test]
fn a_replica_whose_compaction_finds_corruption_is_copied_again_without_a_read() {
    for node in [2, 3] {
        simulate(Setup::cluster(3), async move |sim| {
            let settings = [("cleanup.policy", "compact"), ("segment.ms", "1000")];
            create_on(&sim, &[2, 3], &settings).await;
            sim.produce("t", 0, &["kept=the record"]).await;
            pass(3000).await;
            sim.stop(node).await;
            assert!(sim.disk(node).corrupt(".log", "the record") > 0);
            sim.start(node).await;
            for round in 0..6 {
                sim.produce("t", 0, &[&format!("other={round}")]).await;
                pass(3000).await;
            }
            sim.healthy().await;
            sim.stop(5 - node).await;
            assert_eq!(sim.read("t", 0, Committed).await[0], "kept=the record");
        });
    }
}

#[test]
fn lowering_the_replication_factor_to_a_corrupt_replica_loses_nothing() {
    for node in [2, 3] {
        simulate(Setup::cluster(3), async move |sim| {
            create_on(&sim, &[2, 3], &[("segment.ms", "1000")]).await;
            sim.produce("t", 0, &["the record"]).await;
            pass(3000).await;
            sim.stop(node).await;
            assert!(sim.disk(node).corrupt(".log", "the record") > 0);
            sim.start(node).await;
            sim.healthy().await;
            sim.reassign(1, "t", 0, &[node]).await.unwrap();
            sim.healthy().await;
            assert_eq!(sim.metadata(1, "t").await.unwrap().partitions[0].replica_nodes, [node]);
            assert_eq!(sim.read("t", 0, Committed).await, ["the record"]);
        });
    }
}

#[test]
fn a_node_that_cannot_seal_its_corrupt_wal_says_so_and_is_replaced_without_a_loss() {
    let setup = Setup::cluster(3).with(|it| it.broker.engine.segment.seal_age_max_ms = 60_000);
    simulate(setup, async |sim| {
        create_on(&sim, &[3, 2, 1], &[]).await;
        // Recovery does not cache a commit that is larger than a chunk, so sealing has to read the file.
        let record = "the record~300000";
        sim.produce("t", 0, &[record]).await;
        sim.kill(3);
        sim.start(3).await;
        sim.healthy().await;
        // Wait until it has loaded its producer state. If a read found the corruption first, the replica
        // would be copied again.
        pass(20_000).await;
        assert!(sim.disk(3).corrupt(".log", "the record") > 0);
        sim.reported(3, "sealing WAL files fails").await;
        pass(10_000).await;
        assert!(sim.readiness(3).is_err());
        sim.produce("t", 0, &["later"]).await;
        assert_eq!(sim.read("t", 0, Committed).await, [record, "later"]);

        sim.kill(3);
        assert!(sim.try_start(3).await.is_err());
        sim.wipe(3);
        sim.start(3).await;
        sim.healthy().await;
        sim.reassign(1, "t", 0, &[3]).await.unwrap();
        sim.healthy().await;
        assert_eq!(sim.read("t", 0, Committed).await, [record, "later"]);
    });
}

/// Writes a record to topic `t`, and returns the segments that are uploaded until it is merged.
async fn merge(sim: &Sim, record: &str) -> Vec<String> {
    let before = store::objects("segment/");
    sim.produce("t", 0, &[record]).await;
    pass(15_000).await;
    Vec::from_iter(store::objects("segment/").into_iter().filter(|name| !before.contains(name)))
}

async fn lose(objects: &[String]) {
    assert!(!objects.is_empty());
    for name in objects {
        store::bucket().delete(name).await.unwrap();
    }
}

#[test]
fn a_restarted_leader_serves_a_hybrid_partition_whose_last_segments_are_lost() {
    for lost in 1..=3 {
        simulate(Setup::cluster(3).with_store(), async move |sim| {
            create_on(&sim, &[2], &[("storage.mode", "hybrid")]).await;
            let segments = [merge(&sim, "a").await, merge(&sim, "b").await, merge(&sim, "c").await];
            // The first restart ends the WAL stream that has these records.
            sim.restart(2).await;
            pass(15_000).await;
            sim.kill(2);
            lose(&segments[3 - lost..].concat()).await;
            sim.start(2).await;
            assert_eq!(sim.produce("t", 0, &["d"]).await, 3);
            assert_eq!(sim.read("t", 0, Committed).await, ["a", "b", "c", "d"]);
        });
    }
}

#[test]
fn a_diverged_hybrid_copy_does_not_stand_in_for_a_lost_segment() {
    simulate(Setup::cluster(3).with_store(), async |sim| {
        create_on(&sim, &[2, 3], &[("storage.mode", "hybrid")]).await;
        merge(&sim, "a").await;
        let mut batch = Producer::plain(&sim).batch("t", 0, &["x"]);
        batch.request.acks = 1;
        network::cut(sim.address(2), network::STORE);
        assert_eq!(sim.send_to(2, &batch).await, Ok(1));
        sim.kill(2);
        network::heal();
        let segments = merge(&sim, "b").await;
        sim.restart(3).await;
        pass(15_000).await;
        sim.kill(3);
        lose(&segments).await;
        pass(5000).await;
        sim.start(2).await;
        pass(15_000).await;
        assert_eq!(sim.metadata(1, "t").await.unwrap().partitions[0].leader_id, 2);
        assert!(sim.fetch(2, ("t", 0), 1, Committed, 0).await.is_err());
    });
}

/// The recovery's abort marker has a lower epoch than the records before it, so no replica can hold both.
#[test]
fn a_corrupt_replica_of_a_recovered_topic_is_copied_again() {
    simulate(Setup::cluster(3).with_store(), async |old| {
        let settings =
            [("cleanup.policy", "compact"), ("remote.storage.enable", "true"), ("segment.ms", "1000")];
        create_on(&old, &[2, 3], &settings).await;
        old.produce("t", 0, &["kept=0"]).await;
        Producer::transactional(&old, "open").await.send("t", 0, &["open=1"]).await.unwrap();
        pass(15_000).await;
        old.nodes().for_each(|node| old.kill(node));

        let sim = old.recover().await;
        sim.reassign(1, "t", 0, &[2, 3]).await.unwrap();
        sim.healthy().await;
        sim.produce("t", 0, &["new=the record"]).await;
        pass(3000).await;
        sim.stop(3).await;
        assert!(sim.disk(3).corrupt(".log", "the record") > 0);
        sim.start(3).await;
        for round in 0..6 {
            sim.produce("t", 0, &[&format!("other={round}")]).await;
            pass(3000).await;
        }
        sim.healthy().await;
        sim.stop(2).await;
        assert_eq!(sim.read("t", 0, Committed).await[..2], ["kept=0", "new=the record"]);
    });
}

#[test]
fn a_corrupt_replica_of_a_compacted_tiered_topic_is_copied_again_without_the_store() {
    let setup =
        Setup::cluster(3).with_store().with(|it| it.broker.engine.maintenance.scrub_period_ms = 10_000);
    simulate(setup, async |sim| {
        let settings = [
            ("cleanup.policy", "compact"),
            ("remote.storage.enable", "true"),
            ("segment.ms", "1000"),
            ("local.retention.ms", "1000"),
        ];
        create_on(&sim, &[2, 3], &settings).await;
        sim.produce("t", 0, &["uploaded=0"]).await;
        pass(20_000).await;
        sim.cut_store();
        sim.produce("t", 0, &["new=the record"]).await;
        pass(3000).await;
        sim.stop(3).await;
        assert!(sim.disk(3).corrupt(".log", "the record") > 0);
        sim.start(3).await;
        // The scrub finds the corruption.
        pass(30_000).await;
        sim.healthy().await;
        network::heal();
        sim.stop(2).await;
        assert_eq!(sim.read("t", 0, Committed).await[..2], ["uploaded=0", "new=the record"]);
    });
}

#[test]
fn an_idle_leader_with_a_corrupt_batch_hands_over_before_it_forgets_the_producer() {
    simulate(Setup::cluster(3), async |sim| {
        create_on(&sim, &[2, 3], &[("segment.ms", "1000")]).await;
        let mut producer = Producer::idempotent(&sim).await;
        let batches = ["first record", "second record"].map(|record| producer.batch("t", 0, &[record]));
        for batch in &batches {
            sim.send(batch).await.unwrap();
            pass(3000).await;
        }
        sim.nodes().for_each(|node| sim.kill(node));
        assert!(sim.disk(2).corrupt(".log", "second record") > 0);
        sim.nodes().for_each(|node| sim.launch(node));
        pass(20_000).await;
        assert_eq!(sim.send(&batches[1]).await, Ok(1));
    });
}
