//! Decides whether a replica has the merged records of its partition, if their last segment is lost.
//!
//! The leader epoch that would prove it is lost with the segment. The manifest still has each run's offsets,
//! size, record count and timestamps. Records of another leader share all of those only if producers have
//! sent the same batches to both.
//!
//! So a hybrid partition whose newest segment is lost opens only if its leader's disk still has all of that
//! segment's records.

use thalweg::detail::ReplicaInfo;
use thalweg::internal::record::RunTimes;
use thalweg::internal::segment::Run;
use thalweg::{FetchOptions, Offset, Replica};

use super::WalError;
use super::replay::extends;
use crate::store::StoreError;
use crate::tier::Tier;

/// `error` is that of reading the last segment. Goes back over lost runs, until one can be read and has the
/// replica's epoch, or the rest is known to be committed.
pub(super) async fn has_lost_records(
    tier: &Tier,
    replica: &Replica,
    own: &ReplicaInfo,
    error: &StoreError,
) -> Result<bool, WalError> {
    let id = replica.partition().id();
    let Some(stored) = tier.remote_range(id).filter(|_| error.is_loss()) else { return Ok(false) };
    let mut start = stored.end;
    while let Some(run) =
        tier.run_at(id, Offset(start.0.saturating_sub(1))).await?.filter(|it| it.base_offset < start)
    {
        start = run.base_offset;
        if !matches_run(replica, own, &run).await? {
            return Ok(false);
        } else if start <= own.high_watermark.max(stored.start) {
            return Ok(true);
        }
        match tier.epoch_before(id, start).await {
            Err(error) if error.is_loss() => {}
            last => return Ok(extends(own, start, last?)),
        }
    }
    Ok(false)
}

async fn matches_run(replica: &Replica, own: &ReplicaInfo, run: &Run) -> Result<bool, WalError> {
    if run.base_offset < own.log_start || run.has_untimed() {
        return Ok(false);
    }
    let mut found = Run { end_offset: run.base_offset, bytes: 0, records: 0, ..*run };
    let mut times = RunTimes::default();
    while found.end_offset < run.end_offset {
        let fetched = replica.fetch(found.end_offset, FetchOptions::default()).await?;
        let before = found.end_offset;
        for batch in fetched.batches.iter().take_while(|batch| batch.base_offset() < run.end_offset) {
            found.end_offset = batch.end_offset();
            times.add(batch.header());
            // Segments pad each batch.
            found.bytes += batch.bytes().len().next_multiple_of(8) as u64;
            found.records += u64::from(batch.header().record_count);
        }
        if found.end_offset <= before {
            break;
        }
    }
    (found.min_timestamp_ms, found.max_timestamp_ms) = times.finish();
    Ok(found == *run)
}
