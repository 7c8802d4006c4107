//! Continues a partition with the records that a backup has beyond its end.

use std::collections::VecDeque;

use thalweg::config::PartitionSettings;
use thalweg::detail::WriteResult;
use thalweg::internal::{creating, replacing};
use thalweg::{
    BatchView, FetchOptions, LeaderEpoch, Log, Offset, Partition, Replica, ReplicaError, ReplicaWrite,
    Retention, Ticket,
};

use crate::metadata::commit_all;
use crate::recovery::restore::RestoreError;
use crate::recovery::restore::sources::Source;

/// The reads whose batches may be on their way to the disk.
const READS_IN_FLIGHT_MAX: usize = 8;
/// No further read starts while they have this many bytes. A read has a whole batch, however large.
const BYTES_IN_FLIGHT_MAX: usize = 4 << 20;

pub(super) enum Copied {
    Whole,
    /// Neither the store nor the backup has the offsets just before this one.
    From(Offset),
    /// Nothing was copied, because an earlier restore has continued the store with other records.
    Diverged,
}

pub(super) async fn copy(log: &Log, name: &str, source: &Source<'_>) -> Result<Copied, RestoreError> {
    // Retention waits for the cluster, which knows the topic's settings and keeps the producers' state.
    let config = PartitionSettings { retention: Retention::default(), ..source.config };
    let partition = match log.partition(name) {
        Ok(partition) => partition,
        Err(_) => log.start_create(name, creating(config)).await.map_err(ReplicaError::from)?,
    };
    let stored_end = partition.describe().await.map_or(Offset(0), |info| info.log_end);
    let (start, end) = (source.info.log_start, source.info.log_end);
    let shared_end = end.min(stored_end);
    if start < shared_end && !continues(source, &partition, shared_end).await? {
        return Ok(Copied::Diverged);
    } else if end <= stored_end {
        return Ok(Copied::Whole);
    }
    partition.configure(replacing(config)).await.map_err(ReplicaError::from)?;
    let mut writer = Writer { replica: partition.to_replica().await?, source, end: stored_end };
    if start > stored_end {
        // DeleteRecords may have put the start inside a batch.
        let first = if start < end { source.fetch(start).await?.batches.into_iter().next() } else { None };
        writer.end = first.map_or(start, |it| it.base_offset().clamp(stored_end, start));
        writer.write().reset(writer.end).submit().await?;
    }
    let (mut next, mut in_flight) = (start.max(stored_end), VecDeque::<(usize, _)>::new());
    while next < end || !in_flight.is_empty() {
        let bytes: usize = in_flight.iter().map(|(bytes, _)| bytes).sum();
        if next < end && in_flight.len() < READS_IN_FLIGHT_MAX && bytes < BYTES_IN_FLIGHT_MAX {
            let fetched = source.fetch(next).await?;
            next = fetched.next;
            let bytes = fetched.batches.iter().map(|batch| batch.bytes().len()).sum();
            in_flight.push_back((bytes, writer.append(&fetched.batches, next)));
            continue;
        }
        for ticket in in_flight.pop_front().into_iter().flat_map(|(_, tickets)| tickets) {
            ticket.await?;
        }
    }
    commit_all(&writer.replica).await;
    Ok(if start > stored_end { Copied::From(start) } else { Copied::Whole })
}

/// Whether the store and the backup have the same batch before `end`, as far as compaction has left both.
async fn continues(source: &Source<'_>, stored: &Partition, end: Offset) -> Result<bool, RestoreError> {
    let last = Offset(end.0 - 1);
    let has_last = |it: &BatchView| it.base_offset() <= last && it.header().record_count > 0;
    let Some(own) = source.fetch(last).await?.batches.into_iter().find(has_last) else { return Ok(true) };
    // The scan that follows reports an object that cannot be read.
    let theirs = stored.fetch(last, FetchOptions::default()).await.unwrap_or_default();
    let is_same = |it: BatchView| match source.config.compact {
        true => it.header().leader_epoch == own.header().leader_epoch,
        false => it.body() == own.body(),
    };
    Ok(own.end_offset() == end && theirs.batches.into_iter().find(has_last).is_none_or(is_same))
}

struct Writer<'a> {
    replica: Replica,
    source: &'a Source<'a>,
    end: Offset,
}

impl Writer<'_> {
    fn write(&self) -> ReplicaWrite {
        self.replica.write(self.epoch_at(self.source.info.log_end))
    }

    fn epoch_at(&self, offset: Offset) -> LeaderEpoch {
        self.source.info.epochs.iter().rfind(|(_, start)| *start <= offset).map_or(LeaderEpoch(0), |it| it.0)
    }

    /// Appends batches, and gaps for what compaction has removed before `to`.
    fn append(&mut self, batches: &[BatchView], to: Offset) -> Vec<Ticket<WriteResult>> {
        let mut tickets = Vec::new();
        for batch in batches.iter().filter(|it| it.header().record_count > 0) {
            self.skip_to(batch.base_offset(), &mut tickets);
            tickets.push(self.write().append_copy(batch).submit());
            self.end = batch.end_offset();
        }
        self.skip_to(to, &mut tickets);
        tickets
    }

    fn skip_to(&mut self, to: Offset, tickets: &mut Vec<Ticket<WriteResult>>) {
        while self.end < to {
            let span = u32::try_from(to.0 - self.end.0).unwrap_or(u32::MAX);
            tickets.push(self.write().append_gap(self.end, self.epoch_at(self.end), span).submit());
            self.end = self.end.plus(span.into());
        }
    }
}
