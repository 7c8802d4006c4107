//! Measures every commit mode under every load in alternating rounds, within a time budget.

use std::io;
use std::time::Duration;

use thalweg_io::{CommitStrategy, Nanos, Reactor};

use crate::probe::choose::{Choice, DECIDING, Figures, Load, Way, choose, starved};
use crate::probe::doubt::doubt;
use crate::probe::slice::{Bench, Slice, percentile};
use crate::probe::stats::Estimate;

/// The approximate time that a probe may take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Budget {
    /// The total time. It is exceeded if the device is too slow to make a few commits per mode within it.
    pub total: Duration,
    /// The number of rounds over all modes. More rounds reduce the effect of a transient disturbance.
    pub rounds: u32,
    /// The time limit for extra rounds, which are added while the result is unreliable. If this is at most
    /// `total`, no rounds are added.
    pub total_max: Duration,
}

impl Budget {
    /// A glance, too short to be relied on.
    pub const OPENING: Budget =
        Budget { total: Duration::from_millis(120), rounds: 6, total_max: Duration::ZERO };
    /// For an explicit probe, with enough commits for a 99.9th percentile.
    pub const THOROUGH: Budget =
        Budget { total: Duration::from_secs(4), rounds: 12, total_max: Duration::from_secs(20) };
}

/// The percentage of the budget for the deciding load. The other loads share the rest.
const DECIDING_PERCENT: u64 = 60;
/// The other loads run once per this many rounds, in fewer and longer slices: they do not decide the mode.
const OTHERS_EVERY: u32 = 4;
/// Slices are pooled into this many parts for tail percentiles, because one slice has too few commits.
const TAIL_PARTS: usize = 3;
/// The loads that are measured in addition to the deciding one.
const OTHERS: [Load; 8] = [
    Load { bytes: 4096, in_flight: 2 },
    Load { bytes: 4096, in_flight: 4 },
    Load { bytes: 64 << 10, in_flight: 1 },
    Load { bytes: 64 << 10, in_flight: 2 },
    Load { bytes: 64 << 10, in_flight: 4 },
    Load { bytes: 256 << 10, in_flight: 1 },
    Load { bytes: 256 << 10, in_flight: 2 },
    Load { bytes: 256 << 10, in_flight: 4 },
];
/// A mode is dropped if its median is more than this multiple of the lowest.
const HOPELESS_TIMES: u64 = 2;
/// The minimum number of commits in a slice, however slow the device is.
const DECIDING_COMMITS_MIN: usize = 3;
const OTHER_COMMITS_MIN: usize = 2;

/// The slices measured for one commit mode under one load.
struct Cell {
    way: Way,
    load: Load,
    slices: Vec<Slice>,
}

/// A running probe.
pub(super) struct Rounds<'a> {
    bench: Bench,
    reactor: Reactor,
    cells: Vec<Cell>,
    budget: Budget,
    /// Receives the fraction done, 0 to 1.
    progress: &'a mut dyn FnMut(f64),
    started: Nanos,
    /// See [`doubt()`]. False by default.
    pub(super) waits_for_turns: bool,
}

impl<'a> Rounds<'a> {
    pub(super) fn new(bench: Bench, budget: Budget, progress: &'a mut dyn FnMut(f64)) -> Rounds<'a> {
        let reactor = bench.switch.reactor();
        let (started, cells) = (reactor.now(), Vec::new());
        Rounds { bench, reactor, cells, budget, progress, started, waits_for_turns: false }
    }

    /// Returns the measurements of every commit mode that the kernel supports.
    ///
    /// # Errors
    /// An I/O error.
    pub(super) fn measure(&mut self, polls: bool) -> io::Result<Vec<Figures>> {
        let mut ways: Vec<Way> = self
            .bench
            .switch
            .strategies()
            .iter()
            .map(|strategy| Way { strategy: *strategy, polls })
            .collect();
        let (rounds, total_ns) = (self.budget.rounds, nanos(self.budget.total));
        self.rounds(&mut ways, rounds, total_ns)?;
        let starved = starved(&self.figures());
        if !starved.is_empty() {
            // Measure the starved strategies again without polling. Half of the budget is enough.
            let mut asleep: Vec<Way> = starved.iter().map(|way| Way { polls: false, ..*way }).collect();
            self.rounds(&mut asleep, rounds, total_ns / 2)?;
            ways.retain(|way| !starved.contains(way));
            ways.extend(asleep);
        }
        self.add_rounds(&mut ways)?;
        // The winner may have been dropped early, or the time may have run out before its other loads.
        if let Some(Choice { way, .. }) = choose(&self.figures()) {
            for load in OTHERS {
                if !self.cells.iter().any(|cell| (cell.way, cell.load) == (way, load)) {
                    self.turn(&mut vec![way], 0, load, 0, OTHER_COMMITS_MIN)?;
                }
            }
        }
        Ok(self.figures())
    }

    /// Adds rounds of the deciding load until the winning mode's result is reliable, or time runs out.
    fn add_rounds(&mut self, ways: &mut Vec<Way>) -> io::Result<()> {
        let turns = u64::from(self.budget.rounds.max(1)) * self.bench.switch.strategies().len() as u64;
        let slice_ns = nanos(self.budget.total) / 100 * DECIDING_PERCENT / turns;
        for round in self.budget.rounds.. {
            if self.elapsed_ns() >= nanos(self.budget.total_max) {
                break;
            }
            let figures = self.figures();
            if choose(&figures)
                .is_some_and(|choice| doubt(&figures, choice.way, self.waits_for_turns).is_none())
            {
                break;
            }
            self.turn(ways, round, DECIDING, slice_ns, DECIDING_COMMITS_MIN)?;
        }
        Ok(())
    }

    /// Ends the probe, and removes its file.
    pub(super) fn end(self) {
        self.bench.remove();
    }

    /// Runs `rounds` rounds in about `total_ns`, or fewer if the device is too slow.
    fn rounds(&mut self, ways: &mut Vec<Way>, rounds: u32, total_ns: u64) -> io::Result<()> {
        let rounds = rounds.max(1);
        let turns = u64::from(rounds) * ways.len() as u64;
        let deciding_ns = total_ns / 100 * DECIDING_PERCENT / turns;
        let other_turns = u64::from(rounds.div_ceil(OTHERS_EVERY)) * (ways.len() * OTHERS.len()) as u64;
        let other_ns = total_ns / 100 * (100 - DECIDING_PERCENT) / other_turns;
        // Allow the budget to be exceeded by a quarter before stopping.
        let late_ns = self.elapsed_ns().saturating_add(total_ns).saturating_add(total_ns / 4);
        for round in 0..rounds {
            self.turn(ways, round, DECIDING, deciding_ns, DECIDING_COMMITS_MIN)?;
            if round == 0 {
                self.drop_hopeless(ways);
            }
            let with_others = round % OTHERS_EVERY == 0;
            for load in OTHERS.iter().filter(|_| with_others) {
                if self.elapsed_ns() >= late_ns {
                    break;
                }
                self.turn(ways, round, *load, other_ns, OTHER_COMMITS_MIN)?;
            }
            if self.elapsed_ns() >= late_ns {
                break;
            }
        }
        Ok(())
    }

    /// Runs one slice of each mode. The order is rotated and reversed between rounds to avoid ordering bias.
    fn turn(
        &mut self,
        ways: &mut Vec<Way>,
        round: u32,
        load: Load,
        nanos: u64,
        min: usize,
    ) -> io::Result<()> {
        let mut order = ways.clone();
        order.rotate_left(round as usize / 2 % ways.len().max(1));
        if round % 2 == 1 {
            order.reverse();
        }
        for way in order {
            match self.bench.run(way, load, nanos, min)? {
                Some(slice) => self.keep(way, load, slice),
                None => {
                    ways.retain(|each| *each != way);
                    self.cells.retain(|cell| cell.way != way);
                }
            }
            let part = part_done(self.elapsed_ns(), self.budget);
            (self.progress)(part);
        }
        Ok(())
    }

    fn keep(&mut self, way: Way, load: Load, slice: Slice) {
        match self.cells.iter_mut().find(|cell| cell.way == way && cell.load == load) {
            Some(cell) => cell.slices.push(slice),
            None => self.cells.push(Cell { way, load, slices: vec![slice] }),
        }
    }

    /// Drops the modes that are too slow to win. The baseline stays, and so does the default, which a
    /// winner must beat clearly.
    fn drop_hopeless(&self, ways: &mut Vec<Way>) {
        let figures = self.figures();
        let p50 =
            |way: &Way| figures.iter().find(|each| each.way == *way).map_or(u64::MAX, |each| each.p50_ns);
        let Some(best) = ways.iter().map(p50).min() else { return };
        ways.retain(|way| {
            matches!(way.strategy, CommitStrategy::Blocking | CommitStrategy::Dsync)
                || p50(way) <= best.saturating_mul(HOPELESS_TIMES)
        });
    }

    fn elapsed_ns(&self) -> u64 {
        self.reactor.now().since(self.started)
    }

    fn figures(&self) -> Vec<Figures> {
        self.cells.iter().map(figures_of).collect()
    }
}

pub(super) fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

/// The fraction of a probe that is done. The optional extra rounds count as its second half.
fn part_done(elapsed_ns: u64, budget: Budget) -> f64 {
    let part = |ns: u64, of_ns: u64| (ns as f64 / of_ns.max(1) as f64).min(1.0);
    let (total_ns, total_max_ns) = (nanos(budget.total), nanos(budget.total_max));
    let sure = part(elapsed_ns, total_ns);
    match total_max_ns.saturating_sub(total_ns) {
        0 => sure,
        added_ns => f64::midpoint(sure, part(elapsed_ns.saturating_sub(total_ns), added_ns)),
    }
}

fn figures_of(cell: &Cell) -> Figures {
    let mut medians: Vec<u64> = cell.slices.iter().map(|slice| percentile(&slice.taken_ns, 500)).collect();
    let mut rates: Vec<f64> = cell.slices.iter().map(|slice| slice.commits_per_s).collect();
    rates.sort_unstable_by(f64::total_cmp);
    let parts: Vec<Vec<u64>> =
        cell.slices.chunks(cell.slices.len().div_ceil(TAIL_PARTS).max(1)).map(together).collect();
    let tail =
        |per_mille| median(&mut parts.iter().map(|part| percentile(part, per_mille)).collect::<Vec<_>>());
    let p50_ns = median(&mut medians);
    Figures {
        way: cell.way,
        load: cell.load,
        commits: cell.slices.iter().map(|slice| slice.taken_ns.len() as u64).sum(),
        p50_ns,
        p99_ns: tail(990),
        p999_ns: tail(999),
        commits_per_s: rates.get(rates.len().saturating_sub(1) / 2).copied().unwrap_or(0.0),
        spread: spread(&medians),
    }
}

/// Width of the 95% confidence interval of the median, relative to the median; 1 with too few rounds.
fn spread(medians_ns: &[u64]) -> f64 {
    let trials: Vec<f64> = medians_ns.iter().map(|ns| *ns as f64).collect();
    Estimate::of_median(&trials).map_or(1.0, |median| (median.high - median.low) / median.value.max(1.0))
}

/// The commit latencies of all `slices`, in ascending order.
fn together(slices: &[Slice]) -> Vec<u64> {
    let mut all: Vec<u64> = slices.iter().flat_map(|slice| slice.taken_ns.iter().copied()).collect();
    all.sort_unstable();
    all
}

fn median(values: &mut [u64]) -> u64 {
    values.sort_unstable();
    percentile(values, 500)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disturbed_round_changes_neither_median_nor_tail() {
        let slice =
            |taken_ns: u64| Slice { taken_ns: vec![taken_ns; 100], commits_per_s: 1e9 / taken_ns as f64 };
        let way = Way { strategy: CommitStrategy::Dsync, polls: true };
        let mut cell = Cell { way, load: DECIDING, slices: vec![slice(40); 12] };
        cell.slices[5] = slice(4_000_000);
        let figures = figures_of(&cell);
        assert_eq!((figures.p50_ns, figures.p99_ns, figures.p999_ns), (40, 40, 40));
        assert_eq!((figures.commits, figures.commits_per_s.round()), (1200, 25e6));
        assert!(figures.spread < 0.1);
        // If one commit in fifty is slow in every round, that shows in the tail.
        cell.slices.iter_mut().for_each(|slice| slice.taken_ns[98..].fill(4_000_000));
        let figures = figures_of(&cell);
        assert_eq!((figures.p50_ns, figures.p99_ns), (40, 4_000_000));
        // Rounds that disagree give a wide confidence interval.
        (0..4).for_each(|round| cell.slices[round] = slice(60));
        assert!(figures_of(&cell).spread > 0.1);
        cell.slices.truncate(1);
        assert!(figures_of(&cell).spread > 0.1);
    }

    #[test]
    fn more_rounds_of_the_same_make_a_median_known() {
        // Source: binomial distribution, "sign test". The interval starts at rank `first` from each end.
        for (count, first) in [(6, 1), (12, 3), (20, 6), (50, 18), (1000, 469)] {
            let medians: Vec<u64> = (1..=count).map(|rank| 1_000_000 + rank).collect();
            let width = (count + 1 - 2 * first) as f64;
            let median = percentile(&medians, 500) as f64;
            assert!((spread(&medians) - width / median).abs() < 1e-9, "of {count}");
        }
        let rounds = |times| [36, 39, 40, 40, 41, 48].repeat(times);
        let spread_of = |mut medians: Vec<u64>| {
            medians.sort_unstable();
            spread(&medians)
        };
        assert!(spread_of(rounds(1)) > 0.2);
        assert!(spread_of(rounds(8)) < 0.1);
    }

    #[test]
    fn progress_never_goes_back() {
        for budget in [Budget::OPENING, Budget::THOROUGH] {
            let parts = (0..30).map(|second| part_done(second * 1_000_000_000, budget));
            let parts: Vec<f64> = parts.collect();
            assert!(parts.is_sorted() && parts[0] == 0.0 && parts[29] == 1.0, "{parts:?}");
        }
    }
}
