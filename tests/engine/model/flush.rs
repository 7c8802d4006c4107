//! Checks the contract that `Partition::flush` states, in seeded runs.
//!
//! Callers append to two shards, hold, read or drop their tickets, and flush since old and new marks, while
//! the disk fills and a shard stops. [`History`] judges the calls afterwards, by what the reopened log holds.
//! `THALWEG_FLUSH_SEEDS=from..to` runs other seeds. `remote/tests/modes/flush.rs` does the same for
//! `ObjectLog`.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use thalweg::{
    Ack, AppendError, Batch, Config, Engine, FetchError, Offset, Partition, PartitionConfig, PartitionError,
    ReadFrom, Record,
};
use thalweg_io::sim::{Effect, FaultRule, OpKind, SimRandom};
use thalweg_tests::{Directory, Host, HostExt, Sim, block_on, small};

use crate::model::history::{Append, Fate, History, Outcome, Refusal, Since};
use crate::simulated::random_faults::run::seeds;

/// The first and the last share a shard, and the last is compacted.
const PARTITIONS: [&str; 3] = ["a", "b", "c"];
const STEPS: u32 = 250;
const DISK_BYTES: u64 = 1 << 40;

type Ticket = Pin<Box<dyn Future<Output = Result<(), AppendError>> + Send>>;
type Call = Pin<Box<dyn Future<Output = Result<Vec<Outcome>, PartitionError<FetchError>>> + Send>>;

fn poll<T>(future: Pin<&mut (impl Future<Output = T> + ?Sized)>) -> Poll<T> {
    future.poll(&mut Context::from_waker(Waker::noop()))
}

/// A flush or a `resume` that has not ended.
struct Waiting {
    call: Call,
    since: Since,
    partitions: Vec<usize>,
    began: u64,
}

struct World {
    host: Sim,
    random: SimRandom,
    partitions: Vec<Partition>,
    /// By the index of their append in the history.
    held: BTreeMap<usize, Ticket>,
    waiting: Vec<Waiting>,
    history: History,
}

impl World {
    async fn new(seed: u64) -> World {
        let mut host = Sim::new(small().with_shards(2), seed);
        host.open().await;
        let mut partitions = Vec::new();
        for name in PARTITIONS {
            let config = PartitionConfig::default().with_compact(name == "c");
            partitions.push(host.create_with(name, config).await.unwrap());
        }
        assert_ne!(partitions[0].shard(), partitions[1].shard());
        let random = SimRandom::new(seed, "flush");
        let (held, waiting, history) = Default::default();
        World { host, random, partitions, held, waiting, history }
    }

    fn below(&mut self, end: usize) -> usize {
        self.random.below(end as u64) as usize
    }

    /// Without a running shard's timers, virtual time passes slowly.
    async fn pause(&mut self, ms: u64) {
        self.host.pause(if self.host.log().ended().is_some() { 2 } else { ms }).await;
    }

    /// A batch for the next append. Unless it `is_valid`, it is sometimes empty, too large or without a key.
    fn batch(&mut self, is_valid: bool) -> Batch {
        let id = self.history.appends.len().to_string();
        let record = |bytes: usize| Record::new(id.clone() + &" ".repeat(bytes));
        match if is_valid { usize::MAX } else { self.below(60) } {
            0 => Batch::Many(Vec::new()),
            1 => record(40_000).with_key(id.clone()).into(),
            2 => record(0).into(),
            _ => record(9000).with_key(id.clone()).into(),
        }
    }

    /// Makes an append, and holds its ticket. Returns its index in the history.
    fn append(&mut self, to: &[usize], is_valid: bool) -> usize {
        let batches = Vec::from_iter(to.iter().map(|_| self.batch(is_valid)));
        let conditional = (!is_valid && self.random.chance(0.05)).then(|| to[self.below(to.len())]);
        let with_records = to.iter().zip(&batches).filter(|(_, batch)| batch.count() > 0);
        let partitions = with_records.map(|(partition, _)| *partition).collect();
        let part =
            |(index, batch): (&usize, _)| (*index, (conditional == Some(*index)).then_some(Offset(0)), batch);
        let mut parts = Vec::from_iter(to.iter().zip(batches).map(part));
        let ack = [Ack::Flushed, Ack::Accepted][self.below(2)];
        let all = &self.partitions;
        let ticket: Ticket = if parts.len() > 1 {
            let parts = parts.into_iter().map(|(index, at, batch)| (all[index].clone(), at, batch));
            let ticket = self.host.log().append_atomic_if(parts);
            Box::pin(async { ticket.await.map(drop) })
        } else {
            let (partition, expected, batch) = parts.remove(0);
            let prepared = all[partition].prepare(batch).ack(ack);
            let ticket = expected.into_iter().fold(prepared, |prepared, at| prepared.at(at)).submit();
            Box::pin(async { ticket.await.map(drop) })
        };
        let (index, made) = (self.history.appends.len(), self.history.tick());
        let append = Append { made, to: to.to_vec(), partitions, conditional, fate: Fate::Held };
        self.history.appends.push(append);
        self.held.insert(index, ticket);
        index
    }

    fn drop_ticket(&mut self, index: usize) {
        self.held.remove(&index);
        self.history.appends[index].fate = Fate::Dropped { at: self.history.tick() };
    }

    /// Reads the ticket if it is ready.
    fn read_ticket(&mut self, index: usize) {
        let Some(Poll::Ready(result)) = self.held.get_mut(&index).map(|it| poll(it.as_mut())) else { return };
        self.held.remove(&index);
        let error = result.err().map(|error| match error {
            AppendError::EarlierAppendLost { .. } => Refusal::EarlierAppendLost,
            _ => Refusal::Other,
        });
        self.history.appends[index].fate = Fate::Read { at: self.history.tick(), error };
    }

    fn start_flush(&mut self, partition: usize, since: Since) {
        let flush = self.partitions[partition].flush_since(since.mark);
        let call = Box::pin(async { Ok(vec![Outcome::Flushed(flush.await?)]) });
        self.start_waiting(call, vec![partition], since);
    }

    /// Flushes each partition since its newest mark.
    fn flush_all(&mut self) {
        (0..PARTITIONS.len()).for_each(|it| self.start_flush(it, self.history.mark(it, 0)));
    }

    /// Resumes one partition, or all with `Log::resume`.
    fn start_resume(&mut self, partition: Option<usize>) {
        let call: Call = if let Some(partition) = partition {
            let resume = self.partitions[partition].resume();
            Box::pin(async { Ok(vec![Outcome::Resumed(resume.await?.mark)]) })
        } else {
            let resume = self.host.log().resume(&self.partitions);
            Box::pin(async { Ok(resume.await?.iter().map(|it| Outcome::Resumed(it.mark)).collect()) })
        };
        self.start_waiting(call, partition.map_or(vec![0, 1, 2], |it| vec![it]), Since::default());
    }

    fn start_waiting(&mut self, call: Call, partitions: Vec<usize>, since: Since) {
        self.waiting.push(Waiting { call, since, partitions, began: self.history.tick() });
        self.poll_waiting();
    }

    fn poll_waiting(&mut self) {
        for mut waiting in std::mem::take(&mut self.waiting) {
            let Poll::Ready(result) = poll(waiting.call.as_mut()) else {
                self.waiting.push(waiting);
                continue;
            };
            let outcomes = result.unwrap_or_else(|error| match error.source {
                FetchError::Ended(AppendError::EarlierAppendLost { cause, .. }) => {
                    vec![Outcome::lost(&cause, cause.needs_reopen())]
                }
                FetchError::Ended(error) if error.needs_reopen() => vec![Outcome::Ended],
                error => panic!("{error}"),
            });
            for (partition, outcome) in waiting.partitions.into_iter().zip(outcomes) {
                self.history.add_wait(partition, waiting.since, waiting.began, outcome);
            }
        }
    }

    async fn step(&mut self, may_stop_a_shard: bool) {
        let partition = self.below(PARTITIONS.len());
        let held = self.below(self.held.len().max(1));
        let held = self.held.keys().nth(held).copied();
        match self.below(200) {
            0..100 => {
                let to = [&[0][..], &[1], &[2], &[0], &[1], &[2], &[0, 2], &[2, 0], &[1, 0], &[2, 1]];
                let to = to[self.below(to.len())];
                let index = self.append(to, false);
                match self.below(4) {
                    0 => {}
                    1 => self.read_ticket(index),
                    _ => self.drop_ticket(index),
                }
            }
            100..120 => held.into_iter().for_each(|index| self.read_ticket(index)),
            120..128 => held.into_iter().for_each(|index| self.drop_ticket(index)),
            128..154 => {
                let since = self.history.draw_mark(partition, &mut self.random);
                self.start_flush(partition, since);
            }
            154..162 => self.start_resume(Some(partition)),
            162..164 => self.start_resume(None),
            164..167 => self.history.add_mark(partition, self.partitions[partition].mark(), 0),
            167..175 => _ = self.host.shard().turn(),
            175..193 => self.pause(20).await,
            193..197 => self.fill_disk().await,
            197 if may_stop_a_shard => {
                self.host.disk.plan(FaultRule::new(OpKind::Write, Effect::Error(5)).on("shard-1/"));
            }
            _ => self.go_on().await,
        }
        self.poll_waiting();
    }

    /// Takes the disk's free space, and most of what the WAL's files have left.
    async fn fill_disk(&mut self) {
        self.host.disk.set_capacity(DISK_BYTES);
        self.host.disk.set_capacity(DISK_BYTES - self.host.disk.free_bytes());
        let partition = self.below(PARTITIONS.len());
        for _ in 0..self.below(120) {
            let index = self.append(&[partition], true);
            self.drop_ticket(index);
        }
    }

    /// Reads every ticket, and waits for every flush.
    async fn finish_calls(&mut self) {
        for _ in 0..10_000 {
            Vec::from_iter(self.held.keys().copied()).into_iter().for_each(|index| self.read_ticket(index));
            self.poll_waiting();
            if self.held.is_empty() && self.waiting.is_empty() {
                return;
            }
            self.pause(10).await;
        }
        panic!("a call does not end");
    }

    /// Frees the disk, and goes on as the guide says. Appends must then be stored, and flushes succeed.
    async fn go_on(&mut self) {
        self.host.disk.set_capacity(DISK_BYTES);
        self.pause(3000).await;
        self.finish_calls().await;
        let way = self.below(3);
        self.flush_all();
        self.finish_calls().await;
        if way == 0 {
            // A program that never flushes needs no `resume`: one append reports the losses.
            self.append(&[0, 1, 2], true);
            self.finish_calls().await;
            let index = self.append(&[0, 1, 2], true);
            self.finish_calls().await;
            let is_stored = matches!(self.history.appends[index].fate, Fate::Read { error: None, .. });
            assert!(is_stored || self.host.log().ended().is_some(), "appends do not go on");
        }
        match way {
            1 => self.start_resume(None),
            _ => (0..PARTITIONS.len()).for_each(|partition| self.start_resume(Some(partition))),
        }
        self.finish_calls().await;

        let (index, waits) = (self.append(&[0, 1, 2], true), self.history.waits.len());
        self.drop_ticket(index);
        self.flush_all();
        self.finish_calls().await;
        let outcomes = Vec::from_iter(self.history.waits[waits..].iter().map(|it| it.outcome.name()));
        let have_succeeded = outcomes.iter().all(|name| *name == "Flushed");
        assert!(have_succeeded || self.host.log().ended().is_some(), "way out {way} fails: {outcomes:?}");
    }

    /// Closes the log or cuts the power, and reads what has survived.
    async fn end(mut self) -> History {
        if self.random.chance(0.5) {
            let is_closed = self.host.take().unwrap().close().is_ok();
            self.history.closed = is_closed.then(|| self.history.tick());
        }
        self.host.crash().await;
        self.host.disk.clear_faults();
        self.host.disk.set_capacity(DISK_BYTES);
        self.host.open().await;
        for (partition, name) in PARTITIONS.into_iter().enumerate() {
            for row in self.host.read(&self.host.partition(name), ReadFrom::Earliest).await {
                let value = String::from_utf8(row.record.value.unwrap().to_vec()).unwrap();
                self.history.stored.insert((value.trim().parse().unwrap(), partition), Offset(row.offset));
            }
        }
        self.history
    }
}

pub(crate) fn flush_keeps_its_contract() {
    let mut outcomes = BTreeMap::new();
    for seed in seeds("THALWEG_FLUSH_SEEDS", 24) {
        println!("seed {seed}");
        let history = block_on(async {
            let mut world = World::new(seed).await;
            for _ in 0..STEPS {
                world.step(seed % 3 == 0).await;
            }
            world.end().await
        });
        history.check();
        history.waits.iter().for_each(|wait| *outcomes.entry(wait.outcome.name()).or_insert(0) += 1);
    }
    println!("{outcomes:?}");
    let is_default = std::env::var_os("THALWEG_FLUSH_SEEDS").is_none();
    let expected = ["Flushed", "Resumed", "Ended", "OutOfSpace", "EmptyBatch", "UnexpectedOffset", "Halted"];
    assert!(!is_default || expected.iter().all(|name| outcomes.contains_key(*name)), "{outcomes:?}");
}

#[test]
fn flush_keeps_its_contract_in_every_world() {
    flush_keeps_its_contract();
}

#[test]
fn partitions_resume_together_while_atomic_appends_are_dropped() {
    block_on(async {
        let mut world = World::new(0).await;
        let lost = Record::new(vec![0; 40_000]);
        let (log, both) = (world.host.log(), world.partitions[..2].to_vec());
        let append = |record: &Record| {
            log.append_atomic(
                both.iter().map(|partition| (partition.clone(), record.clone().into())).collect(),
            )
        };
        drop(append(&lost));
        let mut resuming = log.resume(&both);
        while poll(Pin::new(&mut resuming)).is_pending() {
            drop(append(&Record::new("lost too")));
            world.pause(1).await;
        }
        world.host.drive(append(&Record::new("stored"))).await.unwrap();
    });
}

/// Threads race on one handle, and each goes on with its own mark.
#[test]
fn no_thread_is_told_that_its_lost_append_is_stored() {
    let directory = Directory::new();
    let engine = Engine::open(Config::small(directory.path())).unwrap();
    let p = engine.create("p", PartitionConfig::default().with_compact(true)).unwrap();
    let write = |thread: u64| {
        let mut random = SimRandom::new(thread, "race");
        let mut mark = p.mark();
        let is_confirmed = |key: &String| {
            let is_keyed = !random.chance(0.05);
            drop(p.append(Record { key: is_keyed.then(|| key.clone().into()), ..Record::new("value") }));
            p.flush_since(mark).wait().inspect_err(|_| mark = p.resume().wait().unwrap().mark).is_ok()
        };
        Vec::from_iter((0..300).map(|n| format!("{thread}/{n}")).filter(is_confirmed))
    };
    let confirmed = std::thread::scope(|scope| {
        let threads = Vec::from_iter((0..4).map(|thread| scope.spawn(move || write(thread))));
        Vec::from_iter(threads.into_iter().flat_map(|thread| thread.join().unwrap()))
    });
    let stored = p.read(ReadFrom::Earliest).to_end().records().map(|record| record.unwrap().1.key.unwrap());
    let stored = std::collections::BTreeSet::from_iter(stored);
    assert!(!confirmed.is_empty());
    confirmed.iter().for_each(|key| assert!(stored.contains(key.as_bytes()), "{key}"));
}
