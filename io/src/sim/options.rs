//! The behaviour of a simulated disk, apart from injected faults.

use super::random::SimRandom;

/// How a simulated disk behaves: what a power cut does to unsynced state, how long operations take, and its
/// capacity.
#[derive(Clone, Debug, PartialEq)]
pub struct SimOptions {
    /// Weight of keeping an unsynced change whole at a power cut.
    pub keep: f64,
    /// Weight of losing it whole.
    pub lose: f64,
    /// Weight of tearing it: each sector of a write is kept or lost at random. A change that cannot be torn
    /// (a length or a name) is kept or lost as a whole.
    pub tear: f64,
    /// Probability that a lost sector of a *torn* write holds neither old nor new bytes. 0 by default,
    /// because the contract assumes that sectors are atomic.
    pub garbage: f64,
    /// Whether the three weights are randomly skewed at every power cut, so that the seeds cover everything
    /// from losing nearly all changes to keeping nearly all.
    pub swarm: bool,
    /// Shortest time an operation takes, ns.
    pub latency_ns_min: u64,
    /// Longest time an operation takes, ns.
    pub latency_ns_max: u64,
    /// Whether operations may complete in another order than they were submitted in.
    pub reorder: bool,
    /// Bytes that fit on the disk. Files are charged by their length, in whole blocks.
    pub capacity_bytes: u64,
    /// Whether the disk lets [commits overlap](crate::Backend::may_overlap_commits).
    pub has_direct_io: bool,
}

impl SimOptions {
    /// A power cut loses everything unsynced: the worst case for a missing sync.
    #[must_use]
    pub fn strict() -> SimOptions {
        SimOptions { keep: 0.0, lose: 1.0, tear: 0.0, swarm: false, ..SimOptions::random() }
    }

    /// A power cut keeps everything completed or in flight, like a kill of the process alone.
    #[must_use]
    pub fn kind() -> SimOptions {
        SimOptions { keep: 1.0, lose: 0.0, tear: 0.0, swarm: false, ..SimOptions::random() }
    }

    /// Every unsynced change is kept, lost or torn by the seed.
    #[must_use]
    pub fn random() -> SimOptions {
        SimOptions {
            keep: 0.4,
            lose: 0.3,
            tear: 0.3,
            garbage: 0.0,
            swarm: true,
            latency_ns_min: 5_000,
            latency_ns_max: 100_000,
            reorder: true,
            capacity_bytes: 1 << 40,
            has_direct_io: true,
        }
    }

    /// The weights of one power cut.
    pub(super) fn weights(&self, random: &mut SimRandom) -> Weights {
        // Cubing makes small factors common: one weight then often dwarfs the others.
        let mut skew = || if self.swarm { random.unit().powi(3) } else { 1.0 };
        Weights {
            keep: self.keep * skew(),
            lose: self.lose * skew(),
            tear: self.tear * skew(),
            garbage: self.garbage,
        }
    }
}

impl Default for SimOptions {
    fn default() -> Self {
        SimOptions::random()
    }
}

/// The outcome of one unsynced change at a power cut.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fate {
    Keep,
    Lose,
    Tear,
}

/// The weights of the three fates, during one power cut.
#[derive(Clone, Copy, Debug)]
pub(super) struct Weights {
    keep: f64,
    lose: f64,
    tear: f64,
    pub(super) garbage: f64,
}

impl Weights {
    pub(super) fn fate(&self, random: &mut SimRandom) -> Fate {
        let point = random.unit() * (self.keep + self.lose + self.tear);
        if point < self.keep {
            Fate::Keep
        } else if point < self.keep + self.tear {
            Fate::Tear
        } else {
            Fate::Lose
        }
    }

    /// As [`fate`](Self::fate), for what cannot be torn.
    pub(super) fn keeps(&self, random: &mut SimRandom) -> bool {
        match self.fate(random) {
            Fate::Keep => true,
            Fate::Lose => false,
            Fate::Tear => random.chance(0.5),
        }
    }
}
