//! The sequence numbers of transactions, with one epoch for all of them, as in librdkafka, or one for each.
//! Then the bounds on transactional ids.

use kafka_protocol::ResponseError::{
    InvalidProducerIdMapping, InvalidTxnState, OutOfOrderSequenceNumber, PolicyViolation, UnknownProducerId,
};

use crate::client::Isolation::Committed;
use crate::client::Producer;
use crate::world::{Setup, Sim, pass, simulate};

#[test]
fn a_batch_after_an_abort_is_not_taken_for_a_retry() {
    for setup in [Setup::single(), Setup::stateless(), Setup::cluster(3)] {
        simulate(setup, async |sim| {
            sim.create_topic("t", 1, &[]).await;
            let mut producer = Producer::transactional(&sim, "teller").await;
            let rewound = producer.clone();
            let check_refused = async || {
                for records in [&["new"][..], &["new", "longer"]] {
                    assert_eq!(rewound.clone().send("t", 0, records).await, Err(UnknownProducerId));
                }
            };
            producer.send("t", 0, &["aborted"]).await.unwrap();
            producer.abort().await.unwrap();
            check_refused().await;

            // The next sequence number opens a transaction, whose own retries are still recognized.
            let next = producer.batch("t", 0, &["next"]);
            let offset = sim.send(&next).await.unwrap();
            check_refused().await;
            sim.restart(sim.leader("t", 0).await).await;
            check_refused().await;
            assert_eq!(sim.send(&next).await, Ok(offset));

            let mut producer = Producer::transactional(&sim, "teller").await;
            producer.send("t", 0, &["new"]).await.unwrap();
            producer.commit().await.unwrap();
            sim.stable("t", 0).await;
            assert_eq!(sim.read("t", 0, Committed).await, ["new"]);
        });
    }
}

#[test]
fn a_batch_that_overtakes_the_first_of_a_new_producer_can_be_sent_again() {
    simulate(Setup::single(), async |sim| {
        sim.create_topic("t", 1, &[]).await;
        let mut producer = Producer::transactional(&sim, "teller").await;
        producer.bumps_epoch = true;
        let [first, second] = ["first", "second"].map(|record| producer.batch("t", 0, &[record]));
        assert_eq!(sim.send(&second).await, Err(OutOfOrderSequenceNumber));
        assert_eq!((sim.send(&first).await, sim.send(&second).await), (Ok(0), Ok(1)));
        producer.commit().await.unwrap();
        sim.stable("t", 0).await;
        assert_eq!(sim.read("t", 0, Committed).await, ["first", "second"]);
    });
}

/// Commits one record, which is the name of the producer's id.
async fn commit_as(sim: &Sim, id: &str) -> Producer {
    let mut producer = Producer::transactional(sim, id).await;
    producer.send("t", 0, &[id]).await.unwrap();
    producer.commit().await.unwrap();
    producer
}

#[test]
fn idle_ids_make_room_for_new_ones_and_an_open_transaction_keeps_its_id() {
    let by_count: fn(&mut Setup) = |it| it.broker.transactions.ids_max = 4;
    let by_bytes: fn(&mut Setup) = |it| it.broker.transactions.bytes_max = 2000;
    for setup in
        [Setup::single().with(by_bytes), Setup::stateless().with(by_count), Setup::cluster(3).with(by_count)]
    {
        simulate(setup, async |sim| {
            sim.create_topic("t", 1, &[]).await;
            let mut open = Producer::transactional(&sim, "open").await;
            open.send("t", 0, &["open"]).await.unwrap();
            let mut forgotten = commit_as(&sim, "early").await;
            let mut expected = vec!["open".to_owned(), "early".to_owned()];
            for checkpoint in 0..40 {
                if checkpoint == 20 {
                    sim.restart_all().await;
                }
                let id = format!("sink-{checkpoint}");
                commit_as(&sim, &id).await;
                expected.push(id);
            }
            assert_eq!(forgotten.send("t", 0, &["stale"]).await, Err(InvalidProducerIdMapping));
            // It may be retrying its commit, so no response may lead its client to report an abort.
            assert_eq!(forgotten.commit().await, Err(InvalidTxnState));
            assert_eq!(forgotten.abort().await, Err(InvalidTxnState));
            let mut successor = Producer::transactional(&sim, "early").await;
            successor.send("t", 0, &["successor"]).await.unwrap();
            assert!(sim.send(&forgotten.batch("t", 0, &["stale"])).await.is_err());
            assert_eq!(forgotten.commit().await, Err(InvalidTxnState));
            successor.commit().await.unwrap();
            open.commit().await.unwrap();
            expected.push("successor".to_owned());
            sim.stable("t", 0).await;
            assert_eq!(sim.read("t", 0, Committed).await, expected);
        });
    }
}

#[test]
fn the_longest_idle_id_goes_first_also_after_a_restart_with_a_lower_bound() {
    simulate(Setup::single(), async |sim| {
        sim.create_topic("t", 1, &[]).await;
        let mut producers = Vec::new();
        for id in ["d", "c", "b", "a"] {
            producers.push(commit_as(&sim, id).await);
            pass(3000).await;
        }
        producers[0] = commit_as(&sim, "d").await;
        sim.stop(1).await;
        sim.launch_with(1, |it| it.broker.transactions.ids_max = 2);
        producers.push(Producer::transactional(&sim, "new").await);
        for (at, producer) in producers.iter().enumerate() {
            let expected = if at == 1 { Err(InvalidProducerIdMapping) } else { Ok(()) };
            assert_eq!(producer.add_partition("t", 0).await, expected, "producer {at}");
        }
        assert_eq!(Producer::init(&sim, Some("refused"), 1000).await.err(), Some(PolicyViolation));
    });
}
