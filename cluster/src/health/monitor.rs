//! What keeps this process from making progress. A single broker has a monitor too.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use thalweg::detail::ShardProgress;
use thalweg::internal::{AgeExt, SecondOpinion};
use thalweg::{AppendError, Log};
use thalweg_io::mutex::lock;
use tokio::time::Instant;

use crate::health::clocks::{self, Reading};
use crate::messages::Problem;

/// A disk has stalled when writes have waited this long without any progress.
const STALLED_AFTER: Duration = Duration::from_secs(2);
/// The latency of commits is the median over this many samples.
const SAMPLES: usize = 40;
/// What a healthy disk may take for each byte, so that large commits do not make it seem slow: 100 MB/s.
const NS_PER_BYTE: u64 = 10;
/// Reasons travel in every heartbeat.
const REASON_CHARS_MAX: usize = 300;

/// The present problems of a process. It finds those of the disk itself, and is told of the others.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Monitor {
    problems: Mutex<BTreeMap<Problem, String>>,
    unchecked: Mutex<BTreeSet<Problem>>,
    disk: Mutex<Disk>,
    /// What the object store has last said about the host's clock, and when. None before it has been asked.
    store_opinion: Mutex<Option<(SecondOpinion, Instant)>>,
    has_checked_clock: AtomicBool,
}

#[derive(Debug, Default)]
struct Disk {
    /// The last sample of each, and for how long it has had work and made no progress.
    shards: Vec<(ShardProgress, Duration)>,
    /// For each sample, the latency of a commit since the one before, µs.
    commits_us: VecDeque<Option<u64>>,
}

impl Monitor {
    /// Each with a sentence for operators.
    #[must_use]
    pub fn problems(&self) -> BTreeMap<Problem, String> {
        lock(&self.problems).clone()
    }

    /// Keeps a node from being ready until this problem has been [set](Self::set), as present or absent.
    pub fn require_check(&self, problem: Problem) {
        lock(&self.unchecked).insert(problem);
    }

    pub(super) fn has_checked_all(&self) -> bool {
        lock(&self.unchecked).is_empty()
    }

    /// Records a problem with its reason, or that it is absent. Its start and its end are logged.
    pub fn set(&self, problem: Problem, reason: Option<String>) {
        let printable = |it: char| if it.is_control() { ' ' } else { it };
        let reason = reason.map(|it| String::from_iter(it.chars().take(REASON_CHARS_MAX).map(printable)));
        let before = match &reason {
            Some(reason) => lock(&self.problems).insert(problem, reason.clone()),
            None => lock(&self.problems).remove(&problem),
        };
        lock(&self.unchecked).remove(&problem);
        match (before, reason) {
            (None, Some(reason)) => tracing::warn!(reason, "this broker is unhealthy"),
            (Some(reason), None) => tracing::info!(reason, "a problem of this broker has ended"),
            _ => {}
        }
    }

    /// Samples the log's progress. Call it once in each `interval`. It counts calls and reads no clock, so a
    /// paused process does not take its disk for hung.
    pub fn sample(&self, log: &Log, interval: Duration) {
        let shards = log.progress();
        let is_hung = lock(&self.disk).sample(&shards, interval) >= STALLED_AFTER;
        let stalled = if is_hung {
            Some(format!("the disk has completed no write for over {STALLED_AFTER:?}"))
        } else {
            let is_exhausted = shards.iter().any(|it| it.is_exhausted);
            is_exhausted.then(|| "the space reserved for metadata is used up".to_owned())
        };
        self.set(Problem::DiskStalled, stalled);
        let shortages = || shards.iter().filter_map(|it| it.shortage.as_ref());
        let is_full = |error: &AppendError| matches!(error, AppendError::OutOfSpace { .. });
        let full = "the disk is full; delete or trim a topic, lower its retention, or add space; retention \
            waits for an open transaction until that ends or times out";
        self.set(Problem::DiskFull, shortages().any(is_full).then(|| full.to_owned()));
        self.set(Problem::DiskFailing, shortages().find(|it| !is_full(it)).map(ToString::to_string));
    }

    /// Checks the host's clock with the object store's opinion, and lets data expire by the [log's
    /// clock](Log::clock). A broker that is not a node calls it about once a second.
    pub fn check_clock(&self, log: &Log) {
        let opinion = match *lock(&self.store_opinion) {
            Some((SecondOpinion::Contradicted { store_ms: Some(shown_ms) }, at)) => {
                let store_ms = Reading { shown_ms, at }.advanced_to(Instant::now());
                SecondOpinion::Contradicted { store_ms: Some(store_ms) }
            }
            Some((opinion, _)) => opinion,
            None => SecondOpinion::Awaited,
        };
        let doubt = log.shared_clock().and_then(|guard| guard.check(opinion));
        let is_first = !self.has_checked_clock.swap(true, Ordering::Relaxed);
        let explained = doubt.map(|doubt| clocks::explain(doubt, opinion));
        if is_first && let Some((reason, false)) = &explained {
            tracing::warn!(reason, "either this broker was down for long, or its clock is wrong");
        }
        self.set(Problem::Clock, explained.and_then(|(reason, is_unhealthy)| is_unhealthy.then_some(reason)));
    }

    /// Sets what the object store says about the host's clock. It counts while the broker has no peers.
    pub fn set_store_opinion(&self, opinion: SecondOpinion) {
        *lock(&self.store_opinion) = Some((opinion, Instant::now()));
    }

    /// Checks the host's clock with the opinion of the running peers.
    pub(super) fn compare_clocks(&self, log: &Log, peers: &[Option<Reading>]) {
        let (opinion, problem) = clocks::poll(Reading::of_host(), peers);
        _ = log.shared_clock().and_then(|guard| guard.check(opinion));
        self.set(Problem::Clock, problem);
    }

    /// The median latency of recent commits, µs, if at least so many were sampled.
    pub(super) fn commit_us(&self, samples_min: usize) -> Option<u64> {
        let samples = Vec::from_iter(lock(&self.disk).commits_us.iter().flatten().copied());
        Some(samples).filter(|it| it.len() >= samples_min).and_then(median)
    }
}

impl Disk {
    /// Returns the longest stall of a shard.
    fn sample(&mut self, shards: &[ShardProgress], interval: Duration) -> Duration {
        self.shards.resize_with(shards.len(), Default::default);
        let mut slowest_us = None;
        for ((before, stall), now) in self.shards.iter_mut().zip(shards) {
            *stall =
                if now.has_work && now.steps == before.steps { *stall + interval } else { Duration::ZERO };
            let micros = now.commit_ns.saturating_sub(now.commit_bytes * NS_PER_BYTE) / 1000;
            slowest_us = slowest_us.max((now.commits != before.commits).then_some(micros));
            before.clone_from(now);
        }
        self.commits_us.push_front(slowest_us);
        self.commits_us.truncate(SAMPLES);
        self.shards.iter().map(|(_, stall)| *stall).max().unwrap_or_default()
    }
}

/// Of two in the middle, the higher one.
pub(super) fn median(mut values: Vec<u64>) -> Option<u64> {
    values.sort_unstable();
    values.get(values.len() / 2).copied()
}
