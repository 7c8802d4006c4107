//! The committed objects whose records tiered storage has not uploaded yet, and the ring of records that
//! stay in memory afterwards.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use thalweg::Offset;
use thalweg::internal::memory::Memory;

use super::handle::{Ownership, Shared};
use super::partition::Attached;
use super::strategy::ring_bytes_within;

/// What a run costs in the ring besides its bytes, which bounds the number of entries.
const RING_ENTRY_BYTES: u64 = 256;

/// One partition's part of an object.
pub(super) struct Run {
    pub partition: Arc<Attached>,
    pub end: Offset,
}

#[derive(Default)]
pub(super) struct Object {
    /// None for an object of an earlier stream, because that stream is deleted as a whole.
    pub sequence: Option<u64>,
    pub bytes: u64,
    pub runs: Vec<Run>,
}

#[derive(Default)]
pub(super) struct Unmerged {
    objects: VecDeque<Object>,
    bytes: u64,
    /// Bytes that have been merged since the start.
    position: u64,
    /// By the position at which a run leaves the ring, and its partition.
    ring: BTreeMap<(u64, u64), Run>,
}

impl Unmerged {
    pub(super) fn push(&mut self, object: Object) {
        for Run { partition, end } in &object.runs {
            let is_committed = *end <= partition.committed() || partition.ended().is_some();
            assert!(
                is_committed,
                "{}: records before {end} await a merge before their commit",
                partition.name()
            );
        }
        self.bytes += object.bytes;
        self.objects.push_back(object);
    }

    /// The number of objects and their bytes.
    pub(super) fn size(&self) -> (usize, u64) {
        (self.objects.len(), self.bytes)
    }

    /// Whether [`advance`](Self::advance) may have something to do later.
    pub(super) fn is_waiting(&self) -> bool {
        !self.objects.is_empty()
            || self.ring.first_key_value().is_some_and(|((at, _), _)| *at <= self.position)
    }

    /// The first object of the present stream that must not be deleted.
    pub(super) fn first_sequence(&self) -> Option<u64> {
        self.objects.iter().find_map(|object| object.sequence)
    }

    pub(super) fn end_stream(&mut self) {
        self.objects.iter_mut().for_each(|object| object.sequence = None);
    }

    /// Whether the oldest object waits for a partition that this process no longer uploads.
    pub(super) fn waits_for_ended(&self) -> bool {
        self.objects.front().is_some_and(|it| it.runs.iter().any(|run| run.partition.ended().is_some()))
    }

    /// Drops the oldest objects as far as they are merged. Returns whether any of them had records.
    pub(super) fn advance(&mut self, wal: &Shared) -> bool {
        let (mut merged, mut had_records) = (BTreeMap::new(), false);
        while let Some(object) = self.objects.front_mut() {
            let is_earlier = object.sequence.is_none();
            // An ended partition is left to its next leader, or has been deleted.
            let is_given_up = |partition: &Attached| match wal.ownership {
                Ownership::Shared => is_earlier,
                Ownership::Exclusive => !wal.roles.leads(partition.name()),
            };
            let is_merged = |run: &mut Run| {
                let range = wal.tier.remote_range(run.partition.replica.partition().id());
                range.is_some_and(|range| range.end >= run.end)
                    || (run.partition.ended().is_some() && is_given_up(&run.partition))
            };
            let before = object.runs.len();
            merged.extend(object.runs.extract_if(.., is_merged).map(|run| (run.partition.id, run)));
            if !object.runs.is_empty() {
                break;
            }
            (self.bytes, self.position) = (self.bytes - object.bytes, self.position + object.bytes);
            had_records |= before > 0;
            self.objects.pop_front();
        }
        self.turn_ring(wal, merged);
        had_records
    }

    fn turn_ring(&mut self, wal: &Shared, merged: BTreeMap<u64, Run>) {
        for (id, run) in merged {
            if let Some(ring_bytes) = run.partition.strategy().ring_bytes() {
                let ring_bytes = ring_bytes_within(ring_bytes, Memory::limit());
                self.position += RING_ENTRY_BYTES;
                self.ring.insert((self.position.saturating_add(ring_bytes), id), run);
            }
        }
        while let Some(first) = self.ring.first_entry().filter(|first| first.key().0 <= self.position) {
            let (Run { partition, end }, log) = (first.get(), first.get().partition.replica.partition());
            if partition.ended().is_none() {
                // Until the engine knows that the store has the records, readers would find them deleted.
                if wal.tier.published_end(log.id()) < *end {
                    break;
                }
                tokio::spawn(log.trim_local(*end));
            }
            first.remove();
        }
    }
}
