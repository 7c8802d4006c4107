//! Connections that break off, and such that come in pieces.

use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::{ListOffsetsRequest, TopicName};
use kafka_protocol::protocol::StrBytes;
use tokio::time::timeout;

use crate::client::{FETCH, PATIENCE, PRODUCE, Raw, TOPIC, api_versions, fetch, frame, produce};
use crate::clock::Clock;
use crate::hostile::world::World;

#[tokio::test]
async fn half_a_request_is_not_waited_for_for_ever() {
    let clock = Clock::stop();
    let world = World::start(|config| config.limits.client_timeout_ms = 200).await;
    let request = frame(&produce(b"whole"), PRODUCE);
    for part in [0, 1, 4, request.len() - 1] {
        let mut raw = Raw::connect(world.open).await;
        raw.send(&request[..part]).await;
        assert_eq!(clock.run_until(raw.ended()).await, 0, "{part} bytes of a first request");
        if part == 0 {
            continue; // a client that is known may be silent for limits.idle_ms
        }
        let mut raw = Raw::connect(world.open).await;
        raw.send(&api_versions()).await;
        raw.answer().await;
        raw.send(&request[..part]).await;
        assert_eq!(clock.run_until(raw.ended()).await, 0, "{part} bytes of a second request");
    }
    clock.run_until(world.end()).await;
}

#[tokio::test]
async fn half_a_request_behind_one_that_waits_is_not_waited_for_either() {
    let clock = Clock::stop();
    let world = World::start(|config| config.limits.client_timeout_ms = 200).await;
    let mut raw = Raw::connect(world.open).await;
    raw.send(&frame(&fetch(0, 1 << 20).with_max_wait_ms(i32::MAX), FETCH)).await;
    raw.send(&frame(&produce(b"whole"), PRODUCE)[..20]).await;
    assert_eq!(clock.run_until(raw.ended()).await, 0);
    clock.run_until(world.end()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_that_comes_byte_by_byte_is_answered() {
    let world = World::start(|_| {}).await;
    let mut raw = Raw::connect(world.open).await;
    for _ in 0..3 {
        for byte in frame(&produce(b"slowly"), PRODUCE) {
            raw.send(&[byte]).await;
        }
        raw.answer().await;
    }
    world.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_that_hangs_up_has_sent_what_was_whole_and_nothing_else() {
    const CLIENTS: i64 = 60;
    let world = World::start(|_| {}).await;
    let request = frame(&produce(&[7; 50_000]), PRODUCE);
    for client in 0..CLIENTS {
        let mut raw = Raw::connect(world.open).await;
        raw.send(&request).await;
        // Gone before the answer, in the middle of the next one.
        raw.send(&request[..request.len() * client as usize / CLIENTS as usize]).await;
    }
    let mut client = Raw::connect(world.open).await;
    let all_there = async { while log_end(&mut client).await < CLIENTS {} };
    timeout(PATIENCE, all_there).await.expect("a whole request was dropped");
    world.end().await;
}

async fn log_end(client: &mut Raw) -> i64 {
    let partition = ListOffsetsPartition::default().with_timestamp(-1);
    let name = TopicName(StrBytes::from_static_str(TOPIC));
    let topic = ListOffsetsTopic::default().with_name(name).with_partitions(vec![partition]);
    let request = ListOffsetsRequest::default().with_replica_id((-1).into()).with_topics(vec![topic]);
    client.call(&request, 6).await.topics[0].partitions[0].offset
}
