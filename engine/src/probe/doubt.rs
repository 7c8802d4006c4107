//! Detects measurements that reflect other load on the machine rather than the device.

use std::fmt;

use thalweg_io::CommitStrategy;

use crate::probe::choose::{DECIDING, Figures, TICK_NS, Way, starved};

/// A median is unreliable if its confidence interval is wider than this fraction of it.
const SPREAD_MAX: f64 = 0.1;
/// A single small commit is suspect if it takes more than this multiple of a commit under a heavier load.
const CROWDED_TIMES: u64 = 2;

/// Why the measurements of a commit mode are unreliable.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Doubt {
    /// The median's 95% confidence interval is too wide. Holds its width as a fraction of the median.
    Spread(f64),
    /// Commits waited for a core that other programs were using: a single commit took a scheduler tick or
    /// more, while commits under a heavier load were faster.
    Crowded,
}

impl fmt::Display for Doubt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Doubt::Spread(part) => {
                write!(f, "the 95% confidence interval is {:.0}% of the median wide", part * 100.0)
            }
            Doubt::Crowded => f.write_str("commits waited for a core that other programs were using"),
        }
    }
}

/// Why the median of `way` is unreliable, or `None` if more rounds would hardly change it. Set
/// `waits_for_turns` for a rotating disk, where a single commit is inherently slower than one of several.
#[must_use]
pub fn doubt(figures: &[Figures], way: Way, waits_for_turns: bool) -> Option<Doubt> {
    let alone = figures.iter().find(|each| each.way == way && each.load == DECIDING);
    let Some(alone) = alone else { return Some(Doubt::Spread(1.0)) };
    let more = figures.iter().filter(|each| each.load != DECIDING && each.commits > 0);
    let fastest_ns = more.map(|each| each.p50_ns).min().unwrap_or(u64::MAX);
    let is_crowded = alone.p50_ns >= TICK_NS && alone.p50_ns > fastest_ns.saturating_mul(CROWDED_TIMES);
    if is_crowded && !waits_for_turns {
        return Some(Doubt::Crowded);
    }
    (alone.spread > SPREAD_MAX).then_some(Doubt::Spread(alone.spread))
}

/// Whether `way` has won by more than chance: its median is reliable, and lies below that of `dsync` by
/// more than both confidence intervals. No mode wins clearly while other programs crowd the core.
pub(super) fn is_clear(figures: &[Figures], way: Way, waits_for_turns: bool) -> bool {
    let deciding = || figures.iter().filter(|each| each.load == DECIDING && each.commits > 0);
    let Some(winner) = deciding().find(|each| each.way == way) else { return false };
    let high_ns = winner.p50_ns as f64 * (1.0 + winner.spread);
    let is_beaten = |dsync: &Figures| high_ns < dsync.p50_ns as f64 * (1.0 - dsync.spread);
    let mut rivals = deciding().filter(|each| each.way.strategy == CommitStrategy::Dsync);
    let starved = starved(figures);
    let is_crowded = |each: &Figures| {
        !starved.contains(&each.way) && doubt(figures, each.way, waits_for_turns) == Some(Doubt::Crowded)
    };
    doubt(figures, way, waits_for_turns).is_none()
        && !deciding().any(is_crowded)
        && (way.strategy == CommitStrategy::Dsync || rivals.all(is_beaten))
}

#[cfg(test)]
mod tests {
    use thalweg_io::CommitStrategy::{Blocking, Dsync};

    use super::*;
    use crate::probe::choose::Load;

    const WAY: Way = Way { strategy: Blocking, polls: true };

    fn figures(p50_us: u64, spread: f64) -> Figures {
        let p50_ns = p50_us * 1000;
        let (p99_ns, p999_ns) = (p50_ns * 2, p50_ns * 2);
        let commits_per_s = 1e6 / p50_us as f64;
        Figures { way: WAY, load: DECIDING, commits: 99, p50_ns, p99_ns, p999_ns, commits_per_s, spread }
    }

    #[test]
    fn only_the_way_that_is_asked_about_has_to_be_known() {
        let other = Figures { way: Way { strategy: Dsync, ..WAY }, ..figures(60, 0.3) };
        assert_eq!(doubt(&[figures(40, 0.1), other], WAY, false), None);
        assert_eq!(doubt(&[figures(40, 0.1), other], other.way, false), Some(Doubt::Spread(0.3)));
        assert_eq!(doubt(&[other], WAY, false), Some(Doubt::Spread(1.0)));
    }

    #[test]
    fn a_winner_is_clear_only_if_noise_cannot_explain_its_lead() {
        let dsync =
            |p50_us, spread| Figures { way: Way { strategy: Dsync, ..WAY }, ..figures(p50_us, spread) };
        assert!(is_clear(&[figures(40, 0.05), dsync(60, 0.1)], WAY, false));
        assert!(!is_clear(&[figures(40, 0.2), dsync(600, 0.1)], WAY, false));
        assert!(!is_clear(&[figures(40, 0.05), dsync(60, 0.4)], WAY, false));
        // Lone commits of the rival waited for the core, and its own polling is not to blame.
        let asleep = Figures { way: Way { strategy: Dsync, polls: false }, ..figures(4000, 0.0) };
        let under_load = Figures { load: Load { in_flight: 4, ..DECIDING }, ..figures(300, 0.0) };
        assert!(is_clear(&[figures(400, 0.05), asleep], WAY, false));
        assert!(!is_clear(&[figures(400, 0.05), asleep, under_load], WAY, false));
        // It has won only by the other's tail.
        assert!(!is_clear(&[figures(40, 0.05), dsync(38, 0.0)], WAY, false));
        assert!(is_clear(&[figures(40, 0.05), dsync(41, 0.05)], dsync(41, 0.05).way, false));
    }

    #[test]
    fn a_commit_that_takes_longer_alone_than_among_others_waited_for_the_core() {
        let among_others = |p50_us| {
            let load = Load { in_flight: 4, ..DECIDING };
            Figures { way: Way { strategy: Dsync, ..WAY }, load, ..figures(p50_us, 1.0) }
        };
        assert_eq!(doubt(&[figures(3995, 0.0), among_others(275)], WAY, false), Some(Doubt::Crowded));
        // A rotating disk, with and without a volatile cache.
        assert_eq!(doubt(&[figures(8000, 0.0), among_others(8300)], WAY, false), None);
        assert_eq!(doubt(&[figures(8300, 0.0), among_others(900)], WAY, true), None);
        assert_eq!(doubt(&[figures(8300, 0.2), among_others(900)], WAY, true), Some(Doubt::Spread(0.2)));
        // A device that sleeps between commits.
        assert_eq!(doubt(&[figures(200, 0.0), among_others(80)], WAY, false), None);
    }
}
