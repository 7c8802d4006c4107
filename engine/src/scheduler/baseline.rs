//! What commits take with no background work beside them: what the pace of that work is judged by.
//!
//! Each is compared with others of about its size. With one figure for all no small commit would count as
//! slow for a long time after a log was filled by large ones, whatever is read beside it.

use std::sync::atomic::{AtomicU64, Ordering};

/// Bytes up to which commits count as of one size; all larger ones are one size more.
const SIZES: [u64; 3] = [16 << 10, 64 << 10, 256 << 10];
/// How many sizes that makes.
pub(crate) const SIZE_CLASSES: usize = SIZES.len() + 1;
/// A commit is slow if it takes so many times as long as 99 % do without company.
const SLOW: f64 = 1.15;
/// How fast the estimate of the part that is slow follows.
const FOLLOW_SLOW: f64 = 0.001;
/// How fast the estimate of the slowest commits follows them.
const FOLLOW: f64 = 0.02;

/// Of which size a commit of so many bytes is, from 0 on.
pub(crate) fn size_class(bytes: u64) -> usize {
    SIZES.iter().filter(|size| bytes > **size).count()
}

/// What is known of commits of each size.
#[derive(Debug, Default)]
pub(crate) struct Baseline([OfSize; SIZE_CLASSES]);

/// What is known of commits of one size. Both values may be a moment old.
#[derive(Debug, Default)]
pub(crate) struct OfSize {
    /// 99 % took no longer, ns; 0 before the first.
    longest: AtomicU64,
    /// How many were slow all the same, in 1,000,000.
    slow: AtomicU64,
}

impl Baseline {
    /// For a commit of so many bytes.
    pub(crate) fn of(&self, bytes: u64) -> &OfSize {
        &self.0[size_class(bytes)]
    }
}

impl OfSize {
    fn longest(&self) -> f64 {
        self.longest.load(Ordering::Relaxed) as f64
    }

    /// Whether there was one without company yet.
    pub(crate) fn is_known(&self) -> bool {
        self.longest() > 0.0
    }

    /// Whether a commit that took so many ns was slow; any was if none is known.
    pub(crate) fn is_slow(&self, took: u64) -> bool {
        took as f64 > self.longest() * SLOW
    }

    /// The part that is slow without company.
    pub(crate) fn slow_part(&self) -> f64 {
        self.slow.load(Ordering::Relaxed) as f64 / 1e6
    }

    /// A commit without company took so many ns.
    pub(crate) fn learn(&self, took: u64) {
        let part = self.slow_part();
        let part = part + (f64::from(u8::from(self.is_slow(took))) - part) * FOLLOW_SLOW;
        self.slow.store((part * 1e6).ceil() as u64, Ordering::Relaxed);
        self.follow(took);
    }

    /// Moves the estimate of what 99 % stay below.
    pub(crate) fn follow(&self, took: u64) {
        let (took, longest) = (took as f64, self.longest());
        let next = if longest == 0.0 {
            took
        } else if took > longest {
            longest * (1.0 + FOLLOW * 0.99)
        } else {
            longest * (1.0 - FOLLOW * 0.01)
        };
        self.longest.store(next as u64, Ordering::Relaxed);
    }
}
