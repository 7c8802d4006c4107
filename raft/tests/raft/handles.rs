//! Opening a store again on the same engine.

use std::io::Write;

use thalweg_io::sim::SimDisk;
use thalweg_raft::{Applied, Error, HardState, RaftStore, StoreConfig};

use crate::hosts::{config, entries};
use crate::recovery::{contents, go_on, open, snapshot};

#[test]
fn a_store_from_a_backup_opens_only_once_the_restore_is_accepted() {
    let root = tempfile::tempdir().unwrap();
    let engine = |name| thalweg::Engine::open(config(root.path().join(name))).unwrap();
    let original = engine("log");
    RaftStore::open(&original).unwrap().group(1).unwrap().save(Some(HardState::new(1, 1, 0)), &[]).unwrap();
    original.backup(root.path().join("copy")).wait().unwrap();
    let (mut accepting, mut new) = (StoreConfig::default(), StoreConfig::default());
    (accepting.accepts_restore, new.name) = (true, "created later".to_owned());
    for _ in 0..2 {
        let copy = engine("copy");
        assert!(matches!(RaftStore::open(&copy), Err(Error::Refused(why)) if why.contains("restored")));
        RaftStore::open_with(&copy, new.clone()).unwrap();
    }
    RaftStore::open_with(&engine("copy"), accepting).unwrap();
    RaftStore::open(&engine("copy")).unwrap();

    // The marker of release 0.1.2.
    std::fs::write(root.path().join("copy/BACKUP"), "12 3.000000004\n").unwrap();
    RaftStore::open(&engine("copy")).unwrap();
}

#[test]
fn a_store_compresses_its_groups_and_snapshots_until_it_is_told_not_to() {
    let disk = SimDisk::new(1);
    let mut want = Vec::new();
    for (term, (compress, is_on)) in
        (1..).zip([(None, false), (Some(true), true), (None, true), (Some(false), false)])
    {
        let engine = open(&disk);
        engine.run(|log| {
            let mut config = StoreConfig::default();
            config.compress = compress;
            let group = RaftStore::open_with(log, config).unwrap().group(1).unwrap();
            assert!(contents(&group).2 == want);
            let saved = |name| {
                let info = engine.0.borrow_mut().block_on(log.partition(name).unwrap().describe()).unwrap();
                assert_eq!(info.config.compress, is_on, "{name}");
                info.unpacked_bytes - info.bytes
            };
            // Each save replaces the second half of the one before it.
            let (before, first) = (saved("raft/group/1"), 1 + 20 * (term - 1));
            let added = entries(term, first..=first + 39, 200);
            group.save(Some(HardState::new(term, 1, first)), &added).unwrap();
            want.splice(first as usize - 1.., added);
            assert_eq!(saved("raft/group/1") > before + 2000, is_on);
            snapshot(&group, term, first, 10_000).unwrap();
            saved("raft/snapshot/0");
        });
        disk.kill();
    }
}

#[test]
fn a_second_store_spares_the_first() {
    let disk = SimDisk::new(1);
    open(&disk).run(|log| {
        let first = RaftStore::open(log).unwrap().group(1).unwrap();
        let in_flight = first.start_save(Some(HardState::new(1, 1, 1)), &entries(1, 1..=2, 10)).unwrap();
        let store = RaftStore::open(log).unwrap();
        let second = store.group(1).unwrap();
        second.save(Some(HardState::new(1, 1, 2)), &entries(1, 3..=3, 10)).unwrap();
        in_flight.wait().unwrap();
        let more = entries(1, 4..=4, 10);
        store.write([(&first, Some(HardState::new(2, 1, 3)), &more[..])]).unwrap().wait().unwrap();
        assert!(contents(&first) == contents(&second));

        let mut other = StoreConfig::default();
        other.name = "other".to_owned();
        assert_eq!(RaftStore::open_with(log, other).unwrap().group(1).unwrap().last_index(), 0);
    });
    go_on(&disk, 1, (HardState::new(2, 1, 3), 1, entries(1, 1..=4, 10), None));
}

#[test]
fn threads_open_and_drop_the_store_while_others_save() {
    let dir = tempfile::tempdir().unwrap();
    let engine = thalweg::Engine::open(config(&dir)).unwrap();
    let group = |id| RaftStore::open(engine.log()).unwrap().group(id).unwrap();
    std::thread::scope(|scope| {
        for id in 0..3 {
            scope.spawn(move || {
                for at in 1..=30 {
                    drop(
                        group(id)
                            .start_save(Some(HardState::new(1, 1, at)), &entries(1, at..=at, 10))
                            .unwrap(),
                    );
                }
            });
        }
    });
    for id in 0..3 {
        assert!(contents(&group(id)) == (HardState::new(1, 1, 30), 1, entries(1, 1..=30, 10), None));
    }
}

#[test]
fn a_stale_snapshot_writer_spares_a_newer_snapshot() {
    for (bytes_before, is_finished) in [(0, false), (0, true), (50_000, false), (50_000, true)] {
        let disk = SimDisk::new(1);
        open(&disk).run(|log| {
            let group = || RaftStore::open(log).unwrap().group(1).unwrap();
            group().save(Some(HardState::new(1, 1, 30)), &entries(1, 1..=30, 10)).unwrap();
            let mut stale = group().snapshot_writer().unwrap();
            stale.write_all(&vec![10; bytes_before]).unwrap();
            let new = group();
            snapshot(&new, 1, 20, 40_000).and_then(|()| new.compact(20)).unwrap();
            let written = stale.write_all(&[10; 100_000]);
            if is_finished {
                assert!(written.is_err() || stale.finish(Applied::new(1, 10, "")).is_err());
            } else {
                drop(stale);
            }
            new.save(Some(HardState::new(2, 0, 30)), &[]).unwrap();
        });
        go_on(
            &disk,
            1,
            (HardState::new(2, 0, 30), 21, entries(1, 21..=30, 10), Some((20, vec![20; 40_000]))),
        );
    }
}

#[test]
fn a_store_that_lost_a_write_is_replaced_and_changes_nothing_afterwards() {
    let disk = SimDisk::new(1);
    let engine = open(&disk);
    engine.run(|log| {
        let old = RaftStore::open(log).unwrap();
        let [failed, other] = [1, 2].map(|id| old.group(id).unwrap());
        for group in [&failed, &other] {
            group.save(None, &entries(1, 1..=3, 10)).unwrap();
        }
        engine.refuse_writes("raft/group/1");
        // Nobody sees this refusal.
        drop(failed.start_save(None, &entries(1, 4..=4, 10)).unwrap());
        let new = RaftStore::open(log).unwrap().groups([1, 2]).unwrap();
        other.save(None, &entries(1, 4..=9, 20)).unwrap_err();
        for refused in [old.remove_group(2), old.group(3).map(drop), other.snapshot_writer().map(drop)] {
            assert!(matches!(refused, Err(Error::Refused(_))), "{refused:?}");
        }
        for group in new {
            assert_eq!(group.last_index(), 3);
            group.save(None, &entries(1, 4..=5, 10)).unwrap();
        }
    });
    (1..=2).for_each(|id| go_on(&disk, id, (HardState::default(), 1, entries(1, 1..=5, 10), None)));
}
