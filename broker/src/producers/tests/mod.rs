mod admission;
mod model;
mod silence;
mod world;

use crate::batch::BatchHeader;
use crate::batch::tests::{batch, record};
use crate::producers::{Producers, Ticket, Verdict};

/// The header of a batch of producer `id`.
fn sent(id: i64, epoch: i16, first: i32, count: i32) -> BatchHeader {
    let header = BatchHeader::read(&batch(&[record(0, None, None)])).unwrap();
    BatchHeader {
        producer_id: id,
        producer_epoch: epoch,
        base_sequence: first,
        count,
        last_offset_delta: count - 1,
        ..header
    }
}

#[track_caller]
fn begin(producers: &mut Producers, header: BatchHeader) -> Ticket {
    match producers.begin(&header, 0) {
        Verdict::Append(ticket) => ticket,
        other => panic!("{other:?}"),
    }
}

#[track_caller]
fn append(producers: &mut Producers, header: BatchHeader, base_offset: u64) {
    let ticket = begin(producers, header);
    producers.appended(ticket, base_offset);
}

/// Pitfall: a retried batch gets its original offset, even after a restart; only a real gap is out of order.
#[test]
fn a_batch_sent_twice_is_there_once_and_has_its_first_offset() {
    let mut producers = Producers::default();
    append(&mut producers, sent(1, 0, 0, 3), 100);
    append(&mut producers, sent(1, 0, 3, 1), 103);
    let duplicate = Verdict::Duplicate { base_offset: 100, appended_ms: 0 };
    assert_eq!(producers.begin(&sent(1, 0, 0, 3), 9), duplicate);
    assert_eq!(producers.begin(&sent(1, 0, 5, 1), 9), Verdict::OutOfOrder { expected: 4 });
    assert_eq!(producers.begin(&sent(1, 0, 0, 2), 9), Verdict::OutOfOrder { expected: 4 });
}

#[test]
fn a_batch_under_way_is_not_appended_again() {
    let mut producers = Producers::default();
    let ticket = begin(&mut producers, sent(1, 0, 0, 3));
    assert_eq!(producers.begin(&sent(1, 0, 0, 3), 0), Verdict::InFlight);
    producers.appended(ticket, 7);
    let duplicate = Verdict::Duplicate { base_offset: 7, appended_ms: 0 };
    assert_eq!(producers.begin(&sent(1, 0, 0, 3), 0), duplicate);
}

#[test]
fn sequences_go_on_with_0_behind_the_largest() {
    let mut producers = Producers::default();
    append(&mut producers, sent(1, 0, i32::MAX - 1, 3), 0);
    append(&mut producers, sent(1, 0, 1, 1), 3);
    append(&mut producers, sent(2, 0, i32::MAX, 1), 4);
    append(&mut producers, sent(2, 0, 0, 1), 5);
}

#[test]
fn a_newer_epoch_fences_the_older_and_counts_from_0() {
    let mut producers = Producers::default();
    append(&mut producers, sent(1, 3, 8, 1), 0);
    assert_eq!(producers.begin(&sent(1, 4, 9, 1), 0), Verdict::OutOfOrder { expected: 0 });
    let old = begin(&mut producers, sent(1, 3, 9, 1));
    append(&mut producers, sent(1, 4, 0, 1), 2);
    producers.failed(old);
    assert_eq!(producers.begin(&sent(1, 3, 10, 1), 0), Verdict::Fenced { epoch: 4 });
    append(&mut producers, sent(1, 4, 1, 1), 3);
}

#[test]
fn after_a_failure_all_that_failed_comes_again_in_order() {
    let mut producers = Producers::default();
    let [first, second, third] = [0, 1, 2].map(|first| begin(&mut producers, sent(1, 0, first, 1)));
    producers.failed(first);
    // The others may still arrive: nothing can be said about the first yet.
    assert_eq!(producers.begin(&sent(1, 0, 0, 1), 0), Verdict::InFlight);
    producers.failed(third);
    assert_eq!(producers.begin(&sent(1, 0, 3, 1), 0), Verdict::InFlight);
    producers.failed(second);
    assert_eq!(producers.begin(&sent(1, 0, 1, 1), 0), Verdict::OutOfOrder { expected: 0 });
    for first in 0..4 {
        append(&mut producers, sent(1, 0, first, 1), first as u64);
    }
}

#[test]
fn a_batch_that_failed_is_not_put_behind_a_later_one() {
    let mut producers = Producers::default();
    let [first, second, third] = [0, 1, 2].map(|first| begin(&mut producers, sent(1, 0, first, 1)));
    producers.failed(first);
    producers.appended(second, 0);
    producers.failed(third);
    assert_eq!(producers.begin(&sent(1, 0, 0, 1), 0), Verdict::OutOfOrder { expected: 2 });
    append(&mut producers, sent(1, 0, 2, 1), 1);
}

#[test]
fn a_batch_behind_others_of_its_producer_comes_behind_them_or_not_at_all() {
    let mut producers = Producers::default();
    append(&mut producers, sent(1, 0, 0, 5), 0);
    let first = begin(&mut producers, sent(1, 0, 5, 2));
    let other = begin(&mut producers, sent(2, 0, 0, 3));
    let second = begin(&mut producers, sent(1, 0, 7, 1));
    let expected = [&first, &other, &second].map(Ticket::expected_offset);
    assert_eq!(expected, [None, None, Some(10)]);
    producers.failed(first);
    // Where the log will end is not known now: only who has nothing under way may go on.
    assert_eq!(producers.begin(&sent(2, 0, 3, 1), 0), Verdict::InFlight);
    assert_eq!(begin(&mut producers, sent(3, 0, 0, 1)).expected_offset(), None);
    producers.appended(other, 5);
    producers.failed(second);
}

#[test]
fn a_snapshot_says_nothing_of_what_the_log_has_lost() {
    let mut producers = Producers::default();
    append(&mut producers, sent(1, 0, 0, 2), 0);
    append(&mut producers, sent(2, 0, 0, 2), 2);
    append(&mut producers, sent(1, 0, 2, 2), 4);
    let kept = producers.snapshot();
    assert_eq!(kept.clone().cut(6), kept);
    let kept = kept.cut(2);
    assert_eq!((kept.end_offset, kept.producers.len()), (2, 1));
    append(&mut Producers::restore(&kept), sent(1, 0, 2, 9), 2);
}

#[test]
fn idle_producers_are_forgotten_and_may_go_on() {
    let mut producers = Producers::default();
    append(&mut producers, sent(1, 0, 0, 1), 0);
    let busy = begin(&mut producers, sent(2, 0, 0, 1));
    producers.forget(|seen_ms| seen_ms < 0);
    assert_eq!(producers.producers.len(), 2);
    producers.forget(|seen_ms| seen_ms <= 0);
    assert_eq!(producers.producers.len(), 1);
    producers.appended(busy, 1);
    append(&mut producers, sent(1, 0, 1, 1), 2);
}

#[test]
fn a_snapshot_has_the_golden_bytes_and_no_prefix_of_it_decodes() {
    const GOLDEN: &[u8] = include_bytes!("../../../tests/golden/producer-snapshot");
    let mut producers = Producers::default();
    producers.replay(&sent(7, 1, 0, 3), 0, 1000);
    producers.replay(&BatchHeader { attributes: 1 << 4, max_timestamp_ms: 50, ..sent(9, 0, 4, 1) }, 3, 1001);
    producers.replay(&sent(7, 1, 3, 2), 4, 1002);
    let mut snapshot = producers.encode();
    assert_eq!((snapshot.end.0, &snapshot.bytes[..]), (6, GOLDEN));
    let mut decoded = Producers::decode(&snapshot).unwrap();
    assert_eq!((decoded.snapshot(), decoded.stable_offset(6)), (producers.snapshot(), 3));
    for len in (0..GOLDEN.len()).rev() {
        snapshot.bytes.truncate(len);
        assert!(Producers::decode(&snapshot).is_err());
    }
}

#[test]
fn a_retry_matches_a_batch_that_compaction_has_shortened() {
    let mut producers = Producers::default();
    producers.replay(&BatchHeader { count: 1, ..sent(1, 0, 0, 3) }, 0, 0);
    assert_eq!(producers.begin(&sent(1, 0, 0, 3), 0), Verdict::Duplicate { base_offset: 0, appended_ms: 0 });
    append(&mut producers, sent(1, 0, 3, 1), 3);
}

#[test]
fn a_producer_may_go_on_behind_what_compaction_took() {
    let mut producers = Producers::default();
    producers.replay(&sent(1, 0, 0, 3), 0, 0);
    producers.allow_skips();
    assert_eq!(producers.begin(&sent(1, 0, 1, 1), 0), Verdict::OutOfOrder { expected: 3 });
    append(&mut producers, sent(1, 0, 9, 1), 9);
    assert_eq!(producers.begin(&sent(1, 0, 11, 1), 0), Verdict::OutOfOrder { expected: 10 });
}

#[test]
fn a_snapshot_ends_before_what_was_not_heard_of() {
    let mut producers = Producers::default();
    append(&mut producers, sent(1, 0, 0, 2), 0);
    let late = begin(&mut producers, sent(1, 0, 2, 1));
    append(&mut producers, sent(2, 0, 0, 1), 3);
    let kept = producers.snapshot();
    assert_eq!((kept.end_offset, kept.producers.len()), (2, 1));
    producers.appended(late, 2);
    let kept = producers.snapshot();
    assert_eq!((kept.end_offset, kept.producers.len()), (4, 2));
}
