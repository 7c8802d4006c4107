//! Requests that arrive in a later transaction of the same producer epoch.

use kafka_protocol::ResponseError::{NetworkException, UnknownProducerId};
use kafka_protocol::messages::ApiKey;

use crate::client::Isolation::Committed;
use crate::client::{Producer, To};
use crate::world::{Setup, Sim, network, pass, simulate, until};

const DELAY_MS: u64 = 20_000;

fn delay_next(wanted: ApiKey) {
    let mut delay_ms = Some(DELAY_MS);
    network::delay_requests(move |key| delay_ms.take_if(|_| key == wanted));
}

async fn start(sim: &Sim) -> Producer {
    sim.create_topic("t", 1, &[]).await;
    Producer::transactional(sim, "teller").await
}

async fn visible(sim: &Sim) -> Vec<String> {
    sim.stable("t", 0).await;
    sim.read("t", 0, Committed).await
}

/// Pitfall: a delayed EndTxn would end the next transaction of the same epoch.
#[test]
fn a_late_commit_or_abort_spares_the_next_transaction() {
    simulate(Setup::single(), async |sim| {
        let mut producer = start(&sim).await;
        for (record, commits) in [("first", true), ("aborted", false), ("third", true)] {
            producer.send("t", 0, &[record]).await.unwrap();
            pass(DELAY_MS + 1000).await;
            delay_next(ApiKey::EndTxn);
            if commits { producer.commit().await } else { producer.abort().await }.unwrap();
        }
        assert_eq!(visible(&sim).await, ["first", "third"]);
    });
}

#[test]
fn a_late_commit_spares_a_transaction_that_began_under_another_coordinator() {
    simulate(Setup::cluster(3), async |sim| {
        let mut producer = start(&sim).await;
        let coordinator = async || sim.new_client().find(To::Transaction("teller")).await;
        let first = coordinator().await;
        producer.send("t", 0, &["committed"]).await.unwrap();
        delay_next(ApiKey::EndTxn);
        let sent_at = tokio::time::Instant::now();
        sim.isolate(&[first]);
        producer.commit().await.unwrap();
        producer.send("t", 0, &["aborted"]).await.unwrap();
        let second = coordinator().await;
        assert_ne!(first, second);
        network::heal();
        sim.healthy().await;
        sim.stop(second).await;
        until("the first coordinator is back", async || coordinator().await == first).await;
        assert!(sent_at.elapsed().as_millis() < u128::from(DELAY_MS), "the commit has arrived too early");
        pass(DELAY_MS).await;
        producer.abort().await.unwrap();
        assert_eq!(visible(&sim).await, ["committed"]);
    });
}

#[test]
fn a_client_that_alternates_between_connections_still_commits() {
    simulate(Setup::single(), async |sim| {
        let (mut producer, clients) = (start(&sim).await, [sim.new_client(), sim.new_client()]);
        for (offset, record) in ["a", "b", "c"].into_iter().enumerate() {
            producer = producer.moved_to(&clients[offset % 2]);
            producer.send("t", 0, &[record]).await.unwrap();
            producer.send_offset("g", "t", 0, offset as i64).await.unwrap();
        }
        producer.moved_to(&clients[1]).commit().await.unwrap();
        assert_eq!(visible(&sim).await, ["a", "b", "c"]);
    });
}

#[test]
fn a_late_partition_opens_no_transaction_that_would_time_out() {
    simulate(Setup::single(), async |sim| {
        sim.create_topic("t", 1, &[]).await;
        let mut producer = Producer::init(&sim, Some("teller"), 2000).await.unwrap();
        delay_next(ApiKey::AddPartitionsToTxn);
        for record in ["first", "second"] {
            producer.send("t", 0, &[record]).await.unwrap();
            producer.commit().await.unwrap();
            pass(DELAY_MS + 5000).await;
        }
        assert_eq!(visible(&sim).await, ["first", "second"]);
    });
}

#[test]
fn a_late_offset_does_not_replace_that_of_the_next_transaction() {
    simulate(Setup::single(), async |sim| {
        let mut producer = start(&sim).await;
        delay_next(ApiKey::TxnOffsetCommit);
        producer.send_offset("g", "t", 0, 9).await.unwrap();
        producer.abort().await.unwrap();
        producer.send_offset("g", "t", 0, 2).await.unwrap();
        pass(DELAY_MS + 1000).await;
        producer.commit().await.unwrap();
        assert_eq!(sim.committed_offset("g", "t", 0).await, Ok(2));
    });
}

/// Aborts as librdkafka does: it drops its batches, the last one in flight, and reuses their numbers.
async fn abort_in_flight(sim: &Sim, producer: &mut Producer, batches: usize) {
    producer.add_partition("t", 0).await.unwrap();
    let mut dropping = producer.clone();
    let dropped = Vec::from_iter((0..batches).map(|_| dropping.batch("t", 0, &["aborted"])));
    delay_next(ApiKey::Produce);
    assert_eq!(sim.send_to(1, &dropped[batches - 1]).await, Err(NetworkException));
    producer.abort().await.unwrap();
}

#[test]
fn a_late_batch_neither_follows_nor_replaces_one_of_the_next_transaction() {
    for setup in [Setup::single(), Setup::stateless()] {
        simulate(setup, async |sim| {
            let mut producer = start(&sim).await;
            abort_in_flight(&sim, &mut producer, 2).await;
            let mut retrying = producer.clone();
            let offset = producer.send("t", 0, &["new"]).await.unwrap();
            pass(DELAY_MS + 1000).await;
            assert_eq!(retrying.send("t", 0, &["new"]).await, Ok(offset), "only its timestamp differs");
            producer.commit().await.unwrap();

            abort_in_flight(&sim, &mut producer, 1).await;
            producer.add_partition("t", 0).await.unwrap();
            pass(DELAY_MS + 1000).await;
            sim.restart(1).await;
            assert_eq!(producer.send("t", 0, &["refused"]).await, Err(UnknownProducerId));
            producer.abort().await.unwrap();
            assert_eq!(visible(&sim).await, ["new"]);
        });
    }
}

#[test]
fn of_two_committed_offsets_the_later_write_wins() {
    simulate(Setup::single(), async |sim| {
        let (mut later, mut earlier) = (start(&sim).await, Producer::transactional(&sim, "other").await);
        for (group, commits, wanted) in [("committed", true, 2), ("aborted", false, 1)] {
            earlier.send_offset(group, "t", 0, 1).await.unwrap();
            later.send_offset(group, "t", 0, 2).await.unwrap();
            sim.restart(1).await;
            if commits { later.commit().await } else { later.abort().await }.unwrap();
            pass(100).await;
            sim.restart(1).await;
            earlier.commit().await.unwrap();
            assert_eq!(sim.committed_offset(group, "t", 0).await, Ok(wanted));
        }
    });
}
