//! Works out each partition's end offset from the readable part of a log, and an upper bound on the offsets
//! that the missing part may have assigned.

use std::collections::{BTreeMap, BTreeSet};

use crate::ids::{Offset, PartitionId};
use crate::inspect::remains::{Group, Part, Piece, Remains};
use crate::inspect::replicas::RepairedReplicas;
use crate::record::{BATCH_HEADER_BYTES, BatchHeader, BatchKind};
use crate::wal::control::Control;
use crate::wal::replica::{AnyControl, ReplicaControl};

/// The smallest record in a batch: a length, two deltas, no key, no value, no headers.
const RECORD_BYTES_MIN: u64 = 6;

/// The most offsets that `bytes` of batches can cover. A batch takes at least 64 bytes, and an opaque batch
/// covers as many offsets as its caller requested, up to 2³² − 1.
pub(super) fn offsets_max(bytes: u64) -> u64 {
    (bytes / BATCH_HEADER_BYTES as u64).saturating_mul(u64::from(u32::MAX))
}

/// The end of a partition.
#[derive(Clone, Copy, Debug, Default)]
struct End {
    offset: Offset,
    /// The value of `Ledger::missing` when `offset` was last confirmed. Earlier losses cannot lie past it.
    seen: u64,
    /// Missing bytes since then that belong to a known set of partitions, including this one.
    own: u64,
}

/// Tracks the end of each partition while the log is replayed in order.
#[derive(Default)]
pub(super) struct Ledger {
    ends: BTreeMap<PartitionId, End>,
    /// Bytes of batches missing so far that could belong to any partition.
    missing: u64,
    /// `missing`, plus the missing bytes that belong to a known set of partitions.
    missing_at_all: u64,
}

impl Ledger {
    /// Records that `partition` extends at least to `offset`.
    pub(super) fn reaches(&mut self, partition: PartitionId, offset: Offset) {
        let end = self.ends.entry(partition).or_default();
        end.offset = end.offset.max(offset);
    }

    /// Records `bytes` of missing batches. `owners` are the partitions they can belong to, if known.
    pub(super) fn miss(&mut self, bytes: u64, owners: Option<&BTreeSet<PartitionId>>) {
        self.missing_at_all = self.missing_at_all.saturating_add(bytes);
        match owners {
            None => self.missing = self.missing.saturating_add(bytes),
            Some(owners) => owners.iter().for_each(|owner| {
                let end = self.ends.entry(*owner).or_default();
                end.own = end.own.saturating_add(bytes);
            }),
        }
    }

    /// Confirms the partition's end at `offset`. Bytes missing so far can then only be a gap before it.
    fn pin(&mut self, partition: PartitionId, offset: Offset) {
        let offset = self.ends.get(&partition).map_or(offset, |end| end.offset.max(offset));
        self.ends.insert(partition, End { offset, seen: self.missing, own: 0 });
    }

    /// Replays the readable groups and the holes of the WAL, in order.
    pub(super) fn walk(&mut self, remains: &Remains, replicas: &RepairedReplicas) {
        for piece in &remains.pieces {
            match piece {
                Piece::Hole(hole) => self.miss(hole.bytes, None),
                Piece::Group(group) => group.parts.iter().for_each(|part| self.part(group, part, replicas)),
            }
        }
    }

    fn part(&mut self, group: &Group, part: &Part, replicas: &RepairedReplicas) {
        match part {
            Part::Whole(at, header) if header.kind == BatchKind::Control => {
                match group.any_control(*at, header) {
                    Some(AnyControl::Catalog(Control::Create { partition, .. })) => {
                        self.pin(partition, Offset(0))
                    }
                    Some(AnyControl::Catalog(Control::Trim { partition, log_start })) => {
                        self.reaches(partition, log_start)
                    }
                    Some(AnyControl::Catalog(Control::TieredTrim { partition, prefix })) => {
                        self.reaches(partition, prefix.end)
                    }
                    Some(AnyControl::Replica(ReplicaControl::Truncate { partition, end })) => {
                        self.ends.insert(partition, End { offset: end, seen: self.missing, own: 0 });
                    }
                    _ => {}
                }
            }
            Part::Whole(_, header) => self.pin(header.partition, header.end_offset()),
            Part::Broken { at, bytes, claims, .. } => {
                let owner = claims.and_then(|claims| self.owner(group, *at, &claims));
                match (owner, claims) {
                    (Some(owner), Some(claims)) => self.pin(owner, claims.end_offset()),
                    // The corrupt control may have been a truncation, so the replica's end is unknown.
                    (None, Some(claims)) if is_control(claims) && replicas.has(claims.partition) => {
                        self.miss(*bytes, Some(&BTreeSet::from([claims.partition])));
                    }
                    (None, Some(claims)) if is_control(claims) => {}
                    _ => self.miss(*bytes, None),
                }
            }
        }
    }

    /// The partition of a corrupt batch, if its header is plausible: the record count must equal the offset
    /// span, and the batch must start exactly at the partition's known end.
    fn owner(&self, group: &Group, at: usize, claims: &BatchHeader) -> Option<PartitionId> {
        let next = |end: &End| {
            (end.seen == self.missing && end.own == 0 && end.offset == claims.base_offset).then_some(())
        };
        let span = claims.offset_span;
        let body = u64::from(claims.unpacked_len()) - BATCH_HEADER_BYTES as u64;
        let fits = match claims.kind {
            BatchKind::Records | BatchKind::Unit(_) => u64::from(span) <= body / RECORD_BYTES_MIN,
            BatchKind::Opaque => true,
            BatchKind::Control => false,
        };
        if !fits || span == 0 || claims.record_count != span {
            return None;
        }
        next(self.ends.get(&claims.partition)?)?;
        // If another partition ends at this offset too, use the checksum to test for a corrupt partition id.
        let batch = group.bytes.get(at..at + claims.len as usize)?;
        let behind = crc32c::crc32c(&batch[12..]);
        let mut others = self.ends.iter().filter(|(id, end)| **id != claims.partition && next(end).is_some());
        let named = others.find(|(id, _)| {
            let front = crc32c::crc32c_append(crc32c::crc32c(&batch[4..8]), &id.0.to_le_bytes());
            crc32c::crc32c_combine(front, behind, batch.len() - 12) == claims.crc
        });
        Some(named.map_or(claims.partition, |(id, _)| *id))
    }

    /// Returns the partition's known end offset, and the most offsets that it may have assigned past that.
    pub(super) fn end(&self, partition: PartitionId) -> (Offset, u64) {
        let end = self.ends.get(&partition).copied().unwrap_or_default();
        (end.offset, offsets_max((self.missing - end.seen).saturating_add(end.own)))
    }

    /// The total bytes of missing batches whose offsets are unknown.
    pub(super) fn missing_bytes(&self) -> u64 {
        self.missing_at_all
    }
}

/// Whether a corrupt batch was a control batch: its kind says so, and the fields unused by controls are zero.
fn is_control(claims: &BatchHeader) -> bool {
    let zeros = claims.base_offset.0 == 0 && claims.offset_span == 0 && claims.record_count == 0;
    claims.kind == BatchKind::Control
        && zeros
        && claims.base_timestamp_ms == 0
        && claims.max_timestamp_ms == 0
}
