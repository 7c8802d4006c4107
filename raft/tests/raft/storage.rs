//! A log with a key-value machine: in memory, and on disk.

use std::ops::Bound;

use thalweg_raft::kv::{MemoryMachine, Outcome, Query, RedbMachine, Transaction};
use thalweg_raft::{
    Application, Applied, Bytes, Entry, EntryType, Error, GroupLog, HardState, RaftStore, Snapshot, Storage,
};

use crate::hosts::{Real, hostile};

trait Machine: Application + Query + Clone {}
impl<A: Application + Query + Clone> Machine for A {}

/// Each case gets a log, and a function that makes empty machines.
macro_rules! suite {
    ($($case:ident)+) => {$(
        mod $case {
            use super::*;

            #[test]
            fn in_memory() {
                $case(&GroupLog::in_memory(), MemoryMachine::default);
            }

            #[test]
            fn on_disk() {
                let (real, mut count) = (Real::new(RaftStore::open), 0..);
                let file = |n: u32| real.dir.path().join(format!("{n}.redb"));
                $case(&real.log, || RedbMachine::open(file(count.next().unwrap())).unwrap());
            }
        }
    )+};
}

suite! {
    transactions_are_atomic_and_ranges_are_ordered
    each_committed_entry_is_applied_once_and_no_other
    recovery_starts_from_the_snapshot_and_stops_at_a_change_of_members
    a_snapshot_has_the_state_of_its_start
    a_hostile_snapshot_is_refused_and_changes_nothing
}

/// Applied twice, or out of order, its condition fails.
fn increment(index: u64) -> Entry {
    let transaction = Transaction::new().put("n", index.to_string());
    let guarded = if index == 1 {
        transaction.if_absent("n")
    } else {
        transaction.if_equal("n", (index - 1).to_string())
    };
    Entry::new(1, index, guarded.encode())
}

fn save(log: &GroupLog, last: u64, commit: u64) -> Vec<Entry> {
    let entries: Vec<_> = (log.last_index() + 1..=last).map(increment).collect();
    log.save(Some(HardState::new(1, 0, commit)), &entries).unwrap();
    entries
}

fn counter(storage: &Storage<impl Machine>) -> (Bytes, u64) {
    (storage.application().get(b"n").unwrap().unwrap(), storage.applied().unwrap().index)
}

fn transactions_are_atomic_and_ranges_are_ordered<A: Machine>(log: &GroupLog, mut new: impl FnMut() -> A) {
    let commands = [
        Transaction::new().put("b", "2").put("a", "1").put("c", "3").put("", "").encode(),
        Transaction::new().if_equal("a", "1").if_absent("c").delete("a").put("d", "4").encode(),
        Transaction::new().if_equal("a", "1").delete("b").delete("unknown").put("d", "4").encode(),
        "not a transaction".into(),
    ];
    let entries: Vec<_> = (1..).zip(commands).map(|(index, command)| Entry::new(1, index, command)).collect();
    let mut storage = Storage::open(log.clone(), new()).unwrap();
    log.save(Some(HardState::new(1, 0, 4)), &entries).unwrap();
    let responses = storage.apply(&entries, None).unwrap();
    let outcomes: Vec<_> = responses.iter().map(|response| Outcome::decode(response).unwrap()).collect();
    assert_eq!(
        outcomes,
        [Outcome::Applied, Outcome::ConditionFailed("c".into()), Outcome::Applied, Outcome::Invalid]
    );
    let keys = |range, limit| -> Vec<_> {
        storage.application().range(range, limit).unwrap().into_iter().map(|(key, _)| key).collect()
    };
    assert_eq!(keys((Bound::Unbounded, Bound::Unbounded), 9), ["", "a", "c", "d"]);
    assert_eq!(keys((Bound::Excluded(b"a"), Bound::Excluded(b"d")), 9), ["c"]);
    assert_eq!(keys((Bound::Included(b"a"), Bound::Included(b"d")), 2), ["a", "c"]);
    assert!(keys((Bound::Included(b"d"), Bound::Included(b"a")), 9).is_empty());
}

fn each_committed_entry_is_applied_once_and_no_other<A: Machine>(log: &GroupLog, mut new: impl FnMut() -> A) {
    let entries = save(log, 9, 3);
    let mut storage = Storage::open(log.clone(), new()).unwrap();
    assert_eq!(counter(&storage), ("3".into(), 3));
    assert!(matches!(storage.apply(&entries[3..4], None), Err(Error::InvalidIndex { index: 4, .. })));
    log.set_commit(6).unwrap();
    assert!(matches!(storage.apply(&entries[4..5], None), Err(Error::InvalidIndex { index: 5, .. })));
    let responses = storage.apply(&entries[1..5], None).unwrap();
    assert!(responses[..2].iter().all(Bytes::is_empty));
    assert!(responses[2..].iter().all(|response| Outcome::decode(response).unwrap() == Outcome::Applied));
    let (log, machine) = storage.into_parts();
    assert_eq!(counter(&Storage::open(log, machine).unwrap()), ("6".into(), 6));
}

fn recovery_starts_from_the_snapshot_and_stops_at_a_change_of_members<A: Machine>(
    log: &GroupLog,
    mut new: impl FnMut() -> A,
) {
    save(log, 5, 5);
    Storage::open(log.clone(), new()).unwrap().take_snapshot(1).unwrap();
    assert_eq!(log.first_index(), 5);
    save(log, 7, 7);
    let rest = [Entry::new(1, 8, "change").with_type(EntryType::ConfChange), Entry::new(1, 9, "")];
    log.save(Some(HardState::new(1, 0, 9)), &rest).unwrap();
    let mut storage = Storage::open(log.clone(), new()).unwrap();
    assert_eq!(counter(&storage), ("7".into(), 7));
    storage.apply(&rest[..1], Some("members".into())).and_then(|_| storage.apply_committed()).unwrap();
    assert_eq!(storage.application().applied().unwrap(), Some(Applied::new(1, 9, "members")));
    // It goes on, first with the machine that it has, and then after the loss of that machine.
    let next = |index, count| {
        log.save(Some(HardState::new(1, 0, index)), &[Entry::new(1, index, increment(count).data)]).unwrap();
    };
    next(10, 8);
    Storage::open(log.clone(), storage.into_parts().1).unwrap().take_snapshot(0).unwrap();
    next(11, 9);
    let storage = Storage::open(log.clone(), new()).unwrap();
    assert_eq!(counter(&storage), ("9".into(), 11));
    assert_eq!(storage.applied().unwrap().membership, "members");
}

fn a_snapshot_has_the_state_of_its_start<A: Machine>(log: &GroupLog, mut new: impl FnMut() -> A) {
    save(log, 3, 3);
    let mut leader = Storage::open(log.clone(), new()).unwrap();
    let task = leader.start_snapshot().unwrap();
    leader.apply(&save(log, 5, 5), None).unwrap();
    let snapshot = task.run().unwrap();
    // Both machines read each other's snapshots.
    let mut follower = Storage::open(GroupLog::in_memory(), MemoryMachine::default()).unwrap();
    follower.install_snapshot(&snapshot).unwrap();
    assert_eq!((counter(&follower), follower.log().last_index()), (("3".into(), 3), 3));
    leader.install_snapshot(&snapshot).unwrap();
    assert_eq!(counter(&leader), ("5".into(), 5));
}

fn a_hostile_snapshot_is_refused_and_changes_nothing<A: Machine>(log: &GroupLog, mut new: impl FnMut() -> A) {
    save(log, 2, 2);
    let (mut machine, mut valid) = (Storage::open(log.clone(), new()).unwrap().into_parts().1, Vec::new());
    machine.snapshot().unwrap()(&mut valid).unwrap();
    let with_trailing_byte = [&valid[..], &[0]].concat();
    for bytes in hostile(&valid).chain([with_trailing_byte]) {
        let applied = Applied::new(9, 9, "");
        let error =
            machine.restore(&mut Snapshot::new(applied.clone(), bytes).reader(), &applied).unwrap_err();
        assert!(
            matches!(error, Error::CorruptRecord(_) | Error::ChecksumMismatch(_) | Error::TooLarge { .. }),
            "{error}"
        );
    }
    let mut storage = Storage::open(log.clone(), machine).unwrap();
    storage.install_snapshot(&Snapshot::new(Applied::new(9, 9, ""), "not pairs")).unwrap_err();
    assert_eq!((counter(&storage), log.last_index(), log.snapshot().is_none()), (("2".into(), 2), 2, true));
}
