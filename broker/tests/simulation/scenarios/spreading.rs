//! Which producers get aliases of the brokers. `tests/clients/modes/spreading.py` has the real librdkafka.

use std::collections::BTreeMap;

use kafka_protocol::ResponseError::NotLeaderOrFollower;

use crate::client::Isolation::Committed;
use crate::client::{Connection, LIBRDKAFKA, Producer};
use crate::world::{Setup, Sim, pass, simulate};

type Places<'a> = Vec<(&'a str, i32)>;

fn first(topic: &str, partitions: i32) -> Places<'_> {
    (0..partitions).map(|index| (topic, index)).collect()
}

async fn connect(sim: &Sim, software: (&str, &str)) -> Connection {
    sim.new_client().connect_as(1, software).await.unwrap()
}

/// Sends a batch to each partition. Returns how many of them each leader has afterwards, as the client sees.
async fn shares(
    connection: &mut Connection,
    mut producer: Producer,
    busy: Places<'_>,
    in_flight: usize,
) -> Vec<usize> {
    let batches = Vec::from_iter(busy.iter().map(|(topic, index)| producer.batch(topic, *index, &["sent"])));
    let (mut errors, mut shares) = (Vec::new(), BTreeMap::new());
    for window in batches.chunks(in_flight) {
        errors.extend(connection.produce(window).await.unwrap().into_iter().filter_map(Result::err));
    }
    for of_topic in busy.chunk_by(|one, other| one.0 == other.0) {
        let metadata = connection.metadata(of_topic[0].0).await.unwrap();
        for (_, index) in of_topic {
            let leader = metadata.topics[0].partitions[*index as usize].leader_id;
            assert!(metadata.brokers.iter().any(|it| it.node_id == leader));
            *shares.entry(leader).or_default() += 1;
        }
    }
    errors.dedup();
    assert_eq!(errors, Vec::from_iter((shares.len() > 1).then_some(NotLeaderOrFollower)));
    shares.into_values().collect()
}

async fn librdkafka_shares(sim: &Sim, busy: Places<'_>) -> Vec<usize> {
    shares(&mut connect(sim, LIBRDKAFKA).await, Producer::idempotent(sim).await, busy, 5).await
}

#[test]
fn only_an_idempotent_librdkafka_with_many_busy_partitions_is_spread() {
    simulate(Setup::single().with_store(), async |sim| {
        let diskless = ("storage.mode", "diskless");
        sim.create_topic("t", 20, &[diskless]).await;
        sim.create_topic("local", 20, &[]).await;
        sim.create_topic("off", 20, &[diskless, ("remote.storage.producer.connections", "1")]).await;
        assert_eq!(librdkafka_shares(&sim, first("t", 20)).await, [7, 7, 6]);
        assert!(sim.read("t", 19, Committed).await.is_empty(), "the refused batch is stored");
        for busy in [first("t", 16).repeat(4), first("local", 20), first("off", 20)] {
            assert_eq!(librdkafka_shares(&sim, busy).await.len(), 1);
        }
        let transactional = Producer::transactional(&sim, "teller").await;
        for partition in 0..20 {
            transactional.add_partition("t", partition).await.unwrap();
        }
        for (software, producer, in_flight) in [
            (LIBRDKAFKA, Producer::idempotent(&sim).await, 4),
            (("librdkafka", "2.8.0"), Producer::idempotent(&sim).await, 5),
            (("apache-kafka-java", "4.1.0"), Producer::idempotent(&sim).await, 5),
            (LIBRDKAFKA, Producer::plain(&sim), 5),
            (LIBRDKAFKA, transactional, 5),
        ] {
            let mut connection = connect(&sim, software).await;
            assert_eq!(shares(&mut connection, producer, first("t", 20), in_flight).await, [20]);
        }
    });
}

#[test]
fn a_producer_gets_one_alias_for_eight_busy_partitions() {
    simulate(Setup::stateless(), async |sim| {
        sim.create_topic("wide", 108, &[]).await;
        assert_eq!(librdkafka_shares(&sim, first("wide", 108)).await, [9; 12]);
        assert_eq!(
            librdkafka_shares(&sim, first("wide", 108).into_iter().step_by(4).collect()).await,
            [7, 7, 7, 6]
        );
        let small = Vec::from_iter((0..24).map(|number| format!("small-{number}")));
        for topic in &small {
            sim.create_topic(topic, 1, &[]).await;
        }
        let small = Vec::from_iter(small.iter().flat_map(|topic| first(topic, 1)));
        assert_eq!(librdkafka_shares(&sim, small[..12].repeat(4)).await.len(), 1);
        assert_eq!(librdkafka_shares(&sim, small).await, [8; 3]);
    });
}

#[test]
fn aliases_take_at_most_half_of_the_connections() {
    simulate(Setup::stateless().with(|it| it.broker.limits.connections_max = 30), async |sim| {
        sim.create_topic("t", 20, &[]).await;
        let (mut connection, producer) = (connect(&sim, LIBRDKAFKA).await, Producer::idempotent(&sim).await);
        assert_eq!(shares(&mut connection, producer, first("t", 20), 5).await, [7, 7, 6]);
        assert_eq!(librdkafka_shares(&sim, first("t", 20)).await, [20]);
        drop(connection);
        pass(100).await;
        assert_eq!(librdkafka_shares(&sim, first("t", 20)).await, [7, 7, 6]);
    });
}

#[test]
fn no_batch_overtakes_a_redirected_one_on_another_connection() {
    simulate(Setup::stateless(), async |sim| {
        sim.create_topic("t", 20, &[]).await;
        let mut producer = Producer::idempotent(&sim).await;
        let (mut old, mut new) = (connect(&sim, LIBRDKAFKA).await, connect(&sim, LIBRDKAFKA).await);
        assert_eq!(shares(&mut old, producer.clone(), first("t", 20), 5).await, [7, 7, 6]);
        assert_eq!(new.metadata("t").await.unwrap().brokers.len(), 1);
        assert_eq!(new.metadata("missing").await.unwrap().brokers.len(), 13, "also the unused aliases");
        pass(20_000).await;
        let batches = ["sent", "second"].map(|record| producer.batch("t", 19, &[record]));
        assert_eq!(new.produce(&batches[1..]).await.unwrap(), [Err(NotLeaderOrFollower)]);
        assert_eq!(new.produce(&batches).await.unwrap(), [Ok(0), Ok(1)]);
        assert_eq!(sim.read("t", 19, Committed).await, ["sent", "second"]);
    });
}
