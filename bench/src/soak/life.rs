//! One life of the log, from opening to closing: fixed-rate appends, a verifying reader, and trims.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use thalweg::{AppendResult, Config, Engine, Offset, Partition, PartitionConfig, Ticket};

use super::check::{Follower, Found, check_all, check_running, record};
use super::run::{PARTITIONS, Plan, Tally, keyed};
use crate::load::note;

/// The most appends in flight. Further ones are delayed, which their latency shows.
const IN_FLIGHT_MAX: usize = 1024;
/// How long an idle thread sleeps.
const PAUSE: Duration = Duration::from_micros(200);
/// Pause of the follower at the end of all partitions.
const FOLLOW_PAUSE: Duration = Duration::from_millis(5);
/// How often partitions are trimmed.
const TRIM_EVERY: Duration = Duration::from_secs(1);

/// Opens the log, checks everything in it, appends until `until`, and closes it. `show` gets a sample now
/// and then; `stop` ends it early.
pub(super) fn live(
    config: &Config,
    plan: &Plan,
    tally: &mut Tally,
    until: Instant,
    stop: &dyn Fn() -> bool,
    show: &mut dyn FnMut(&Tally),
) -> Result<(), Found> {
    let engine = Engine::open(config.clone())?;
    let mut partitions = Vec::new();
    for id in 0..PARTITIONS {
        let settings = PartitionConfig::default().with_compact(keyed(id));
        let name = id.to_string();
        let partition = engine.partition(&name).or_else(|_| engine.create(&name, settings))?;
        tally.checked += check_all(&partition, id, keyed(id), tally.ends[id as usize])?;
        partitions.push(partition);
    }
    append_and_follow(&engine, plan, &partitions, tally, until, stop, show)?;
    for shard in 0..engine.shards() {
        let stats = engine.stats(shard).wait();
        tally.segments_rewritten += stats.map_or(0, |stats| stats.segments_merged);
    }
    drop(partitions);
    engine.close()?;
    Ok(())
}

/// Appends on this thread, while another one reads and verifies the new records.
fn append_and_follow(
    engine: &Engine,
    plan: &Plan,
    partitions: &[Partition],
    tally: &mut Tally,
    until: Instant,
    stop: &dyn Fn() -> bool,
    show: &mut dyn FnMut(&Tally),
) -> Result<(), Found> {
    let mut follower = Follower::new(partitions, &tally.ends, keyed);
    // By partition, the offset up to which the follower has verified the records.
    let followed: Vec<_> = tally.ends.iter().map(|end| AtomicU64::new(*end)).collect();
    let over = AtomicBool::new(false);
    thread::scope(|scope| {
        let following = scope.spawn(|| -> Result<u64, Found> {
            let mut checked = 0;
            loop {
                // Loaded before the step, so that the last step sees every record.
                let last = over.load(Ordering::Acquire);
                checked += follower.step(|index, end| followed[index].store(end, Ordering::Release))?;
                if last {
                    return Ok(checked);
                }
                thread::sleep(FOLLOW_PAUSE);
            }
        });
        // The follower finishes early only if a check fails.
        let stopped = || stop() || following.is_finished();
        let (flying, trimmed_at) = (VecDeque::new(), Instant::now());
        let mut appending = Appending { plan, partitions, followed: &followed, flying, trimmed_at };
        let appended = appending.until(engine, tally, until, &stopped, show);
        over.store(true, Ordering::Release);
        tally.checked +=
            following.join().map_err(|_| Found::Wrong("the reader thread panicked".into()))??;
        appended
    })
}

/// The appending thread's part of a life.
struct Appending<'a> {
    plan: &'a Plan,
    partitions: &'a [Partition],
    followed: &'a [AtomicU64],
    flying: VecDeque<(Instant, usize, Ticket<AppendResult>)>,
    trimmed_at: Instant,
}

impl Appending<'_> {
    fn until(
        &mut self,
        engine: &Engine,
        tally: &mut Tally,
        until: Instant,
        stop: &dyn Fn() -> bool,
        show: &mut dyn FnMut(&Tally),
    ) -> Result<(), Found> {
        let (begin, mut sent) = (Instant::now(), 0u64);
        let mut counted = begin;
        let mut next = tally.ends.clone();
        while Instant::now() < until && !stop() {
            let due = |sent: u64| begin + Duration::from_secs_f64(sent as f64 / self.plan.per_s);
            let before = sent;
            while self.flying.len() < IN_FLIGHT_MAX && due(sent) <= Instant::now() {
                let index = sent as usize % self.partitions.len();
                let append = record(index as u32, next[index], keyed(index as u32));
                next[index] += 1;
                self.flying.push_back((due(sent), index, self.partitions[index].append(append)));
                sent += 1;
            }
            let landed = self.land(tally, false)?;
            self.trim(tally)?;
            if tally.is_due(self.plan) {
                tally.appending += counted.elapsed();
                counted = Instant::now();
                tally.sample();
                show(tally);
            }
            if sent == before && landed == 0 {
                check_running(engine)?;
                thread::sleep(PAUSE);
            }
        }
        self.land(tally, true)?;
        tally.appending += counted.elapsed();
        Ok(())
    }

    /// Collects the acknowledgements that are ready, or waits for all of them.
    fn land(&mut self, tally: &mut Tally, all: bool) -> Result<u64, Found> {
        let mut landed = 0;
        while self.flying.front().is_some_and(|(.., ticket)| all || ticket.is_ready()) {
            let Some((due, index, ticket)) = self.flying.pop_front() else { break };
            let at = ticket.wait()?;
            note(&mut tally.latency, due.elapsed());
            if at.base_offset.0 != tally.ends[index] {
                let (at, wanted) = (at.base_offset, tally.ends[index]);
                return Err(Found::Wrong(format!(
                    "partition {index}: an append was acknowledged at offset {at}, expected {wanted}"
                )));
            }
            tally.ends[index] += 1;
            tally.appended += 1;
            landed += 1;
        }
        Ok(landed)
    }

    /// Trims partitions that exceed their length, but only records that have been verified.
    fn trim(&mut self, tally: &mut Tally) -> Result<(), Found> {
        if self.trimmed_at.elapsed() < TRIM_EVERY {
            return Ok(());
        }
        self.trimmed_at = Instant::now();
        for (index, partition) in self.partitions.iter().enumerate() {
            let checked = self.followed[index].load(Ordering::Acquire);
            let to = tally.ends[index].min(checked).saturating_sub(self.plan.kept_records);
            if to > 0 {
                partition.trim(Offset(to)).wait()?;
                tally.trims += 1;
            }
        }
        Ok(())
    }
}
