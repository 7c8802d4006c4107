//! Runs the engine's flush model on an `ObjectLog`: the same callers, judged by the same contract. The log
//! has real threads, so a seed repeats the calls, but not which of them find the buffer full.

#[expect(dead_code, reason = "no shard stops here")]
#[path = "../../../tests/engine/model/history.rs"]
mod history;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use history::{Append, Fate, History, Outcome, Refusal, Since};
use thalweg::{Batch, Offset, ReadFrom, Record};
use thalweg_io::sim::SimRandom;
use thalweg_remote::modes::{
    ObjectLog, ObjectLogConfig, ObjectPartition, PartitionOptions, Pending, StorageMode, WalError,
};
use thalweg_remote::store::Memory;

const PARTITIONS: [(&str, StorageMode); 3] =
    [("a", StorageMode::Diskless), ("b", StorageMode::Hybrid), ("c", StorageMode::Local)];
const STEPS: u32 = 200;
const BATCH_BYTES_MAX: u32 = 64 << 10;

fn look_up(log: &ObjectLog) -> Vec<ObjectPartition> {
    let open = |(name, mode)| {
        let mut options = PartitionOptions::new(mode);
        options.buffering.batching.timeout = Duration::from_millis(1);
        log.partition(name, options).wait().unwrap()
    };
    PARTITIONS.map(open).into()
}

#[test]
fn a_flush_that_races_with_the_close_confirms_only_stored_records() {
    let store = Arc::new(Memory::default());
    let open = || ObjectLog::open(store.clone(), ObjectLogConfig::default()).unwrap();
    let log = open();
    let partition =
        |log: &ObjectLog| log.partition("a", PartitionOptions::new(StorageMode::Diskless)).wait().unwrap();
    let a = &partition(&log);
    let confirmed = std::thread::scope(|scope| {
        let appends = std::iter::repeat_with(|| drop(a.append("racing")));
        let worker = scope.spawn(move || appends.take_while(|()| a.flush().wait().is_ok()).count() as u64);
        a.read(ReadFrom::Earliest).next().unwrap().unwrap();
        log.close().unwrap();
        worker.join().unwrap()
    });
    assert!(partition(&open()).offsets().wait().unwrap().end >= Offset(confirmed));
}

struct World {
    random: SimRandom,
    partitions: Vec<ObjectPartition>,
    /// By the index of their append in the history.
    held: BTreeMap<usize, Pending<Range<Offset>>>,
    history: History,
}

impl World {
    /// Makes an append with a value of `bytes`, or an empty one. Holds its result, and returns its index.
    fn append(&mut self, partition: usize, bytes: Option<usize>) -> usize {
        let (index, made) = (self.history.appends.len(), self.history.tick());
        let records = Vec::from_iter(bytes.map(|bytes| Record::new(index.to_string() + &" ".repeat(bytes))));
        let (to, partitions) = (vec![partition], vec![partition; records.len()]);
        self.held.insert(index, self.partitions[partition].append(Batch::Many(records)));
        self.history.appends.push(Append { made, to, partitions, conditional: None, fate: Fate::Held });
        index
    }

    fn drop_result(&mut self, index: usize) {
        self.held.remove(&index);
        self.history.appends[index].fate = Fate::Dropped { at: self.history.tick() };
    }

    fn read_result(&mut self, index: usize) {
        let error = self.held.remove(&index).unwrap().wait().err().map(|error| match error {
            WalError::EarlierAppendLost { .. } => Refusal::EarlierAppendLost,
            _ => Refusal::Other,
        });
        self.history.appends[index].fate = Fate::Read { at: self.history.tick(), error };
    }

    /// Flushes since a mark, or without one resumes. Returns whether that has succeeded.
    fn wait(&mut self, partition: usize, since: Option<Since>) -> bool {
        let began = self.history.tick();
        let handle = &self.partitions[partition];
        let flushed = |()| Outcome::Flushed(handle.offsets().wait().unwrap().end);
        let result = match since {
            Some(since) => handle.flush_since(since.mark).wait().map(flushed),
            None => handle.resume().wait().map(|resumed| Outcome::Resumed(resumed.mark)),
        };
        let has_succeeded = result.is_ok();
        let outcome = result.unwrap_or_else(|error| match error {
            WalError::EarlierAppendLost { cause, .. } => Outcome::lost(&cause, false),
            error => panic!("{error}"),
        });
        self.history.add_wait(partition, since.unwrap_or_default(), began, outcome);
        has_succeeded
    }

    fn step(&mut self) {
        let partition = self.random.below(3) as usize;
        let held = self.held.keys().nth(self.random.below(self.held.len().max(1) as u64) as usize).copied();
        match self.random.below(100) {
            kind @ 0..45 => {
                let bytes = if kind < 5 { BATCH_BYTES_MAX as usize } else { 100 };
                let index = self.append(partition, (kind > 0).then_some(bytes));
                match self.random.below(5) {
                    0 => {}
                    1 => self.read_result(index),
                    _ => self.drop_result(index),
                }
            }
            45..55 => held.into_iter().for_each(|index| self.read_result(index)),
            55..60 => held.into_iter().for_each(|index| self.drop_result(index)),
            60..80 => {
                let since = self.history.draw_mark(partition, &mut self.random);
                self.wait(partition, Some(since));
            }
            80..82 => self.history.add_mark(partition, self.partitions[partition].mark(), 0),
            82..93 => _ = self.wait(partition, None),
            93..96 => {
                // More than the write buffer holds.
                let burst = Vec::from_iter((0..20).map(|_| self.append(partition, Some(30_000))));
                burst.into_iter().for_each(|index| self.drop_result(index));
            }
            _ => self.go_on(partition),
        }
    }

    /// Does what the guide says. An append must then be stored and confirmed.
    fn go_on(&mut self, partition: usize) {
        Vec::from_iter(self.held.keys().copied()).into_iter().for_each(|index| self.read_result(index));
        // The partitions share the write buffer.
        (0..PARTITIONS.len()).for_each(|partition| _ = self.wait(partition, Some(Since::default())));
        self.wait(partition, None);
        self.partitions[partition].ready().wait().unwrap();
        let index = self.append(partition, Some(0));
        self.drop_result(index);
        assert!(self.wait(partition, Some(self.history.mark(partition, 0))), "the new mark fails");
    }
}

fn run(seed: u64) -> History {
    let (bucket, directory) = (Memory::default(), tempfile::tempdir().unwrap());
    let mut config = ObjectLogConfig::default();
    (config.data_dir, config.engine) = (Some(directory.path().into()), crate::modes::small_engine());
    (config.engine.limits.batch_bytes_max, config.limits.buffer_bytes_max) = (BATCH_BYTES_MAX, 100_000);
    let open = || ObjectLog::open(Arc::new(bucket.clone()), config.clone()).unwrap();
    let log = open();
    let (held, history) = Default::default();
    let mut world = World { random: SimRandom::new(seed, "flush"), partitions: look_up(&log), held, history };
    (0..STEPS).for_each(|_| world.step());
    let World { partitions, mut history, held: _held, .. } = world;
    drop(partitions);
    history.closed = log.close().is_ok().then(|| history.tick());
    let log = open();
    for (partition, handle) in look_up(&log).into_iter().enumerate() {
        for (offset, record) in handle.read(ReadFrom::Earliest).to_end().records().map(Result::unwrap) {
            let value = String::from_utf8(record.value.unwrap().to_vec()).unwrap();
            history.stored.insert((value.trim().parse().unwrap(), partition), offset);
        }
    }
    history
}

#[test]
fn flush_keeps_its_contract() {
    let mut outcomes = BTreeSet::new();
    for seed in 0..6 {
        println!("seed {seed}");
        let history = run(seed);
        history.check();
        outcomes.extend(history.waits.iter().map(|wait| wait.outcome.name()));
    }
    assert!(["Flushed", "Resumed", "Engine"].iter().all(|name| outcomes.contains(*name)), "{outcomes:?}");
}
