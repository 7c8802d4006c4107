//! Tracks the offset from which a replica still has every tombstone.
//!
//! After a crash, a follower cannot tell whether its disk is an old copy. If compaction has removed records
//! that it lacks, one of them may have been the tombstone of a key that it still has. Its leader can usually
//! rule that out, and so save it from copying the whole partition again:
//!
//! 1. A replica removes only committed tombstones, and only while every replica is in the ISR.
//! 2. So it has all tombstones from the high watermark at which the ISR was last full, except where it has
//!    itself copied compacted records.
//! 3. A follower that has merely crashed has flushed at least up to that high watermark.
//!
//! The offset is not stored, so after a restart it begins at the log end. An offset that is too high, or a
//! lost message, only costs a copy.

use thalweg::Offset;
use thalweg::detail::ReplicaInfo;

use crate::image::{NodeId, PartitionKey};
use crate::replication::context::Context;

#[derive(Default)]
pub(super) struct Tombstones {
    /// None until the replica is open. It is not kept up to date while `may_expire`.
    kept_from: Option<Offset>,
    may_expire: bool,
}

impl Tombstones {
    pub(super) fn opened(&mut self, info: &ReplicaInfo) {
        self.kept_from.get_or_insert(info.log_end);
        self.may_lack_before(info.log_start);
    }

    pub(super) fn may_lack_before(&mut self, end: Offset) {
        self.kept_from = self.kept_from.map(|from| from.max(end));
    }

    /// Must be called for every change of the partition's assignment.
    pub(super) fn follow_metadata(&mut self, context: &Context, key: PartitionKey) {
        if self.may_expire
            && let Some(checkpoint) = context.node.checkpoints().get(key)
        {
            self.may_lack_before(checkpoint.high_watermark);
        }
        self.may_expire =
            context.image.partitions.get(&key).is_none_or(|it| it.isr.len() >= it.replicas.len());
    }

    /// The offset from which a leader can promise to keep every tombstone until `follower` has caught up.
    pub(super) fn kept_for(&self, context: &Context, key: PartitionKey, follower: NodeId) -> Option<Offset> {
        let is_in_sync = context.image.partitions.get(&key)?.isr.contains(&follower);
        if is_in_sync {
            return None;
        }
        let (_, config) = context.replicas.locate(key);
        self.kept_from.filter(|_| config.compact && config.tombstone_age_ms == u64::MAX && !self.may_expire)
    }
}
