//! Reads the end of a recovered partition, to find its producers' last markers.

use std::collections::BTreeMap;

use thalweg::BatchView;
use thalweg::internal::OpaqueTransaction;
use thalweg_cluster::image::PartitionKey;

use crate::batch::{BatchHeader, transaction_part};

/// Those of the partitions that the store has.
pub(super) type Tails = BTreeMap<PartitionKey, Tail>;

/// A producer's last marker in a partition.
#[derive(Clone, Copy, Debug)]
pub(super) struct LastMarker {
    pub epoch: i16,
    pub is_abort: bool,
    /// The epoch of the records that it has committed, if any.
    pub committed: Option<i16>,
}

/// How a partition ends in the store.
#[derive(Debug, Default)]
pub(super) struct Tail {
    /// `i64::MAX` if it is not known.
    pub end: i64,
    /// Whether it has every committed batch, as hybrid and diskless partitions do, and could be read.
    pub is_complete: bool,
    /// Whether it was read from offset 0, so that `markers` lacks no producer.
    pub has_all_markers: bool,
    /// The epoch of each open transaction, by producer id.
    pub open: BTreeMap<i64, i16>,
    pub markers: BTreeMap<i64, LastMarker>,
}

impl Tail {
    pub(super) fn may_have_transactions(&self) -> bool {
        !self.has_all_markers || !self.open.is_empty() || !self.markers.is_empty()
    }

    pub(super) fn visit(&mut self, batch: &BatchView) {
        if let Some((part, header)) = transaction_part(batch.body()).zip(BatchHeader::read(batch.body()).ok())
        {
            self.apply(part, header.producer_epoch);
        }
    }

    pub(super) fn apply(&mut self, part: OpaqueTransaction, epoch: i16) {
        use OpaqueTransaction::{Abort, Commit, Records};
        match part {
            Records { producer } => _ = self.open.entry(producer).or_insert(epoch),
            Commit { producer } | Abort { producer } => {
                let is_abort = matches!(part, Abort { .. });
                let committed = self.open.remove(&producer).filter(|_| !is_abort);
                self.markers.insert(producer, LastMarker { epoch, is_abort, committed });
            }
            _ => {}
        }
    }
}
