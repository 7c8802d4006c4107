//! Producers that keep one epoch for all their transactions, as librdkafka does.

use kafka_protocol::ResponseError::UnknownProducerId;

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
