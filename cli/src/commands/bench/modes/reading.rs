//! Reads diskless topics: from the ring in memory, and from the store.

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use bytes::Buf;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::{FetchRequest, TopicName};
use thalweg_remote::modes::StorageMode::Diskless;
use thalweg_remote::store::ObjectStore;
use tokio::task::JoinSet;

use super::{BULK, Bench};
use crate::broker::Checked;
use crate::commands::bench::fetcher::{FETCH_BYTES, Fetcher};
use crate::commands::bench::figures::Report;
use crate::commands::bench::load::Load;

/// Longer than records wait to be merged into segments.
pub(super) const MERGED_AFTER: Duration = Duration::from_secs(12);
const SAMPLES: u64 = 20;
/// What is added to each GET: S3's time to the first byte.
const GET_MS: u64 = 30;
const PARALLEL_GETS: usize = 16;
/// Where a Kafka batch has its length, and its last offset relative to its first.
const LENGTH_AT: usize = 8;
const LAST_OFFSET_AT: usize = 23;

/// A consumer with one request in flight.
struct Consumer(Fetcher, TopicName);

impl Consumer {
    fn connect(address: &str, topic: &'static str) -> anyhow::Result<Consumer> {
        Ok(Consumer(Fetcher::connect(address)?, TopicName(topic.into())))
    }

    /// Fetches from the first partitions, at these offsets, and advances those. Returns the bytes.
    fn fetch(&mut self, offsets: &mut [u64]) -> anyhow::Result<usize> {
        let partition = |(index, offset): (i32, &u64)| {
            FetchPartition::default().with_partition(index).with_fetch_offset(offset.cast_signed())
        };
        let partitions =
            (0..).zip(&*offsets).map(|it| partition(it).with_partition_max_bytes(FETCH_BYTES)).collect();
        let topics = vec![FetchTopic::default().with_topic(self.1.clone()).with_partitions(partitions)];
        self.0.send(&FetchRequest::default().with_topics(topics))?;
        let topic = self.0.receive()?.responses.pop();
        let mut bytes = 0;
        for (next, partition) in offsets.iter_mut().zip(topic.context("the response is empty")?.partitions) {
            Checked(partition.error_code, None).or_say(|| format!("fetching offset {next}"))?;
            let mut batches = partition.records.unwrap_or_default();
            bytes += batches.len();
            while !batches.is_empty() {
                let batch = batches.split_to(LENGTH_AT + 4 + (&batches[LENGTH_AT..]).get_u32() as usize);
                *next = (&batch[..]).get_u64() + u64::from((&batch[LAST_OFFSET_AT..]).get_u32()) + 1;
            }
        }
        ensure!(bytes > 0, "a fetch at offset {} has returned nothing", offsets[0]);
        Ok(bytes)
    }

    /// Reads so many records from the start of all partitions. Returns their MB, and the MB per second.
    fn scan(&mut self, partitions: usize, records: u64) -> anyhow::Result<(f64, f64)> {
        let (start, mut next, mut bytes) = (Instant::now(), vec![0; partitions], 0);
        while next.iter().sum::<u64>() < records {
            bytes += self.fetch(&mut next)?;
        }
        Ok((bytes as f64 / 1e6, bytes as f64 / 1e6 / start.elapsed().as_secs_f64()))
    }

    /// The latencies of fetches that are spread over the offsets, last first so that none is read ahead.
    fn sample(&mut self, end: u64) -> anyhow::Result<Vec<Duration>> {
        let timed = |sample| {
            let start = Instant::now();
            self.fetch(&mut [end * sample / SAMPLES]).map(|_| start.elapsed())
        };
        (0..SAMPLES).rev().map(timed).collect()
    }
}

/// The MB per second of GETs of the diskless segments, [`PARALLEL_GETS`] of 1 MiB at a time.
async fn parallel_gets(bench: &Bench) -> anyhow::Result<f64> {
    let (mut ranges, mut gets) = (Vec::new(), JoinSet::new());
    for object in bench.store.list("diskless/segment/", "", usize::MAX).await? {
        let range = |from: u64| (object.name.clone(), from..object.bytes.min(from + FETCH_BYTES as u64));
        ranges.extend((0..object.bytes).step_by(FETCH_BYTES as usize).map(range));
    }
    let (start, mut bytes) = (Instant::now(), 0);
    loop {
        while gets.len() < PARALLEL_GETS
            && let Some((name, range)) = ranges.pop()
        {
            let store = bench.store.clone();
            gets.spawn(async move { store.get_range(&name, range).await.map(|bytes| bytes.len()) });
        }
        let Some(got) = gets.join_next().await else {
            return Ok(bytes as f64 / 1e6 / start.elapsed().as_secs_f64());
        };
        bytes += got??;
    }
}

/// Fills a topic, and waits until its records are in the store only. Returns their number.
async fn fill_cold(bench: &Bench, topic: &str, partitions: usize, load: Load) -> anyhow::Result<u64> {
    bench.store.set_get_delay(0);
    let settings = [("remote.storage.read.cache.size", 0), ("remote.storage.batch.timeout.ms", 5)];
    bench.create(topic, Diskless, partitions, &settings).await?;
    let records = bench.produce(topic, Load { time: bench.scale.time / 3, ..load }).await?.records;
    tokio::time::sleep(bench.scale.settle).await;
    bench.store.set_get_delay(GET_MS);
    Ok(records)
}

/// It comes first, so that the store's diskless segments are those that the scan reads.
pub(super) async fn measure(bench: &Bench, report: &mut Report) -> anyhow::Result<()> {
    let end = fill_cold(bench, "cold", 1, BULK).await?;
    let mut consumer = Consumer::connect(&bench.broker.address, "cold")?;
    let (_, scan) = consumer.scan(1, end)?;
    report.add("diskless, cold scan", scan, "MB/s")?;
    report.add("  against parallel GETs of its objects", scan / parallel_gets(bench).await?, "x")?;
    // The cache for remote reads has only the end of the scan.
    report.add_times("diskless, cold fetch of 1 MiB", consumer.sample(end / 2)?)?;
    bench.delete("cold").await?;

    for partitions in [bench.scale.many / 5, bench.scale.many * 2] {
        let records =
            fill_cold(bench, "wide", partitions, Load { concurrency: 64 * 8, connections: 64, ..BULK })
                .await?;
        let before = bench.store.gets();
        let (megabytes, scan) =
            Consumer::connect(&bench.broker.address, "wide")?.scan(partitions, records)?;
        report.add(&format!("diskless, replay of {partitions} partitions"), scan, "MB/s")?;
        report.add("  GETs", (bench.store.gets() - before) as f64 / megabytes, "per MB")?;
        bench.delete("wide").await?;
    }
    bench.store.set_get_delay(0);

    bench.create("cached", Diskless, 1, &[]).await?;
    let end = bench.produce("cached", Load { time: Duration::from_millis(100), ..BULK }).await?.records;
    report.add_times(
        "diskless, cached fetch of 1 MiB",
        Consumer::connect(&bench.broker.address, "cached")?.sample(end)?,
    )?;
    bench.delete("cached").await
}
