//! The store on a simulated disk: power cuts, shared syncs, freed space and corrupt bytes.

use std::io::{Read, Write};
use std::rc::Rc;

use thalweg::{LeaderEpoch, Record};
use thalweg_io::sim::{Effect, FaultRule, OpKind, SimDisk, SimOptions};
use thalweg_raft::{Applied, Entry, Error, GroupLog, HardState, RaftStore, Result};

use crate::hosts::{Simulated, config, entries, hostile, uncached};

pub(crate) type Contents = (HardState, u64, Vec<Entry>, Option<(u64, Vec<u8>)>);

pub(crate) fn open(disk: &SimDisk) -> Simulated {
    Simulated::open(disk, config("simulated"))
}

pub(crate) fn contents(log: &GroupLog) -> Contents {
    let stored = log.read_all().unwrap();
    stored.entries.iter().for_each(|entry| assert_eq!(log.term(entry.index).unwrap(), entry.term));
    let snapshot = stored.snapshot.map(|snapshot| {
        let mut data = Vec::new();
        snapshot.reader().read_to_end(&mut data).unwrap();
        (snapshot.applied().index, data)
    });
    (stored.hard_state, log.first_index(), stored.entries, snapshot)
}

pub(crate) fn snapshot(log: &GroupLog, term: u64, index: u64, bytes: usize) -> Result<()> {
    let mut writer = log.snapshot_writer()?;
    writer.write_all(&vec![index as u8; bytes])?;
    log.save_snapshot(&writer.finish(Applied::new(term, index, ""))?)
}

/// Goes on with a group after a recovery: write, restart, write, kill, read.
pub(crate) fn go_on(disk: &SimDisk, id: u64, mut expected: Contents) {
    let read = |log: &thalweg::Log, expected: &Contents| {
        let log = RaftStore::open(log).unwrap().group(id).unwrap();
        assert!(contents(&log) == *expected, "{log:?}");
        log
    };
    disk.kill();
    for is_killed in [false, true] {
        let engine = open(disk);
        engine.run(|log| {
            let log = read(log, &expected);
            let (term, index) = (expected.0.term + 10, log.last_index() + 1);
            let (state, added) = (HardState::new(term, 1, index), entries(term, index..=index, 10));
            log.save(Some(state), &added).unwrap();
            expected.0 = state;
            expected.2.extend(added);
        });
        if is_killed {
            disk.kill();
        } else {
            Rc::into_inner(engine.0).unwrap().into_inner().close().unwrap();
        }
    }
    open(disk).run(|log| drop(read(log, &expected)));
}

/// Each of these is atomic.
const STEPS: [fn(&GroupLog) -> Result<()>; 9] = [
    |log| log.save(Some(HardState::new(1, 1, 0)), &entries(1, 1..=6, 2000)),
    |log| log.save(Some(HardState::new(5, 2, 2)), &entries(5, 7..=9, 2000)),
    |log| log.save(Some(HardState::new(6, 0, 5)), &entries(3, 4..=8, 2000)),
    |log| snapshot(log, 3, 5, 40_000),
    |log| log.compact(4),
    |log| log.truncate(7),
    |log| snapshot(log, 7, 20, 40_000),
    |log| log.save(Some(HardState::new(8, 3, 21)), &entries(8, 21..=22, 2000)),
    |log| snapshot(log, 8, 22, 40_000),
];

#[test]
fn a_power_cut_at_any_operation_leaves_the_last_acknowledged_step_or_the_next() {
    let model = GroupLog::in_memory();
    let mut states = vec![contents(&model)];
    states.extend(STEPS.iter().map(|step| step(&model).map(|()| contents(&model)).unwrap()));
    for seed in 0.. {
        let disk = SimDisk::with_options(seed, SimOptions::random());
        let engine = open(&disk);
        disk.crash_after(seed / 3);
        let done = engine.run(|log| match RaftStore::open(log).and_then(|store| store.group(1)) {
            Ok(log) => STEPS.iter().take_while(|step| step(&log).is_ok()).count(),
            Err(_) => 0,
        });
        disk.crash();
        open(&disk).run(|log| {
            let log = RaftStore::open(log).unwrap().group(1).unwrap();
            let found = contents(&log);
            let reached = (done..states.len()).take(2).find(|step| states[*step] == found);
            let reached = reached.unwrap_or_else(|| panic!("seed {seed}: after {done} steps: {log:?}"));
            STEPS[reached..].iter().for_each(|step| step(&log).unwrap());
            assert!(Some(&contents(&log)) == states.last(), "seed {seed}");
        });
        go_on(&disk, 1, contents(&model));
        if done == STEPS.len() {
            return assert!(seed > 60, "only {seed} cuts");
        }
    }
}

#[test]
fn a_power_cut_in_a_large_save_leaves_a_valid_prefix() {
    let (old, new) =
        (entries(1, 1..=9, 1000), [entries(2, 3..=30, 2000), entries(3, 31..=40, 2000)].concat());
    for ops in 0..8 {
        let disk = SimDisk::with_options(ops, SimOptions::strict());
        open(&disk).run(|log| {
            let log = RaftStore::open(log).unwrap().group(1).unwrap();
            log.save(Some(HardState::new(1, 0, 2)), &old).unwrap();
            disk.crash_after(ops);
            let _ = log.save(Some(HardState::new(3, 0, 40)), &new);
        });
        disk.crash();
        let last = open(&disk).run(|log| {
            let log = RaftStore::open(log).unwrap().group(1).unwrap();
            let (state, _, found, _) = contents(&log);
            let is_new = state.term == 3 && new.starts_with(&found[2..]) && state.commit == log.last_index();
            assert!(is_new || (state.commit, &found) == (2, &old), "{ops}: {state:?}, {log:?}");
            // Of the same term as the last entry, where the lost entries had another.
            let (last, term) = (log.last_index(), log.term(log.last_index()).unwrap());
            log.save(None, &entries(term, last + 1..=50, 1)).unwrap();
            contents(&log)
        });
        disk.crash();
        go_on(&disk, 1, last);
    }
}

#[test]
fn many_groups_share_one_sync() {
    let engine = open(&SimDisk::new(1));
    engine.run(|log| {
        let store = RaftStore::open(log).unwrap();
        let (groups, entries) = (store.groups(0..12).unwrap(), entries(1, 1..=2, 10));
        let before = engine.syncs();
        let saves = groups.iter().map(|group| (group, Some(HardState::new(1, 1, 2)), &entries[..]));
        store.write(saves).unwrap().wait().unwrap();
        assert_eq!(engine.syncs(), before + 1);
        assert!(groups.iter().all(|group| group.last_index() == 2));
        let next = [Entry::new(1, 3, "")];
        let invalid = store.write([(&groups[0], None, &next[..]), (&groups[1], None, &entries[..])]);
        assert!(matches!(invalid, Err(Error::InvalidIndex { .. })) && groups[0].last_index() == 2);
    });
}

#[test]
fn saves_are_batched_by_time_and_by_size() {
    let mut config = config("simulated");
    config.group.linger_us = 50_000;
    let (disk, mut saves) = (SimDisk::new(1), Vec::new());
    let engine = Simulated::open(&disk, config);
    engine.run(|log| {
        let log = RaftStore::open(log).unwrap().group(1).unwrap();
        let before = engine.syncs();
        for index in 1..=3 {
            saves.push(log.start_save(None, &entries(1, index..=index, 10)).unwrap());
            disk.advance_us(1000);
            assert_eq!(engine.syncs(), before);
        }
        saves.drain(..).for_each(|saving| saving.wait().unwrap());
        assert_eq!(engine.syncs(), before + 1);
        let start = disk.now();
        let first = log.start_save(None, &entries(1, 4..=4, 9000)).unwrap();
        drop(log.start_save(None, &entries(1, 5..=5, 9000)).unwrap());
        first.wait().unwrap();
        assert!(disk.now() < start.plus_us(50_000), "a full group does not linger");
    });
}

#[test]
fn compaction_and_removal_free_the_disk_and_idle_groups_keep_their_state() {
    let disk = SimDisk::new(1);
    let sealed = |engine: &Simulated| {
        engine.pause(2000);
        let segments = disk.files().into_iter().filter(|(_, len)| *len != config("").wal.file_bytes);
        segments.filter(|(path, _)| path.extension().is_some()).map(|(_, len)| len).sum::<u64>()
    };
    let engine = Simulated::open(&disk, config("simulated").with_shards(1));
    engine.run(|log| {
        let store = RaftStore::open(log).unwrap();
        let [idle, busy, removed] = [1, 2, 3].map(|id| store.group(id).unwrap());
        // An entry that is never committed must not keep its segment on disk.
        idle.save(Some(HardState::new(4, 2, 0)), &entries(4, 1..=1, 10)).unwrap();
        snapshot(&removed, 1, 1, 2 << 20).unwrap();
        for index in 1..=1500 {
            busy.save(Some(HardState::new(1, 1, index)), &entries(1, index..=index, 3000)).unwrap();
        }
        assert!(sealed(&engine) > 5 << 20);
        snapshot(&busy, 1, 1500, 100).and_then(|()| busy.compact(1500)).unwrap();
        store.remove_group(3).unwrap();
        assert!(removed.save(Some(HardState::new(9, 0, 0)), &[]).is_err());
        busy.save(Some(HardState::new(2, 0, 0)), &[]).unwrap();
        assert!(sealed(&engine) < 64 << 10, "{:?}", disk.files());
        let state_log = log.partition("raft/state/0").unwrap().describe();
        assert!(engine.0.borrow_mut().block_on(state_log).unwrap().log_start.0 > 1000);
    });
    disk.crash();
    let found = open(&disk).run(|log| {
        let store = RaftStore::open(log).unwrap();
        assert_eq!(store.group_ids(), [1, 2]);
        assert!(
            contents(&store.group(1).unwrap()) == (HardState::new(4, 2, 0), 1, entries(4, 1..=1, 10), None)
        );
        assert_eq!(store.group(2).unwrap().hard_state(), HardState::new(2, 0, 1500));
        assert!(contents(&store.group(3).unwrap()) == contents(&GroupLog::in_memory()));
        [1, 2, 3].map(|id| (id, contents(&store.group(id).unwrap())))
    });
    found.into_iter().for_each(|(id, contents)| go_on(&disk, id, contents));
}

#[test]
fn no_commit_index_is_stored_after_entries_that_were_refused() {
    let disk = SimDisk::new(1);
    let engine = open(&disk);
    engine.run(|log| {
        let store = RaftStore::open(log).unwrap();
        let old = store.group(1).unwrap();
        old.save(None, &entries(1, 1..=3, 10)).unwrap();
        engine.refuse_writes("raft/state/0");
        let refused = old.start_save(None, &entries(2, 2..=3, 10)).unwrap();
        assert!(old.save(Some(HardState::new(2, 0, 3)), &[]).is_err() && refused.wait().is_err());
        for id in 2..10 {
            store.group(id).unwrap().save(Some(HardState::new(2, 0, 0)), &[]).unwrap_err();
        }
        let found = contents(&RaftStore::open(log).unwrap().group(1).unwrap());
        assert!(found == (HardState::default(), 1, entries(1, 1..=3, 10), None));
    });
    go_on(&disk, 1, (HardState::default(), 1, entries(1, 1..=3, 10), None));
}

#[test]
fn a_store_on_a_full_disk_opens_again_and_can_remove_a_group() {
    let disk = SimDisk::new(1);
    let engine = Simulated::open(&disk, config("simulated").with_shards(1));
    disk.set_capacity(8 << 20);
    engine.run(|log| {
        let old = RaftStore::open(log).unwrap().groups([1, 2]).unwrap();
        let save = |at| old[0].save(Some(HardState::new(1, 1, at)), &entries(1, at..=at, 3000));
        let last = (1..10_000).find(|at| save(*at).is_err()).expect("the disk fills up") - 1;
        let store = RaftStore::open(log).unwrap();
        assert_eq!(store.group(1).unwrap().hard_state().commit, last);
        store.remove_group(1).unwrap();
        engine.pause(2000);
        old[1].save(Some(HardState::new(3, 0, 0)), &[]).unwrap_err();
        store.group(2).unwrap().save(Some(HardState::new(2, 0, 0)), &entries(2, 1..=1, 3000)).unwrap();
    });
    go_on(&disk, 2, (HardState::new(2, 0, 0), 1, entries(2, 1..=1, 3000), None));
}

#[test]
fn too_many_terms_are_refused_until_the_log_is_compacted() {
    open(&SimDisk::new(1)).run(|log| {
        let log = RaftStore::open(log).unwrap().group(1).unwrap();
        let save = |index: u64| log.save(None, &entries(index << 50, index..=index, 1));
        let refused = (1..2000).find(|index| save(*index).is_err()).unwrap();
        assert!(matches!(save(refused), Err(Error::TooLarge { .. })));
        snapshot(&log, 100 << 50, 100, 10).and_then(|()| log.compact(100)).unwrap();
        save(refused).unwrap();
    });
}

#[test]
fn a_flipped_bit_on_disk_is_a_checksum_mismatch() {
    let disk = SimDisk::new(1);
    let engine = open(&disk);
    engine.run(|log| {
        let log = uncached(log).unwrap().group(1).unwrap();
        log.save(None, &entries(1, 1..=600, 3000)).unwrap();
        engine.pause(200);
        for (path, _) in disk.files() {
            let bytes = disk.contents(&path).unwrap();
            if let Some(at) = bytes.windows(5).position(|window| window == b"1/7  ") {
                disk.flip_bit(&path, at as u64 * 8);
            }
        }
        assert!(matches!(log.entry(7), Err(Error::ChecksumMismatch(_))), "{:?}", log.entry(7));
        assert_eq!(log.entry(600).unwrap(), entries(1, 600..=600, 3000)[0]);
    });
}

#[test]
fn a_read_outlasts_a_lack_of_memory_and_never_calls_it_corruption() {
    let disk = SimDisk::new(1);
    open(&disk)
        .run(|log| uncached(log).unwrap().group(1).unwrap().save(None, &entries(1, 1..=600, 3000)))
        .unwrap();
    let engine = open(&disk);
    engine.run(|log| {
        let log = uncached(log).unwrap().group(1).unwrap();
        let no_memory = || FaultRule::new(OpKind::Read, Effect::Error(12)).on(".log");
        disk.plan(no_memory().always());
        assert!(matches!(log.entry(7), Err(Error::Engine(_))), "{:?}", log.entry(7));
        disk.clear_faults();
        disk.plan(no_memory().times(40));
        assert_eq!(log.entry(7).unwrap(), entries(1, 7..=7, 3000)[0]);
    });
}

/// The engine's checksums are right, and what they cover is not.
#[test]
fn hostile_records_give_errors_or_a_valid_log() {
    let base = SimDisk::new(1);
    open(&base).run(|log| {
        STEPS[..5].iter().for_each(|step| step(&RaftStore::open(log).unwrap().group(1).unwrap()).unwrap())
    });
    // The group is partition 1. These are its hard state, terms, snapshot pointer and the header of an entry.
    let state = |kind: u8, value: Vec<u8>| ("raft/state/0", Record::new(value).with_key(vec![1, kind]));
    let huge = [[0xff; 9].as_slice(), &[1]].concat();
    let states = [(0, vec![6, 0, 5]), (1, vec![1, 4, 3, 1, 4, 3]), (3, vec![5, 3, 0, 0, 0, 3, 9, 9])];
    let mut records = Vec::new();
    for (kind, valid) in &states {
        records.extend(hostile(valid).take(4 * valid.len() + 5).map(|value| state(*kind, value)));
        records.extend(
            (0..valid.len()).map(|at| state(*kind, [&valid[..at], &huge, &valid[at + 1..]].concat())),
        );
    }
    records.push(state(9, Vec::new()));
    records
        .extend(hostile(&[3, 0, 0]).take(16).map(|key| ("raft/group/1", Record::new("data").with_key(key))));
    let mut errors = 0;
    for (name, record) in records {
        let disk = base.snapshot();
        disk.kill();
        let engine = open(&disk);
        let read = engine.run(|log| {
            let opening = log.partition(name).unwrap().to_replica();
            let replica = engine.0.borrow_mut().block_on(opening).unwrap();
            engine.0.borrow_mut().block_on(replica.write(LeaderEpoch(0)).append(record).submit()).unwrap();
            let snapshot = uncached(log)?.group(1)?.read_all()?.snapshot;
            snapshot
                .map_or(Ok(0), |it| Ok::<_, Error>(std::io::copy(&mut it.reader(), &mut std::io::sink())?))
        });
        errors += usize::from(read.is_err());
    }
    assert!(errors > 60, "{errors}");
}

#[test]
fn a_compaction_frees_a_full_disk() {
    let disk = SimDisk::new(1);
    disk.set_capacity(4 << 20);
    let engine = open(&disk);
    let save = |log: &GroupLog| {
        let index = log.last_index() + 1;
        log.save(Some(HardState::new(1, 1, index)), &entries(1, index..=index, 3000))
    };
    // After a refused write, the store has to be opened again.
    let group = |log: &thalweg::Log| RaftStore::open(log).unwrap().group(7).unwrap();
    for _ in 0..3 {
        engine.run(|log| {
            let log = group(log);
            assert!((0..10_000).any(|_| save(&log).is_err()), "the disk fills");
        });
        engine.pause(1000);
    }
    engine.run(|log| {
        let log = group(log);
        snapshot(&log, 1, log.last_index(), 20_000).unwrap();
        log.compact(log.last_index()).unwrap();
    });
    engine.pause(1000);
    let expected = engine.run(|log| {
        let log = group(log);
        (0..300).for_each(|_| save(&log).unwrap());
        contents(&log)
    });
    go_on(&disk, 7, expected);
}
