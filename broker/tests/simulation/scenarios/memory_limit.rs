//! A memory limit slows clients, and refuses at once what cannot fit.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use futures_util::future::join_all;
use kafka_protocol::ResponseError::{MessageTooLarge, PolicyViolation, TopicAlreadyExists};
use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::{
    CreatePartitionsRequest, DescribeConfigsRequest, FetchRequest, FetchResponse,
};
use thalweg_broker::broker::{Deployment, MemoryPlan};

use crate::client::Isolation::Uncommitted;
use crate::client::{Connection, LOGIN_PORT, Producer, check, text};
use crate::world::{Setup, Sim, network, pass, simulate};

const ORDINARY: &str = "ordinary~900000";
const LARGE: &str = "large~2200000";
const UNLIMITED: (&str, &str) = ("max.message.bytes", "9000000");
/// What the network holds of a request or a response that is not read.
const WINDOW_BYTES: usize = 100_000;

/// A broker with 128 MiB, which has room for one large request and one large response.
pub(super) fn limited() -> Setup {
    Setup::single().with(|it| {
        let limits = &mut it.broker.limits;
        (limits.requests_bytes_max, limits.responses_bytes_max, limits.partitions_max) =
            (3 << 20, 3 << 20, 1000);
        it.broker.engine.limits.batch_bytes_max = 3 << 20;
        it.broker = MemoryPlan::new(&it.broker, Deployment::Single, 128 << 20).config;
    })
}

/// Sends a fetch from the start of the first partitions of `t`, and does not read the response.
async fn ask(sim: &Sim, partitions: i32, wait_ms: i32) -> Connection {
    let partition = |index| FetchPartition::default().with_partition(index).with_partition_max_bytes(1 << 20);
    let topic =
        FetchTopic::default().with_topic(text("t")).with_partitions((0..partitions).map(partition).collect());
    let request =
        FetchRequest::default().with_topics(vec![topic]).with_min_bytes(1).with_max_wait_ms(wait_ms);
    let mut connection = sim.new_with_timeout(60_000).connect(1).await.unwrap();
    connection.send(&request, 12).await.unwrap();
    connection
}

/// The bytes of the records in the response. None if the broker has closed the connection.
async fn receive(connection: &mut Connection) -> Option<usize> {
    let FetchResponse { responses, .. } = connection.receive::<FetchRequest>(12).await.ok()?;
    assert!(responses[0].partitions.iter().all(|it| it.error_code == 0));
    Some(responses[0].partitions.iter().flat_map(|it| &it.records).map(|it| it.len()).sum())
}

#[test]
fn a_paused_consumer_keeps_its_memory_only_until_others_wait_for_it() {
    simulate(limited(), async |sim| {
        sim.create_topic("t", 1, &[]).await;
        sim.produce("t", 0, &[ORDINARY]).await;
        network::set_window(WINDOW_BYTES);
        let mut alone = ask(&sim, 1, 0).await;
        pass(20_000).await;
        assert!(receive(&mut alone).await > Some(900_000));

        let paused = join_all((0..20).map(|_| ask(&sim, 1, 0))).await;
        pass(100).await;
        let start = Instant::now();
        assert!(receive(&mut ask(&sim, 1, 30_000).await).await > Some(900_000));
        assert!(start.elapsed().as_millis() < 1000, "{:?}", start.elapsed());
        for mut connection in paused {
            assert!(receive(&mut connection).await > Some(900_000));
        }
    });
}

#[test]
fn a_producer_that_stops_in_a_request_keeps_its_memory_only_until_others_wait_for_it() {
    simulate(limited(), async |sim| {
        sim.create_topic("t", 1, &[UNLIMITED]).await;
        let batch = Producer::plain(&sim).batch("t", 0, &[LARGE]);
        network::set_window(WINDOW_BYTES);
        let mut stalled = sim.new_client().connect(1).await.unwrap();
        {
            let mut sending = Box::pin(stalled.send(&batch.request, 11));
            assert!((&mut sending).now_or_never().is_none());
            pass(20_000).await;
            sending.await.unwrap();
        }
        stalled.receive::<kafka_protocol::messages::ProduceRequest>(11).await.unwrap();

        assert!(stalled.send(&batch.request, 11).now_or_never().is_none());
        pass(100).await;
        let start = Instant::now();
        assert_eq!(sim.send_to(1, &batch).await, Ok(1));
        assert!((1..3).contains(&start.elapsed().as_secs()), "{:?}", start.elapsed());
    });
}

#[test]
fn slow_clients_that_advance_are_served_in_turn() {
    simulate(limited(), async |sim| {
        sim.create_topic("t", 1, &[UNLIMITED]).await;
        let (batch, client) = (Producer::plain(&sim).batch("t", 0, &[LARGE]), sim.new_with_timeout(60_000));
        network::set_bandwidth(300_000);
        network::set_window(WINDOW_BYTES);
        assert!(join_all([0, 1].map(|_| client.send_to(1, &batch))).await.iter().all(Result::is_ok));
        let fetched = join_all([0, 1].map(async |_| receive(&mut ask(&sim, 1, 30_000).await).await)).await;
        assert!(fetched.iter().all(|bytes| *bytes > Some(2_200_000)), "{fetched:?}");
    });
}

#[test]
fn only_as_many_fetches_wait_for_records_as_have_memory() {
    simulate(limited(), async |sim| {
        // The working memory is that of a fetch of 1,000 partitions.
        sim.create_topic_at(1, "t", 300, &[]).await.unwrap();
        let mut small = ask(&sim, 1, 20_000).await;
        for (consumers, waiting) in [(3, 3..=3), (10, 1..=3)] {
            let start = Instant::now();
            let poll = async |_| (receive(&mut ask(&sim, 300, 5000).await).await, start.elapsed().as_secs());
            let polls = join_all((0..consumers).map(poll)).await;
            assert!(polls.iter().all(|it| matches!(it, (Some(0), 0 | 5))), "{polls:?}");
            assert!(waiting.contains(&polls.iter().filter(|it| it.1 == 5).count()), "{polls:?}");
        }
        sim.produce("t", 0, &["record"]).await;
        assert!(receive(&mut small).await > Some(0), "a small fetch has waited all the while");
    });
}

#[test]
fn an_unauthenticated_request_takes_no_memory_from_a_waiting_fetch() {
    simulate(limited(), async |sim| {
        sim.create_topic_at(1, "t", 300, &[]).await.unwrap();
        let (mut waiting, start) = (ask(&sim, 300, 5000).await, Instant::now());
        pass(500).await;
        let address = SocketAddr::new(sim.address(1), LOGIN_PORT);
        let mut stranger = Connection::open(address, Duration::from_secs(60)).await.unwrap();
        let resources = vec![DescribeConfigsResource::default(); 1000];
        stranger.send(&DescribeConfigsRequest::default().with_resources(resources), 1).await.unwrap();
        assert!(stranger.receive::<DescribeConfigsRequest>(1).await.is_err());
        assert_eq!((receive(&mut waiting).await, start.elapsed().as_secs()), (Some(0), 5));
    });
}

#[test]
fn a_lookup_by_time_waits_for_the_memory_of_its_batches() {
    simulate(limited(), async |sim| {
        sim.create_topic("t", 1, &[UNLIMITED]).await;
        sim.produce("t", 0, &[LARGE]).await;
        network::set_window(WINDOW_BYTES);
        let _paused = join_all((0..15).map(|_| ask(&sim, 1, 0))).await;
        pass(100).await;
        let start = Instant::now();
        assert_eq!((sim.end_offset("t", 0).await, start.elapsed().as_secs()), (1, 0));
        assert_eq!((sim.list_offset("t", 0, 1, Uncommitted).await, start.elapsed().as_secs()), (0, 1));
        assert_eq!(sim.fetch_memory_bytes(1), 0);
    });
}

#[test]
fn a_request_over_the_lowered_limit_is_refused_and_its_connection_goes_on() {
    simulate(limited(), async |sim| {
        sim.create_topic("t", 2, &[UNLIMITED]).await;
        let mut producer = Producer::idempotent(&sim).await;
        let sent = [(0, "first"), (0, "huge~4000000"), (1, "other"), (0, "after the gap")];
        let results = sim.pipeline(1, &sent.map(|(index, it)| producer.batch("t", index, &[it]))).await;
        assert_eq!(results[..3], [Ok(0), Err(MessageTooLarge), Ok(0)]);
        assert!(results[3].is_err());
        assert_eq!(sim.read("t", 0, Uncommitted).await, ["first"]);
    });
}

#[test]
fn a_retry_in_a_request_over_the_lowered_limit_is_acknowledged() {
    simulate(limited(), async |sim| {
        sim.create_topic("t", 2, &[UNLIMITED]).await;
        sim.produce("t", 0, &["first"]).await;
        let mut producer = Producer::idempotent(&sim).await;
        let mut batch = producer.batch("t", 0, &["retried"]);
        assert_eq!(sim.send_to(1, &batch).await, Ok(1));
        let huge = producer.batch("t", 1, &["huge~4000000"]).request.topic_data.remove(0).partition_data;
        batch.request.topic_data[0].partition_data.extend(huge);
        // After a restart the producer's state has to be loaded first.
        for _ in 0..2 {
            let response = sim.call(1, &batch.request, 11).await.unwrap();
            let partitions = response.responses[0].partition_responses.iter();
            let results = Vec::from_iter(partitions.map(|it| check(it.error_code).map(|()| it.base_offset)));
            assert_eq!(results, [Ok(1), Err(MessageTooLarge)]);
            sim.stop(1).await;
            sim.start(1).await;
            sim.healthy().await;
        }
        assert_eq!(sim.read("t", 0, Uncommitted).await, ["first", "retried"]);
    });
}

#[test]
fn partitions_over_the_bound_are_refused_and_existing_ones_are_served() {
    for setup in [Setup::single(), Setup::cluster(3)] {
        simulate(setup.with(|it| it.broker.limits.partitions_max = 10), async |sim| {
            let grow = async |count| {
                let topic = CreatePartitionsTopic::default().with_name(text("t")).with_count(count);
                let request =
                    CreatePartitionsRequest::default().with_topics(vec![topic]).with_timeout_ms(5000);
                check(sim.call(1, &request, 3).await?.results[0].error_code)
            };
            sim.create_topic("t", 4, &[]).await;
            pass(1000).await;
            let created = join_all(["a", "b", "c"].map(|name| sim.create_topic_at(1, name, 4, &[]))).await;
            assert_eq!(created.iter().filter(|it| **it == Err(PolicyViolation)).count(), 2, "{created:?}");
            assert_eq!(sim.create_topic_at(1, "t", 100, &[]).await, Err(TopicAlreadyExists));
            assert_eq!([grow(7).await, grow(6).await], [Err(PolicyViolation), Ok(())]);
            sim.delete_topic(1, created.into_iter().flatten().next().unwrap()).await.unwrap();
            assert_eq!(grow(7).await, Ok(()));

            sim.setup.borrow_mut().broker.limits.partitions_max = 2;
            sim.stop(1).await;
            sim.start(1).await;
            sim.healthy().await;
            assert_eq!(sim.produce("t", 6, &["record"]).await, 0);
            assert_eq!(grow(8).await, Err(PolicyViolation));
        });
    }
}
