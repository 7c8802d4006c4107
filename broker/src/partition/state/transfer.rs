//! Gives the leader's snapshot to a follower that cannot get every batch. The follower acknowledges nothing
//! until it has stored that, so it cannot join the ISR without it.
//!
//! Source: `docs/internals/format.md`, "Producer snapshots".

use std::time::Duration;

use bytes::{Buf, BufMut, Bytes};
use thalweg::internal::StateSnapshot;
use thalweg::{LeaderEpoch, Offset, Partition};
use thalweg_cluster::image::NodeId;
use thalweg_cluster::node::Node;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use crate::partition::state::ProducerStates;
use crate::partition::state::replica::{ReplicaState, Role, decode};
use crate::producers::{Producers, ProducersSnapshot};
use crate::topology::PeerRequest;

const PART_BYTES: usize = 1 << 20;
const PART_TIMEOUT: Duration = Duration::from_secs(10);

impl ProducerStates {
    /// Completes the state of a follower. Returns whether it may acknowledge its log.
    pub(crate) async fn follow(
        &self,
        log: &Partition,
        node: &Node,
        (leader, epoch): (NodeId, LeaderEpoch),
        seed: Option<ProducersSnapshot>,
    ) -> bool {
        // No wait comes before the role is set, or it could replace a later one.
        let Some(state) = self.find(log.name()).filter(|it| it.log.id() == log.id()) else { return false };
        state.assign(Role::Follower, seed);
        let assignments = state.committed().assignments;
        let is_complete = state.complete(epoch, &self.follower_reads, |it| node.request(leader, it)).await;
        let mut committed = state.committed();
        if is_complete && committed.assignments == assignments {
            committed.follows_in = Some(epoch);
        }
        is_complete
    }

    /// A part of the snapshot of a partition that this node leads.
    pub(crate) async fn respond(&self, request: Bytes) -> Option<Bytes> {
        let mut request = request.strip_prefix(&PeerRequest::ProducerSnapshot.tag())?;
        let position = usize::try_from(request.try_get_u64_le().ok()?).ok()?;
        let start = request.try_get_u64_le().ok()?;
        let state = self.find(str::from_utf8(request).ok()?)?;
        timeout(PART_TIMEOUT, state.load()).await.ok()?.ok()?;
        let mut committed = state.committed();
        let Role::Leader(_) = committed.role else { return None };
        let take_snapshot = |table| (position == 0).then(|| state.snapshot_from(table, start));
        let snapshot = committed.outgoing.take().or_else(|| take_snapshot(&committed.table))?;
        let (rest, mut response) = (snapshot.bytes.get(position..)?, Vec::new());
        response.put_u64_le(snapshot.end.0);
        response.put_u64_le(snapshot.bytes.len() as u64);
        response.put_u32_le(crc32c::crc32c(&snapshot.bytes));
        response.put_slice(&rest[..rest.len().min(PART_BYTES)]);
        committed.outgoing = (rest.len() > PART_BYTES).then_some(snapshot);
        Some(response.into())
    }
}

impl ReplicaState {
    /// A snapshot that reaches a follower's `start`. An empty follower starts where records were uploaded or
    /// deleted, and a new leader's high watermark may not get there without that follower.
    fn snapshot_from(&self, table: &Producers, start: u64) -> StateSnapshot {
        if start <= table.end() {
            return table.encode();
        }
        let (mut table, tail, now_ms) = (table.fork_committed(), self.tail(), self.clock.now_ms());
        let skipped = tail.batches.iter().take_while(|it| it.offset < start);
        skipped.for_each(|it| table.replay_committed(&it.header, it.offset, it.is_abort, it.seen_ms(now_ms)));
        table.commit_to(start.min(tail.end()));
        drop(tail);
        table.encode()
    }

    /// Loads the state from this node's log if that is enough, and otherwise from the leader of `epoch`.
    pub(super) async fn complete<F>(
        &self,
        epoch: LeaderEpoch,
        reads: &Semaphore,
        send: impl Fn(Bytes) -> F,
    ) -> bool
    where
        F: Future<Output = Option<Bytes>>,
    {
        let (is_in_doubt, assignments) = {
            let committed = self.committed();
            let may_diverge = self.is_ahead(&committed) && committed.received_in != Some(epoch);
            (may_diverge, committed.assignments)
        };
        let permit = if self.is_behind() { reads.acquire().await.ok() } else { None };
        if !is_in_doubt && self.load().await.is_ok() {
            return true;
        }
        drop(permit);
        let snapshot = download(self.log.name(), self.marks.local_start(), send).await;
        let Some(table) = snapshot.and_then(|snapshot| decode(&self.log, &snapshot)) else { return false };
        {
            let mut committed = self.committed();
            if committed.assignments != assignments {
                return false;
            }
            self.replace(&mut committed, table);
            (committed.received_in, committed.revision) = (Some(epoch), committed.revision + 1);
        }
        self.load().await.is_ok()
    }
}

/// None if a request fails, or if the leader has gone on to another snapshot.
async fn download<F: Future<Output = Option<Bytes>>>(
    name: &str,
    start: Offset,
    send: impl Fn(Bytes) -> F,
) -> Option<StateSnapshot> {
    let mut bytes = Vec::new();
    loop {
        let request = [
            &PeerRequest::ProducerSnapshot.tag()[..],
            &(bytes.len() as u64).to_le_bytes(),
            &start.0.to_le_bytes(),
            name.as_bytes(),
        ]
        .concat();
        let mut part = timeout(PART_TIMEOUT, send(request.into())).await.ok()??;
        let (end, len) = (part.try_get_u64_le().ok()?, part.try_get_u64_le().ok()?);
        let crc = part.try_get_u32_le().ok()?;
        bytes.extend_from_slice(&part);
        if part.is_empty() || bytes.len() as u64 >= len {
            return (crc32c::crc32c(&bytes) == crc).then(|| StateSnapshot::new(Offset(end), bytes.into()));
        }
    }
}
