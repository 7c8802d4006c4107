//! Picks one partition's batches out of a shard's WAL, while no writer shares a ring.

use std::collections::VecDeque;
use std::time::Duration;

use thalweg_io::{Nanos, monotonic};

use super::directory::{ShardDirectory, reactor};
use super::tail::NeedsFiles;
use crate::ids::{Offset, PartitionId};
use crate::record::BatchView;
use crate::recovery::cursor::ReadGroup;
use crate::recovery::follow::Follower;
use crate::wal::control::Control;
use crate::wal::replica::ReplicaControl;
use crate::wal::ring::stride;

/// Each poll reads from the writer's device. The pause is a quarter of the idle time, within these bounds.
const PAUSE_US: (u64, u64) = (5_000, 100_000);
/// How often it looks for a ring.
const RING_CHECK_US: u64 = 100_000;

pub(super) struct WalTail {
    follower: Follower,
    stride: u64,
    groups: VecDeque<ReadGroup>,
    batches: VecDeque<BatchView>,
    active_at: Nanos,
    poll_at: Nanos,
    /// None before the first read.
    check_ring_at: Option<Nanos>,
}

impl WalTail {
    pub(super) fn new(follower: Follower, file_bytes: u64) -> WalTail {
        let (groups, batches, now) = (VecDeque::new(), VecDeque::new(), monotonic());
        WalTail {
            follower,
            stride: stride(file_bytes),
            groups,
            batches,
            active_at: now,
            poll_at: now,
            check_ring_at: None,
        }
    }

    pub(super) fn until_next_poll(&self) -> Duration {
        Duration::from_nanos(self.poll_at.since(monotonic()))
    }

    /// The batch that holds `next`, if it is stable yet.
    pub(super) fn poll(
        &mut self,
        directory: &ShardDirectory,
        partition: PartitionId,
        next: Offset,
    ) -> Result<Option<BatchView>, NeedsFiles> {
        // One read for each call, so that other partitions' records cannot keep the caller here.
        let mut may_read = true;
        loop {
            if let Some(batch) = self.batches.pop_front() {
                return if batch.base_offset() > next { Err(NeedsFiles) } else { Ok(Some(batch)) };
            } else if let Some(group) = self.groups.pop_front() {
                self.take_batches(&group, partition, next)?;
            } else if std::mem::take(&mut may_read) && monotonic() >= self.poll_at {
                self.read(directory)?;
            } else {
                return Ok(None);
            }
        }
    }

    /// The next snapshot reports an error that persists.
    fn read(&mut self, directory: &ShardDirectory) -> Result<(), NeedsFiles> {
        let reactor = reactor(directory.root()).map_err(|_| NeedsFiles)?;
        let polled = reactor.block_on(self.follower.poll(&reactor)).map_err(|_| NeedsFiles)?;
        if directory.is_replaced() {
            return Err(NeedsFiles);
        }
        let now = monotonic();
        if self.check_ring_at.take_if(|at| now >= *at).is_some() && directory.usable_ring().is_some() {
            return Err(NeedsFiles);
        }
        self.check_ring_at.get_or_insert(now.plus_us(RING_CHECK_US));
        if !polled.groups.is_empty() {
            self.active_at = now;
        }
        if !polled.has_more {
            self.poll_at = now.plus_us((now.since(self.active_at) / 4000).clamp(PAUSE_US.0, PAUSE_US.1));
        }
        self.groups = polled.groups.into();
        Ok(())
    }

    fn take_batches(
        &mut self,
        group: &ReadGroup,
        partition: PartitionId,
        next: Offset,
    ) -> Result<(), NeedsFiles> {
        let ReadGroup { found, bytes, .. } = group;
        if found.controls.contains(&Control::Delete { partition })
            || found.replica_controls.contains(&ReplicaControl::Replicate { partition })
        {
            return Err(NeedsFiles);
        }
        for placed in &found.placed {
            if placed.partition == partition && placed.base_offset.plus(placed.span.into()) > next {
                let at = (placed.position.split(self.stride).1 - found.header.position) as usize;
                let batch = BatchView::read(&bytes[at..at + placed.len as usize]);
                self.batches.push_back(batch.map_err(|_| NeedsFiles)?);
            }
        }
        Ok(())
    }
}
