//! What differs for a partition that is replicated or is in an object store: commits, leader epochs, and the
//! end of its leadership.

use std::sync::Weak;
use std::time::Duration;

use kafka_protocol::ResponseError;
use thalweg::{BatchView, FetchError, LeaderEpoch, Offset, Watermarks};
use thalweg_cluster::image::PartitionKey;
use thalweg_cluster::node::Node;
use thalweg_cluster::replication::is_corrupt;
use thalweg_remote::modes::WalPartition;

use crate::errors;
use crate::metadata::IN_USE;
use crate::partition::{Commit, TopicPartition};
use crate::producers::ProducersSnapshot;
use crate::tiering::History;

/// How long an offset query waits for a new leader to learn the high watermark.
const WATERMARK_TIMEOUT: Duration = Duration::from_secs(2);

/// One epoch of this node as a partition's leader.
#[derive(Debug)]
pub(crate) struct Leader {
    pub key: PartitionKey,
    pub node: Node,
    /// For a tiered partition, the refreshes of the remote manifest after which the node knows what the
    /// object store has.
    pub refreshes_min: Option<(Weak<History>, u64)>,
}

impl TopicPartition {
    /// A partition that this node has started to lead. Its producers are `noted`, and the log has the rest.
    pub(crate) fn leading(
        index: i32,
        commit: Commit,
        marks: Watermarks,
        noted: Option<&ProducersSnapshot>,
    ) -> TopicPartition {
        let log = commit.replica().partition().clone();
        // After an unclean election, the snapshot may describe records that this log never had.
        let usable = noted.filter(|noted| noted.end_offset <= marks.log_end().0);
        let mut partition = TopicPartition::found(index, log, marks, usable);
        if usable.is_none() && noted.is_some() {
            partition.request_note();
        }
        partition.commit = Some(commit);
        partition
    }

    pub(crate) fn in_cluster(mut self, leader: Leader) -> TopicPartition {
        self.leader = Some(leader);
        self
    }

    /// Its object WAL, if it is hybrid or diskless.
    pub(crate) fn in_store(&self) -> Option<&WalPartition> {
        if let Some(Commit::Store(wal)) = &self.commit { Some(wal) } else { None }
    }

    pub(crate) fn is_in_memory(&self) -> bool {
        self.in_store().is_some_and(|wal| !wal.is_on_disk())
    }

    /// What commits it, if its batches carry their leader epochs, as in a cluster.
    fn with_epochs(&self) -> Option<&Commit> {
        self.commit.as_ref().filter(|_| self.leader.is_some())
    }

    /// Whether records need other nodes or the object store to be committed.
    pub(crate) fn commits_later(&self) -> bool {
        self.commit.is_some()
    }

    /// Whether a producer with these `acks` waits for the commit. Memory alone is not worth an
    /// acknowledgement.
    pub(crate) fn waits_for_commit(&self, acks: i16) -> bool {
        (acks == -1 && self.commits_later()) || (acks == 1 && self.is_in_memory())
    }

    /// Refuses a write with `acks=all` that could not be committed.
    pub(crate) fn check_replicas(&self) -> Result<(), ResponseError> {
        match &self.commit {
            Some(Commit::Replicas(leadership)) if !leadership.has_enough_replicas() => {
                Err(ResponseError::NotEnoughReplicas)
            }
            _ => Ok(()),
        }
    }

    /// Resolves when the flushed records before `end` are committed. It has no timeout.
    pub(crate) async fn committed(&self, end: u64) -> Result<(), ResponseError> {
        let Some(commit) = &self.commit else { return Ok(()) };
        let is_committed = match &self.leader {
            Some(Leader { node, .. }) => tokio::select! {
                biased;
                is_committed = commit.committed(Offset(end)) => is_committed,
                () = node.isolated() => false,
            },
            None => commit.committed(Offset(end)).await,
        };
        if is_committed { Ok(()) } else { Err(ResponseError::NotLeaderOrFollower) }
    }

    /// Waits until the high watermark is no lower than what an earlier leader has reported (KIP-207).
    pub(crate) async fn has_watermark(&self) -> Result<bool, ResponseError> {
        let Some(commit) = self.commit.as_ref().filter(|it| it.high_watermark().is_none()) else {
            return Ok(true);
        };
        let committing = self.committed(commit.epoch_start().0);
        tokio::time::timeout(WATERMARK_TIMEOUT, committing).await.map_or(Ok(false), |it| it.map(|()| true))
    }

    /// Whether the log start is certain. With an old remote manifest, a new leader does not know that the
    /// object store has the records before its disk's, and a consumer that was told so would skip them.
    pub(crate) fn knows_log_start(&self) -> bool {
        let is_current = |(history, min): &(Weak<History>, u64)| {
            history.upgrade().is_none_or(|history| history.refreshes() >= *min)
        };
        self.log_start() == 0
            || self.log_start() < self.local_start()
            || self.leader.as_ref().and_then(|leader| leader.refreshes_min.as_ref()).is_none_or(is_current)
    }

    /// Whether an open transaction may begin in the object store, before what seems to be the log start.
    pub(super) fn may_hide_transactions(&self) -> bool {
        let has_transactions = |leader: &Leader| leader.node.metadata().get::<bool>(IN_USE).is_some();
        !self.knows_log_start() && self.leader.as_ref().is_some_and(has_transactions)
    }

    /// The highest offset that a consumer may ask for. A new leader's high watermark is behind at first.
    pub(crate) fn fetch_end(&self) -> i64 {
        self.mark(Watermarks::flushed).0 as i64
    }

    /// Fences a client whose metadata has another epoch. A negative one means that it does not know any.
    pub(crate) fn check_epoch(&self, client_epoch: i32) -> Result<(), ResponseError> {
        let Some(commit) = self.with_epochs() else { return self.epochs.check(client_epoch) };
        match u32::try_from(client_epoch).map(|epoch| epoch.cmp(&commit.epoch().0)) {
            Ok(std::cmp::Ordering::Less) => Err(ResponseError::FencedLeaderEpoch),
            Ok(std::cmp::Ordering::Greater) => Err(ResponseError::UnknownLeaderEpoch),
            _ => Ok(()),
        }
    }

    /// The epoch in which a batch was appended.
    pub(crate) fn epoch_of_batch(&self, batch: &BatchView) -> i32 {
        match self.leader {
            Some(_) => batch.header().leader_epoch.0.cast_signed(),
            None => self.epochs.of_offset(batch.base_offset().0 as i64),
        }
    }

    /// The epoch in which the record at `offset` was appended, or will be.
    pub(crate) async fn epoch_of(&self, offset: i64) -> i32 {
        let Some(leadership) = self.with_epochs() else { return self.epochs.of_offset(offset) };
        if offset >= leadership.epoch_start().0 as i64 {
            return leadership.epoch().0.cast_signed();
        }
        let epochs = leadership.replica().describe().await.map(|info| info.epochs).unwrap_or_default();
        epochs
            .iter()
            .rfind(|(_, start)| start.0 as i64 <= offset)
            .map_or(0, |(epoch, _)| epoch.0.cast_signed())
    }

    /// The latest epoch in the log that is not after `epoch`, and its end. None if `epoch` has not begun.
    pub(crate) async fn end_of_epoch(&self, epoch: i32) -> Result<Option<(i32, i64)>, ResponseError> {
        let Some(leadership) = self.with_epochs() else {
            return Ok(self.epochs.end_of(epoch, self.high_watermark()).map(|end| (epoch, end)));
        };
        let info = leadership.replica().describe().await.ok_or(ResponseError::NotLeaderOrFollower)?;
        Ok(match u32::try_from(epoch).ok().map(LeaderEpoch).filter(|it| *it <= leadership.epoch()) {
            Some(asked) if asked == leadership.epoch() => Some((epoch, info.log_end.0 as i64)),
            Some(asked) => {
                Some(info.end_of_epoch(asked)).map(|(found, end)| (found.0.cast_signed(), end.0 as i64))
            }
            None => None,
        })
    }

    /// What a client is told when a read has failed. A corrupt replica is replaced, if there is another.
    pub(crate) fn fetch_failed(&self, error: &FetchError) -> ResponseError {
        let Some(Leader { key, node, .. }) = &self.leader else { return errors::of_fetch(error) };
        match error {
            // The partition has moved, or this node has truncated it as a follower since.
            FetchError::NoSuchPartition(_) | FetchError::BeyondEnd { .. } => {
                ResponseError::NotLeaderOrFollower
            }
            _ if self.in_store().is_some() => errors::of_fetch(error),
            _ if is_corrupt(error) && node.assignment(*key).is_some_and(|it| it.isr.len() > 1) => {
                tracing::error!(%error, "a replica is corrupt; it will be copied again from another node");
                node.report_corrupt(*key);
                ResponseError::NotLeaderOrFollower
            }
            error => errors::of_fetch(error),
        }
    }
}
