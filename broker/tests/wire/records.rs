//! Records on their way through a running broker.

use std::time::{Duration, Instant};

use bytes::Bytes;
use kafka_protocol::messages::{FetchRequest, ProduceRequest};
use tokio::time::timeout;

use crate::client::{FETCH, PRODUCE, Raw, batch, fetch, frame, produce};
use crate::wire::world::{World, topic_name};

/// Sends this batch to a partition of the topic.
pub(crate) fn sending(batch: Bytes, partition: i32) -> ProduceRequest {
    let mut request = produce(b"");
    let part = &mut request.topic_data[0].partition_data[0];
    (part.index, part.records) = (partition, Some(batch));
    request
}

/// Error code and base offset of a batch that was sent.
pub(crate) async fn append(client: &mut Raw, request: &ProduceRequest, version: i16) -> (i16, i64) {
    let answer = client.call(request, version).await;
    let part = &answer.responses[0].partition_responses[0];
    (part.error_code, part.base_offset)
}

/// What a fetch brings of partition 0.
pub(crate) async fn found(client: &mut Raw, request: &FetchRequest) -> Bytes {
    let answer = client.call(request, FETCH).await;
    let part = &answer.responses[0].partitions[0];
    assert_eq!(part.error_code, 0);
    part.records.clone().expect("no records are an empty list, not null")
}

/// Pitfall: a batch is returned unchanged except for offset and epoch, and a response concatenates batches.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_batch_comes_back_as_it_was_sent_but_for_offset_and_epoch() {
    let world = World::start().await;
    let mut client = world.client().await;
    let mut sent = Vec::new();
    let mut end = 0;
    for count in [3, 1, 2] {
        let mut batch = batch(&vec![&b"value"[..]; count]).to_vec();
        // Whatever the producer says of both.
        batch[..8].copy_from_slice(&99_i64.to_be_bytes());
        batch[12..16].copy_from_slice(&9_i32.to_be_bytes());
        let placed = append(&mut client, &sending(batch.clone().into(), 0), PRODUCE).await;
        assert_eq!(placed, (0, end));
        sent.push((end, batch));
        end += count as i64;
    }
    let mut records = found(&mut client, &fetch(0, 1 << 20)).await;
    for (offset, batch) in sent {
        let found = records.split_to(batch.len());
        assert_eq!((&found[..8], &found[12..16]), (&offset.to_be_bytes()[..], &[0; 4][..]));
        assert_eq!((&found[8..12], &found[16..]), (&batch[8..12], &batch[16..]));
        assert_eq!(found[17..21], crc32c::crc32c(&found[21..]).to_be_bytes());
    }
    assert!(records.is_empty());
    world.end().await;
}

/// Pitfall: a consumer stalls if its next batch exceeds its fetch limit, or if it gets a partial batch.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fetch_brings_whole_batches_and_one_at_least() {
    let world = World::start().await;
    let mut client = world.client().await;
    let first = batch(&[b"a", b"b", b"c"]);
    append(&mut client, &sending(first.clone(), 0), PRODUCE).await;
    append(&mut client, &produce(b"d"), PRODUCE).await;
    for bytes_max in [0, 1, first.len() as i32, first.len() as i32 + 10] {
        // Offset 1 lies in the middle of the first.
        let found = found(&mut client, &fetch(1, bytes_max)).await;
        assert_eq!(found.len(), first.len(), "at most {bytes_max} B");
        assert_eq!(found[16..], first[16..]);
    }
    assert!(found(&mut client, &fetch(4, 1 << 20)).await.is_empty());
    world.end().await;
}

/// Pitfall: an immediate empty Fetch response causes busy loops; a late one adds latency.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fetch_waits_until_there_is_enough_or_its_time_is_up() {
    let world = World::start().await;
    let (mut client, mut waiting) = (world.client().await, world.client().await);
    let asked = Instant::now();
    assert!(found(&mut client, &fetch(0, 1 << 20).with_max_wait_ms(300)).await.is_empty());
    assert!(asked.elapsed() >= Duration::from_millis(300), "an answer with nothing in it, at once");

    // Enough is one batch in each of both partitions.
    let batch = batch(&[b"value"]);
    let mut request = fetch(0, 1 << 20).with_max_wait_ms(i32::MAX).with_min_bytes(2 * batch.len() as i32);
    let second = request.topics[0].partitions[0].clone().with_partition(1);
    request.topics[0].partitions.push(second);
    waiting.send(&frame(&request, FETCH)).await;
    append(&mut client, &sending(batch.clone(), 1), PRODUCE).await;
    assert!(timeout(Duration::from_millis(200), waiting.answer()).await.is_err(), "half of it is not enough");
    append(&mut client, &sending(batch.clone(), 0), PRODUCE).await;
    let answer = waiting.answer_to::<FetchRequest>(FETCH).await;
    let lengths = answer.responses[0].partitions.iter().map(|part| part.records.as_ref().unwrap().len());
    assert_eq!(lengths.collect::<Vec<_>>(), [batch.len(), batch.len()]);
    world.end().await;
}

/// Pitfall: kafkajs and Streams use `read_committed`, which without transactions covers every record.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_reads_only_what_is_committed_gets_all_there_is() {
    let world = World::start().await;
    let mut client = world.client().await;
    append(&mut client, &produce(b"value"), PRODUCE).await;
    let answer = client.call(&fetch(0, 1 << 20).with_isolation_level(1), FETCH).await;
    let part = &answer.responses[0].partitions[0];
    assert_eq!((part.last_stable_offset, part.high_watermark), (1, 1));
    assert!(part.records.as_ref().is_some_and(|records| !records.is_empty()));
    world.end().await;
}

/// Pitfall: `acks=0` gets no response; a client would match one to its next request.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_wants_no_answer_gets_none_and_learns_of_an_error_by_the_end_of_the_connection() {
    let world = World::start().await;
    let mut client = world.client().await;
    client.send(&frame(&produce(b"quiet").with_acks(0), PRODUCE)).await;
    assert_eq!(append(&mut client, &produce(b"loud"), PRODUCE).await, (0, 1));
    let mut lost = produce(b"lost").with_acks(0);
    lost.topic_data[0].name = topic_name("nowhere");
    client.send(&frame(&lost, PRODUCE)).await;
    assert_eq!(client.ended().await, 0);
    world.end().await;
}

/// Pitfall: a failed append must not look like success.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_append_that_was_refused_never_looks_like_success() {
    let world = World::start().await;
    let mut client = world.client().await;
    let changed = |at: usize, byte: u8| {
        let mut batch = batch(&[b"value"]).to_vec();
        batch[at] = byte;
        // Right again, unless it is the checksum that is wrong.
        if at > 21 {
            let crc = crc32c::crc32c(&batch[21..]);
            batch[17..21].copy_from_slice(&crc.to_be_bytes());
        }
        sending(batch.into(), 0)
    };
    let mut nowhere = produce(b"value");
    nowhere.topic_data[0].name = topic_name("nowhere");
    const ZSTD: u8 = 4;
    const TRANSACTIONAL: u8 = 16;
    let refused = [
        (PRODUCE, nowhere, 3, "no such topic"),
        (PRODUCE, sending(batch(&[b"value"]), 2), 3, "no such partition"),
        (PRODUCE, changed(17, 0), 2, "another checksum"),
        (PRODUCE, produce(&[7; 1_100_000]), 10, "too large"),
        (PRODUCE, produce(b"value").with_acks(2), 21, "acks=2"),
        (PRODUCE, changed(22, TRANSACTIONAL), 53, "a transaction without a transactional id"),
        (PRODUCE, changed(22, 7), 76, "a codec that nobody knows"),
        (6, changed(22, ZSTD), 76, "zstd in a version that is older (KIP-110)"),
    ];
    for (version, request, code, what) in refused {
        assert_eq!(append(&mut client, &request, version).await, (code, -1), "{what}");
    }
    assert_eq!(append(&mut client, &produce(b"value"), PRODUCE).await, (0, 0));
    world.end().await;
}
