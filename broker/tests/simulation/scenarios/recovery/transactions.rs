//! Transactions and producers across a recovery.

use std::collections::BTreeSet;
use std::time::Duration;

use kafka_protocol::ResponseError::{InvalidTxnState, OutOfOrderSequenceNumber};
use tokio::task::spawn_local;

use super::*;
use crate::client::Producer;
use crate::world::{recover, store};

async fn send_to_all(producer: &mut Producer, record: &str) {
    for (topic, _) in TOPICS {
        producer.send(topic, 0, &[record]).await.unwrap();
    }
}

#[test]
fn open_and_aborted_transactions_stay_hidden_in_every_mode() {
    single_and_cluster(async |old| {
        create_topics(&old).await;
        let mut open = Producer::transactional(&old, "open").await;
        let mut aborted = Producer::transactional(&old, "aborted").await;
        send_to_all(&mut open, "a=kept").await;
        open.commit().await.unwrap();
        send_to_all(&mut open, "a=debit").await;
        open.send_offset("group", "diskless", 0, 1).await.unwrap();
        send_to_all(&mut aborted, "a=aborted").await;
        upload().await;
        aborted.abort().await.unwrap();
        send_to_all(&mut open, "a=credit").await;
        let mut unknown = Producer::transactional(&old, "unknown").await;
        send_to_all(&mut unknown, "a=unknown").await;

        let new = lose_disks(&old).await;
        for mut zombie in [open.moved_to(&new), unknown.moved_to(&new)] {
            for (topic, _) in TOPICS {
                assert!(new.send(&zombie.batch(topic, 0, &["a=late"])).await.is_err(), "{topic}");
            }
            assert_eq!(zombie.commit().await, Err(InvalidTxnState));
        }
        let mut next = Producer::transactional(&new, "open").await;
        send_to_all(&mut next, "b=new").await;
        restart_all(&new).await;
        assert_eq!(new.read("local", 0, Committed).await, [""; 0]);
        next.commit().await.unwrap();
        for (topic, _) in TOPICS {
            let expected = if topic == "local" { "b=new" } else { "a=kept b=new" };
            assert_eq!(visible(&new, topic).await, expected, "{topic}");
        }
        assert_eq!(new.committed_offset("group", "diskless", 0).await, Ok(-1));
    });
}

#[test]
fn metadata_that_is_newer_than_an_abort_does_not_hide_the_lost_marker() {
    simulate(single(), async |old| {
        create_topics(&old).await;
        let mut producer = Producer::transactional(&old, "id").await;
        send_to_all(&mut producer, "a=aborted").await;
        upload().await;
        producer.abort().await.unwrap();
        delete(&old, "hybrid").await;
        pass(2500).await;
        upload_metadata(&old, "diskless").await;
        assert_eq!(visible(&lose_disks(&old).await, "tiered").await, "");
    });
}

#[test]
fn an_uploaded_decision_does_not_commit_the_next_transaction() {
    for bumps_epoch in [false, true] {
        simulate(single(), async move |old| {
            create_topics(&old).await;
            let mut producer = Producer::transactional(&old, "id").await;
            producer.bumps_epoch = bumps_epoch;
            producer.send("diskless", 0, &["committed"]).await.unwrap();
            producer.commit().await.unwrap();
            upload_metadata(&old, "hybrid").await;
            producer.send("diskless", 0, &["open"]).await.unwrap();
            assert_eq!(visible(&lose_disks(&old).await, "diskless").await, "committed");
        });
    }
}

/// The proof is the other partition's marker, or else the uploaded decision.
#[test]
fn a_commit_that_reached_one_partition_is_completed() {
    for (setup, bumps_epoch) in [(single(), false), (single(), true), (cluster(), true)] {
        simulate(setup, async move |old| {
            create_topics(&old).await;
            old.create_topic("spare", 1, DISKLESS).await;
            let mut producer = Producer::transactional(&old, "id").await;
            producer.bumps_epoch = bumps_epoch;
            for topic in ["hybrid", "diskless"] {
                producer.send(topic, 0, &["both"]).await.unwrap();
            }
            old.set_config(1, "hybrid", "remote.storage.batch.timeout.ms", "10000").await.unwrap();
            pass(100).await;
            producer.commit().await.unwrap();
            assert_eq!(visible(&old, "diskless").await, "both");
            if !bumps_epoch {
                upload_metadata(&old, "spare").await;
            }
            assert_eq!(old.end_offset("hybrid", 0).await, 1, "the marker is not committed");
            let new = lose_disks(&old).await;
            assert_eq!([visible(&new, "hybrid").await, visible(&new, "diskless").await], ["both"; 2]);
        });
    }
}

#[test]
fn repeated_losses_reuse_no_producer_id_or_epoch() {
    single_and_cluster(async |mut sim| {
        create_topics(&sim).await;
        Producer::transactional(&sim, "id").await;
        upload().await;
        let (mut ids, mut leader_epoch) = (BTreeSet::new(), -1);
        for round in ["a", "b", "c"] {
            let mut producer = Producer::transactional(&sim, "id").await;
            assert!(ids.insert(producer.id) && ids.insert(Producer::idempotent(&sim).await.id));
            let epoch = sim.metadata(1, "tiered").await.unwrap().partitions[0].leader_epoch;
            assert!(std::mem::replace(&mut leader_epoch, epoch) < epoch);
            producer.send("diskless", 0, &[round]).await.unwrap();
            producer.commit().await.unwrap();
            sim.stable("diskless", 0).await;
            sim = lose_disks(&sim).await;
        }
        assert_eq!(visible(&sim, "diskless").await, "a b c");
    });
}

#[test]
fn an_idempotent_producer_is_deduplicated_and_told_of_a_gap() {
    single_and_cluster(async |old| {
        create_topics(&old).await;
        let mut producer = Producer::idempotent(&old).await;
        let kept = ["tiered", "hybrid", "diskless"].map(|topic| producer.batch(topic, 0, &["once"]));
        for batch in &kept {
            assert_eq!(old.send(batch).await, Ok(0));
        }
        upload().await;
        let lost = producer.batch("tiered", 0, &["lost"]);
        old.send(&lost).await.unwrap();
        let new = lose_disks(&old).await;
        for batch in &kept {
            assert_eq!(new.send(batch).await, Ok(0));
        }
        assert_eq!(new.send(&producer.batch("tiered", 0, &["next"])).await, Err(OutOfOrderSequenceNumber));
        assert_eq!(new.send(&lost).await, Ok(1));
        assert_eq!(visible(&new, "tiered").await, "once lost");
    });
}

#[test]
fn an_interrupted_recovery_does_not_start_and_can_be_repeated() {
    single_and_cluster(async |old| {
        create_topics(&old).await;
        let mut producer = Producer::transactional(&old, "id").await;
        send_to_all(&mut producer, "a=kept").await;
        producer.commit().await.unwrap();
        send_to_all(&mut producer, "a=open").await;
        old.commit_offset("group", "tiered", 0, 1).await.unwrap();
        upload().await;
        kill_all(&old);
        for after_ms in (100..).step_by(250) {
            let attempt = Sim::new(single());
            let machine = attempt.clone();
            let mut command = spawn_local(async move { machine.offline(1, recover).await });
            if tokio::time::timeout(Duration::from_millis(after_ms), &mut command).await.is_ok() {
                break;
            }
            command.abort();
            attempt.kill(1);
            match attempt.try_start(1).await {
                Err(error) => assert!(error.contains("incomplete") || error.contains("a cluster"), "{error}"),
                Ok(()) => {
                    assert!(after_ms > 2000, "it cannot have finished");
                    attempt.kill(1);
                    break;
                }
            }
        }
        store::set_fault_percent(5);
        let new = old.recover().await;
        for (topic, _) in &TOPICS[1..] {
            new.produce(topic, 0, &["b=new"]).await;
            assert_eq!(visible(&new, topic).await, "a=kept b=new", "{topic}");
        }
        assert_eq!(new.committed_offset("group", "tiered", 0).await, Ok(1));
    });
}

#[test]
fn a_partition_that_has_just_become_local_shows_no_half_of_a_transaction() {
    simulate(single(), async |old| {
        let mut producer = Producer::transactional(&old, "id").await;
        producer.bumps_epoch = true;
        for topic in ["changed", "other"] {
            old.create_topic(topic, 1, DISKLESS).await;
            producer.send(topic, 0, &["debit"]).await.unwrap();
        }
        store::set_slow_uploads("segment/", 3000);
        old.set_config(1, "changed", "storage.mode", "local").await.unwrap();
        old.await_mode("changed", "local").await;
        producer.send("changed", 0, &["credit"]).await.unwrap();
        producer.commit().await.unwrap();
        assert_eq!(visible(&old, "other").await, "debit");
        assert_eq!(visible(&lose_disks(&old).await, "changed").await, "");
    });
}
