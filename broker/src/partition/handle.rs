//! A partition in a topic's list, which this broker may or may not lead.

use std::sync::Arc;

use kafka_protocol::ResponseError;
use thalweg::internal::RetentionHold;
use thalweg::{Partition, PartitionInfo};
use thalweg_remote::internal::tier::TierExt;

use crate::partition::Leader;

/// A partition of a topic.
#[derive(Debug)]
pub struct TopicPartition {
    /// Its index in the topic.
    pub index: i32,
    leader: Option<Arc<Leader>>,
}

impl TopicPartition {
    pub(crate) fn led_by(leader: Leader) -> TopicPartition {
        TopicPartition { index: leader.index, leader: Some(Arc::new(leader)) }
    }

    /// A partition that another node leads, or none.
    pub(crate) fn elsewhere(index: i32) -> TopicPartition {
        TopicPartition { index, leader: None }
    }

    /// Called at the moment from which requests can find it.
    pub(crate) fn publish(&self) {
        self.leader.iter().for_each(|leader| leader.publish());
    }

    /// Called when a copy in another storage mode has taken its place.
    pub(crate) fn retire(&self) {
        self.leader.iter().for_each(|leader| leader.retire());
    }

    /// What serves requests, if this broker may do so now.
    pub(crate) fn leader(&self) -> Result<&Arc<Leader>, ResponseError> {
        let leader = self.leader.as_ref().ok_or(ResponseError::NotLeaderOrFollower)?;
        leader.check_leadership().map(|()| leader)
    }

    /// See [`Leader::commit_acknowledged`]. It also waits if the node is isolated, which may not last.
    pub(crate) async fn commit_acknowledged(&self) {
        if let Some(leader) = &self.leader {
            leader.commit_acknowledged().await;
        }
    }

    /// Applies a committed DeleteRecords to reads, even if the object store cannot be trimmed now.
    pub(crate) fn hide_before(&self, start: u64) {
        self.leader.iter().for_each(|leader| leader.hide_before(start));
    }

    /// The epoch in which this broker leads it, or 0.
    pub(crate) fn leader_epoch(&self) -> i32 {
        self.leader.as_ref().map_or(0, |leader| leader.epoch())
    }

    /// The disk space of the replica that `info` describes.
    pub(crate) fn disk_bytes(&self, info: &PartitionInfo) -> u64 {
        if self.leader.as_ref().is_none_or(|leader| leader.is_on_disk()) { info.bytes } else { 0 }
    }

    /// The bytes of its batches in the store's segments. None if it has none there, or is led elsewhere.
    pub(crate) fn store_bytes(&self) -> Option<u64> {
        let leader = self.leader.as_ref()?;
        leader.tier.get()?.remote_bytes(leader.log().id())
    }

    /// What holds back its retention in the store. None if it is led elsewhere.
    pub(crate) fn retention_hold_in_store(&self) -> Option<RetentionHold> {
        let leader = self.leader.as_ref()?;
        leader.tier.get()?.retention_hold(leader.log().id())
    }

    /// As [`store_bytes`](Self::store_bytes), with a diskless partition's records in WAL objects. Their share
    /// of its memory is estimated from the offsets.
    pub(crate) fn store_bytes_with_wal(&self, info: &PartitionInfo) -> Option<u64> {
        let Some(leader) = self.leader.as_ref().filter(|leader| !leader.is_on_disk()) else {
            return self.store_bytes();
        };
        let merged = leader.tier.get().and_then(|tier| tier.remote_range(leader.log().id()));
        let in_memory = info.log_end.0.saturating_sub(info.local_start.0);
        let unmerged = info.log_end.0.saturating_sub(merged.map_or(0, |range| range.end.0)).min(in_memory);
        let in_wal = (u128::from(info.bytes) * u128::from(unmerged)).checked_div(in_memory.into());
        Some(self.store_bytes().unwrap_or(0) + in_wal.unwrap_or(0) as u64)
    }

    /// Whether this broker leads it. A single broker does, except while it opens a hybrid or diskless one. If
    /// not, it has no records here: its offsets are 0, and appends fail.
    #[must_use]
    pub(crate) fn is_led(&self) -> bool {
        self.leader.is_some()
    }

    /// The engine's partition.
    ///
    /// # Panics
    /// Unless this broker [leads](Self::is_led) the partition.
    #[must_use]
    pub fn log(&self) -> &Partition {
        self.leader.as_ref().expect("the broker leads the partition").log()
    }

    /// First offset kept.
    #[must_use]
    pub fn log_start(&self) -> i64 {
        self.leader.as_ref().map_or(0, |leader| leader.log_start())
    }

    /// First offset kept on disk.
    #[must_use]
    pub fn local_start(&self) -> i64 {
        self.leader.as_ref().map_or(0, |leader| leader.local_start())
    }

    /// The end of what consumers see: everything before it survives a power cut, on every in-sync replica.
    #[must_use]
    pub fn high_watermark(&self) -> i64 {
        self.leader.as_ref().map_or(0, |leader| leader.high_watermark())
    }
}
