//! What a shard's background tasks must know about the end of its run.

use thalweg_io::Nanos;

/// For this long after the opening, a shard works on what earlier runs have left undone, µs.
const EARLY_US: u64 = 60_000_000;

#[derive(Default)]
pub(crate) struct Ending {
    /// When the background tasks started.
    pub started_at: Nanos,
    /// Whether a rewrite is in progress that began [early](Self::is_early).
    pub is_rewrite_early: bool,
    /// Whether the close has used up its time.
    pub is_out_of_time: bool,
    /// Whether the background tasks must end.
    pub is_stopping: bool,
}

impl Ending {
    pub(crate) fn is_early(&self, now: Nanos) -> bool {
        now < self.started_at.plus_us(EARLY_US)
    }
}
