//! The ratio of two measurements over many trials, and whether it shows a difference.

use std::cmp::Ordering;
use std::fmt;

use serde::Serialize;
use thalweg::internal::probe::stats::{Estimate, TRIALS_MIN, median};

/// The fewest trials that give a confidence interval.
pub(crate) const ROUNDS_MIN: u16 = TRIALS_MIN as u16;
/// A smaller relative difference does not matter when choosing a setting.
const SAME: f64 = 0.05;

/// What a ratio says.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Says {
    /// The second side takes longer.
    Longer,
    /// The second side takes less time.
    Shorter,
    /// There is no difference worth having.
    Same,
    /// The rounds differ too much to tell.
    TooNoisy,
}

/// The second side over the first.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub(crate) struct Ratio {
    /// Over all rounds.
    pub median: f64,
    /// `low` to `high` is the 95% confidence interval of the median.
    pub low: f64,
    pub high: f64,
    pub says: Says,
}

impl Ratio {
    /// From the ratio in each trial. Too few trials give an unbounded interval.
    pub(crate) fn of(rounds: Vec<f64>) -> Ratio {
        let unbounded = || Estimate::with_margin(median(&rounds), f64::INFINITY);
        let estimate = Estimate::of_median(&rounds).unwrap_or_else(unbounded);
        let Estimate { value: median, low, high, .. } = estimate;
        let says = match estimate.differs_from(1.0) {
            Some(Ordering::Greater) => Says::Longer,
            Some(_) => Says::Shorter,
            None if low >= 1.0 - SAME && high <= 1.0 + SAME => Says::Same,
            None => Says::TooNoisy,
        };
        Ratio { median, low, high, says }
    }
}

impl fmt::Display for Ratio {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Ratio { median, low, high, says } = self;
        write!(f, "{median:.2} ({low:.2} to {high:.2})")?;
        f.write_str(match says {
            Says::Longer | Says::Shorter => "",
            Says::Same => ", the same",
            Says::TooNoisy => ", too noisy to tell",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ratio_tells_only_what_its_spread_allows() {
        let says = |rounds: [f64; 6]| Ratio::of(rounds.to_vec()).says;
        assert_eq!(says([1.3, 1.1, 1.2, 1.5, 1.2, 1.2]), Says::Longer);
        assert_eq!(says([0.9, 0.8, 0.7, 0.9, 0.9, 0.99]), Says::Shorter);
        assert_eq!(says([0.99, 1.0, 1.01, 1.0, 1.02, 0.98]), Says::Same);
        assert_eq!(says([0.99, 1.0, 3.0, 1.0, 1.02, 0.98]), Says::TooNoisy);
        // Of twelve rounds, two at each end may be anything.
        let mut twelve = vec![1.4; 12];
        (twelve[0], twelve[5], twelve[7]) = (0.1, 0.2, 90.0);
        let ratio = Ratio::of(twelve);
        assert_eq!((ratio.says, ratio.to_string().as_str()), (Says::Longer, "1.40 (1.40 to 1.40)"));
    }
}
