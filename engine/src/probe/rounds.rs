//! Runs a probe. The loads take turns in short rounds, so that a passing disturbance spoils none of them.

use std::io;
use std::time::Duration;

use crate::probe::report::{Measurement, ProbeReport};
use crate::probe::scratch::{Load, ScratchFile, Trial, percentile};
use crate::probe::stats::{Estimate, median};

/// The approximate time that a probe may take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Budget {
    /// The usual time. It is exceeded if the device is too slow for one round within it.
    pub total: Duration,
    /// The time up to which rounds are added while the result is unreliable.
    pub total_max: Duration,
}

impl Budget {
    /// Enough commits for a 99.9th percentile.
    pub const DEFAULT: Budget = Budget { total: Duration::from_secs(4), total_max: Duration::from_secs(20) };

    /// The fraction that is done after `elapsed`. The optional extra rounds count as the second half.
    fn progress(self, elapsed: Duration) -> f64 {
        let fraction =
            |done: Duration, of: Duration| if done >= of { 1.0 } else { done.div_duration_f64(of) };
        let usual = fraction(elapsed, self.total);
        match self.total_max.saturating_sub(self.total) {
            Duration::ZERO => usual,
            extra => f64::midpoint(usual, fraction(elapsed.saturating_sub(self.total), extra)),
        }
    }
}

/// The number of rounds that fit in [`Budget::total`].
const ROUNDS: u32 = 12;
/// The percentages of a round for the smallest load, for its repetition without polling, and for each of
/// [`HEAVIER`].
const SMALLEST_PERCENT: u32 = 40;
const SLEEPING_PERCENT: u32 = 20;
const HEAVIER_PERCENT: u32 = 5;
const HEAVIER: [Load; 8] = [
    Load { bytes: 4096, in_flight: 2 },
    Load { bytes: 4096, in_flight: 4 },
    Load { bytes: 64 << 10, in_flight: 1 },
    Load { bytes: 64 << 10, in_flight: 2 },
    Load { bytes: 64 << 10, in_flight: 4 },
    Load { bytes: 256 << 10, in_flight: 1 },
    Load { bytes: 256 << 10, in_flight: 2 },
    Load { bytes: 256 << 10, in_flight: 4 },
];
/// The minimum number of commits in a trial, however slow the device is.
const COMMITS_MIN: usize = 3;
/// Trials are pooled into this many periods for tail percentiles, because one trial has too few commits.
const TAIL_PERIODS: usize = 3;

/// The trials of one load, one from each round.
struct Series {
    load: Load,
    polls: bool,
    trial_time: Duration,
    trials: Vec<Trial>,
}

/// Runs rounds until the budget is spent. `progress` receives the fraction done, 0 to 1.
///
/// # Errors
/// An I/O error.
pub(super) fn run(
    file: &mut ScratchFile,
    polls: bool,
    is_uncached_hard_disk: bool,
    budget: Budget,
    progress: &mut dyn FnMut(f64),
) -> io::Result<ProbeReport> {
    let series = |load, polls, percent: u32| {
        let trial_time = budget.total / (ROUNDS * 100) * percent;
        Series { load, polls, trial_time, trials: Vec::new() }
    };
    let mut smallest = series(Load::SMALLEST, polls, SMALLEST_PERCENT);
    let mut sleeping = polls.then(|| series(Load::SMALLEST, false, SLEEPING_PERCENT));
    let mut heavier = HEAVIER.map(|load| series(load, polls, HEAVIER_PERCENT));
    let start = file.now();
    loop {
        for each in std::iter::once(&mut smallest).chain(&mut sleeping).chain(&mut heavier) {
            each.trials.push(file.commit_for(each.trial_time, COMMITS_MIN, each.load, each.polls)?);
        }
        let elapsed = Duration::from_nanos(file.now().since(start));
        progress(budget.progress(elapsed));
        if elapsed < budget.total {
            continue;
        }
        let report = ProbeReport {
            smallest: smallest.summary(),
            sleeping: sleeping.as_ref().map(Series::summary),
            heavier: heavier.iter().map(Series::summary).collect(),
            is_uncached_hard_disk,
        };
        if elapsed >= budget.total_max || report.doubt().is_none() {
            return Ok(report);
        }
    }
}

impl Series {
    fn summary(&self) -> Measurement {
        let trials = &self.trials;
        let medians = Vec::from_iter(trials.iter().map(|trial| percentile(&trial.latencies_ns, 500) as f64));
        let periods = Vec::from_iter(trials.chunks(trials.len().div_ceil(TAIL_PERIODS)).map(pooled));
        let tail = |per_mille| {
            median(&Vec::from_iter(periods.iter().map(|period| percentile(period, per_mille) as f64))) as u64
        };
        Measurement {
            load: self.load,
            polls: self.polls,
            commits: periods.iter().map(|period| period.len() as u64).sum(),
            p50_ns: median(&medians) as u64,
            p99_ns: tail(990),
            p999_ns: tail(999),
            commits_per_s: median(&Vec::from_iter(trials.iter().map(|trial| trial.commits_per_s))),
            spread: Estimate::of_median(&medians).map_or(1.0, |it| (it.high - it.low) / it.value.max(1.0)),
        }
    }
}

/// The latencies of all `trials`, in ascending order.
fn pooled(trials: &[Trial]) -> Vec<u64> {
    let mut all = Vec::from_iter(trials.iter().flat_map(|trial| trial.latencies_ns.iter().copied()));
    all.sort_unstable();
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disturbed_round_changes_neither_median_nor_tail() {
        let trial = |ns: u64| Trial { latencies_ns: vec![ns; 100], commits_per_s: 1e9 / ns as f64 };
        let trials = vec![trial(40); 12];
        let mut series = Series { load: Load::SMALLEST, polls: true, trial_time: Duration::ZERO, trials };
        series.trials[5] = trial(4_000_000);
        let found = series.summary();
        assert_eq!((found.p50_ns, found.p99_ns, found.p999_ns), (40, 40, 40));
        assert_eq!((found.commits, found.commits_per_s.round()), (1200, 25e6));
        assert!(found.spread < 0.1);
        // If one commit in fifty is slow in every round, that shows in the tail.
        series.trials.iter_mut().for_each(|trial| trial.latencies_ns[98..].fill(4_000_000));
        assert_eq!((series.summary().p50_ns, series.summary().p99_ns), (40, 4_000_000));
        // Rounds that disagree give a wide confidence interval.
        series.trials[..4].fill(trial(60));
        assert!(series.summary().spread > 0.1);
        series.trials.truncate(1);
        assert!(series.summary().spread > 0.1);
    }

    #[test]
    fn progress_never_goes_back() {
        for budget in [Budget { total_max: Duration::ZERO, ..Budget::DEFAULT }, Budget::DEFAULT] {
            let done = Vec::from_iter((0..30).map(|second| budget.progress(Duration::from_secs(second))));
            assert!(done.is_sorted() && done[0] == 0.0 && done[29] == 1.0, "{done:?}");
        }
    }
}
