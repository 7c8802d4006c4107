//! The size and the rate of one shard's recent commits.

use thalweg_io::Nanos;

/// They are averaged over about this long, ns. The last few commits would not do: a saturated log makes runs
/// of small commits between its large ones.
const WINDOW_NS: f64 = 100e6;

/// Totals in which a commit counts for less as it ages.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Load {
    last: Nanos,
    commits: f64,
    batch_bytes: f64,
    wal_bytes: f64,
}

impl Load {
    /// Adds a commit that starts at `now`: `batch_bytes` of batches, in a write of `wal_bytes`.
    pub(super) fn with_commit(self, now: Nanos, batch_bytes: u64, wal_bytes: u64) -> Load {
        let kept = WINDOW_NS / (WINDOW_NS + now.since(self.last) as f64);
        Load {
            last: now,
            commits: self.commits * kept + 1.0,
            batch_bytes: self.batch_bytes * kept + batch_bytes as f64,
            wal_bytes: self.wal_bytes * kept + wal_bytes as f64,
        }
    }

    /// The mean size of a commit's write.
    pub(super) fn commit_bytes(&self) -> u64 {
        (self.wal_bytes / self.commits.max(1.0)) as u64
    }

    /// The rate of batches at `now`.
    pub(super) fn bytes_per_s(&self, now: Nanos) -> u64 {
        (self.batch_bytes * 1e9 / (WINDOW_NS + now.since(self.last) as f64)) as u64
    }
}
