//! Forgets the producers that have expired, and those that make room at the bound.

use std::sync::Weak;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use thalweg_io::mutex::lock;
use tokio::task::yield_now;
use tokio::time::Instant;

use crate::partition::state::ProducerStates;
use crate::producers::{Cutoffs, SilenceClock, Silent};

/// The pause after a search that has not found enough idle producers. Each search visits all of them.
const SEARCH_PAUSE: Duration = Duration::from_secs(5);

/// What the background task remembers between its passes.
pub(super) struct Forgetting {
    started: Instant,
    clock: SilenceClock,
    search_at: Instant,
}

impl Forgetting {
    pub(super) fn new() -> Forgetting {
        Forgetting { started: Instant::now(), clock: SilenceClock::default(), search_at: Instant::now() }
    }

    /// One pass. Producers expire only in one that `sweeps`.
    pub(super) async fn run(&mut self, states: &ProducerStates, sweeps: bool) {
        let times = (states.clock.now_ms(), states.clock.expiry_ms());
        let uptime_ms = self.started.elapsed().as_millis() as i64;
        let cutoffs = self.clock.cutoffs(uptime_ms, times, states.room.idle_min_ms());
        if sweeps {
            states.shrink(cutoffs, |seen_ms| seen_ms <= cutoffs.expired_ms).await;
        }
        states.recount();
        let excess = states.room.excess();
        if !sweeps && (excess == 0 || Instant::now() < self.search_at) {
            return;
        }
        let idle = states.find_idle(cutoffs).await;
        if idle.len() < excess {
            self.search_at = Instant::now() + SEARCH_PAUSE;
        }
        if let Some(mut silent) = Silent::among(idle, excess) {
            let evicted = states.shrink(cutoffs, |seen_ms| silent.takes(seen_ms)).await;
            states.evicted.fetch_add(evicted as u64, Relaxed);
            states.recount();
        }
    }
}

impl ProducerStates {
    /// A leader's table also has the producers whose batches are not committed yet.
    fn recount(&self) {
        self.room.recount(|| {
            let counts = self.all().into_iter().map(|state| {
                let committed = state.committed();
                let forks = committed.forks.iter().filter_map(Weak::upgrade);
                forks.map(|fork| lock(&fork).count()).fold(committed.table.count(), usize::max)
            });
            counts.sum()
        });
    }

    /// When each producer that may make room was last seen. It also counts the others.
    async fn find_idle(&self, cutoffs: Cutoffs) -> Vec<i64> {
        let (mut idle, mut all) = (Vec::new(), 0);
        for state in self.all() {
            yield_now().await;
            let committed = state.committed();
            idle.extend(committed.table.seen_ms().filter(|seen_ms| *seen_ms <= cutoffs.idle_ms));
            all += committed.table.count();
        }
        self.active.store((all - idle.len()) as u64, Relaxed);
        idle
    }

    /// Forgets the producers that `is_silent` picks by the time they were last seen, and returns how many.
    async fn shrink(&self, cutoffs: Cutoffs, mut is_silent: impl FnMut(i64) -> bool) -> usize {
        let mut forgotten = 0;
        for state in self.all() {
            yield_now().await;
            let (mut committed, expiry_ms) = (state.committed(), self.clock.expiry_ms());
            let before = committed.table.count();
            committed.table.correct_times(self.clock.now_ms());
            committed.table.forget(&mut is_silent);
            forgotten += before - committed.table.count();
            committed.has_shrunk |= committed.table.count() < before;
            for fork in committed.forks.iter().filter_map(Weak::upgrade) {
                let mut fork = lock(&fork);
                // A generation that began at an unknown time would end at once.
                if expiry_ms > 0 {
                    fork.expire_fences(expiry_ms);
                }
                if fork.count() > committed.table.count() {
                    fork.correct_times(self.clock.now_ms());
                    fork.forget_like(&committed.table, cutoffs.idle_ms);
                }
            }
        }
        forgotten
    }
}
