//! What is no request, or none that makes sense.

use kafka_protocol::messages::fetch_request::FetchPartition;
use tokio::io::AsyncWriteExt;

use crate::client::{FETCH, PATIENCE, PRODUCE, Raw, api_versions, fetch, frame, produce};
use crate::clock::Clock;
use crate::hostile::world::World;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_length_that_no_request_has_ends_the_connection() {
    let world = World::start(|config| config.limits.frame_bytes_max = 1 << 20).await;
    for len in [i32::MAX, i32::MIN, -1, 0, (1 << 20) + 1] {
        let mut raw = Raw::connect(world.open).await;
        raw.send(&api_versions()).await;
        raw.answer().await;
        raw.send(&len.to_be_bytes()).await;
        assert_eq!(raw.ended().await, 0, "length {len}");
    }
    world.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn other_protocols_and_noise_end_the_connection() {
    let world = World::start(|_| {}).await;
    let mut random = fastrand::Rng::with_seed(7);
    let noise = |random: &mut fastrand::Rng| {
        let mut bytes = vec![0; random.usize(4..400)];
        random.fill(&mut bytes);
        let len = bytes.len() as u32 - 4;
        bytes[..4].copy_from_slice(&len.to_be_bytes());
        bytes
    };
    let mut sent =
        vec![b"GET / HTTP/1.1\r\nHost: thalweg\r\n\r\n".to_vec(), b"\x16\x03\x01\x02\x00\x01\x00".to_vec()];
    sent.extend((0..200).map(|_| noise(&mut random)));
    for bytes in sent {
        let mut raw = Raw::connect(world.open).await;
        // It may have ended before all of it was sent.
        let _ = raw.0.write_all(&bytes).await;
        let _ = raw.0.shutdown().await;
        raw.ended().await;
    }
    world.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_partition_that_is_named_many_times_is_looked_at_once() {
    let world = World::start(|_| {}).await;
    let mut request = fetch(0, 1 << 20);
    let partition = request.topics[0].partitions[0].clone();
    request.topics[0].partitions = vec![partition; 1000];
    request.topics = vec![request.topics[0].clone(); 2];
    let answer = Raw::connect(world.open).await.call(&request, FETCH).await;
    let named: Vec<_> = answer.responses.iter().map(|topic| topic.partitions.len()).collect();
    assert_eq!(named, [1]);
    world.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fetch_so_large_that_it_may_not_wait_is_refused() {
    let world = World::start(|_| {}).await;
    let mut request = fetch(0, 1 << 20).with_max_wait_ms(i32::MAX);
    let partition = |index| FetchPartition::default().with_partition(index).with_partition_max_bytes(1);
    request.topics[0].partitions = (0..70_000).map(partition).collect();
    // The first has no place for an error of the whole.
    for version in [4, FETCH] {
        let answer = Raw::connect(world.open).await.call(&request, version).await;
        assert_eq!(answer.error_code, if version == 4 { 0 } else { 42 });
        let partitions = &answer.responses[0].partitions;
        assert!(partitions.len() == 70_000 && partitions.iter().all(|one| one.error_code == 42));
    }
    world.end().await;
}

#[tokio::test]
async fn who_has_not_logged_in_may_ask_nothing_and_not_stay() {
    let clock = Clock::stop();
    let world = World::start(|config| config.limits.client_timeout_ms = 1000).await;
    let mut raw = Raw::connect(world.guarded).await;
    raw.send(&frame(&produce(b"smuggled"), PRODUCE)).await;
    assert_eq!(raw.ended().await, 0);
    let mut raw = Raw::connect(world.guarded).await;
    raw.send(&(16 << 10 | 1_i32).to_be_bytes()).await;
    assert_eq!(raw.ended().await, 0);
    // It may ask for versions, but not live on that.
    let mut raw = Raw::connect(world.guarded).await;
    let asking = async {
        while raw.0.write_all(&api_versions()).await.is_ok() {
            tokio::time::sleep(std::time::Duration::from_millis(50)).await;
        }
    };
    clock.run_until(tokio::time::timeout(PATIENCE, asking)).await.expect("a stranger stays for ever");
    clock.run_until(world.end()).await;
}
