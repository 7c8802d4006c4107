//! Reads diskless topics: from the ring in memory, and from the store.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use bytes::{Buf, Bytes};
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::{
    ApiKey, FetchRequest, FetchResponse, RequestHeader, ResponseHeader, TopicName,
};
use kafka_protocol::protocol::{Decodable, Encodable};
use thalweg_remote::modes::StorageMode::Diskless;

use super::{BULK, Bench};
use crate::bench::figures::Report;
use crate::bench::producer::Load;
use crate::broker::Checked;

/// The last version that names topics.
const VERSION: i16 = 12;
/// The default of Kafka's consumers.
const FETCH_BYTES: i32 = 1 << 20;
const FETCH_TIMEOUT: Duration = Duration::from_secs(60);
/// Longer than records wait to be merged into segments.
const MERGED_AFTER: Duration = Duration::from_secs(12);
const SAMPLES: u64 = 20;
/// Where a Kafka batch has its length, and its last offset relative to its first.
const LENGTH_AT: usize = 8;
const LAST_OFFSET_AT: usize = 23;

/// A consumer of one partition, with one request in flight.
struct Consumer(TcpStream, TopicName);

impl Consumer {
    fn connect(address: &str, topic: &'static str) -> anyhow::Result<Consumer> {
        let stream = TcpStream::connect(address)?;
        stream.set_nodelay(true).and(stream.set_read_timeout(Some(FETCH_TIMEOUT)))?;
        Ok(Consumer(stream, TopicName(topic.into())))
    }

    /// Returns the bytes of the batches, and the offset after them.
    fn fetch(&mut self, offset: u64) -> anyhow::Result<(usize, u64)> {
        let partition = FetchPartition::default().with_fetch_offset(offset.try_into()?);
        let partitions = vec![partition.with_partition_max_bytes(FETCH_BYTES)];
        let topics = vec![FetchTopic::default().with_topic(self.1.clone()).with_partitions(partitions)];
        let mut frame = vec![0; 4];
        let header = RequestHeader::default().with_request_api_key(ApiKey::Fetch as i16);
        header.with_request_api_version(VERSION).encode(&mut frame, 2)?;
        FetchRequest::default().with_topics(topics).encode(&mut frame, VERSION)?;
        let mut length = u32::try_from(frame.len() - 4)?.to_be_bytes();
        frame[..4].copy_from_slice(&length);
        self.0.write_all(&frame)?;
        self.0.read_exact(&mut length)?;
        let mut frame = vec![0; u32::from_be_bytes(length) as usize];
        self.0.read_exact(&mut frame)?;
        let mut frame = Bytes::from(frame);
        ResponseHeader::decode(&mut frame, 1)?;
        let topic = FetchResponse::decode(&mut frame, VERSION)?.responses.pop();
        let partition = topic.and_then(|mut it| it.partitions.pop()).context("the response is empty")?;
        Checked(partition.error_code, None).or_say(|| format!("fetching offset {offset}"))?;
        let mut batches = partition.records.unwrap_or_default();
        let (bytes, mut next) = (batches.len(), offset);
        while !batches.is_empty() {
            let batch = batches.split_to(LENGTH_AT + 4 + (&batches[LENGTH_AT..]).get_u32() as usize);
            next = (&batch[..]).get_u64() + u64::from((&batch[LAST_OFFSET_AT..]).get_u32()) + 1;
        }
        ensure!(next > offset, "a fetch at offset {offset} has returned nothing");
        Ok((bytes, next))
    }

    /// The latencies of fetches that are spread over the offsets, last first so that none is read ahead.
    fn sample(&mut self, end: u64) -> anyhow::Result<Vec<Duration>> {
        let timed = |sample| {
            let start = Instant::now();
            self.fetch(end * sample / SAMPLES).map(|_| start.elapsed())
        };
        (0..SAMPLES).rev().map(timed).collect()
    }
}

/// It comes first, so that the store's diskless segments are those that the scan reads.
pub(super) async fn measure(bench: &Bench, report: &mut Report) -> anyhow::Result<()> {
    bench.create("cold", Diskless, 1, &[("remote.storage.read.cache.size", 0)]).await?;
    let end = bench.produce("cold", Load { time: bench.scale.time / 3, ..BULK }).await?.records;
    tokio::time::sleep(MERGED_AFTER.min(2 * bench.scale.time)).await;
    let mut consumer = Consumer::connect(&bench.broker.address, "cold")?;
    let (start, mut next, mut bytes) = (Instant::now(), 0, 0);
    while next < end {
        let fetched = consumer.fetch(next)?;
        (bytes, next) = (bytes + fetched.0, fetched.1);
    }
    let scan = bytes as f64 / 1e6 / start.elapsed().as_secs_f64();
    report.add("diskless, cold scan", scan, "MB/s")?;
    let (store, mut bytes) = (&bench.store.store, 0);
    let (objects, start) = (store.list("diskless/segment/", "", usize::MAX).await?, Instant::now());
    for object in objects {
        bytes += store.get(&object.name).await?.len();
    }
    report.add(
        "  against plain GETs of its objects",
        scan / (bytes as f64 / 1e6 / start.elapsed().as_secs_f64()),
        "x",
    )?;
    // The cache for remote reads has only the end of the scan.
    report.add_times("diskless, cold fetch of 1 MiB", consumer.sample(end / 2)?)?;
    bench.delete("cold").await?;

    bench.create("cached", Diskless, 1, &[]).await?;
    let end = bench.produce("cached", Load { time: Duration::from_millis(100), ..BULK }).await?.records;
    report.add_times(
        "diskless, cached fetch of 1 MiB",
        Consumer::connect(&bench.broker.address, "cached")?.sample(end)?,
    )?;
    bench.delete("cached").await
}
