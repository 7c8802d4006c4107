//! The storage for a program's own `RawNode`. raft-rs exports no suite, so its `MemStorage` is the model.

use protobuf::Message as _;
use raft::eraftpb::{ConfChange, ConfChangeType, ConfState, Entry, EntryType, HardState, Message, Snapshot};
use raft::storage::MemStorage;
use raft::{GetEntriesContext, RawNode, StateRole, Storage};
use thalweg_io::sim::{SimDisk, SimRandom};
use thalweg_raft::raft_rs::LogStore;
use thalweg_raft::{Error, GroupLog};

use crate::hosts::uncached;
use crate::recovery::open;

type Ran<T = ()> = Result<T, Box<dyn std::error::Error>>;

fn voters(ids: &[u64]) -> ConfState {
    ConfState { voters: ids.to_vec(), ..ConfState::default() }
}

fn compare(store: &LogStore, model: &MemStorage) {
    let state = |state: raft::RaftState| (state.hard_state, state.conf_state);
    assert_eq!(store.initial_state().map(state), model.initial_state().map(state));
    let (first, last) = (model.first_index().unwrap(), model.last_index().unwrap());
    assert_eq!((store.first_index(), store.last_index()), (Ok(first), Ok(last)));
    // The model forgets this term, which the trait requires.
    assert!(store.term(first - 1).is_ok());
    (first..last + 2).for_each(|index| assert_eq!(store.term(index), model.term(index)));
    for low in (first - 1).max(1)..=last {
        for limit in [None, Some(0), Some(40), Some(raft::NO_LIMIT)] {
            let context = || GetEntriesContext::empty(false);
            assert_eq!(
                store.entries(low, last + 1, limit, context()),
                model.entries(low, last + 1, limit, context())
            );
        }
    }
}

fn change_both(store: &LogStore, model: &MemStorage, random: &mut SimRandom) {
    let (state, last) = (model.rl().hard_state().clone(), model.last_index().unwrap());
    let mut below = |end: u64| random.draw() % end;
    match below(8) {
        0 => {
            let mut snapshot = Snapshot { data: vec![7; 20_000].into(), ..Snapshot::default() };
            let metadata = snapshot.mut_metadata();
            (metadata.index, metadata.term) = (state.commit + 1 + below(9), state.term + 1);
            metadata.set_conf_state(voters(&[1, 2 + below(9)]));
            store.apply_snapshot(&snapshot).unwrap();
            assert_eq!(store.snapshot(0, 1).unwrap(), snapshot);
            model.wl().apply_snapshot(snapshot).unwrap();
            // Nobody has its vote in the new term.
            model.wl().mut_hard_state().vote = 0;
        }
        1 => {
            let first = state.commit.saturating_sub(below(3));
            store.compact(first).unwrap();
            model.wl().compact(first).unwrap();
        }
        2 if state.commit < last => {
            let members = voters(&[1, 2 + below(9)]);
            store.set_conf_state(last, &members).unwrap();
            model.wl().set_conf_state(members);
            model.wl().mut_hard_state().commit = last;
        }
        _ => {
            let (term, from) = (state.term + 1, state.commit + 1 + below(last - state.commit + 1));
            let state = HardState { term, vote: below(4), commit: from - below(2), ..state };
            let entry =
                |index| Entry { term, index, data: vec![1; index as usize % 20].into(), ..Entry::default() };
            let entries: Vec<_> = (from..=from + below(4)).map(entry).collect();
            store.start_save(Some(&state), &entries).unwrap().wait().unwrap();
            model.wl().append(&entries).unwrap();
            model.wl().set_hardstate(state);
        }
    }
}

#[test]
fn the_store_agrees_with_the_storage_of_raft_rs_across_power_cuts() {
    for seed in 0..8 {
        let (disk, model, mut random) =
            (SimDisk::new(seed), MemStorage::new(), SimRandom::new(seed, "steps"));
        for _ in 0..10 {
            let engine = open(&disk);
            engine.run(|log| {
                let store = LogStore::new(uncached(log).unwrap().group(1).unwrap());
                for _ in 0..4 {
                    compare(&store, &model);
                    change_both(&store, &model, &mut random);
                }
            });
            disk.crash();
        }
    }
}

#[test]
fn requests_that_would_corrupt_the_log_are_refused() {
    let store = LogStore::new(GroupLog::in_memory());
    store.log().save(None, &crate::hosts::entries(1, 1..=5, 1)).unwrap();
    assert!(matches!(store.compact(3), Err(Error::InvalidIndex { .. })));
    assert!(matches!(store.set_conf_state(6, &voters(&[1])), Err(Error::InvalidIndex { .. })));
    assert!(matches!(store.set_conf_state(1, &voters(&[0])), Err(Error::Refused(_))));
    store.create_snapshot(2, &voters(&[1]), "old").unwrap();
    let old = store.snapshot(0, 1).unwrap();
    store.log().set_commit(5).and_then(|()| store.compact(5)).unwrap();
    assert!(matches!(store.apply_snapshot(&old), Err(Error::Compacted { .. })));
    // A follower could not continue from it.
    assert_eq!(store.snapshot(0, 1), Err(raft::StorageError::SnapshotTemporarilyUnavailable.into()));
    assert!(store.take_snapshot_request());
}

/// A program whose state machine concatenates commands in memory.
struct Program {
    node: RawNode<LogStore>,
    state: Vec<u8>,
}

impl Program {
    fn start(id: u64, log: GroupLog) -> Ran<Program> {
        let (mut state, mut applied) = (Vec::new(), 0);
        if let Some(snapshot) = log.snapshot() {
            std::io::copy(&mut snapshot.reader(), &mut state)?;
            applied = snapshot.applied().index;
        }
        let logger = slog::Logger::root(slog::Discard, slog::o!());

        let store = LogStore::new(log);
        store.set_conf_state(0, &ConfState::from(([1, 2, 3], [])))?; // the founders; ignored on a restart
        let node = RawNode::new(&raft::Config { id, applied, ..Default::default() }, store, &logger)?;
        Ok(Program { node, state })
    }

    fn apply(&mut self, entries: Vec<Entry>) -> Ran {
        for entry in entries {
            if entry.entry_type == EntryType::EntryNormal {
                self.state.extend(entry.data);
            } else if entry.index > self.node.store().conf_index()? {
                let members = self.node.apply_conf_change(&ConfChange::parse_from_bytes(&entry.data)?)?;
                self.node.store().set_conf_state(entry.index, &members)?;
            }
        }
        Ok(())
    }

    fn turn(&mut self, inbox: Vec<Message>) -> Ran<Vec<Message>> {
        inbox.into_iter().for_each(|message| _ = self.node.step(message));
        self.node.ping();
        let (store, mut ready) = (self.node.store().clone(), self.node.ready());
        store.persist(&ready)?;
        if !ready.snapshot().is_empty() {
            self.state = ready.snapshot().data.to_vec();
        }
        self.apply(ready.take_committed_entries())?;
        let mut messages = [ready.take_messages(), ready.take_persisted_messages()].concat();
        let mut light = self.node.advance(ready);
        store.log().set_commit(light.commit_index().unwrap_or(0))?;
        messages.extend(light.take_messages());
        self.apply(light.take_committed_entries())?;
        self.node.advance_apply();
        if store.take_snapshot_request() {
            let members = store.initial_state()?.conf_state;
            store.create_snapshot(self.node.raft.raft_log.applied, &members, self.state.clone())?;
        }
        Ok(messages)
    }
}

/// Passes messages among these nodes. Those to others are lost.
fn settle(programs: &mut [Program]) {
    let mut sent: Vec<Message> = Vec::new();
    for _ in 0..12 {
        for program in &mut *programs {
            let inbox = sent.extract_if(.., |message| message.to == program.node.raft.id).collect();
            sent.extend(program.turn(inbox).unwrap());
        }
    }
}

/// Starts nodes as groups of one engine, elects the first, and cuts the power after `work`.
fn run(disk: &SimDisk, ids: &[u64], work: impl FnOnce(&mut [Program])) {
    let engine = open(disk);
    engine.run(|log| {
        let start = |id: &u64| Program::start(*id, uncached(log).unwrap().group(*id).unwrap()).unwrap();
        let mut programs: Vec<_> = ids.iter().map(start).collect();
        settle(&mut programs);
        programs[0].node.campaign().unwrap();
        settle(&mut programs);
        assert_eq!(programs[0].node.raft.state, StateRole::Leader);
        work(&mut programs);
    });
    disk.crash();
}

#[test]
fn raw_nodes_send_a_snapshot_and_keep_their_members_across_power_cuts() {
    let disk = SimDisk::new(1);
    let propose = |programs: &mut [Program], command: &str| {
        programs[0].node.propose(Vec::new(), command.into()).unwrap();
        settle(programs);
    };
    run(&disk, &[1, 2, 3], |programs| {
        propose(&mut programs[..2], "a");
        programs[0].node.store().compact(programs[0].node.raft.raft_log.applied + 1).unwrap();
        propose(programs, "b");
        assert!(programs[2].node.store().log().snapshot().is_some());
    });
    run(&disk, &[3, 1, 2], |programs| {
        assert!(programs.iter().all(|program| program.state == b"ab"));
        for node_id in [1, 2] {
            let change =
                ConfChange { change_type: ConfChangeType::RemoveNode, node_id, ..Default::default() };
            programs[0].node.propose_conf_change(Vec::new(), change).unwrap();
            settle(programs);
        }
    });
    run(&disk, &[3], |programs| propose(programs, "c"));
    run(&disk, &[3], |programs| assert_eq!(programs[0].state, b"abc"));
}
