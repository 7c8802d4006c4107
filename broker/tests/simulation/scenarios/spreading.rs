//! Which producers get aliases of the brokers. `tests/clients/modes_spreading.py` has the real librdkafka.

use std::collections::BTreeSet;

use kafka_protocol::ResponseError::NotLeaderOrFollower;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::{ApiVersionsRequest, MetadataRequest, ProduceRequest};

use crate::client::Isolation::Committed;
use crate::client::{Batch, Connection, Producer, check, text};
use crate::world::{Setup, Sim, pass, simulate};

const LIBRDKAFKA: (&str, &str) = ("librdkafka", "2.10.0");
const CONNECTIONS: &str = "remote.storage.producer.connections";

async fn connect(sim: &Sim, (name, version): (&str, &str)) -> Connection {
    let mut connection = sim.new_client().connect(1).await.unwrap();
    let hello = ApiVersionsRequest::default().with_client_software_name(text(name));
    connection.send(&hello.with_client_software_version(text(version)), 3).await.unwrap();
    connection.receive::<ApiVersionsRequest>(3).await.unwrap();
    connection
}

async fn brokers_on_a_new_connection(sim: &Sim, topic: &str) -> usize {
    let topics = vec![MetadataRequestTopic::default().with_name(Some(text(topic)))];
    let request = MetadataRequest::default().with_topics(Some(topics)).with_allow_auto_topic_creation(false);
    let mut connection = connect(sim, LIBRDKAFKA).await;
    connection.send(&request, 12).await.unwrap();
    connection.receive::<MetadataRequest>(12).await.unwrap().brokers.len()
}

/// Sends one request each to the first partitions. Returns the number of leaders that the client sees then.
async fn leaders_after(
    sim: &Sim,
    client: (&str, &str),
    mut producer: Producer,
    (topic, requests): (&str, i32),
) -> (usize, Connection) {
    let mut connection = connect(sim, client).await;
    let batches = Vec::from_iter((0..requests).map(|partition| producer.batch(topic, partition, &["sent"])));
    let codes = produce(&mut connection, &batches).await;
    let errors = Vec::from_iter(codes.into_iter().filter_map(|code| check(code).err()));
    connection.send(&MetadataRequest::default().with_topics(None), 12).await.unwrap();
    let metadata = connection.receive::<MetadataRequest>(12).await.unwrap();
    let topic = metadata.topics.iter().find(|it| it.name == Some(text(topic))).unwrap();
    let leaders = BTreeSet::from_iter(topic.partitions.iter().map(|it| it.leader_id));
    assert!(leaders.iter().all(|id| metadata.brokers.iter().any(|it| it.node_id == *id)));
    assert_eq!(errors, Vec::from_iter((leaders.len() > 1).then_some(NotLeaderOrFollower)));
    (leaders.len(), connection)
}

#[test]
fn only_an_idempotent_librdkafka_at_its_limit_is_spread() {
    simulate(Setup::single().with_store(), async |sim| {
        let diskless = ("storage.mode", "diskless");
        sim.create_topic("t", 110, &[diskless]).await;
        sim.create_topic("local", 12, &[]).await;
        sim.create_topic("off", 12, &[diskless, (CONNECTIONS, "1")]).await;
        sim.create_topic("small", 8, &[diskless]).await;
        sim.create_topic("2", 12, &[diskless]).await;
        let leaders =
            async |client, load| leaders_after(&sim, client, Producer::idempotent(&sim).await, load).await;
        let (count, _connection) = leaders(LIBRDKAFKA, ("t", 5)).await;
        assert_eq!(count, 12);
        assert_eq!(brokers_on_a_new_connection(&sim, "t").await, 1);
        assert_eq!(brokers_on_a_new_connection(&sim, "missing").await, 13);
        assert!(sim.read("t", 4, Committed).await.is_empty(), "the refused batch is stored");
        assert_eq!(leaders(LIBRDKAFKA, ("2", 5)).await.0, 2);
        for load in [("t", 4), ("local", 5), ("off", 5), ("small", 5)] {
            assert_eq!(leaders(LIBRDKAFKA, load).await.0, 1, "{load:?}");
        }
        for client in [("librdkafka", "2.8.0"), ("apache-kafka-java", "4.1.0")] {
            assert_eq!(leaders(client, ("t", 5)).await.0, 1, "{client:?}");
        }
        assert_eq!(leaders_after(&sim, LIBRDKAFKA, Producer::plain(&sim), ("t", 5)).await.0, 1);
        let transactional = Producer::transactional(&sim, "teller").await;
        for partition in 0..5 {
            transactional.add_partition("t", partition).await.unwrap();
        }
        assert_eq!(leaders_after(&sim, LIBRDKAFKA, transactional, ("t", 5)).await.0, 1);
    });
}

#[test]
fn aliases_take_at_most_half_of_the_connections() {
    simulate(Setup::stateless().with(|it| it.broker.limits.connections_max = 30), async |sim| {
        sim.create_topic("t", 80, &[]).await;
        let leaders =
            async || leaders_after(&sim, LIBRDKAFKA, Producer::idempotent(&sim).await, ("t", 5)).await;
        let (count, connection) = leaders().await;
        assert_eq!((count, leaders().await.0), (10, 1));
        drop(connection);
        pass(100).await;
        assert_eq!(leaders().await.0, 10);
    });
}

async fn produce(connection: &mut Connection, batches: &[Batch]) -> Vec<i16> {
    for batch in batches {
        connection.send(&batch.request, 9).await.unwrap();
    }
    let mut codes = Vec::new();
    for _ in batches {
        let response = connection.receive::<ProduceRequest>(9).await.unwrap();
        codes.push(response.responses[0].partition_responses[0].error_code);
    }
    codes
}

#[test]
fn no_batch_overtakes_a_redirected_one_on_another_connection() {
    simulate(Setup::stateless(), async |sim| {
        sim.create_topic("t", 10, &[]).await;
        let (mut producer, moved) = (Producer::idempotent(&sim).await, NotLeaderOrFollower.code());
        let mut batches = Vec::from_iter((0..5).map(|partition| producer.batch("t", partition, &["first"])));
        batches.push(producer.batch("t", 4, &["second"]));
        let (mut old, mut new) = (connect(&sim, LIBRDKAFKA).await, connect(&sim, LIBRDKAFKA).await);
        assert_eq!(produce(&mut old, &batches[..5]).await, [0, 0, 0, 0, moved]);
        assert_eq!(brokers_on_a_new_connection(&sim, "missing").await, 13, "also the unused aliases");
        assert_eq!(produce(&mut new, &batches[5..]).await, [moved]);
        assert_eq!(produce(&mut new, &batches[4..]).await, [0, 0]);
        assert_eq!(sim.read("t", 4, Committed).await, ["first", "second"]);
    });
}
