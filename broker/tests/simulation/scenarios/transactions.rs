//! The sequence numbers of transactions, with one epoch for all of them, as in librdkafka, or one for each.

use kafka_protocol::ResponseError::{OutOfOrderSequenceNumber, UnknownProducerId};

use crate::client::Isolation::Committed;
use crate::client::Producer;
use crate::world::{Setup, simulate};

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
