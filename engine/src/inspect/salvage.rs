//! Salvages intact batches from corrupt files.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use thalweg_io::BLOCK;

use crate::ids::{Offset, PartitionId};
use crate::inspect::remains::Remains;
use crate::inspect::replicas::RepairedReplicas;
use crate::inspect::segments::{Depth, Range, entries, walk_entry};
use crate::record::{BATCH_HEADER_BYTES, BatchHeader, BatchKind, check_batch, unpack};
use crate::segment::Footer;
use crate::wal::group::{GroupHeader, check_batches};
use crate::wal::replica::{AnyControl, ReplicaControl};

/// The salvaged batches, by partition and base offset.
#[derive(Default)]
pub(super) struct Pool {
    batches: BTreeMap<PartitionId, BTreeMap<Offset, Saved>>,
}

/// An intact batch, and where it is stored. A batch of a unit stays compressed until it is written.
#[derive(Clone)]
pub(super) struct Saved {
    pub header: BatchHeader,
    /// The contents of the file that holds it.
    bytes: Rc<[u8]>,
    /// The position of the batch, or of its unit.
    at: usize,
}

impl Saved {
    /// The batch or unit that holds it.
    pub(super) fn stored(&self) -> (BatchHeader, &[u8]) {
        let header = BatchHeader::read(&self.bytes[self.at..]).expect("it was verified");
        (header, &self.bytes[self.at..self.at + header.len as usize])
    }

    pub(super) fn is_stored_with(&self, other: &Saved) -> bool {
        Rc::ptr_eq(&self.bytes, &other.bytes) && self.at == other.at
    }
}

impl Pool {
    fn add(&mut self, header: BatchHeader, bytes: &Rc<[u8]>, at: usize) {
        if header.kind == BatchKind::Control {
            return;
        }
        let known = self.batches.entry(header.partition).or_default();
        let mut add = |header: BatchHeader| {
            known.entry(header.base_offset).or_insert(Saved { header, bytes: bytes.clone(), at });
        };
        if !header.is_unit() {
            return add(header);
        }
        // A truncation may have cut the unit, and another copy of its batches may be packed differently.
        let batches = unpack(&header, &bytes[at..at + header.len as usize]).unwrap_or_default();
        batches.iter().for_each(|batch| add(*batch.header()));
    }

    /// Adds the batches of `other` that this pool lacks.
    pub(super) fn absorb(&mut self, other: Pool) {
        for (partition, batches) in other.batches {
            let known = self.batches.entry(partition).or_default();
            for (base, saved) in batches {
                known.entry(base).or_insert(saved);
            }
        }
    }

    /// A partition's batches within `[from, end)`, in order and without overlaps. If `from` is the log start
    /// offset, the first batch may begin before it.
    pub(super) fn between(
        &self,
        partition: PartitionId,
        from: Offset,
        end: Offset,
        log_start: Offset,
    ) -> Vec<Saved> {
        let Some(batches) = self.batches.get(&partition) else { return Vec::new() };
        let mut next = from;
        let mut found: Vec<Saved> = Vec::new();
        if from >= end {
            return found;
        }
        let around = batches.range(..from).next_back().map(|(_, saved)| saved);
        let around = around.filter(|saved| from == log_start && saved.header.end_offset() > from);
        for saved in around.into_iter().chain(batches.range(from..end).map(|(_, saved)| saved)) {
            let starts = saved.header.base_offset >= next || found.is_empty() && next == log_start;
            if starts && saved.header.end_offset() <= end {
                next = saved.header.end_offset();
                found.push(saved.clone());
            }
        }
        found
    }

    /// The offset after the last batch of each partition.
    pub(super) fn ends(&self) -> BTreeMap<PartitionId, Offset> {
        let last = self.batches.iter().filter_map(|(id, batches)| {
            batches.last_key_value().map(|(_, saved)| (*id, saved.header.end_offset()))
        });
        last.collect()
    }

    /// The partitions that have a batch in this pool.
    pub(super) fn partitions(&self) -> BTreeSet<PartitionId> {
        self.batches.keys().copied().collect()
    }

    /// Drops a partition's batches that end after `end`.
    pub(super) fn truncate(&mut self, partition: PartitionId, end: Offset) {
        let Some(batches) = self.batches.get_mut(&partition) else { return };
        while let Some(last) = batches.last_entry().filter(|last| last.get().header.end_offset() > end) {
            last.remove();
        }
    }

    /// Adds the intact batches of a WAL, and applies its truncations.
    pub(super) fn add_wal(&mut self, remains: &Remains, replicas: &RepairedReplicas) {
        for (group, at, header) in remains.groups().flat_map(|group| group.whole()) {
            match group.any_control(at, header) {
                Some(AnyControl::Replica(ReplicaControl::Truncate { partition, end })) => {
                    self.truncate(partition, end)
                }
                None if header.kind != BatchKind::Control && replicas.has(header.partition) => {
                    self.truncate(header.partition, header.base_offset);
                }
                _ => {}
            }
            self.add(*header, &group.bytes, at);
        }
    }

    /// Adds the intact batches that a segment's index points to. Returns the offset ranges of its runs,
    /// excluding the ranges of corrupt entries.
    pub(super) fn search_entries(&mut self, bytes: Vec<u8>, footer: &Footer) -> Vec<Range> {
        let bytes: Rc<[u8]> = bytes.into();
        let mut accounted = Vec::new();
        for run in &footer.runs {
            let mut next = run.base_offset;
            for entry in entries(footer, run) {
                let start = usize::try_from(entry.position).unwrap_or(usize::MAX).min(bytes.len());
                let end = start.saturating_add(entry.bytes as usize).min(bytes.len());
                let mut whole = |at: usize, header: &BatchHeader| self.add(*header, &bytes, start + at);
                if !walk_entry(&bytes[start..end], run, entry, Depth::Unpacked, &mut whole).is_empty() {
                    accounted.push((run.partition, next, entry.base_offset));
                    next = entry.end_offset;
                }
            }
            accounted.push((run.partition, next, run.end_offset));
        }
        accounted
    }

    /// Scans a segment for intact batches without its index, and adds them. Returns their total size.
    pub(super) fn search_segment(&mut self, bytes: Vec<u8>) -> u64 {
        let bytes: Rc<[u8]> = bytes.into();
        let (mut at, mut found) = (0, 0);
        while at + BATCH_HEADER_BYTES <= bytes.len() {
            match check_batch(&bytes[at..]) {
                Ok(header) => {
                    self.add(header, &bytes, at);
                    found += header.stride() as u64;
                    at += header.stride();
                }
                Err(_) => at += 8,
            }
        }
        found
    }

    /// Scans a promoted WAL file for groups, and adds their batches. Returns the size of the intact groups,
    /// and of the copies that follow them.
    pub(super) fn search_promoted(&mut self, bytes: Vec<u8>) -> u64 {
        let bytes: Rc<[u8]> = bytes.into();
        let (mut at, mut found, mut groups_end) = (BLOCK, 0, BLOCK);
        let mut salt = None;
        while at + BLOCK <= bytes.len() {
            let group = GroupHeader::read(&bytes[at..]).ok().filter(|group| group.position == at as u64);
            let Some(group) = group.filter(|group| salt.is_none_or(|salt| salt == group.salt)) else {
                at += BLOCK;
                continue;
            };
            salt = Some(group.salt);
            let len = (group.len as usize).next_multiple_of(BLOCK);
            let whole = check_batches(&group, &bytes[at..], |position, batch| {
                self.add(*batch, &bytes, at + position);
            });
            found += if whole.is_ok() { len as u64 } else { 0 };
            at += len;
            groups_end = at;
        }
        at = groups_end;
        while let Some(Ok(header)) = bytes.get(at..).map(check_batch) {
            self.add(header, &bytes, at);
            at += header.stride();
        }
        found + (at - groups_end).next_multiple_of(BLOCK) as u64
    }
}
