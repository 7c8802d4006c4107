//! What commits and reads of one device cost each other, as when a consumer catches up.

use std::time::{Duration, Instant};

use serde::Serialize;
use thalweg::internal::probe::{Budget, Mixed, ProbeError, READ_BYTES, Sampler};
use thalweg_bench::result::{median, over};

use crate::ratio::{ROUNDS_MIN, Ratio};
use crate::terminal::output::Out;

/// Rounds that there are at least. More follow while they do not agree.
const ROUNDS: u32 = 9;
const _: () = assert!(ROUNDS >= ROUNDS_MIN as u32);
/// Measurements of a round: commits, reads, and both.
const TURNS: u32 = 3;
/// Rounds agree if they leave no more than this of the commits' ratio open.
const OPEN_MAX: f64 = 0.1;

/// Medians over the rounds, and ratios within them.
#[derive(Debug, Serialize)]
pub(super) struct Reading {
    read_bytes: u32,
    rounds: usize,
    commit_alone_p50_us: f64,
    commit_alone_p99_us: f64,
    commit_beside_p50_us: f64,
    commit_beside_p99_us: f64,
    /// What a commit takes beside reads over what it takes alone.
    commit: Ratio,
    read_alone_bytes_per_s: f64,
    read_beside_bytes_per_s: f64,
    /// What a read takes beside commits over what it takes alone.
    read: Ratio,
}

/// Measures for half as long as `budget` has for commits, and up to a third of its most until the rounds
/// agree. `progress` hears what part is done.
///
/// # Errors
/// [`ProbeError`].
pub(super) fn measure(
    sampler: &Sampler<'_>,
    budget: Budget,
    progress: &mut (dyn FnMut(f64) + Send),
) -> Result<Reading, ProbeError> {
    let (start, time) = (Instant::now(), budget.total / 2);
    let time_max = time.max(budget.total_max / 3);
    let rounds = sampler.mix(time / (ROUNDS * TURNS), &mut |rounds| {
        let elapsed = start.elapsed();
        progress(part(elapsed, time_max));
        rounds.len() >= ROUNDS as usize && (elapsed >= time_max || agree(&sum_up(rounds).commit))
    })?;
    Ok(sum_up(&rounds))
}

fn part(elapsed: Duration, of: Duration) -> f64 {
    elapsed.div_duration_f64(of).min(1.0)
}

fn agree(ratio: &Ratio) -> bool {
    ratio.high - ratio.low <= OPEN_MAX * ratio.median
}

fn sum_up(rounds: &[Mixed]) -> Reading {
    let all = |figure: fn(&Mixed) -> f64| rounds.iter().map(figure).collect::<Vec<_>>();
    let commit_alone = all(|round| round.alone.p50_ns as f64 / 1000.0);
    let commit_beside = all(|round| round.beside.p50_ns as f64 / 1000.0);
    let read_alone = all(|round| round.read_alone_per_s);
    let read_beside = all(|round| round.read_beside_per_s);
    Reading {
        read_bytes: READ_BYTES,
        rounds: rounds.len(),
        commit_alone_p50_us: median(&commit_alone),
        commit_alone_p99_us: median(&all(|round| round.alone.p99_ns as f64 / 1000.0)),
        commit_beside_p50_us: median(&commit_beside),
        commit_beside_p99_us: median(&all(|round| round.beside.p99_ns as f64 / 1000.0)),
        commit: Ratio::of(over(&commit_beside, &commit_alone)),
        read_alone_bytes_per_s: median(&read_alone),
        read_beside_bytes_per_s: median(&read_beside),
        read: Ratio::of(over(&read_alone, &read_beside)),
    }
}

/// Three lines.
pub(super) fn print(out: &mut Out, found: &Reading) -> anyhow::Result<()> {
    out.line(format_args!(
        "reads    commit latency during reads / alone: {}; p50 {:.0} µs instead of {:.0}, p99 {:.0} µs \
         instead of {:.0}",
        found.commit,
        found.commit_beside_p50_us,
        found.commit_alone_p50_us,
        found.commit_beside_p99_us,
        found.commit_alone_p99_us,
    ))?;
    let [beside, alone] =
        [found.read_beside_bytes_per_s, found.read_alone_bytes_per_s].map(|rate| rate / 1e6);
    out.line(format_args!(
        "         read time during commits / alone: {}; {beside:.0} MB/s instead of {alone:.0}",
        found.read
    ))?;
    out.line("         the data was just written, so it may come from a device or controller cache")?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use thalweg::internal::probe::Sample;

    use super::*;

    /// A round whose commits take so many times as long beside reads.
    fn round(noise: u64, times: f64) -> Mixed {
        let commits = |p50_ns| Sample { commits: 9, p50_ns, p99_ns: 2 * p50_ns, commits_per_s: 1.0 };
        Mixed {
            alone: commits(40_000 + noise),
            beside: commits(((40_000 + noise) as f64 * times) as u64),
            read_alone_per_s: 8e8,
            read_beside_per_s: 2e8,
        }
    }

    #[test]
    fn what_takes_longer_beside_the_other_has_a_ratio_over_one() {
        let found = sum_up(&(0..9).map(|noise| round(noise, 2.0)).collect::<Vec<_>>());
        assert_eq!((found.commit.median, found.read.median), (2.0, 4.0));
        assert_eq!((found.commit_alone_p50_us, found.commit_beside_p50_us), (40.004, 80.008));
        assert_eq!((found.commit_alone_p99_us, found.commit_beside_p99_us), (80.008, 160.016));
    }

    #[test]
    fn rounds_agree_when_there_are_enough_for_their_differences() {
        let of = |times: usize| {
            let rounds = [1.8, 1.9, 2.0, 2.0, 2.0, 2.1, 2.2].repeat(times);
            sum_up(&rounds.into_iter().map(|times| round(0, times)).collect::<Vec<_>>()).commit
        };
        assert!(!agree(&of(1)));
        assert!(agree(&of(6)));
    }
}
