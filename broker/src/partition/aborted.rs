//! The aborted transactions that a `read_committed` consumer must skip.

use kafka_protocol::ResponseError;
use tokio::time::{Instant, timeout_at};

use crate::batch::{BatchHeader, transaction_part};
use crate::partition::ReadReplica;
use crate::producers::Excerpt;
use crate::protocol::StoredBatch;

/// The producer and the first offset of an aborted transaction, as a fetch response lists it.
pub(crate) type AbortedTransaction = (i64, i64);

fn excerpt_of(batches: &[StoredBatch]) -> Option<Excerpt> {
    let batches = Vec::from_iter(batches.iter().filter_map(|batch| {
        let (base, header) = (batch.base_offset as u64, BatchHeader::read(&batch.bytes).ok()?);
        let end = base + u64::from(header.last_offset_delta.unsigned_abs()) + 1;
        // A filler is not in the log.
        let is_filler = header.is_control() && !header.is_idempotent();
        (!is_filler).then(|| (base..end, transaction_part(&batch.bytes)))
    }));
    Some(Excerpt { offsets: batches.first()?.0.start..batches.last()?.0.end, batches })
}

impl ReadReplica {
    /// The aborted transactions among stable batches that follow each other in the log. If they need a scan
    /// that passes the deadline, the batches are cut before the first that is still undecided.
    pub(crate) async fn aborted_among(
        &self,
        batches: &mut Vec<StoredBatch>,
        deadline: Option<Instant>,
    ) -> Result<Vec<AbortedTransaction>, ResponseError> {
        let Some(response) = excerpt_of(batches) else { return Ok(Vec::new()) };
        let mut lookups = response.lookups();
        if lookups.iter().any(|it| it.is_aborted.is_none()) {
            let state = match self {
                ReadReplica::Leader(leader) => leader.state.as_ref().filter(|_| leader.is_loaded()),
                ReadReplica::Follower(follower) => follower.with_producers(|_| &follower.state).ok(),
            };
            let deciding = state.ok_or(ResponseError::NotLeaderOrFollower)?.decide(&response, &mut lookups);
            let decided = match deadline {
                Some(deadline) => timeout_at(deadline, deciding).await.unwrap_or(Ok(())),
                None => deciding.await,
            };
            decided.map_err(|error| self.read_failed(&error))?;
        }
        if let Some(at) = lookups.iter().position(|it| it.is_aborted.is_none()) {
            batches.retain(|batch| batch.base_offset < lookups[at].offset as i64);
            lookups.truncate(at);
        }
        let aborted = lookups.iter().filter(|it| it.is_aborted == Some(true));
        Ok(aborted.map(|it| (it.producer, it.offset as i64)).collect())
    }
}
