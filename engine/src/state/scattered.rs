//! Promoted segments in which many partitions' batches lie in arrival order, and what decides when they are
//! regrouped. `maintain/regroup.rs` has the rules.

use thalweg_io::Nanos;

use crate::config::SegmentConfig;
use crate::ids::FileNumber;
use crate::manifest::SegmentKind;
use crate::state::{SegmentState, State};

/// Reads of this size are about as fast scattered as in sequence.
const PIECE_BYTES_MIN: u64 = 64 << 10;

#[derive(Default)]
pub(crate) struct Scattered {
    /// When sealing last met a file that had kept the device busy.
    pub busy_at: Option<Nanos>,
    /// The scattered segment that a fetch has read last, and when.
    pub last_read: Option<(FileNumber, Nanos)>,
}

impl SegmentState {
    /// Whether reading one partition from it takes many small requests.
    pub(crate) fn is_scattered(&self, config: &SegmentConfig) -> bool {
        self.meta.kind == SegmentKind::Promoted
            && self.meta.runs > config.promote_partitions_max.max(1)
            && self.meta.batch_bytes / self.entries.max(1) < PIECE_BYTES_MIN
    }
}

impl State {
    pub(crate) fn is_scattered(&self, config: &SegmentConfig, file: FileNumber) -> bool {
        self.segments.get(&file).is_some_and(|segment| segment.is_scattered(config))
    }
}
