//! Statistics over repeated trials, shared by the probe, `thalweg doctor` and `thalweg bench`.

use std::cmp::Ordering;
use std::f64::consts::LN_2;

/// With fewer trials, not even their full range contains the median with 95% confidence.
pub const TRIALS_MIN: usize = 6;
/// Probability that the true median lies beyond one end of the confidence interval.
const TAIL_PROBABILITY: f64 = 0.025;

/// The median of `values`, or NaN if there are none.
#[must_use]
pub fn median(values: &[f64]) -> f64 {
    let sorted = sorted(values);
    match sorted.len() {
        0 => f64::NAN,
        count => f64::midpoint(sorted[(count - 1) / 2], sorted[count / 2]),
    }
}

/// A measured value with its uncertainty.
#[derive(Clone, Copy, Debug, PartialEq)]
#[non_exhaustive]
pub struct Estimate {
    /// The most likely value.
    pub value: f64,
    /// Lower end of the interval.
    pub low: f64,
    /// Upper end of the interval.
    pub high: f64,
}

impl Estimate {
    /// The median of `trials` with its 95% confidence interval, which assumes nothing about their
    /// distribution. `None` with fewer than [`TRIALS_MIN`] trials.
    #[must_use]
    pub fn of_median(trials: &[f64]) -> Option<Estimate> {
        let count = trials.len();
        (count >= TRIALS_MIN).then(|| {
            let (sorted, excluded) = (sorted(trials), excluded_per_side(count));
            Estimate { value: median(&sorted), low: sorted[excluded], high: sorted[count - 1 - excluded] }
        })
    }

    /// `value`, give or take `margin`.
    #[must_use]
    pub fn with_margin(value: f64, margin: f64) -> Estimate {
        Estimate { value, low: value - margin, high: value + margin }
    }

    /// Whether the value is less or greater than `reference`. `None` if the difference may be noise, because
    /// the interval contains `reference`.
    #[must_use]
    pub fn differs_from(&self, reference: f64) -> Option<Ordering> {
        if self.low > reference {
            Some(Ordering::Greater)
        } else {
            (self.high < reference).then_some(Ordering::Less)
        }
    }
}

fn sorted(values: &[f64]) -> Vec<f64> {
    let mut sorted = values.to_vec();
    sorted.sort_unstable_by(f64::total_cmp);
    sorted
}

/// How many of `count` sorted trials lie outside the confidence interval at each end. The number of trials
/// below the true median is binomially distributed (the sign test).
fn excluded_per_side(count: usize) -> usize {
    // Logarithms, because 2^-count underflows beyond about 1,000 trials.
    let mut ln_probability = -(count as f64) * LN_2;
    let (mut cumulative, mut below) = (ln_probability.exp(), 0);
    while cumulative <= TAIL_PROBABILITY {
        below += 1;
        ln_probability += ((count + 1 - below) as f64 / below as f64).ln();
        cumulative += ln_probability.exp();
    }
    below.saturating_sub(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_interval_matches_the_binomial_distribution() {
        // The interval starts at the trial of this rank from each end.
        for (count, rank) in [(6, 1), (8, 1), (9, 2), (12, 3), (20, 6), (50, 18), (1000, 469), (2000, 956)] {
            let trials: Vec<f64> = (1..=count).rev().map(f64::from).collect();
            let Estimate { value, low, high } = Estimate::of_median(&trials).unwrap();
            assert_eq!((low, high), (f64::from(rank), f64::from(count + 1 - rank)), "of {count}");
            assert_eq!(value, f64::from(count + 1) / 2.0);
        }
        assert_eq!(Estimate::of_median(&[1.0; TRIALS_MIN - 1]), None);
    }

    #[test]
    fn a_difference_inside_the_interval_is_noise() {
        let estimate = Estimate::with_margin(10.0, 2.0);
        let found = [7.0, 8.0, 12.0, 13.0, f64::NAN].map(|reference| estimate.differs_from(reference));
        assert_eq!(found, [Some(Ordering::Greater), None, None, Some(Ordering::Less), None]);
    }
}
