//! Clients that ask and do not listen.

use std::time::Duration;

use bytes::Buf;
use kafka_protocol::messages::ProduceResponse;
use kafka_protocol::protocol::Decodable;
use thalweg_io::isolation::ran_in_child;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use crate::client::{FETCH, PRODUCE, Raw, api_versions, fetch, frame, produce};
use crate::clock::Clock;
use crate::hostile::world::{World, resident_bytes};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_takes_no_answers_is_not_read_from() {
    /// More than the kernel keeps on the way.
    const SENT_MAX: usize = 256 << 20;
    if ran_in_child() {
        return;
    }
    let world = World::start(|_| {}).await;
    let before = resident_bytes();
    let mut raw = Raw::connect(world.open).await;
    let requests = api_versions().repeat(10_000);
    let mut sent = 0;
    // Silence for so long is not read as an end of reading too early: the broker reads on in between.
    while let Ok(written) =
        timeout(Duration::from_secs(3), raw.0.write(&requests[sent % requests.len()..])).await
    {
        sent += written.unwrap();
        assert!(sent < SENT_MAX, "it is read from without end");
    }
    let grown = resident_bytes().saturating_sub(before);
    assert!(grown < 100 << 20, "{grown} B more after {sent} B of requests");
    world.end().await;
}

/// Pitfall: responses follow request order, and a connection's batches are stored in the order sent.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_sent_at_once_are_answered_in_order() {
    const REQUESTS: usize = 300;
    /// The correlation id, and no tagged fields.
    const HEADER_BYTES: usize = 5;
    let world = World::start(|config| {
        config.limits.connection_bytes_max = 200_000;
        config.limits.requests_bytes_max = 32 << 20;
    })
    .await;
    let raw = Raw::connect(world.open).await;
    let (mut answers, mut requests) = raw.0.into_split();
    let sending = tokio::spawn(async move {
        let request = frame(&produce(&[7; 90_000]), PRODUCE);
        for number in 0..REQUESTS as u32 {
            // The correlation id stands behind length, key and version.
            let mut numbered = request.to_vec();
            numbered[8..12].copy_from_slice(&number.to_be_bytes());
            requests.write_all(&numbered).await.unwrap();
        }
        requests
    });
    for number in 0..REQUESTS as u32 {
        let mut answer = vec![0; answers.read_u32().await.unwrap() as usize];
        answers.read_exact(&mut answer).await.unwrap();
        assert_eq!(answer.as_slice().get_u32(), number);
        let answer = ProduceResponse::decode(&mut &answer[HEADER_BYTES..], PRODUCE).unwrap();
        assert_eq!(answer.responses[0].partition_responses[0].base_offset, i64::from(number));
    }
    sending.await.unwrap();
    world.end().await;
}

#[tokio::test]
async fn fetched_records_that_nobody_takes_are_bounded_and_given_up() {
    const STALLED: usize = 60;
    /// More than the tail cache holds: what is still there takes no memory of its own.
    const RECORDS: i64 = 60;
    if ran_in_child() {
        return;
    }
    let clock = Clock::stop();
    let world = World::start(|config| {
        config.limits.responses_bytes_max = 32 << 20;
        config.limits.idle_ms = 1000;
        config.engine.cache.bytes = 40 << 20;
    })
    .await;
    let mut client = Raw::connect(world.open).await;
    for _ in 0..RECORDS {
        let answer = client.call(&produce(&[7; 900_000]), PRODUCE).await;
        assert_eq!(answer.responses[0].partition_responses[0].error_code, 0);
    }
    let before = resident_bytes();
    let mut stalled = Vec::new();
    for _ in 0..STALLED {
        let mut raw = Raw::connect(world.open).await;
        raw.send(&frame(&fetch(0, 16 << 20), FETCH)).await;
        stalled.push(raw);
    }
    // A client that reads gets an answer all the same, if a smaller one.
    let found = client.call(&fetch(RECORDS - 1, 16 << 20), FETCH).await;
    assert!(found.responses[0].partitions[0].records.as_ref().is_some_and(|records| records.len() > 900_000));
    let grown = resident_bytes().saturating_sub(before);
    // The rest is for what the allocator keeps.
    assert!(grown < 4 * (32 << 20), "{grown} B for answers that nobody takes");
    for mut raw in stalled {
        clock.run_until(raw.ended()).await;
    }
    clock.run_until(world.end()).await;
}
