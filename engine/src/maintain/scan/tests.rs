//! A scan whose keys do not fit must remove what a scan with room for all of them removes.

use thalweg_io::sim::SimRandom;
use thalweg_io::{AlignedBuf, View};

use super::*;
use crate::ids::{LeaderEpoch, PartitionId};
use crate::record::{
    BATCH_HEADER_BYTES, BatchHeader, BatchKind, OpaqueBatch, OpaqueRecord, OpaqueRecords, OpaqueTransaction,
};

const RECORDS: u8 = 0;
const COMMIT: u8 = 1;
const ABORT: u8 = 2;
const PLAIN: u8 = 3;
const UNREADABLE: u8 = 4;

/// A body is its role, its producer, and then an offset delta and a key for each record. A record with an odd
/// delta is a tombstone.
struct Pairs;

impl OpaqueRecords for Pairs {
    fn visit(&self, batch: &OpaqueBatch<'_>, each: &mut dyn FnMut(OpaqueRecord<'_>)) -> Result<(), String> {
        for pair in batch.body[2..].chunks(2) {
            let (offset_delta, tombstone) = (pair[0].into(), pair[0] % 2 == 1);
            each(OpaqueRecord { offset_delta, timestamp_ms: 1, key: Some(&pair[1..]), tombstone });
        }
        if batch.body[0] == UNREADABLE { Err("unreadable".to_owned()) } else { Ok(()) }
    }

    fn retain(&self, batch: &OpaqueBatch<'_>, keep: &dyn Fn(u32) -> bool) -> Result<Option<Vec<u8>>, String> {
        let kept = batch.body[2..].chunks(2).filter(|pair| keep(pair[0].into())).flatten();
        Ok(Some(Vec::from_iter(batch.body[..2].iter().chain(kept).copied())).filter(|body| body.len() > 2))
    }

    fn transaction(&self, batch: &OpaqueBatch<'_>) -> Option<OpaqueTransaction> {
        let producer = batch.body[1].into();
        match batch.body[0] {
            RECORDS => Some(OpaqueTransaction::Records { producer }),
            COMMIT => Some(OpaqueTransaction::Commit { producer }),
            ABORT => Some(OpaqueTransaction::Abort { producer }),
            _ => None,
        }
    }
}

fn batch(base_offset: u64, body: &[u8]) -> BatchView {
    let mut bytes = [&[0; BATCH_HEADER_BYTES], body].concat();
    let mut header = BatchHeader {
        crc: 0,
        len: bytes.len() as u32,
        partition: PartitionId(0),
        leader_epoch: LeaderEpoch(0),
        base_offset: Offset(base_offset),
        offset_span: 4,
        record_count: body.len() as u32 / 2 - 1,
        base_timestamp_ms: 1,
        max_timestamp_ms: 1,
        spread: Default::default(),
        kind: BatchKind::Opaque,
    };
    header.crc = header.seal(&mut bytes);
    BatchView::checked(header, View::of(AlignedBuf::padded(&bytes), bytes.len()))
}

/// 100 batches that start `step` offsets apart. Transactions begin at a random one, if at all.
fn random_log(seed: u64, step: u64) -> Vec<BatchView> {
    let mut dice = SimRandom::new(seed, "log");
    let (plain, unreadable) = (dice.below(150), dice.below(300));
    let batches = (0..100).map(|at| {
        let role = if at < plain { PLAIN } else { dice.below(4) as u8 };
        let mut body = vec![if at == unreadable { UNREADABLE } else { role }, dice.below(3) as u8];
        if role != COMMIT && role != ABORT {
            body.extend((0..4).flat_map(|delta| [delta, dice.below(80) as u8]));
        }
        batch(at * step, &body)
    });
    batches.collect()
}

/// A scan in which the first 20 batches count as compacted.
fn scan_of(log: &[BatchView], keys_max: usize, marks_bytes_max: usize) -> KeyScan {
    let format = Some(OpaqueFormat::new(Pairs));
    KeyScan { marks_bytes_max, ..KeyScan::new(format, keys_max, log[20].base_offset()) }
}

/// Where the compaction ends, and the bodies that it leaves.
fn compact(log: &[BatchView], mut scan: KeyScan) -> (Offset, Vec<Option<Vec<u8>>>) {
    while let Some(from) = scan.next_pass() {
        let _ = log.iter().filter(|it| it.end_offset() > from).try_for_each(|it| scan.note(it).unwrap());
    }
    let end = log.last().unwrap().end_offset().plus(1);
    let mut filter = scan.into_filter(end, end, i64::MAX);
    (filter.end(), log.iter().map(|it| Some(filter.apply(it).unwrap()?.body().to_vec())).collect())
}

#[test]
fn few_keys_in_memory_remove_as_much_in_one_rewrite() {
    for seed in 0..30 {
        let log = random_log(seed, 4);
        let [few, all] = [10, KEYS_MAX].map(|keys_max| compact(&log, scan_of(&log, keys_max, usize::MAX)));
        assert!(all.1.contains(&None), "seed {seed}");
        assert_eq!(few, all, "seed {seed}");
    }
}

#[test]
fn a_scan_ends_early_when_its_marks_or_its_passes_run_out() {
    let is_plain = |log: &Vec<BatchView>| log.iter().all(|it| it.body()[0] == PLAIN);
    for log in (0..).map(|seed| random_log(seed, 1 << 16)).filter(is_plain).take(5) {
        let few_passes = KeyScan { refills_left: 3, ..scan_of(&log, 10, usize::MAX) };
        for scan in [scan_of(&log, 10, 2000), few_passes] {
            let (end, left) = compact(&log, scan);
            let (scanned, rest) = log.split_at(log.partition_point(|it| it.base_offset() < end));
            assert!(scanned.len() > 22 && !rest.is_empty(), "{end}");
            let mut expected = compact(scanned, scan_of(scanned, KEYS_MAX, 0)).1;
            expected.extend(rest.iter().map(|it| Some(it.body().to_vec())));
            assert_eq!(left, expected);
        }
    }
}
