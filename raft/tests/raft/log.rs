//! The rules of a group's log, in memory and on disk.

use std::io::{Read, Write};

use thalweg_raft::{Applied, Entry, EntryType, Error, GroupLog, HardState, RaftStore, Snapshot};

use crate::hosts::{Real, entries, uncached};

macro_rules! suite {
    ($($case:ident)+) => {$(
        mod $case {
            use super::*;

            #[test]
            fn in_memory() {
                $case(&GroupLog::in_memory());
            }

            #[test]
            fn on_disk() {
                $case(&Real::new(RaftStore::open).log);
                $case(&Real::new(uncached).log);
            }
        }
    )+};
}

suite! {
    what_is_saved_is_read
    a_conflicting_suffix_is_replaced
    invalid_saves_change_nothing
    reads_stop_at_their_limit
    reads_see_saves_that_are_in_flight
    compaction_keeps_the_term_before_the_first_entry
    a_snapshot_from_another_log_replaces_all_entries
    a_replaced_snapshot_stays_readable
}

fn what_is_saved_is_read(log: &GroupLog) {
    assert_eq!((log.first_index(), log.last_index(), log.term(0).unwrap()), (1, 0, 0));
    assert!(matches!(log.entry(1), Err(Error::NotFound { index: 1, last: 0 })));
    assert!(log.read_all().unwrap().entries.is_empty());
    let mut saved = entries(1, 1..=3, 10);
    saved.push(Entry::new(2, 4, "").with_type(EntryType::ConfChange));
    saved.push(Entry::new(2, 5, "joint").with_type(EntryType::ConfChangeV2));
    saved[0].context = "request".into();
    log.save(Some(HardState::new(2, 9, 3)), &saved).unwrap();
    let stored = log.read_all().unwrap();
    assert_eq!((stored.hard_state, stored.entries), (HardState::new(2, 9, 3), saved.clone()));
    assert_eq!(log.entries(2..5, u64::MAX).unwrap(), saved[1..4]);
    assert_eq!([3, 4].map(|index| log.term(index).unwrap()), [1, 2]);
    assert!(matches!(log.entries(4..7, u64::MAX), Err(Error::NotFound { index: 6, last: 5 })));
}

fn a_conflicting_suffix_is_replaced(log: &GroupLog) {
    log.save(None, &[entries(1, 1..=3, 10), entries(5, 4..=9, 10)].concat()).unwrap();
    log.save(Some(HardState::new(6, 0, 4)), &entries(3, 3..=5, 10)).unwrap();
    assert_eq!(log.read_all().unwrap().entries, [entries(1, 1..=2, 10), entries(3, 3..=5, 10)].concat());
    log.truncate(5).unwrap();
    assert_eq!((log.last_index(), log.term(4).unwrap()), (4, 3));
    assert!(matches!(log.term(5), Err(Error::NotFound { .. })));
}

fn invalid_saves_change_nothing(log: &GroupLog) {
    let refused = |state, entries: &[Entry]| match log.save(state, entries) {
        Err(Error::InvalidIndex { index, .. }) => index,
        other => panic!("{other:?}"),
    };
    assert_eq!(refused(None, &entries(1, 2..=2, 1)), 2);
    log.save(Some(HardState::new(1, 0, 2)), &entries(1, 1..=3, 1)).unwrap();
    assert_eq!(refused(None, &entries(1, 5..=5, 1)), 5);
    assert_eq!(refused(None, &[entries(1, 4..=4, 1), entries(1, 6..=6, 1)].concat()), 6);
    assert_eq!(refused(None, &entries(2, 2..=4, 1)), 2);
    assert_eq!(refused(Some(HardState::new(2, 0, 9)), &entries(2, 4..=4, 1)), 9);
    assert_eq!(refused(None, &entries(1, u64::MAX..=u64::MAX, 1)), u64::MAX);
    assert!(matches!(log.truncate(2), Err(Error::InvalidIndex { .. })));
    assert!(matches!(log.compact(1), Err(Error::InvalidIndex { .. })));
    let stored = log.read_all().unwrap();
    assert_eq!((stored.hard_state, stored.entries), (HardState::new(1, 0, 2), entries(1, 1..=3, 1)));
}

fn reads_stop_at_their_limit(log: &GroupLog) {
    // More than one write of the engine holds.
    log.save(None, &entries(1, 1..=50, 998)).unwrap();
    let count = |bytes_max| log.entries(3..51, bytes_max).unwrap().len();
    assert_eq!([0, 1999, 2000, 40_000, u64::MAX].map(count), [1, 1, 2, 40, 48]);
}

fn reads_see_saves_that_are_in_flight(log: &GroupLog) {
    for term in 1..20 {
        let saving = log.start_save(None, &entries(term, term..=term + 2, 100)).unwrap();
        assert_eq!(log.entries(term..term + 3, u64::MAX).unwrap(), entries(term, term..=term + 2, 100));
        drop(saving);
    }
    log.sync().unwrap();
}

fn compaction_keeps_the_term_before_the_first_entry(log: &GroupLog) {
    log.save(None, &[entries(1, 1..=4, 10), entries(2, 5..=8, 10)].concat()).unwrap();
    log.save_snapshot(&Snapshot::new(Applied::new(2, 6, "members"), "state")).unwrap();
    assert_eq!((log.first_index(), log.hard_state().commit), (1, 6));
    log.compact(4).unwrap();
    log.compact(2).unwrap();
    assert_eq!((log.first_index(), log.term(4).unwrap()), (5, 1));
    assert!(matches!(log.entry(4), Err(Error::Compacted { index: 4, first: 5 })));
    assert!(matches!(log.term(3), Err(Error::Compacted { .. })));
    assert!(matches!(log.compact(7), Err(Error::InvalidIndex { .. })));
    assert_eq!(log.read_all().unwrap().entries, entries(2, 5..=8, 10));
}

fn a_snapshot_from_another_log_replaces_all_entries(log: &GroupLog) {
    log.save(Some(HardState::new(1, 1, 2)), &entries(1, 1..=9, 10)).unwrap();
    let snapshot = |term, index| Snapshot::new(Applied::new(term, index, ""), "state");
    assert!(matches!(log.save_snapshot(&snapshot(3, 2)), Err(Error::InvalidIndex { .. })));
    for (term, index) in [(3, 5), (4, 100)] {
        log.save_snapshot(&snapshot(term, index)).unwrap();
        assert_eq!((log.first_index(), log.last_index()), (index + 1, index));
        assert_eq!(log.hard_state(), HardState::new(term, 0, index));
        log.save(None, &entries(term, index + 1..=index + 2, 10)).unwrap();
        assert_eq!(log.read_all().unwrap().entries, entries(term, index + 1..=index + 2, 10));
    }
    assert!(matches!(log.save_snapshot(&snapshot(3, 5)), Err(Error::InvalidIndex { .. })));
}

fn a_replaced_snapshot_stays_readable(log: &GroupLog) {
    let data = |index: u64| (0..200_000).map(|n| (n * index % 251) as u8).collect::<Vec<_>>();
    let save = |index| {
        let mut writer = log.snapshot_writer().unwrap();
        writer.write_all(&data(index)).unwrap();
        log.save_snapshot(&writer.finish(Applied::new(1, index, "")).unwrap()).unwrap();
        log.snapshot().unwrap()
    };
    for (index, snapshot) in (1..).zip([1, 2, 3].map(save)) {
        let mut read = Vec::new();
        snapshot.reader().read_to_end(&mut read).unwrap();
        assert!(read == data(index) && snapshot.size() == 200_000, "snapshot {index}");
    }
}

#[test]
fn an_entry_at_the_limit_is_stored_and_a_larger_one_is_refused() {
    let Real { log, .. } = &Real::new(uncached);
    let entry = |term, extra| Entry::new(term, 1, vec![7; (log.entry_bytes_max() + extra) as usize]);
    assert!(matches!(log.save(None, &[entry(1, 1)]), Err(Error::TooLarge { .. })));
    for term in [1, u64::MAX] {
        log.save(Some(HardState::new(term, u64::MAX, 0)), &[entry(term, 0)]).unwrap();
        assert_eq!(log.entry(1).unwrap(), entry(term, 0));
    }
}
