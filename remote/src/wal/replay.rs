//! Brings a replica to the end of what earlier writers have committed.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;

use thalweg::detail::ReplicaInfo;
use thalweg::{BatchView, LeaderEpoch, Offset, ReplicaError};
use tokio::time::Instant;

use super::WalError;
use super::fence::Contents;
use super::format::StoredBatch;
use super::handle::Shared;
use super::lost_segments::has_lost_records;
use super::partition::Attached;
use super::planted::{Planted, planted};
use super::unmerged::Run;
use crate::tier::TierExt;

/// The batches that continue the segments, which end at `merged`. A batch that was sent twice counts once.
///
/// If the store loses a stream's claim just before a failover:
///
/// 1. The successor misses that stream's unmerged batches, and reuses their offsets.
/// 2. The claim can reappear, so a later replay finds both streams. The higher epoch then replaces the lower
///    one from the first offset that both have. In a cluster that is the successor's, because epochs rise.
/// 3. A single broker or an `ObjectLog` takes its epoch from the claims that it finds, so the successor's
///    may be the lower one. Its batches stay if they only continue the log. Otherwise all its unmerged
///    batches of that partition are lost, although they were acknowledged.
fn chain<'a>(
    name: &str,
    merged: Offset,
    streams: &'a [Arc<Contents>],
) -> Result<Vec<&'a StoredBatch>, WalError> {
    let mut all = Vec::from_iter(streams.iter().filter_map(|contents| contents.get(name)).flatten());
    all.sort_by_key(|batch| (batch.header.base_offset, Reverse(batch.header.leader_epoch)));
    let (mut chain, mut end) = (Vec::new(), merged);
    let (mut highest, mut highest_end, mut replaced) = (LeaderEpoch(0), Offset(0), BTreeSet::new());
    for batch in all {
        let epoch = batch.header.leader_epoch;
        if replaced.contains(&epoch) || (epoch < highest && batch.header.base_offset < highest_end) {
            if replaced.insert(epoch) {
                let (epoch, offset) = (epoch.0, batch.header.base_offset.0);
                tracing::warn!(partition = name, epoch, offset, "discarding the batches of a replaced epoch");
            }
            continue;
        }
        (highest, highest_end) = (highest, highest_end).max((epoch, batch.header.end_offset()));
        if batch.header.base_offset == end {
            end = batch.header.end_offset();
            chain.push(batch);
        } else if batch.header.end_offset() > end {
            return Err(WalError::Missing {
                partition: name.to_owned(),
                from: end,
                to: batch.header.base_offset,
            });
        }
    }
    Ok(chain)
}

/// Whether the replica has all committed records, which end at `end` in the epoch `last`. Two logs with the
/// same epoch at one offset are equal up to there.
pub(super) fn extends(own: &ReplicaInfo, end: Offset, last: Option<LeaderEpoch>) -> bool {
    let own_epoch = own.epochs.iter().rfind(|(_, start)| *start < end).map_or(LeaderEpoch(0), |it| it.0);
    own.log_end >= end && (last == Some(own_epoch) || planted(Planted::DivergenceKept))
}

/// Returns the end of the log. A hybrid replica keeps records that are only on its disk, unless another
/// writer has used their offsets.
pub(super) async fn replay(
    wal: &Shared,
    partition: &Arc<Attached>,
    streams: &[Arc<Contents>],
) -> Result<Offset, WalError> {
    let (replica, epoch) = (&partition.replica, partition.epoch);
    let merged = wal.tier.attach(replica.partition()).await;
    let chain = chain(partition.name(), merged, streams)?;
    let end = chain.last().map_or(merged, |batch| batch.header.end_offset());
    partition.flushed_end().await?;
    let own = replica.describe().await.ok_or(WalError::Closed)?;
    let is_complete = match chain.last() {
        _ if own.high_watermark >= end => true,
        Some(batch) => extends(&own, end, Some(batch.header.leader_epoch)),
        None if own.log_end < end => false,
        None => match wal.tier.epoch_before(replica.partition().id(), end).await {
            Ok(last) => extends(&own, end, last),
            Err(error) if has_lost_records(&wal.tier, replica, &own, &error).await? => {
                tracing::warn!(partition = partition.name(), %error, "serving a lost segment from the disk");
                true
            }
            // Fail rather than reset the replica: it may have the only copy of some records.
            Err(error) => return Err(error.into()),
        },
    };
    if !is_complete {
        let (write, start) = (replica.write(epoch), own.high_watermark.max(merged));
        let write = if start > own.high_watermark { write.reset(start) } else { write.truncate(start) };
        write.submit().await?;
        let missing = &chain[chain.partition_point(|batch| batch.header.base_offset < start)..];
        append(partition, missing).await?;
    }
    let committed = replica.set_high_watermark(end).await.ok_or(WalError::Closed)?;
    assert!(
        (merged <= end && end <= committed) || partition.ended().is_some(),
        "{}: merged to {merged} and stored to {end}, but committed to {committed}",
        partition.name()
    );
    // Attach after raising the high watermark, which caps the remote range that the replica is given.
    wal.tier.attach(replica.partition()).await;
    partition.set_sent(committed);
    partition.commit(committed);
    let log_end = partition.flushed_end().await?;
    if log_end > committed {
        wal.buffer().add(partition, 0, Instant::now());
    }
    if !chain.is_empty() {
        let mut replayed = wal.replayed();
        replayed.bytes += chain.iter().map(|batch| batch.bytes.len() as u64).sum::<u64>();
        replayed.runs.push(Run { partition: partition.clone(), end });
    }
    wal.wake_writer.notify_one();
    Ok(log_end)
}

async fn append(partition: &Attached, batches: &[&StoredBatch]) -> Result<(), ReplicaError> {
    const IN_FLIGHT_MAX: usize = 256;
    for some in batches.chunks(IN_FLIGHT_MAX) {
        let mut tickets = Vec::with_capacity(some.len());
        for batch in some {
            let batch = BatchView::read(&batch.bytes).map_err(|it| ReplicaError::Invalid(it.to_string()))?;
            tickets.push(partition.replica.write(partition.epoch).append_copy(&batch).submit());
        }
        for ticket in tickets {
            ticket.await?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wal::format::decode_records;

    /// A stream of one partition, from the epoch, base offset and length of each batch.
    fn stream(batches: &[(u32, u64, u32)]) -> Arc<Contents> {
        let golden = decode_records(&include_bytes!("../../golden/wal-records")[..].into()).unwrap();
        let batch = |&(epoch, base, span): &(u32, u64, u32)| {
            let mut batch = golden[0].1[0].clone();
            let header = &mut batch.header;
            (header.leader_epoch, header.base_offset) = (LeaderEpoch(epoch), Offset(base));
            header.offset_span = span;
            batch
        };
        Arc::new(Contents::from([("orders".to_owned(), batches.iter().map(batch).collect())]))
    }

    #[test]
    fn a_stream_whose_claim_has_reappeared_does_not_replace_its_successor() {
        let earlier = stream(&[(1, 0, 10), (1, 10, 2), (1, 12, 3), (1, 15, 5), (1, 20, 1)]);
        let later = stream(&[(2, 10, 2), (2, 12, 8)]);
        for streams in [[earlier.clone(), later.clone()], [later, earlier]] {
            let replayed = |merged| {
                let chain = chain("orders", Offset(merged), &streams).unwrap();
                Vec::from_iter(chain.iter().map(|it| (it.header.leader_epoch.0, it.header.base_offset.0)))
            };
            assert_eq!(replayed(0), [(1, 0), (2, 10), (2, 12)]);
            assert_eq!(replayed(20), []);
        }
    }

    #[test]
    fn a_lower_epoch_that_continues_the_log_is_replayed() {
        let streams = [stream(&[(5, 0, 10)]), stream(&[(1, 10, 5), (1, 15, 5)])];
        assert_eq!(chain("orders", Offset(10), &streams).unwrap().len(), 2);
    }
}
