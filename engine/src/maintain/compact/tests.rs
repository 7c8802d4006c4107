//! Which records of a batch compaction keeps.

use thalweg_io::{AlignedBuf, View};

use super::*;
use crate::ids::{LeaderEpoch, PartitionId};
use crate::record::{OpaqueRecord, Record, encoded_len_max, write_record};

/// A batch of `records` records with the same short key.
fn batch(base_offset: u64, records: u32) -> BatchView {
    let record = Record::new("v").with_key("k");
    let mut bytes = vec![0; BATCH_HEADER_BYTES];
    let mut out = vec![0; encoded_len_max(&record)];
    for delta in 0..records {
        let len = write_record(&mut out, &record, delta, 0);
        bytes.extend_from_slice(&out[..len]);
    }
    let header = BatchHeader {
        crc: 0,
        len: bytes.len() as u32,
        partition: PartitionId(0),
        leader_epoch: LeaderEpoch(0),
        base_offset: Offset(base_offset),
        offset_span: records,
        record_count: records,
        base_timestamp_ms: 0,
        max_timestamp_ms: 0,
        spread: Default::default(),
        kind: BatchKind::Records,
    };
    BatchView::checked(header, View::of(AlignedBuf::padded(&bytes), bytes.len()))
}

/// Each byte of a body is a record's key. The keys `y` and `z` are tombstones.
struct Letters;

impl OpaqueRecords for Letters {
    fn visit(&self, batch: &OpaqueBatch<'_>, each: &mut dyn FnMut(OpaqueRecord<'_>)) -> Result<(), String> {
        for (offset_delta, key) in (0..).zip(batch.body) {
            let key = Some(std::slice::from_ref(key)).filter(|key| *key != b" ");
            let tombstone = key.is_some_and(|key| key[0] >= b'y');
            each(OpaqueRecord { offset_delta, timestamp_ms: i64::from(offset_delta), key, tombstone });
        }
        if batch.body.contains(&b'!') { Err("it has a mark".to_owned()) } else { Ok(()) }
    }

    fn retain(&self, batch: &OpaqueBatch<'_>, keep: &dyn Fn(u32) -> bool) -> Result<Option<Vec<u8>>, String> {
        let kept = (0..).zip(batch.body).filter(|(delta, _)| keep(*delta));
        let kept: Vec<u8> = kept.map(|(_, key)| *key).collect();
        Ok(Some(kept).filter(|kept| !kept.is_empty()))
    }
}

/// Keeps the last record of each key, even if it is a tombstone.
fn rule(keys: KeyMap) -> Rule {
    Rule {
        keys,
        transactions: Transactions::default(),
        log_end: Offset(u64::MAX),
        tombstones_before_ms: i64::MIN,
        seen_to: Offset(u64::MAX),
        unread_from: Offset(u64::MAX).into(),
        tombstones_end: Offset(0).into(),
        erases_to: Offset(0),
        first_tombstone: Offset(u64::MAX).into(),
        age: AgeRule::Timestamp,
        now_ms: i64::MAX,
        trusts_seen_to: false,
    }
}

fn letters(base_offset: u64, body: &str, span: u32) -> BatchView {
    let mut bytes = vec![0; BATCH_HEADER_BYTES];
    bytes.extend_from_slice(body.as_bytes());
    let mut header = BatchHeader {
        len: bytes.len() as u32,
        offset_span: span,
        record_count: span,
        max_timestamp_ms: i64::from(span) - 1,
        spread: Default::default(),
        kind: BatchKind::Opaque,
        ..*batch(base_offset, 1).header()
    };
    header.crc = header.seal(&mut bytes);
    BatchView::checked(header, View::of(AlignedBuf::padded(&bytes), bytes.len()))
}

#[test]
fn the_last_record_of_the_log_stays_and_nothing_that_it_hides() {
    let batch = letters(7, "yxy", 3);
    let mut keys = KeyMap::default();
    keys.note(&batch, Some(&Letters)).unwrap();
    let rule = Rule { log_end: Offset(10), tombstones_before_ms: i64::MAX, ..rule(keys) };
    let kept = compact_batch(&batch, &rule, Some(&Letters)).unwrap();
    assert!(matches!(kept, Keep::Part(_, bytes) if bytes[BATCH_HEADER_BYTES..] == *b"xy"));
}

#[test]
fn an_erasure_notes_the_last_opaque_tombstone_that_it_must_keep() {
    let rule = Rule { log_end: Offset(10), erases_to: Offset(10), ..rule(KeyMap::default()) };
    let kept = compact_batch(&letters(7, "zxy", 3), &rule, Some(&Letters)).unwrap();
    assert!(matches!(kept, Keep::Part(_, bytes) if bytes[BATCH_HEADER_BYTES..] == *b"xy"));
    assert_eq!((rule.tombstones_end.get(), rule.first_tombstone.get()), (Offset(8), Offset(9)));
}

/// Compacts `bodies` as consecutive batches, and describes the result for each. Tombstones older than
/// `tombstones_before_ms` are removed.
fn left(bodies: &[&str], tombstones_before_ms: i64) -> Vec<String> {
    let mut base = 0;
    let batches: Vec<_> = bodies
        .iter()
        .map(|body| {
            base += body.len() as u64;
            letters(base - body.len() as u64, body, body.len() as u32)
        })
        .collect();
    let mut keys = KeyMap::default();
    batches.iter().for_each(|batch| keys.note(batch, Some(&Letters)).unwrap());
    let rule = Rule { tombstones_before_ms, ..rule(keys) };
    let kept = batches.iter().map(|batch| match compact_batch(batch, &rule, Some(&Letters)).unwrap() {
        Keep::Whole => "whole".to_owned(),
        Keep::Nothing => "nothing".to_owned(),
        Keep::Unread(reason) => reason,
        Keep::Part(header, bytes) => {
            assert_eq!(crate::record::check_batch(&bytes), Ok(header));
            let before = batch.header();
            assert_eq!((header.base_offset, header.offset_span), (before.base_offset, before.offset_span));
            let body = String::from_utf8(bytes[BATCH_HEADER_BYTES..].to_vec()).unwrap();
            assert_eq!(header.record_count as usize, body.len());
            format!("{body} up to {}", header.max_timestamp_ms)
        }
    });
    kept.collect()
}

#[test]
fn opaque_batches_keep_what_is_last_of_its_key_or_has_none() {
    assert_eq!(left(&["abc", "cd", "a"], 0), ["b up to 1", "whole", "whole"]);
    assert_eq!(left(&["a a", "a"], 0), ["  up to 1", "whole"]);
    assert_eq!(left(&["ab", "ab"], 0), ["nothing", "whole"]);
    // A tombstone is removed once it is old enough. The values that it deletes are removed at once.
    assert_eq!(left(&["yab", "zy"], 0), ["ab up to 2", "whole"]);
    assert_eq!(left(&["yab", "zy"], 1), ["ab up to 2", "y up to 1"]);
}

#[test]
fn an_opaque_batch_that_can_not_be_read_is_whole_and_hides_nothing() {
    assert_eq!(left(&["ab", "a!b"], 0), ["whole", "it has a mark"]);
    let rule = rule(KeyMap::default());
    let beyond = compact_batch(&letters(10, "abc", 2), &rule, Some(&Letters)).unwrap();
    assert_eq!(beyond, Keep::Unread("the batch ends at offset 12, but has a record at offset 12".to_owned()));
    assert_eq!(compact_batch(&letters(10, "abc", 3), &rule, None).unwrap(), Keep::Whole);
}

#[test]
fn tombstones_behind_a_batch_that_was_not_read_stay() {
    assert_eq!(left(&["zy", "y!", "z"], 9), ["nothing", "it has a mark", "whole"]);
    let rule = Rule { tombstones_before_ms: 9, ..rule(KeyMap::default()) };
    let kept = |base_offset| compact_batch(&letters(base_offset, "z", 1), &rule, Some(&Letters)).unwrap();
    assert_eq!(kept(4), Keep::Nothing);
    // Without a format, the batch could hold any key.
    assert_eq!(compact_batch(&letters(3, "z", 1), &rule, None).unwrap(), Keep::Whole);
    assert_eq!(kept(4), Keep::Whole);
    assert_eq!(rule.unread_from.get(), Offset(3));
}

#[test]
fn tombstones_that_readers_may_not_have_seen_stay() {
    let rule = Rule { tombstones_before_ms: 9, seen_to: Offset(5), ..rule(KeyMap::default()) };
    let kept = |base_offset| compact_batch(&letters(base_offset, "z", 1), &rule, Some(&Letters)).unwrap();
    assert_eq!((kept(4), kept(5)), (Keep::Nothing, Keep::Whole));
}

#[test]
fn a_batch_whose_keys_may_not_fit_is_left_to_the_next_compaction() {
    let mut keys = KeyMap::default();
    keys.note(&batch(0, 3), None).unwrap();
    assert_eq!(keys.end(), None);
    assert!(keys.is_last(b"k", Offset(2)) && !keys.is_last(b"k", Offset(0)));
    keys.note(&batch(1 << 32, 3), None).unwrap();
    assert_eq!(keys.end(), Some(Offset(1 << 32)));
    assert!(keys.is_last(b"k", Offset(2)));
}
