//! The ways to call Thalweg, and the device as their baseline.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use thalweg::{Batch, Config, Engine, OwnedShard, Partition, PartitionConfig, Record};

use super::accepted::Stage;
use super::engines::fill;
use super::load::Load;
use super::{About, Result, Subject, subject, tailing, tasks};
use crate::append::{KEPT_BYTES, kept};
use crate::bench::{Bench, await_regrouping};
use crate::floor::{Floor, FloorKind};
use crate::load::{Loaded, Waiting, pipeline_for};

#[derive(Clone, Copy)]
pub(super) enum Style {
    /// Threads call `append_blocking`.
    Blocking,
    /// The same while another thread reads each record.
    BlockingTailed,
    /// Tasks on a tokio runtime await `append`.
    Tokio,
    TokioTailed,
    /// Threads call `append().wait()`.
    Ticket,
    /// Threads call `append().spin()`.
    Spin,
    /// The caller's thread drives the shard.
    Turn,
    /// One thread keeps a ticket in flight for each of the load's callers.
    Tickets,
    /// The same, as a load of its own.
    Pipelined,
    /// Each record goes to another of 1,000 partitions.
    Spread,
    /// The same with 100.
    SpreadOver100,
    /// One stage of appends with `Ack::Accepted`.
    Accepted(Stage),
    /// One write at a time, which has the records of all callers.
    Device(FloorKind),
}

impl Style {
    /// Most styles append to `log`. The others make their files in the directory `scratch`.
    pub(super) fn open<'a>(
        self,
        bench: &Bench<'_>,
        log: &'a Partition,
        scratch: &str,
    ) -> Result<Box<dyn Subject + 'a>> {
        let blocking = |load: &Load| load.on_threads(|_, records| append_blocking(log, records));
        let own = About::own;
        Ok(match self {
            Style::Blocking => subject(About::THALWEG, blocking),
            Style::BlockingTailed => {
                subject(own("thalweg with reader"), move |load| tailed(log, || blocking(load)))
            }
            Style::Tokio => subject(own("thalweg tokio"), |load| tasks::run(log, load)),
            Style::TokioTailed => {
                subject(own("thalweg tokio with reader"), |load| tailed(log, || tasks::run(log, load)))
            }
            Style::Ticket => subject(own("thalweg ticket"), |load| {
                load.on_threads(|_, records| Ok(log.append(batch(records)).wait().map(drop)?))
            }),
            Style::Spin => subject(own("thalweg spin"), |load| {
                load.on_threads(|_, records| Ok(log.append(batch(records)).spin().map(drop)?))
            }),
            Style::Tickets => subject(own("thalweg tickets"), |load| pipelined(log, load)),
            Style::Pipelined => subject(About::THALWEG, |load| pipelined(log, load)),
            Style::Turn => turn(bench.config(&format!("{scratch}/turn")))?,
            Style::Spread => Spread::open(bench, scratch, own("thalweg 1000 partitions"), 1000)?,
            Style::SpreadOver100 => Spread::open(bench, scratch, own("thalweg 100 partitions"), 100)?,
            Style::Accepted(stage) => stage.open(bench, log, scratch)?,
            Style::Device(kind) => device(Floor::open(&bench.dir.join(scratch))?, kind),
        })
    }
}

/// Copies the records once, as any caller does that keeps its buffer.
pub(super) fn batch(records: &[&[u8]]) -> Batch {
    match records {
        [record] => Record::new(record.to_vec()).into(),
        _ => Vec::from_iter(records.iter().map(|record| Record::new(record.to_vec()))).into(),
    }
}

pub(super) fn append_blocking(log: &Partition, records: &[&[u8]]) -> Result<()> {
    Ok(log.append_blocking(batch(records)).map(drop)?)
}

fn tailed(log: &Partition, load: impl FnOnce() -> Result<Loaded>) -> Result<Loaded> {
    Ok(tailing::beside(log, |log, from| Ok(log.read(from)), |_| None, load)?.0)
}

fn pipelined(log: &Partition, load: &Load) -> Result<Loaded> {
    pipeline_for(load.time, load.shape.callers, Waiting::Park, |nth| log.append(batch(&[load.record(nth)])))
}

fn turn(config: Config) -> Result<Box<dyn Subject>> {
    let mut shard = OwnedShard::open(config.with_shards(None))?;
    let creating = shard.log().start_create("log", kept());
    let log = shard.block_on(creating)?;
    Ok(subject(About::own("thalweg turn"), move |load| {
        load.as_caller(0, Instant::now(), |records| {
            Ok(shard.block_on(log.append(batch(records))).map(drop)?)
        })
    }))
}

fn device(mut floor: Floor, kind: FloorKind) -> Box<dyn Subject> {
    let about = match kind {
        FloorKind::Dsync => About { name: "dsync floor", package: None },
        FloorKind::WriteThenSync => About::PLAIN,
    };
    subject(about, move |load| {
        let records = load.shape.callers * load.shape.records;
        let latency = floor.measure(kind, records * load.shape.record_bytes, load.time)?;
        // One write begins where another ends.
        let time = Duration::from_secs_f64(latency.mean() * latency.len() as f64 / 1e9);
        Ok(Loaded { records: latency.len() * records as u64, time, latency })
    })
}

struct Spread {
    about: About,
    /// The records so far, which go to each partition in turn.
    next: AtomicUsize,
    partitions: Vec<Partition>,
    engine: Engine,
}

impl Spread {
    fn open(bench: &Bench<'_>, scratch: &str, about: About, count: usize) -> Result<Box<Spread>> {
        let engine = bench.engine(&format!("{scratch}/spread"), |_| {})?;
        let config = PartitionConfig::default().with_retention_bytes_max(Some(KEPT_BYTES / count as u64));
        let partitions = crate::partitions::create(&engine, count, config)?;
        let spread = Spread { about, next: AtomicUsize::new(0), partitions, engine };
        fill(bench, |records| spread.append(records))?;
        Ok(Box::new(spread))
    }

    fn append(&self, records: &[&[u8]]) -> Result<()> {
        let targets = (self.next.fetch_add(records.len(), Ordering::Relaxed)..)
            .map(|nth| &self.partitions[nth % self.partitions.len()]);
        let tickets = thalweg::internal::burst_blocking(|| {
            self.engine.append_many(targets.zip(records.iter().copied()))
        });
        Ok(tickets.into_iter().try_for_each(|ticket| ticket.wait().map(drop))?)
    }
}

impl Subject for Spread {
    fn about(&self) -> About {
        self.about
    }

    fn run(&mut self, load: &Load) -> Result<Loaded> {
        load.on_threads(|_, records| self.append(records))
    }

    fn rest(&self, after: Duration) -> Result<()> {
        await_regrouping(&self.engine, after)
    }
}
