//! One epoch of this broker as an in-sync follower, from which consumers may read (KIP-392).
//!
//! It serves what is below its own high watermark, which no truncation reaches. Whatever it cannot serve is
//! [`ASK_LEADER`]: only the leader may tell a consumer that its offset is out of range.

use std::sync::Arc;

use kafka_protocol::ResponseError;
use thalweg::{FetchError, LeaderEpoch, Offset};
use thalweg_cluster::image::{Assignment, PartitionKey};
use thalweg_cluster::node::Node;

use crate::metadata::{LOG_STARTS, partition_record_key};
use crate::partition::deployment::{check_epoch, replace_if_corrupt};
use crate::partition::state::ReplicaState;
use crate::partition::{FetchOffsets, ProducerStates};
use crate::producers::{ActiveProducer, Producers};

const ASK_LEADER: ResponseError = ResponseError::NotLeaderOrFollower;

pub(crate) struct Follower {
    pub(super) node: Node,
    pub(super) state: Arc<ReplicaState>,
    key: PartitionKey,
    pub(super) epoch: LeaderEpoch,
    /// DeleteRecords has come this far. The replica may not be trimmed yet.
    deleted_to: Offset,
    is_tiered: bool,
}

impl Follower {
    /// The node's replica of this name, if it has one. It may be unable to serve.
    pub(crate) fn find(
        node: &Node,
        states: &ProducerStates,
        (key, name): (PartitionKey, &str),
        is_tiered: bool,
    ) -> Option<Follower> {
        let (state, metadata) = (states.find(name)?, node.metadata());
        let epoch = metadata.image.partitions.get(&key)?.epoch;
        let deleted_to = Offset(metadata.get(&partition_record_key(LOG_STARTS, key)).unwrap_or(0));
        Some(Follower { node: node.clone(), state, key, epoch, deleted_to, is_tiered })
    }

    /// Uses the producers of the batches below the high watermark.
    pub(super) fn with_producers<T>(&self, f: impl FnOnce(&mut Producers) -> T) -> Result<T, ResponseError> {
        self.state.as_follower(self.epoch, f).ok_or(ASK_LEADER)
    }

    pub(crate) fn active_producers(&self) -> Result<Vec<ActiveProducer>, ResponseError> {
        self.with_producers(|producers| producers.active())
    }

    fn log_start(&self) -> i64 {
        self.state.marks.log_start().max(self.deleted_to).0 as i64
    }

    /// Fails outside the ISR, where a consumer could wait for ever for records that the leader has.
    pub(super) fn offsets(&self) -> Result<FetchOffsets, ResponseError> {
        let Follower { node, key, epoch, .. } = self;
        let is_in_sync =
            |it: &Assignment| it.epoch == *epoch && !it.is_external && it.isr.contains(&node.id());
        if node.is_isolated() || !node.metadata().image.partitions.get(key).is_some_and(is_in_sync) {
            return Err(ASK_LEADER);
        }
        let start = self.log_start();
        let (stable, end) = self.with_producers(|it| (it.stable_offset(it.end()) as i64, it.end() as i64))?;
        // With an old remote manifest, it does not know that the store has the records before its disk's.
        let local_start = self.state.marks.local_start();
        let is_unknown = self.is_tiered && start == local_start.0 as i64 && local_start > self.deleted_to;
        Ok(FetchOffsets {
            log_start: if is_unknown { -1 } else { start.min(end) },
            last_stable: stable.max(start.min(end)),
            high_watermark: end,
        })
    }

    /// A consumer may be ahead of the high watermark, which the leader learns first.
    pub(super) fn check_position(&self, client_epoch: i32, offset: i64) -> Result<(), ResponseError> {
        check_epoch(client_epoch, self.epoch.0.cast_signed())?;
        self.offsets()?;
        let is_here = (self.log_start()..=self.state.marks.flushed().0 as i64).contains(&offset);
        if is_here { Ok(()) } else { Err(ASK_LEADER) }
    }

    pub(super) fn read_failed(&self, error: &FetchError) -> ResponseError {
        if self.offsets().is_ok() {
            replace_if_corrupt(&self.node, self.key, error);
        }
        ASK_LEADER
    }
}
