//! Worlds of replicas: truncations race with sealing, merging, retention, compaction, readers and power cuts.
//!
//! The model knows the state of all replicas after each write. After a power cut they must be in the state
//! after the last acknowledged write, or after one of those in flight.

mod model;
mod writes;

use std::collections::VecDeque;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use thalweg::{Config, Log, OwnedShard, PartitionConfig, ReadFrom, Reader, Replica, Retention};
use thalweg_io::sim::{Effect, FaultRule, OpKind, SimDisk, SimRandom};
use thalweg_tests::simulated;

use crate::simulated::random_faults::counted::Counted;
use crate::simulated::random_faults::events::Events;
use crate::simulated::random_faults::swarm::{Kind, Swarm};
use model::{Maintenance, Model};

/// Turns after which a request counts as never answered.
const TURNS_MAX: u32 = 200_000;

type Answer = Pin<Box<dyn Future<Output = Result<(), String>>>>;

/// One replica, and what its owner remembers.
struct Owned {
    replica: Replica,
    maintenance: Maintenance,
    epoch: u32,
    /// The highest high watermark asked for.
    committed: u64,
    /// An ordinary reader, and the end of what it has seen.
    reader: (Reader, u64),
}

pub(crate) struct World<'a> {
    swarm: &'a Swarm,
    events: &'a mut Events,
    config: Config,
    disk: SimDisk,
    shard: OwnedShard,
    random: SimRandom,
    owned: Vec<Owned>,
    acked: Vec<Model>,
    /// Writes in flight, each with the state of all replicas after it.
    in_flight: VecDeque<(Answer, Vec<Model>)>,
    ids: u64,
    counted: Counted,
}

fn poll<F: Future + ?Sized>(future: Pin<&mut F>) -> Poll<F::Output> {
    future.poll(&mut Context::from_waker(Waker::noop()))
}

fn settings(maintenance: Maintenance) -> PartitionConfig {
    let bytes_max = (maintenance == Maintenance::Retention).then_some(4000);
    let retention = Retention { bytes_max, age_max_ms: None };
    PartitionConfig::default().with_compact(maintenance == Maintenance::Compaction).with_retention(retention)
}

fn find_replica(shard: &mut OwnedShard, index: usize) -> Replica {
    let partition = shard.log().partition(&format!("r{index}")).expect("I1: a replica is gone");
    shard.block_on(partition.to_replica()).expect("it is a replica already")
}

impl<'a> World<'a> {
    pub(crate) fn new(swarm: &'a Swarm, events: &'a mut Events) -> World<'a> {
        let (config, disk) = (swarm.config(), SimDisk::with_options(swarm.seed, swarm.disk()));
        let mut shard = simulated::open(&disk, &config).expect("a new log opens");
        let log: Log = shard.log().clone();
        let optional =
            [(Kind::Retention, Maintenance::Retention), (Kind::Compaction, Maintenance::Compaction)];
        let optional = optional.into_iter().filter(|(kind, _)| swarm.has(*kind)).map(|(_, it)| it);
        let plain = vec![Maintenance::None; 1 + (swarm.seed % 3) as usize];
        let create = |(index, maintenance): (usize, Maintenance)| {
            let compress = swarm.has(Kind::Compression) && index != 1;
            let settings = settings(maintenance).with_compress(compress);
            let creating = log.create_replica(&format!("r{index}"), settings, Some(0));
            let replica = shard.block_on(creating).expect("a replica is created");
            let reader = (replica.partition().read(ReadFrom::Earliest).skip_trimmed(), 0);
            Owned { replica, maintenance, epoch: 0, committed: 0, reader }
        };
        let owned: Vec<_> = plain.into_iter().chain(optional).enumerate().map(create).collect();
        let (acked, random) = (vec![Model::default(); owned.len()], SimRandom::new(swarm.seed, "replicas"));
        let counted = Counted { seeds: 1, ..Counted::default() };
        World {
            swarm,
            events,
            config,
            disk,
            shard,
            random,
            owned,
            acked,
            in_flight: VecDeque::new(),
            ids: 0,
            counted,
        }
    }

    pub(crate) fn live(mut self) -> Counted {
        for _ in 0..self.swarm.steps {
            self.step();
            let turns = [0, 1, 3, 10, 40][self.random.below(5) as usize];
            (0..turns).for_each(|_| self.turn());
        }
        self.check_while_open();
        self.events.word(self.disk.trace_hash());
        self.crash();
        self.counted
    }

    fn step(&mut self) {
        match self.random.below(100) {
            0..50 => self.write(false),
            50..68 => self.write(true),
            68..76 => self.truncate_slowly(),
            76..79 => self.trim(),
            79..83 => self.raise_high_watermark(),
            83..88 => self.write_wrongly(),
            88..91 => self.check_while_open(),
            91..94 => self.answer_all(),
            94..96 if self.swarm.has(Kind::Cuts) || self.swarm.has(Kind::Kills) => self.crash(),
            _ => self.delay(OpKind::Sync, "shard-0"),
        }
    }

    /// The next such operation takes milliseconds, and others overtake it.
    fn delay(&mut self, op: OpKind, path: &str) {
        let effect = Effect::Delay(1_000_000 * (1 + self.random.below(20)));
        self.disk.plan(FaultRule::new(op, effect).on(path));
    }

    /// Maintenance continues while a truncation is not durable yet, and the power fails at some of its steps.
    fn truncate_slowly(&mut self) {
        self.answer_all();
        self.delay(OpKind::Write, "shard-0/0");
        self.write(true);
        for _ in 0..TURNS_MAX {
            let syncs = self.disk.count(OpKind::Sync);
            self.turn();
            if self.in_flight.is_empty() {
                return;
            }
            if self.disk.count(OpKind::Sync) > syncs && self.swarm.has(Kind::Cuts) {
                self.cut_a_copy();
            }
        }
    }

    fn turn(&mut self) {
        if !self.shard.turn() {
            self.shard.park();
        }
        while let Some((answer, _)) = self.in_flight.front_mut()
            && let Poll::Ready(answer) = poll(answer.as_mut())
        {
            answer.unwrap_or_else(|error| panic!("I20: a valid write is refused: {error}"));
            self.acked = self.in_flight.pop_front().expect("it was looked at").1;
            self.counted.acked += 1;
        }
        self.follow_readers();
        if self.swarm.has(Kind::Cuts) && self.random.chance(0.005) {
            self.cut_a_copy();
        }
    }

    fn answer_all(&mut self) {
        for _ in 0..TURNS_MAX {
            if self.in_flight.is_empty() {
                return;
            }
            self.turn();
        }
        panic!("I17: {} writes are never answered", self.in_flight.len());
    }

    /// The state after all writes so far.
    fn latest(&self) -> &[Model] {
        self.in_flight.back().map_or(&self.acked, |(_, models)| models)
    }

    /// Ordinary readers see only batches that no truncation will remove, each once.
    fn follow_readers(&mut self) {
        let models = self.in_flight.back().map_or(&self.acked, |(_, models)| models);
        for (owned, model) in self.owned.iter_mut().zip(models) {
            let (reader, seen) = &mut owned.reader;
            while let Poll::Ready(batch) = poll(std::pin::pin!(reader.next_batch())) {
                let batch = batch.expect("it waits at the end").unwrap_or_else(|error| panic!("I1: {error}"));
                let (base, committed) = (batch.base_offset().0, owned.committed);
                assert!(
                    (*seen..committed).contains(&base),
                    "I4: read {base} after {seen}, committed {committed}"
                );
                model.check_batch(&batch).unwrap_or_else(|error| panic!("I3: {error}"));
                *seen = batch.end_offset().0;
                self.counted.read += 1;
                self.counted.count_unpacked(&batch);
            }
        }
    }

    fn check_while_open(&mut self) {
        self.answer_all();
        for (owned, model) in self.owned.iter().zip(&self.acked) {
            let found = model::read(&mut self.shard, &owned.replica);
            let checked = model.check(&found, owned.maintenance, owned.committed);
            checked.unwrap_or_else(|error| panic!("I1: {:?}: {error}", owned.replica));
        }
    }

    /// Opens a disk after a crash. Returns the shard, and the state that it is in.
    fn recover(&self, disk: &SimDisk) -> (OwnedShard, Vec<Model>) {
        let report = simulated::verify(disk).expect("a data directory");
        assert!(report.is_clean(), "I16: {:?}", report.damage);
        let mut shard = simulated::open(disk, &self.config).unwrap_or_else(|error| panic!("I16: {error}"));
        let read = |index| {
            let replica = find_replica(&mut shard, index);
            model::read(&mut shard, &replica)
        };
        let found: Vec<_> = (0..self.owned.len()).map(read).collect();
        let mut errors = Vec::new();
        for models in std::iter::once(&self.acked).chain(self.in_flight.iter().map(|(_, models)| models)) {
            let mut each = models.iter().zip(&found).zip(&self.owned);
            match each.try_for_each(|((model, found), it)| model.check(found, it.maintenance, it.committed)) {
                Ok(()) => return (shard, models.clone()),
                Err(error) => errors.push(error),
            }
        }
        panic!("I1: the replicas are in the state of no write since the last acknowledged: {errors:#?}");
    }

    fn cut_a_copy(&mut self) {
        let copy = self.disk.snapshot();
        copy.clear_faults();
        copy.reseed(self.random.draw());
        copy.crash();
        let _open = self.recover(&copy);
        copy.kill();
        self.counted.crash_points += 1;
    }

    fn crash(&mut self) {
        let cuts = self.swarm.has(Kind::Cuts);
        self.events.note(format!("crash with {} writes in flight; power cut: {cuts}", self.in_flight.len()));
        if cuts {
            self.disk.crash()
        } else {
            self.disk.kill()
        }
        (self.counted.crash_points, self.counted.restarts) =
            (self.counted.crash_points + 1, self.counted.restarts + 1);
        self.disk.clear_faults();
        (self.shard, self.acked) = self.recover(&self.disk);
        self.in_flight.clear();
        for (index, owned) in self.owned.iter_mut().enumerate() {
            owned.replica = find_replica(&mut self.shard, index);
            owned.reader = (owned.replica.partition().read(ReadFrom::Earliest).skip_trimmed(), 0);
            let model = &self.acked[index];
            // The engine has forgotten the high watermark, so merged runs can be truncated too.
            let is_free = owned.maintenance == Maintenance::None;
            owned.committed = if is_free { model.start } else { owned.committed.min(model.end) };
        }
    }
}
