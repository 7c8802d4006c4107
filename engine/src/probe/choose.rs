//! Chooses a commit mode from the measurements, as a pure function.

use thalweg_io::CommitStrategy;

/// A commit mode: how a thread makes groups durable, and how it waits for them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Way {
    /// How a write becomes durable.
    pub strategy: CommitStrategy,
    /// Whether the thread polls for the completion before it sleeps.
    pub polls: bool,
}

/// The workload of a measurement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Load {
    /// The size of each commit group, in bytes.
    pub bytes: u32,
    /// Commit groups in flight at once.
    pub in_flight: u8,
}

/// The load that decides the choice: the smallest group, one at a time. Device time dominates larger ones.
pub const DECIDING: Load = Load { bytes: 4096, in_flight: 1 };

/// The measurements of one commit mode under one load, over rounds that alternate between the modes.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Figures {
    /// The commit mode.
    pub way: Way,
    /// The load.
    pub load: Load,
    /// Commits measured.
    pub commits: u64,
    /// Latency from submission to in-order completion, ns: the median of the rounds' medians.
    pub p50_ns: u64,
    /// 99th percentile, ns: the median of the 99th percentiles of a few periods of the run.
    pub p99_ns: u64,
    /// 99.9th percentile, ns, computed likewise. A period with fewer than 1,000 commits gives its slowest.
    pub p999_ns: u64,
    /// Median of the rounds' rates.
    pub commits_per_s: f64,
    /// The width of the median's 95% confidence interval, as a fraction of the median; 1 if there were too
    /// few rounds to compute it. More rounds make it narrower.
    pub spread: f64,
}

/// The commit mode chosen for a device.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Choice {
    /// The commit mode.
    pub way: Way,
    /// The number of groups in flight up to which the device's throughput increases.
    pub in_flight: u8,
    /// The reason for the choice, in a sentence.
    pub why: String,
}

/// The shortest latency that is attributed to waiting for a scheduler tick, which is 1 to 10 ms.
pub(super) const TICK_NS: u64 = 1_000_000;
/// A starved commit takes more than this multiple of the baseline's median.
const STARVED_TIMES: u64 = 10;
/// Stalls matter if a mode's `kept_rate` is below this fraction of the baseline's. A smaller loss is normal
/// on a busy machine.
const LEFT_BY_STALLS: f64 = 0.8;
/// A 99th percentile below this multiple of its own median is acceptable.
const TAIL_TIMES: u64 = 10;
/// A tail latency within this factor of another is considered noise on a busy machine.
const NOISE_TIMES: u64 = 2;
/// Medians within this percentage of the lowest count as a tie.
const TIE_PERCENT: u64 = 10;
/// The wider tie margin for a non-blocking mode, whose commits can overlap, against a blocking one.
const FREE_THREAD_TIE_PERCENT: u64 = 20;
/// The throughput factor that more groups in flight must gain to be worth their memory.
const GAIN_MIN: f64 = 1.25;
/// The group size used to measure whether groups in flight overlap.
const OVERLAP_BYTES: u32 = 64 << 10;

fn deciding(figures: &[Figures]) -> impl Iterator<Item = &Figures> {
    figures.iter().filter(|each| each.load == DECIDING && each.commits > 0)
}

/// The device baseline: the blocking mode if it was measured, else the fastest. `None` without measurements.
#[must_use]
pub fn floor(figures: &[Figures]) -> Option<&Figures> {
    let blocking = deciding(figures).find(|each| each.way.strategy == CommitStrategy::Blocking);
    blocking.or_else(|| deciding(figures).min_by_key(|each| each.p50_ns))
}

/// The polling modes that starve the kernel threads which complete their commits. Those commits take whole
/// scheduler ticks, while a blocking call on the same thread does not.
///
/// A short probe makes a few hundred commits per mode, and a busy host occasionally delays one. Tick-long
/// delays in the tail therefore count only if they also reduce the throughput significantly.
#[must_use]
pub fn starved(figures: &[Figures]) -> Vec<Way> {
    let Some(floor) = floor(figures) else { return Vec::new() };
    let takes_ticks = |ns: u64| ns >= TICK_NS && ns > floor.p50_ns.saturating_mul(STARVED_TIMES);
    let is_starved = |each: &&Figures| {
        let stalls = takes_ticks(each.p999_ns) && each.p999_ns > floor.p999_ns.saturating_mul(NOISE_TIMES);
        let costs = kept_rate(each) < kept_rate(floor) * LEFT_BY_STALLS;
        each.way.polls && (takes_ticks(each.p50_ns) || (stalls && costs))
    };
    deciding(figures).filter(is_starved).map(|each| each.way).collect()
}

/// Whether the 99th percentile is in proportion to the median, or to the best one of all ways.
fn has_sound_tail(p50_ns: u64, p99_ns: u64, best_p99_ns: u64) -> bool {
    p99_ns < p50_ns.saturating_mul(TAIL_TIMES) || p99_ns <= best_p99_ns.saturating_mul(NOISE_TIMES)
}

/// The measured serial commit rate, divided by the rate that the median implies. It is 1 without a tail.
fn kept_rate(figures: &Figures) -> f64 {
    figures.commits_per_s * figures.p50_ns as f64 / 1e9
}

/// Chooses the commit mode. `None` without measurements.
///
/// The mode with the lowest median for the smallest group wins, among those that have an acceptable tail
/// latency and starve no kernel thread. In a tie, a mode that does not block the thread wins.
#[must_use]
pub fn choose(figures: &[Figures]) -> Option<Choice> {
    let starved = starved(figures);
    let fed: Vec<_> = deciding(figures).filter(|each| !starved.contains(&each.way)).collect();
    let tail_min = fed.iter().map(|each| each.p99_ns).min()?;
    let sound = |each: &&&Figures| has_sound_tail(each.p50_ns, each.p99_ns, tail_min);
    let sound: Vec<&Figures> = fed.iter().filter(sound).copied().collect();
    let best = sound.iter().min_by_key(|each| each.p50_ns)?;
    let tied = |each: &&&Figures| {
        let is_freer = leaves_thread_free(each.way) && !leaves_thread_free(best.way);
        let percent = if is_freer { FREE_THREAD_TIE_PERCENT } else { TIE_PERCENT };
        each.p50_ns.saturating_mul(100) <= best.p50_ns.saturating_mul(100 + percent)
    };
    let equals: Vec<&Figures> = sound.iter().filter(tied).copied().collect();
    let winner = equals.iter().min_by_key(|each| rank(each.way.strategy))?;
    let why = explain(winner, &equals, &fed, &sound, &starved);
    Some(Choice { way: winner.way, in_flight: in_flight(figures, winner.way), why })
}

fn rank(strategy: CommitStrategy) -> usize {
    CommitStrategy::ALL.iter().position(|each| *each == strategy).unwrap_or(usize::MAX)
}

pub(super) fn leaves_thread_free(way: Way) -> bool {
    matches!(way.strategy, CommitStrategy::Dsync | CommitStrategy::WriteThenSync)
}

/// The number of groups in flight up to which each increase raises the throughput by `GAIN_MIN`.
fn in_flight(figures: &[Figures], way: Way) -> u8 {
    let mut steps: Vec<(u8, f64)> = figures
        .iter()
        .filter(|each| each.way == way && each.load.bytes == OVERLAP_BYTES && each.commits > 0)
        .map(|each| (each.load.in_flight, each.commits_per_s))
        .collect();
    steps.sort_by_key(|(in_flight, _)| *in_flight);
    let gains = steps.windows(2).take_while(|pair| pair[1].1 >= pair[0].1 * GAIN_MIN);
    gains.last().map_or(1, |pair| pair[1].0)
}

fn explain(
    winner: &Figures,
    equals: &[&Figures],
    fed: &[&Figures],
    sound: &[&Figures],
    starved: &[Way],
) -> String {
    let micros = |ns: u64| format!("{:.0} µs", ns as f64 / 1000.0);
    let name = |each: &Figures| format!("{} {}", each.way.strategy, micros(each.p50_ns));
    let mut why = format!("{} takes {}", winner.way.strategy, micros(winner.p50_ns));
    let others: Vec<&&Figures> = fed.iter().filter(|each| each.way != winner.way).collect();
    let listed = |what: &str, which: Vec<String>| match which.len() {
        0 => String::new(),
        _ => format!("{what}{}", which.join(", ")),
    };
    let slower = others.iter().filter(|each| sound.contains(each) && !equals.contains(each));
    why += &listed("; slower: ", slower.map(|each| name(each)).collect());
    let equal = others.iter().filter(|each| equals.contains(each));
    why += &listed("; as fast: ", equal.map(|each| name(each)).collect());
    let unsound = others.iter().filter(|each| !sound.contains(each));
    let tail = |each: &Figures| format!("{} (p99 {})", name(each), micros(each.p99_ns));
    why += &listed("; with a long tail: ", unsound.map(|each| tail(each)).collect());
    let ways = starved.iter().map(|way| way.strategy.to_string()).collect();
    why += &listed("; commits wait for whole scheduler ticks while the thread polls: ", ways);
    if !starved.is_empty() && !winner.way.polls {
        why += "; so it does not poll here";
    }
    why
}

#[cfg(test)]
mod tests {
    use super::*;
    use CommitStrategy::{Blocking, Dsync, Hybrid, WriteThenSync};

    fn figures(strategy: CommitStrategy, p50_us: u64, p99_us: u64) -> Figures {
        Figures {
            way: Way { strategy, polls: true },
            load: DECIDING,
            commits: 1000,
            p50_ns: p50_us * 1000,
            p99_ns: p99_us * 1000,
            p999_ns: p99_us * 1100,
            // One in fifty takes as long as the 99th percentile.
            commits_per_s: 1e6 / (0.98 * p50_us as f64 + 0.02 * p99_us as f64),
            spread: 0.0,
        }
    }

    fn under(mut figures: Figures, bytes: u32, in_flight: u8, commits_per_s: f64) -> Figures {
        (figures.load, figures.commits_per_s) = (Load { bytes, in_flight }, commits_per_s);
        figures
    }

    fn parked(mut figures: Figures) -> Figures {
        figures.way.polls = false;
        figures
    }

    #[track_caller]
    fn check(figures: &[Figures], strategy: CommitStrategy, polls: bool, words: &[&str]) {
        let choice = choose(figures).unwrap();
        assert_eq!(choice.way, Way { strategy, polls }, "{}", choice.why);
        for word in words {
            assert!(choice.why.contains(word), "{word:?} in: {}", choice.why);
        }
    }

    #[test]
    fn the_lowest_median_wins() {
        let all = [figures(Dsync, 38, 120), figures(Hybrid, 46, 110), figures(Blocking, 42, 100)];
        check(&all, Dsync, true, &["dsync takes 38 µs", "slower: hybrid 46 µs, blocking 42 µs"]);
        let all = [figures(Dsync, 60, 120), figures(WriteThenSync, 58, 110), figures(Blocking, 42, 100)];
        check(&all, Blocking, true, &[]);
        assert_eq!(choose(&[]), None);
    }

    #[test]
    fn a_way_that_leaves_the_thread_free_may_be_somewhat_slower() {
        let all = |dsync_us| [figures(Dsync, dsync_us, 200), figures(Blocking, 40, 100)];
        check(&all(48), Dsync, true, &["as fast: blocking 40 µs"]);
        check(&all(49), Blocking, true, &[]);
        check(&[figures(Dsync, 48, 100), figures(WriteThenSync, 40, 100)], WriteThenSync, true, &[]);
    }

    #[test]
    fn a_long_tail_loses_unless_all_have_it() {
        let all = [figures(Dsync, 38, 900), figures(Blocking, 42, 100)];
        check(&all, Blocking, true, &["long tail: dsync 38 µs (p99 900 µs)"]);
        let all = [figures(Dsync, 38, 900), figures(Blocking, 42, 800)];
        check(&all, Dsync, true, &[]);
        let all = [figures(Dsync, 38, 379), figures(Blocking, 42, 100)];
        check(&all, Dsync, true, &[]);
    }

    #[test]
    fn a_way_that_starves_its_own_commits_does_not_poll() {
        let polled = [figures(Dsync, 4000, 4100), figures(Blocking, 42, 100), figures(Hybrid, 47, 90)];
        assert_eq!(starved(&polled), [Way { strategy: Dsync, polls: true }]);
        check(&polled, Blocking, true, &["whole scheduler ticks", "dsync"]);
        let with = |p50_us| [&polled[..], &[parked(figures(Dsync, p50_us, 120))]].concat();
        check(&with(38), Dsync, false, &["so it does not poll here"]);
        check(&with(60), Blocking, true, &["dsync 60 µs"]);
    }

    #[test]
    fn ticks_in_the_tail_are_starvation_unless_a_blocking_call_has_them_too() {
        let tail = |floor_us| [figures(WriteThenSync, 45, 3600), figures(Blocking, 42, floor_us)];
        assert_eq!(starved(&tail(100)), [Way { strategy: WriteThenSync, polls: true }]);
        assert_eq!(starved(&tail(3000)), []);
        // A few delayed commits are not starvation, unless they are frequent enough to reduce the rate.
        let rarely = |per_s| {
            let polled = Figures { p999_ns: 3_600_000, commits_per_s: per_s, ..figures(Dsync, 40, 100) };
            starved(&[polled, figures(Blocking, 42, 100)])
        };
        assert_eq!(rarely(23_500.0), []);
        assert_eq!(rarely(17_000.0), [Way { strategy: Dsync, polls: true }]);
        // A device that is slow in every mode is not starved.
        assert_eq!(starved(&[figures(Dsync, 5000, 9000), figures(Blocking, 4800, 8000)]), []);
        assert_eq!(starved(&[parked(figures(Dsync, 4000, 4100)), figures(Blocking, 42, 100)]), []);
    }

    #[test]
    fn groups_in_flight_are_worth_what_they_bring() {
        let dsync = figures(Dsync, 40, 100);
        let rates = |rates: [f64; 3]| {
            let steps = [1u8, 2, 4].iter().zip(rates);
            let steps = steps.map(|(in_flight, rate)| under(dsync, OVERLAP_BYTES, *in_flight, rate));
            choose(&[&[dsync][..], &steps.collect::<Vec<_>>()].concat()).unwrap().in_flight
        };
        assert_eq!(rates([10e3, 11e3, 30e3]), 1);
        assert_eq!(rates([10e3, 15e3, 16e3]), 2);
        assert_eq!(rates([10e3, 15e3, 25e3]), 4);
        assert_eq!(choose(&[dsync]).unwrap().in_flight, 1);
    }
}
