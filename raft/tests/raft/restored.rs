//! A store from a backup opens if its node is the only member of each group.

use std::collections::BTreeSet;

use openraft::storage::RaftLogStorageExt;
use openraft::type_config::alias::{EntryOf, LeaderIdOf};
use openraft::vote::RaftLeaderId;
use openraft::{EntryPayload, LogId, Membership};
use thalweg::Engine;
use thalweg_raft::kv::MemoryMachine;
use thalweg_raft::{Error, GroupLog, RaftStore, Storage};

use crate::hosts::{DEADLINE, config};

/// Whether the store opens after a restore of the backup that is taken after `write`.
fn opens(write: impl FnOnce(&RaftStore)) -> bool {
    let root = tempfile::tempdir().unwrap();
    let engine = |name| Engine::open(config(root.path().join(name))).unwrap();
    let original = engine("log");
    write(&RaftStore::open(&original).unwrap());
    original.backup(root.path().join("copy")).wait().unwrap();
    let [first, again] = [(); 2].map(|()| match RaftStore::open(&engine("copy")) {
        Err(Error::Refused(why)) if why.contains("restored") => false,
        opened => opened.map(|_| true).unwrap(),
    });
    assert_eq!(first, again);
    first
}

fn storage(log: GroupLog) -> Storage<MemoryMachine> {
    Storage::open(log, MemoryMachine::default()).unwrap()
}

#[test]
fn a_store_without_groups_is_refused() {
    assert!(!opens(|_| {}), "it may have joined a group and voted after the backup");
}

#[test]
fn an_openraft_node_opens_unless_it_has_added_another() {
    use thalweg_raft::openraft::upstream::{BasicNode, Config};

    for (has_snapshot, has_learner) in [(false, false), (true, false), (false, true), (true, true)] {
        let run = async |log: GroupLog| {
            let config = Config { max_in_snapshot_log_to_keep: 0, ..Config::default() };
            let raft = thalweg_raft::openraft::start(1, config, storage(log)).await.unwrap();
            // The learner never responds.
            let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
            let node = || BasicNode::new(listener.local_addr().unwrap());
            raft.initialize(std::collections::BTreeMap::from([(1, node())])).await.unwrap();
            raft.wait(Some(DEADLINE)).applied_index_at_least(Some(1), "an election").await.unwrap();
            if has_snapshot {
                raft.trigger().snapshot().await.unwrap();
                raft.wait(Some(DEADLINE)).metrics(|it| it.purged.is_some(), "a purge").await.unwrap();
            }
            if has_learner {
                raft.add_learner(2, node(), false).await.unwrap();
            }
            raft.shutdown().await.unwrap();
        };
        let runtime = tokio::runtime::Runtime::new().unwrap();
        assert_eq!(opens(|store| runtime.block_on(run(store.group(1).unwrap()))), !has_learner);
    }
}

openraft::declare_raft_types!(Own: D = String, R = (), Node = openraft::EmptyNode);

#[test]
fn a_log_with_the_programs_own_types_opens_if_its_last_membership_is_one_node() {
    let check = |memberships: &[&[u64]], commit| {
        let id = |index| LogId::new(LeaderIdOf::<Own>::new(1, 1).to_committed(), index);
        let members = |ids: &&[u64]| {
            let voters = BTreeSet::from_iter(ids.iter().copied());
            EntryPayload::Membership(Membership::new_with_defaults(vec![voters], []))
        };
        let others = [EntryPayload::Blank, EntryPayload::Normal("command".to_owned())];
        let payloads = memberships.iter().map(members).chain(others).zip(0..);
        let entries: Vec<EntryOf<Own>> =
            payloads.map(|(payload, index)| openraft::Entry { log_id: id(index), payload }).collect();
        opens(|store| {
            let log = store.group(1).unwrap();
            let mut typed = thalweg_raft::openraft_0_10::LogStore::<Own>::new(log.clone());
            tokio::runtime::Runtime::new().unwrap().block_on(typed.blocking_append(entries)).unwrap();
            log.set_commit(commit).and_then(|()| log.sync()).unwrap();
        })
    };
    assert!(check(&[&[1]], 0) && check(&[&[1, 2], &[1]], 1));
    assert!(!check(&[&[1, 2, 3]], 0) && !check(&[&[1], &[1, 2]], 0) && !check(&[&[1, 2], &[1]], 0));
    assert!(!check(&[], 0), "the members are in the program's snapshot");
}

#[cfg(feature = "raft-rs")]
mod raft_rs {
    use thalweg_raft::raft_rs::upstream::eraftpb::{ConfChange, ConfChangeType, ConfState};
    use thalweg_raft::raft_rs::{Envelope, LogStore, Node, NodeConfig, bootstrap};
    use thalweg_raft::{Entry, EntryType, HardState};

    use super::*;

    fn founded(store: &RaftStore, group: u64, voters: &[u64]) -> Storage<MemoryMachine> {
        let mut storage = storage(store.group(group).unwrap());
        bootstrap(&mut storage, voters).unwrap();
        storage
    }

    #[test]
    fn only_voter_opens_its_restored_store() {
        assert!(opens(|store| [1, 2].into_iter().for_each(|group| _ = founded(store, group, &[1]))));
        assert!(!opens(|store| _ = founded(store, 1, &[1, 2, 3])));
        assert!(!opens(|store| _ = [founded(store, 1, &[1]), founded(store, 2, &[1, 2])]));
        assert!(!opens(|store| _ = store.group(1)), "it may have been about to join a group");
    }

    #[test]
    fn a_node_that_has_added_another_since_its_snapshot_is_refused() {
        for change_type in [None, Some(ConfChangeType::AddNode), Some(ConfChangeType::AddLearnerNode)] {
            let run = |store: &RaftStore| {
                let mut node = Node::new(NodeConfig::new(1), founded(store, 1, &[1])).unwrap();
                while node.status().applied < 2 {
                    node.tick();
                    node.ready(&mut |_: Envelope| {}).unwrap();
                }
                if let Some(change_type) = change_type {
                    node.propose_conf_change(ConfChange { change_type, node_id: 2, ..ConfChange::default() })
                        .unwrap();
                    node.ready(&mut |_: Envelope| {}).unwrap();
                }
            };
            assert_eq!(opens(run), change_type.is_none());
        }
    }

    #[test]
    fn a_raw_node_opens_once_the_removal_of_the_other_is_committed() {
        for commit in [0, 1] {
            let run = |store: &RaftStore| {
                let log = store.group(1).unwrap();
                let members = ConfState { voters: vec![1, 2], ..ConfState::default() };
                LogStore::new(log.clone()).set_conf_state(0, &members).unwrap();
                // The protobuf of a `ConfChange` that removes node 2.
                let removal = Entry::new(1, 1, vec![0x10, 1, 0x18, 2]).with_type(EntryType::ConfChange);
                log.save(Some(HardState::new(1, 1, commit)), &[removal]).unwrap();
            };
            assert_eq!(opens(run), commit == 1);
        }
    }
}
