//! The index and the scans, on logs in memory whose batches have one record each.

use std::collections::BTreeMap;
use std::ops::Range;

use thalweg::internal::OpaqueTransaction::{self, Abort, Commit, Records};

use super::index::ENTRIES_MAX;
use super::{AbortScans, Excerpt};
use crate::batch::{BatchHeader, marker};
use crate::producers::{Producers, split_snapshot};

/// Batches in a response, and in a scan's read.
const RESPONSE: u64 = 200;
const READ: u64 = 10;

#[derive(Default)]
struct Replica {
    log: BTreeMap<u64, OpaqueTransaction>,
    table: Producers,
    scans: AbortScans,
    /// The offsets that scans have read.
    scanned: u64,
}

impl Replica {
    fn append(&mut self, parts: impl IntoIterator<Item = OpaqueTransaction>) {
        let control = BatchHeader::read(&marker((0, 0), true, 0, 0)).unwrap();
        for part in parts {
            let header = match part {
                Records { producer } => {
                    BatchHeader { producer_id: producer, attributes: 1 << 4, base_sequence: 0, ..control }
                }
                Commit { producer } | Abort { producer } => BatchHeader { producer_id: producer, ..control },
                _ => unreachable!(),
            };
            let offset = self.table.end();
            self.log.insert(offset, part);
            self.table.replay_committed(&header, offset, matches!(part, Abort { .. }), 0);
        }
    }

    /// Producers 0 and 1 have short transactions, and the others long ones.
    fn append_random(&mut self, count: usize, random: &mut fastrand::Rng) {
        self.append((0..count).map(|_| {
            let producer = if random.u32(..100) == 0 { random.i64(2..6) } else { random.i64(0..2) };
            match random.u32(..8) {
                0..4 => Records { producer },
                4 => Commit { producer },
                _ => Abort { producer },
            }
        }));
    }

    fn abort_all(&mut self) {
        self.append((0..6).map(|producer| Abort { producer }));
    }

    fn restart(&mut self, keeps_index: bool) {
        let snapshot = self.table.encode();
        let snapshot = if keeps_index { snapshot } else { split_snapshot(&snapshot).1 };
        (self.table, self.scans) = (Producers::decode(&snapshot).unwrap(), AbortScans::default());
    }

    fn excerpt(&self, from: u64, count: u64) -> Excerpt {
        let offsets = from..self.table.end().min(from + count);
        assert!(!offsets.is_empty(), "a read at the end of the log");
        let batches = self.log.range(offsets.clone()).map(|(at, part)| (*at..at + 1, Some(*part))).collect();
        Excerpt { offsets, batches }
    }

    fn scan(&mut self, from: u64) -> Excerpt {
        let excerpt = self.excerpt(from, READ);
        self.scans.extend(&excerpt);
        self.scanned += excerpt.offsets.end - from;
        excerpt
    }

    /// Compares each outcome with its marker.
    fn fetch(&mut self, from: u64, count: u64) {
        let response = self.excerpt(from, count);
        let mut lookups = response.lookups();
        if self.scans.decide(&self.table, &mut lookups).is_some() {
            self.scans.begin(&mut self.table, &response, &lookups);
        }
        while let Some(from) = self.scans.decide(&self.table, &mut lookups) {
            self.scan(from).advance(&mut lookups);
        }
        for lookup in lookups {
            let markers = [Abort { producer: lookup.producer }, Commit { producer: lookup.producer }];
            let (_, marker) = self.log.range(lookup.offset..).find(|it| markers.contains(it.1)).unwrap();
            assert_eq!(lookup.is_aborted, Some(*marker == markers[0]), "{lookup:?}");
        }
    }

    /// Returns the offsets that were scanned for it.
    fn replay(&mut self, offsets: Range<u64>) -> u64 {
        self.scanned = 0;
        offsets.step_by(RESPONSE as usize).for_each(|from| self.fetch(from, RESPONSE));
        self.scanned
    }

    fn backfill(&mut self) {
        loop {
            self.scans.finish_backfills(&mut self.table);
            let Some(from) = self.scans.backfill_position(&self.table) else { return };
            self.scan(from);
        }
    }
}

#[test]
fn a_full_index_stays_small_and_costs_few_reads() {
    let (mut replica, mut random) = (Replica::default(), fastrand::Rng::with_seed(1));
    replica.append_random(25 * ENTRIES_MAX, &mut random);
    replica.abort_all();
    let end = replica.table.end();
    for keeps_index in [true, false] {
        replica.restart(keeps_index);
        replica.fetch(0, RESPONSE);
        replica.backfill();
        replica.restart(true);
        assert!(replica.table.encode().bytes.len() < 4 * ENTRIES_MAX);
        assert_eq!(replica.replay(end - 2000..end), 0, "the latest aborts are all listed");
        assert!((1..end / 10).contains(&replica.replay(0..end)), "{} of {end}", replica.scanned);
        (0..2000).for_each(|_| replica.fetch(random.u64(..end), 1));
    }
}

#[test]
fn records_without_an_index_are_scanned_once() {
    let (mut replica, mut random) = (Replica::default(), fastrand::Rng::with_seed(2));
    replica.append_random(5000, &mut random);
    replica.restart(false);
    replica.append_random(1000, &mut random);
    replica.abort_all();
    let end = replica.table.end();
    assert!(replica.replay(0..3000) > 0);
    replica.backfill();
    assert!(replica.scanned <= end);
    replica.restart(true);
    assert_eq!(replica.replay(0..end), 0);
}

#[test]
fn outcomes_are_right_whatever_the_index_has_lost() {
    for seed in 0..20 {
        let (mut replica, mut random) = (Replica::default(), fastrand::Rng::with_seed(seed));
        for _ in 0..10 {
            replica.append_random(100, &mut random);
            match random.u32(..4) {
                0 => replica.restart(random.bool()),
                1 => replica.table.trim_aborts(random.u64(..replica.table.end())),
                2 => replica.table.forget_aborts(),
                _ => replica.scans.expire(&replica.table),
            }
            replica.append_random(20, &mut random);
            replica.abort_all();
            for _ in 0..40 {
                replica.fetch(random.u64(..replica.table.end()), random.u64(1..5));
                if random.u32(..60) == 0 {
                    replica.backfill();
                }
            }
        }
    }
}

#[test]
fn a_scan_of_a_compacted_copy_does_not_vouch_for_the_records_that_it_lacks() {
    let mut replica = Replica::default();
    replica.append([Records { producer: 1 }, Records { producer: 2 }, Abort { producer: 2 }]);
    replica.append([Records { producer: 1 }; 30].into_iter().chain([Commit { producer: 1 }]));
    for restarts in [false, true] {
        replica.restart(false);
        let whole = replica.log.clone();
        replica.log.retain(|offset, _| !(1..3).contains(offset));
        replica.fetch(0, 1);
        replica.backfill();
        if restarts {
            replica.restart(true);
        }
        replica.log = whole;
        replica.fetch(1, 1);
    }
}

#[test]
fn a_snapshot_with_an_index_has_the_golden_bytes_and_no_prefix_of_it_decodes() {
    const GOLDEN: &[u8] = include_bytes!("../../../tests/golden/producer-snapshot-aborts");
    let mut table = Producers::default();
    table.commit_to(10);
    table.abort_index().insert(9, 10, 12);
    table.abort_index().insert(7, 11, 20);
    table.commit_to(21);
    let mut snapshot = table.encode();
    assert_eq!(&snapshot.bytes[..], GOLDEN);
    assert_eq!(Producers::decode(&snapshot).unwrap().aborts, table.aborts);
    assert_eq!(split_snapshot(&snapshot).1.bytes, Producers::default().encode().bytes);
    for len in (0..GOLDEN.len()).rev() {
        snapshot.bytes.truncate(len);
        assert!(Producers::decode(&snapshot).is_err());
    }
}
