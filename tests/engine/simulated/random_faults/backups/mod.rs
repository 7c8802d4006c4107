//! Worlds of backups, which race with appends, maintenance, closes, crashes and a failing target.
//!
//! One target is on the log's disk and gets links; the other is on a second disk. Each backup is checked when
//! it is about to be replaced, so the log has moved on by then.

mod corruption;
mod model;

use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use thalweg::internal::simulate_backup;
use thalweg::{Ack, BackupError, BackupProgress, Config, Offset, OwnedShard, PartitionConfig, Record};
use thalweg_io::Reactor;
use thalweg_io::sim::{Effect, FaultRule, OpKind, SimBackend, SimDisk, SimRandom};
use thalweg_tests::files::Resizes;
use thalweg_tests::simulated;

use crate::simulated::random_faults::copy::{contents, copy};
use crate::simulated::random_faults::counted::Counted;
use crate::simulated::random_faults::events::Events;
use crate::simulated::random_faults::swarm::{Kind, Swarm};
use model::{Bounds, Offsets, Sent};

const NAME: &str = "backup";
const STAGING: &str = "backup.thalweg-partial";
const PREVIOUS: &str = "backup.thalweg-previous";
/// Turns after which a backup or an append counts as stuck.
const TURNS_MAX: u32 = 200_000;
const IN_FLIGHT_MAX: usize = 8;

type Pending<T> = Pin<Box<dyn Future<Output = T>>>;

fn poll<T>(future: &mut Pending<T>) -> Poll<T> {
    future.as_mut().poll(&mut Context::from_waker(Waker::noop()))
}

/// Half of the worlds favour promoting WAL files and recycling them, which is rare otherwise.
fn config(swarm: &Swarm) -> Config {
    let mut config = swarm.config();
    if swarm.seed.is_multiple_of(2) {
        let segment = &mut config.segment;
        (segment.promote_partitions_max, segment.seal_age_max_ms) = (8, 600_000);
        (segment.run_bytes_min, segment.merge_fan_in) = (1, 64);
        config.wal.idle_marker_delay_us = 20_000;
    }
    config
}

struct Running {
    result: Pending<Result<BackupProgress, BackupError>>,
    reactors: [Reactor<SimBackend>; 2],
    target: usize,
    acked_before: Offsets,
    may_fail: bool,
}

pub(crate) struct World<'a> {
    swarm: &'a Swarm,
    events: &'a mut Events,
    config: Config,
    /// The log is on the first.
    disks: [SimDisk; 2],
    /// What the backup on each must hold, once one has completed.
    promised: [Option<Bounds>; 2],
    shard: OwnedShard,
    random: SimRandom,
    sent: Vec<Vec<Sent>>,
    acked: Offsets,
    flushed: Offsets,
    trimmed: Offsets,
    in_flight: Vec<(Pending<()>, Ack, Rc<Offsets>)>,
    running: Option<Running>,
    counted: Counted,
    resizes: Resizes,
}

impl<'a> World<'a> {
    pub(crate) fn new(swarm: &'a Swarm, events: &'a mut Events) -> World<'a> {
        let disks = [swarm.seed, !swarm.seed].map(|seed| SimDisk::with_options(seed, swarm.disk()));
        let config = config(swarm);
        let mut shard = simulated::open(&disks[0], &config).expect("a new log opens");
        shard.log().configure_maintenance(swarm.maintenance()).expect("the settings are valid");
        let zeros = vec![0; shard.log().shards() + (swarm.seed % 3) as usize];
        for index in 0..zeros.len() {
            let compact = index == 1 && swarm.has(Kind::Compaction);
            let compress = index != 2 && swarm.has(Kind::Compression);
            let settings = PartitionConfig::default().with_compact(compact).with_compress(compress);
            shard.block_on(shard.log().start_create(&format!("p{index}"), settings)).expect("it is created");
        }
        World {
            swarm,
            events,
            config,
            disks,
            promised: [None, None],
            shard,
            random: SimRandom::new(swarm.seed, "backups"),
            sent: zeros.iter().map(|_| Vec::new()).collect(),
            acked: zeros.clone(),
            flushed: zeros.clone(),
            trimmed: zeros,
            in_flight: Vec::new(),
            running: None,
            counted: Counted { seeds: 1, ..Counted::default() },
            resizes: Resizes::default(),
        }
    }

    pub(crate) fn live(mut self) -> Counted {
        let mut pace = 1;
        for _ in 0..2 * self.swarm.steps {
            match self.random.below(100) {
                0..6 => self.trim(),
                6..16 if self.running.is_none() => {
                    let target = self.random.below(2) as usize;
                    self.start_backup(target);
                }
                16..24 => pace = [0, 1, 4, 16][self.random.below(4) as usize],
                24..26 if self.swarm.has(Kind::Cuts) || self.swarm.has(Kind::Kills) => self.crash(),
                26 => self.close(pace),
                _ => self.append(),
            }
            (0..[0, 1, 5, 30][self.random.below(4) as usize]).for_each(|_| self.turn(pace));
            self.turn_until(pace, |world| world.in_flight.len() < IN_FLIGHT_MAX);
            self.resizes.observe(&self.disks[0]);
        }
        self.turn_until(4, |world| world.running.is_none());
        self.move_on();
        self.events.word(self.disks[0].trace_hash() ^ self.disks[1].trace_hash());
        self.crash();
        (0..2).for_each(|target| self.check_backup(target));
        Counted { grown: self.resizes.grown, shrunk: self.resizes.shrunk, ..self.counted }
    }

    /// Seals the WAL files that the last backups have copied, and then removes all that they have linked.
    fn move_on(&mut self) {
        let rest = |world: &mut Self| (0..1500).for_each(|_| world.turn(0));
        for target in [1, 1, 0] {
            for _ in 0..self.shard.log().shards() as u64 * self.config.wal.file_bytes / 7000 {
                self.append();
                self.turn_until(0, |world| world.in_flight.is_empty());
            }
            rest(self);
            if self.promised[target].is_some() {
                (0..2).for_each(|_| self.back_up_after_corruption(target));
            }
            self.start_backup(target);
            self.turn_until(16, |world| world.running.is_none());
        }
        if self.promised[1].is_some() {
            self.restore_with_faults();
        }
        (0..self.sent.len()).for_each(|index| self.trim_to(index, self.flushed[index]));
        rest(self);
    }

    fn append(&mut self) {
        let (partitions, mut needs) = (self.shard.log().partitions(), self.flushed.clone());
        let is_atomic = partitions.len() > 1 && self.swarm.has(Kind::Atomics) && self.random.chance(0.3);
        let first = self.random.below(partitions.len() as u64) as usize;
        let indexes = (first..=first + usize::from(is_atomic)).map(|index| index % partitions.len());
        indexes.clone().for_each(|index| needs[index] = self.sent[index].len() as u64 + 1);
        let (needs, mut batches) = (Rc::new(needs), Vec::new());
        for index in indexes {
            // These sizes leave little padding, so that files are promoted.
            let mut value = self.random.draw().to_le_bytes().repeat(if is_atomic { 460 } else { 960 });
            self.swarm.add_noise(&mut value);
            let record = Record::new(value).with_key(self.random.below(8).to_string());
            batches.push((partitions[index].clone(), record.clone().into()));
            self.sent[index].push(Sent { record, needs: needs.clone() });
        }
        let is_accepted = !is_atomic && self.swarm.has(Kind::Accepted) && self.random.chance(0.3);
        let ack = if is_accepted { Ack::Accepted } else { Ack::Flushed };
        let response: Pending<()> = if is_atomic {
            let ticket = self.shard.log().append_atomic(batches);
            Box::pin(async { _ = ticket.await.expect("I20: an append is refused") })
        } else {
            let ticket = partitions[first].prepare(batches.remove(0).1).ack(ack).submit();
            Box::pin(async { _ = ticket.await.expect("I20: an append is refused") })
        };
        self.in_flight.push((response, ack, needs));
    }

    fn trim(&mut self) {
        let index = self.random.below(self.sent.len() as u64) as usize;
        // Most trims spare the WAL, because a file with trimmed records is not promoted.
        let kept = if self.random.chance(0.1) { 0 } else { 30 };
        let count = self.random.below((self.flushed[index] - self.trimmed[index]).saturating_sub(kept) + 1);
        self.trim_to(index, self.trimmed[index] + count);
    }

    fn trim_to(&mut self, index: usize, start: u64) {
        self.trimmed[index] = start;
        drop(self.shard.log().partitions()[index].trim(Offset(start)));
    }

    fn start_backup(&mut self, target: usize) {
        self.check_backup(target);
        let (disk, may_fail) = (&self.disks[target], self.swarm.has(Kind::Full) && self.random.chance(0.3));
        if may_fail {
            disk.plan(
                FaultRule::new(OpKind::Write, Effect::Error(libc::ENOSPC))
                    .on(STAGING)
                    .skip(self.random.below(6)),
            );
        }
        if self.promised[target].is_some() && self.random.chance(0.3) {
            // The file system cannot swap two names.
            disk.fail_next(OpKind::Rename, STAGING, libc::EINVAL);
        }
        self.events.note(format!("backup to disk {target} after {:?}", self.acked));
        let reactors = [&self.disks[0], disk].map(|disk| Reactor::new(disk.backend()));
        let result = Box::pin(simulate_backup(self.shard.log().clone(), reactors.clone(), NAME, false));
        self.running = Some(Running { result, reactors, target, acked_before: self.acked.clone(), may_fail });
    }

    /// One turn of the log, and `pace` steps of the backup.
    fn turn(&mut self, pace: u32) {
        if !self.shard.turn() {
            self.disks[0].advance_us(100);
        }
        let raise =
            |ends: &mut Offsets, to: &Offsets| ends.iter_mut().zip(to).for_each(|(a, b)| *a = *b.max(a));
        for (_, ack, ends) in self.in_flight.extract_if(.., |(response, ..)| poll(response).is_ready()) {
            raise(&mut self.acked, &ends);
            if ack == Ack::Flushed {
                raise(&mut self.flushed, &ends);
            }
            self.counted.acked += 1;
        }
        (0..pace).for_each(|_| self.step_backup());
    }

    fn turn_until(&mut self, pace: u32, is_done: impl Fn(&Self) -> bool) {
        for _ in 0..TURNS_MAX {
            if is_done(self) {
                return;
            }
            self.turn(pace);
        }
        panic!("I17: a backup or an append never ends");
    }

    fn step_backup(&mut self) {
        let Some(running) = &mut self.running else { return };
        self.disks.iter().for_each(|disk| disk.advance_us(50));
        running.reactors.iter().for_each(|reactor| _ = reactor.poll_io());
        let Poll::Ready(result) = poll(&mut running.result) else { return };
        self.events.note(format!("backup ends with {result:?}"));
        match result {
            Ok(progress) => {
                assert_eq!(progress.done_bytes(), progress.total_bytes);
                let bounds = Bounds { starts: self.trimmed.clone(), ends: running.acked_before.clone() };
                self.promised[running.target] = Some(bounds);
            }
            Err(error) => assert!(running.may_fail, "a backup fails: {error}"),
        }
        let mut files = self.disks[running.target].files().into_iter().map(|(path, _)| path);
        assert_eq!(files.find(|path| path.starts_with(STAGING) || path.starts_with(PREVIOUS)), None);
        self.disks[running.target].clear_faults();
        self.running = None;
    }

    /// Checks what a power cut would leave of a target now.
    fn check_backup(&mut self, target: usize) {
        let disk = copy(&self.disks[target]);
        disk.crash();
        let restore = |name| model::restore(&disk, name, &self.config);
        let (found, promised) = (restore(NAME).or_else(|| restore(PREVIOUS)), self.promised[target].as_ref());
        assert!(found.is_some() || promised.is_none(), "I1: the backup on disk {target} is gone");
        // Whatever else opens is a complete backup too.
        let any = Bounds { starts: self.trimmed.clone(), ends: vec![0; self.sent.len()] };
        for (found, bounds) in [(found, promised.unwrap_or(&any)), (restore(STAGING), &any)] {
            let Some(found) = found else { continue };
            model::check(&self.sent, &found, bounds, "a backup");
            self.counted.copies += 1;
        }
    }

    /// Closes the log, which shrinks its WAL. A running backup may fail, but must not end up incomplete.
    fn close(&mut self, pace: u32) {
        self.events.note("close".to_owned());
        self.turn_until(pace, |world| world.in_flight.is_empty());
        self.running.iter_mut().for_each(|running| running.may_fail = true);
        let placeholder = simulated::open(&SimDisk::new(0), &self.config).expect("a new log opens");
        let mut closing = pin!(std::mem::replace(&mut self.shard, placeholder).close_within());
        let closed = (0..TURNS_MAX).find_map(|_| {
            (0..pace).for_each(|_| self.step_backup());
            match closing.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
                Poll::Ready(closed) => Some(closed),
                Poll::Pending => None,
            }
        });
        assert_eq!(closed, Some(Ok(())), "I17: a close fails or never ends");
        self.resizes.observe(&self.disks[0]);
        self.flushed.clone_from(&self.acked);
        self.open_again();
    }

    fn crash(&mut self) {
        let cuts = self.swarm.has(Kind::Cuts) && !(self.swarm.has(Kind::Kills) && self.random.chance(0.5));
        self.events.note(format!("crash; power cut: {cuts}"));
        self.disks.iter().for_each(if cuts { SimDisk::crash } else { SimDisk::kill });
        self.disks.iter().for_each(SimDisk::clear_faults);
        // The new backup may have replaced the previous one.
        if let Some(promised) = self.running.take().and_then(|it| self.promised[it.target].as_mut()) {
            promised.starts.clone_from(&self.trimmed);
        }
        self.in_flight.clear();
        self.open_again();
    }

    fn open_again(&mut self) {
        self.shard =
            simulated::open(&self.disks[0], &self.config).unwrap_or_else(|error| panic!("I16: {error}"));
        self.shard.log().configure_maintenance(self.swarm.maintenance()).expect("the settings are valid");
        let found = contents(&mut self.shard).unwrap_or_else(|trouble| panic!("I1: {trouble:?}"));
        let bounds = Bounds { starts: self.trimmed.clone(), ends: self.flushed.clone() };
        self.flushed = model::check(&self.sent, &found, &bounds, "the log");
        self.acked.clone_from(&self.flushed);
        self.sent.iter_mut().zip(&self.flushed).for_each(|(sent, end)| sent.truncate(*end as usize));
        self.counted.restarts += 1;
    }
}
