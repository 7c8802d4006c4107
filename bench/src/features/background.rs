//! The rows of `compression` that measure uploads and sealing. The object store is in memory.

use std::io::Write;
use std::sync::Arc;
use std::thread::sleep;
use std::time::{Duration, Instant};

use thalweg::{Batch, Offset, Partition, PartitionConfig, ReadFrom, Record};
use thalweg_remote::store::{Memory, ObjectStore};
use thalweg_remote::tier::TierConfig;
use tokio::runtime::{Builder, Runtime};

use super::case::{Case, Expected, WAIT_MAX, timed, wait_until};
use super::compression::{Found, rate};
use crate::append::us;
use crate::bench::quiet;
use crate::delayed::Delayed;
use crate::kafka::{Consumer, Served, batch_of, send_all};
use crate::result::Unit;
use crate::tier::{Bed, QUIET_AFTER, append_beside, forget};
use crate::{Result, clock, partitions};

const FOLDER: &str = "scratch/log";
const TOPIC: &str = "events";
/// The slow store: S3's time to the first byte, over a link of 1 Gbit/s.
const GET_MS: u64 = 30;
const LINK_BYTES_PER_S: u64 = 125_000_000;
/// Nearer to a disk's limit on operations, that limit alone would decide the p99.
const APPENDS_PER_S: u32 = 2000;
/// An append of up to this size is not compressed on its way to the WAL.
const SMALL_APPEND_BYTES: usize = 3000;

fn store() -> Result<(Runtime, Arc<Delayed>)> {
    Ok((
        Builder::new_current_thread().enable_all().build()?,
        Arc::new(Delayed::new(Arc::new(Memory::default()))),
    ))
}

fn tier_config(case: &Case<'_>) -> TierConfig {
    TierConfig { compress: case.layout.is_compressed, ..TierConfig::default() }
}

/// The numbers of each batch's records.
fn batches(case: &Case<'_>) -> impl Iterator<Item = std::ops::Range<u64>> {
    let (count, end) = (case.fitting(case.layout.batch), case.records);
    (0..end).step_by(count as usize).map(move |first| first..end.min(first + count))
}

/// A log whose records wait for their upload. Each append is a batch of its own.
fn backlog(case: &Case<'_>, runtime: &Runtime, store: Arc<Delayed>) -> Result<(Bed, Partition)> {
    let bed = Bed::open(case.bench, runtime, FOLDER, store, tier_config(case))?;
    let log = bed.engine.create(TOPIC, PartitionConfig::default().with_tiered(true))?;
    for batch in batches(case) {
        log.append_blocking(Vec::from_iter(batch.map(|nth| Record::new(case.shared_value(nth)))))?;
    }
    quiet(&bed.engine)?;
    Ok((bed, log))
}

/// Compares all objects with the values, and with one zstd file of the same batches.
fn sizes(case: &Case<'_>, runtime: &Runtime, store: &Delayed, log: &Partition) -> Result<Found> {
    let stored =
        runtime.block_on(store.list("", "", usize::MAX))?.iter().map(|it| it.bytes as f64).sum::<f64>();
    let mut file = zstd::Encoder::new(Vec::new(), 1)?;
    for batch in log.read(ReadFrom::Earliest).to_end() {
        file.write_all(batch?.bytes())?;
    }
    let zstd = ("stored / zstd", Unit::Ratio, stored / file.finish()?.len() as f64);
    Ok(vec![("stored / values", Unit::Ratio, stored / case.bytes()), zstd])
}

/// Removes the local copy, slows the store down and times `read_all`.
fn scan(
    case: &Case<'_>,
    store: &Delayed,
    log: &Partition,
    read_all: impl FnOnce() -> Result<()>,
) -> Result<Found> {
    forget(log)?;
    sleep(case.bench.if_quick(Duration::ZERO, QUIET_AFTER));
    store.set_get_delay(GET_MS);
    store.set_link(LINK_BYTES_PER_S);
    Ok(rate(case, timed(read_all)?.1 / case.records as f64))
}

pub(super) fn upload(case: &Case<'_>, is_scanned: bool) -> Result<Found> {
    let (runtime, store) = store()?;
    let (bed, log) = backlog(case, &runtime, store.clone())?;
    let uploaded = ("upload", Unit::BytesPerS, case.bytes() * 1e9 / timed(|| bed.upload())?.1);
    let read_all = || {
        let mut expected = Expected::new(0..case.records, case.value_bytes);
        for record in log.read(ReadFrom::Earliest).to_end().records() {
            let (offset, record) = record?;
            expected.see(offset.0, record.value.as_deref())?;
        }
        expected.finish()
    };
    let found = match is_scanned {
        true => scan(case, &store, &log, read_all)?,
        false => [sizes(case, &runtime, &store, &log)?, vec![uploaded]].concat(),
    };
    bed.close(case.bench).map(|()| found)
}

pub(super) fn upload_by_broker(case: &Case<'_>, is_scanned: bool) -> Result<Found> {
    let (runtime, store) = store()?;
    let tier = TierConfig { upload_age_max_ms: case.bench.if_quick(50, 1000), ..tier_config(case) };
    let served = Served::start_tiered(case.bench, FOLDER, tier, store.clone())?;
    let topic = served.topic_with(TOPIC, 1, ("remote.storage.enable", "true"))?;
    let log = topic.partition(0).ok_or("the topic has no partitions")?.log().clone();
    let batches = batches(case).map(|batch| batch_of(batch.map(|nth| case.shared_value(nth)).collect()));
    send_all(served.address, TOPIC, batches)?;
    wait_until("the upload", || Ok(log.info().wait()?.store_end == Some(Offset(case.records))))?;
    let read_all = || {
        let (mut consumer, mut records) = (Consumer::connect(served.address, TOPIC, 0)?, 0);
        let begin = Instant::now();
        while records < case.records {
            if begin.elapsed() > WAIT_MAX {
                return Err(format!("the consumer got only {records} records in {WAIT_MAX:?}").into());
            }
            records += u64::from(consumer.poll()?);
        }
        Ok(())
    };
    let found = match is_scanned {
        true => scan(case, &store, &log, read_all)?,
        false => sizes(case, &runtime, &store, &log)?,
    };
    drop(topic);
    served.close().map(|()| found)
}

/// Appends to a local partition, while another partition's backlog is uploaded.
pub(super) fn p99_beside_upload(case: &Case<'_>) -> Result<Found> {
    let (runtime, store) = store()?;
    let (bed, _) = backlog(case, &runtime, store)?;
    let hot = bed.engine.create("hot", PartitionConfig::default().with_tiered(false))?;
    case.bench.settle(&bed.engine)?;
    let (loaded, ns) = append_beside(&hot, APPENDS_PER_S, || Ok(timed(|| bed.upload())?.1))?;
    bed.close(case.bench)?;
    Ok(vec![
        ("p99", Unit::Us, us(&loaded.latency, 0.99)),
        ("upload", Unit::BytesPerS, case.bytes() * 1e9 / ns),
    ])
}

/// Small appends to 100 partitions in turn, which sealing copies four times in a trial.
pub(super) fn p99_beside_sealing(case: &Case<'_>) -> Result<Found> {
    let engine = case.bench.engine(FOLDER, |config| {
        let age_ms = (case.bench.time().as_millis() as u64).div_ceil(4);
        (config.segment.seal_age_max_ms, config.segment.check_interval_ms) = (age_ms, age_ms.div_ceil(10));
        config.segment.promote_partitions_max = 0;
    })?;
    let all = partitions::create(&engine, 100, case.partition_config())?;
    let record = |nth: u64| Record::new(case.shared_value(nth % case.records));
    let count = (SMALL_APPEND_BYTES / case.value_bytes).max(1) as u64;
    let batch = |nth: u64| Batch::Many((nth * count..(nth + 1) * count).map(record).collect());
    let total = (f64::from(APPENDS_PER_S) * case.bench.effort.seconds) as u64;
    let loaded = clock::open_while(&all, APPENDS_PER_S.into(), batch, |sent, _| sent < total)?;
    let stored = all.iter().map(|it| Ok(it.info().wait()?.bytes as f64)).sum::<Result<f64>>()?;
    engine.close()?;
    let stored =
        ("stored / values", Unit::Ratio, stored / ((total * count) as f64 * case.value_bytes as f64));
    Ok(vec![("p99", Unit::Us, us(&loaded.latency, 0.99)), stored])
}
