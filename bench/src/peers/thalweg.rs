//! Thalweg itself, in its own styles. All of them are one commit: a group in one O_DIRECT write into a
//! WAL file whose blocks were written before, made durable as `commit.strategy` says or the device wants.

use std::cell::Cell;
use std::collections::VecDeque;
use std::time::{Duration, Instant};

use thalweg::{Config, Engine, OwnedShard, Partition, PartitionConfig, Record};

use super::load::{Load, WRITERS, Workload};
use super::{About, Driven, Peer, Result, Subject};
use crate::bench::{Bench, await_regrouping};
use crate::load::{Loaded, histogram, note};

const PACKAGE: Option<&str> = Some("thalweg");

/// The row that ratios are taken to: callers of `append_blocking`.
pub(super) const WAIT: About = About { name: "thalweg", package: PACKAGE };
/// As thalweg; the caller polls.
const SPIN: About = About { name: "thalweg spin", package: PACKAGE };
/// As thalweg; the caller's thread runs the shard: no hand-over.
const TURN: About = About { name: "thalweg turn", package: PACKAGE };
/// As thalweg; one thread keeps 64 tickets in flight, its natural style.
const TICKETS: About = About { name: "thalweg tickets", package: PACKAGE };
/// As thalweg; each record of a batch goes to another of [`SPREAD_PARTITIONS`] partitions.
const SPREAD: About = About { name: "thalweg 1000 partitions", package: PACKAGE };
const SPREAD_PARTITIONS: usize = 1000;

/// Opens the styles that block, each with its own engine below the directory `parent`.
pub(super) fn open_waiting(bench: &Bench<'_>, parent: &str) -> Result<Vec<Box<dyn Subject>>> {
    let wait = Wait::open(bench, &format!("{parent}/one"), PartitionConfig::default())?;
    Ok(vec![Box::new(Driven(wait)), Box::new(Spread::open(bench, &format!("{parent}/spread"), None)?)])
}

/// Opens all styles. Those of the engine share one, and one partition.
pub(super) fn open(bench: &Bench<'_>) -> Result<Vec<Box<dyn Subject>>> {
    let wait = Wait::open(bench, "thalweg", PartitionConfig::default())?;
    let (spin, tickets) = (Spin(wait.partition.clone()), Tickets(wait.partition.clone()));
    Ok(vec![Box::new(Driven(wait)), Box::new(spin), Box::new(tickets), Box::new(Turn::open(bench)?)])
}

/// Any thread appends, and sleeps until the answer is there.
pub(super) struct Wait {
    pub(super) partition: Partition,
    _engine: Engine,
}

impl Wait {
    pub(super) fn open(bench: &Bench<'_>, name: &str, config: PartitionConfig) -> Result<Wait> {
        let engine = bench.engine(name, |_| {})?;
        Ok(Wait { partition: engine.create("log", config)?, _engine: engine })
    }
}

impl Peer for Wait {
    fn about(&self) -> About {
        WAIT
    }

    fn append(&self, _: usize, record: &[u8]) -> Result<()> {
        self.partition.append_blocking(record)?;
        Ok(())
    }

    fn append_batch(&self, _: usize, records: &[&[u8]]) -> Result<()> {
        let records: Vec<Record> = records.iter().map(|record| owned(record)).collect();
        self.partition.append_blocking(records)?;
        Ok(())
    }
}

pub(super) struct Spread {
    partitions: Vec<Partition>,
    engine: Engine,
}

impl Spread {
    /// `kept_bytes` is the retention of all partitions together.
    pub(super) fn open(bench: &Bench<'_>, name: &str, kept_bytes: Option<u64>) -> Result<Spread> {
        let (engine, mut config) = (bench.engine(name, |_| {})?, PartitionConfig::default());
        config.retention.bytes_max = kept_bytes.map(|bytes| bytes / SPREAD_PARTITIONS as u64);
        Ok(Spread { partitions: crate::partitions::create(&engine, SPREAD_PARTITIONS, config)?, engine })
    }
}

impl Subject for Spread {
    fn about(&self) -> About {
        SPREAD
    }

    fn takes(&self, workload: Workload) -> bool {
        workload == Workload::Batch
    }

    fn run(&mut self, _: Workload, load: &Load) -> Result<Loaded> {
        let mut partitions = self.partitions.iter().cycle();
        load.in_batches(|records| {
            let batches = records.iter().zip(&mut partitions).map(|(record, to)| (to, *record));
            Ok(self.engine.append_many_blocking(batches).into_iter().try_for_each(|it| it.map(drop))?)
        })
    }

    fn rest(&self, after: Duration) -> Result<()> {
        await_regrouping(&self.engine, after)
    }
}

struct Spin(Partition);

impl Subject for Spin {
    fn about(&self) -> About {
        SPIN
    }

    fn takes(&self, workload: Workload) -> bool {
        workload == Workload::One
    }

    fn run(&mut self, _: Workload, load: &Load) -> Result<Loaded> {
        load.one_by_one(|record| {
            self.0.append(owned(record)).spin()?;
            Ok(())
        })
    }
}

struct Turn {
    shard: OwnedShard,
    partition: Partition,
}

impl Turn {
    fn open(bench: &Bench<'_>) -> Result<Turn> {
        let mut shard = OwnedShard::open(Config { shards: None, ..bench.config("thalweg-turn") })?;
        let creating = shard.log().start_create("log", PartitionConfig::default());
        let partition = shard.block_on(creating)?;
        Ok(Turn { shard, partition })
    }
}

impl Subject for Turn {
    fn about(&self) -> About {
        TURN
    }

    fn takes(&self, workload: Workload) -> bool {
        workload != Workload::Many
    }

    fn run(&mut self, workload: Workload, load: &Load) -> Result<Loaded> {
        let Turn { shard, partition } = self;
        let mut drive = |ticket: thalweg::Ticket<thalweg::AppendResult>| {
            while !ticket.is_ready() {
                if !shard.turn() {
                    shard.park();
                }
            }
            ticket.wait()?;
            Ok(())
        };
        if workload == Workload::One {
            return load.one_by_one(|record| drive(partition.append(owned(record))));
        }
        load.in_batches(|records| {
            let records: Vec<Record> = records.iter().map(|record| owned(record)).collect();
            drive(partition.append(records))
        })
    }
}

struct Tickets(Partition);

impl Subject for Tickets {
    fn about(&self) -> About {
        TICKETS
    }

    fn takes(&self, workload: Workload) -> bool {
        workload == Workload::Many
    }

    /// A window of [`WRITERS`] tickets: the oldest is waited for, and a new append takes its place.
    fn run(&mut self, _: Workload, load: &Load) -> Result<Loaded> {
        let mut loaded = Loaded { records: 0, time: Duration::ZERO, latency: histogram() };
        let sent = Cell::new(0);
        let append = || {
            sent.set(sent.get() + 1);
            (Instant::now(), self.0.append(owned(load.record(sent.get()))))
        };
        let (start, deadline) = (Instant::now(), load.deadline());
        let mut in_flight: VecDeque<_> = (0..WRITERS).map(|_| append()).collect();
        while let Some((called, ticket)) = in_flight.pop_front() {
            ticket.wait()?;
            let answered = Instant::now();
            note(&mut loaded.latency, answered - called);
            if answered < deadline {
                in_flight.push_back(append());
            }
        }
        loaded.records = loaded.latency.len();
        loaded.time = start.elapsed();
        Ok(loaded)
    }
}

/// The record as the engine takes it: one copy, as of any caller that keeps its buffer.
fn owned(record: &[u8]) -> Record {
    Record::new(record.to_vec())
}
