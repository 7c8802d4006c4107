//! The Raft store that each release left by `kill -9`.
//! What round 0 writes must not change.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::path::Path;

use thalweg::Engine;
use thalweg_raft::kv::{MemoryMachine, Query, RedbMachine, Transaction};
use thalweg_raft::openraft::upstream::{BasicNode, Config, ReadPolicy, ServerState};
use thalweg_raft::raft_rs::upstream::eraftpb::{ConfChange, ConfChangeType};
use thalweg_raft::raft_rs::{Node, NodeConfig, bootstrap};
use thalweg_raft::{Applied, Bytes, GroupLog, HardState, RaftStore, Storage, openraft};

use crate::hosts::{DEADLINE, config, entries};

#[path = "../../../tests/compat/rounds.rs"]
mod rounds;

/// Entries for several WAL files, a suffix that is replaced, a snapshot and a compaction.
fn write_log(log: &GroupLog, number: u64) {
    let (term, at) = (2 * number + 1, 400 * number);
    log.save(Some(HardState::new(term, 7, at + 50)), &entries(term, at + 1..=at + 400, 3000)).unwrap();
    let replacing = entries(term + 1, at + 101..=at + 400, 3000);
    log.save(Some(HardState::new(term + 1, 8, at + 390)), &replacing).unwrap();
    log.truncate(at + 400).and_then(|()| log.save(None, &replacing[299..])).unwrap();
    let mut writer = log.snapshot_writer().unwrap();
    writer.write_all(&vec![term as u8; 40_000]).unwrap();
    log.save_snapshot(&writer.finish(Applied::new(term, at + 40, "members")).unwrap()).unwrap();
    log.compact(at + 20).unwrap();
}

fn without_an_adapter(log: &GroupLog, number: u64) {
    let contents = |log: &GroupLog| {
        let (stored, mut data) = (log.read_all().unwrap(), Vec::new());
        stored.snapshot.iter().for_each(|snapshot| _ = snapshot.reader().read_to_end(&mut data).unwrap());
        (stored.hard_state, stored.entries, stored.snapshot.map(|it| it.applied().clone()), data)
    };
    let model = GroupLog::in_memory();
    (0..number).for_each(|earlier| write_log(&model, earlier));
    assert!(contents(log) == contents(&model), "{log:?} is not {model:?}");
    write_log(log, number);
}

fn put(key: u64) -> Bytes {
    Transaction::new().put(key.to_string(), "value").encode()
}

/// Each round puts two keys.
fn check_keys(machine: &impl Query, number: u64) {
    for key in 0..=2 * number {
        assert_eq!(
            machine.get(key.to_string().as_bytes()).unwrap(),
            (key < 2 * number).then(|| "value".into())
        );
    }
}

async fn with_openraft(log: GroupLog, file: &Path, number: u64) -> openraft::Raft {
    let (machine, term) = (RedbMachine::open(file).unwrap(), log.hard_state().term);
    let storage = Storage::open(log.clone(), machine.clone()).unwrap();
    let raft = openraft::start(1, Config::default(), storage).await.unwrap();
    let (node, wait) = (BasicNode::new("127.0.0.1:0"), raft.wait(Some(DEADLINE)));
    if number == 0 {
        raft.initialize(BTreeMap::from([(1, node.clone())])).await.unwrap();
    }
    let metrics = wait.state(ServerState::Leader, "the election").await.unwrap();
    assert!(term >= number && metrics.current_term > term);
    assert_eq!(Vec::from_iter(metrics.membership_config.nodes()), [(&1, &node)]);
    raft.ensure_linearizable(ReadPolicy::ReadIndex).await.unwrap();
    check_keys(&machine, number);
    let write = async |key| raft.client_write(openraft::Command::new(put(key), &log).unwrap()).await.unwrap();
    let written = write(2 * number).await.log_id;
    raft.trigger().snapshot().await.unwrap();
    wait.snapshot(written, "the snapshot").await.unwrap();
    write(2 * number + 1).await;
    raft
}

fn with_raft_rs(log: GroupLog, number: u64) {
    let mut storage = Storage::open(log, MemoryMachine::default()).unwrap();
    if number == 0 {
        bootstrap(&mut storage, &[1]).unwrap();
    }
    let mut node = Node::new(NodeConfig::new(1), storage).unwrap();
    let run = |node: &mut Node<MemoryMachine>| {
        for _ in 0..60 {
            node.tick();
            node.ready(&mut |_| ()).unwrap();
        }
    };
    run(&mut node);
    check_keys(node.storage().application(), number);
    let mut status = node.status();
    status.learners.sort_unstable();
    assert_eq!((status.voters, status.learners), (vec![1], Vec::from_iter(2..2 + number)));
    let (change_type, node_id) = (ConfChangeType::AddLearnerNode, 2 + number);
    node.propose_conf_change(ConfChange { change_type, node_id, ..ConfChange::default() }).unwrap();
    node.propose(put(2 * number)).and_then(|_| node.propose(put(2 * number + 1))).unwrap();
    run(&mut node);
}

fn round(dir: &Path, number: u64, before_closing: fn()) {
    let engine = Engine::open(config(dir.join("raft-data"))).unwrap();
    let store = RaftStore::open(engine.log()).unwrap();
    assert_eq!(store.group_ids(), if number == 0 { vec![] } else { vec![1, 2, 3] });
    let [plain, first, second, removed] = [1, 2, 3, 4].map(|id| store.group(id).unwrap());
    removed.save(Some(HardState::new(1, 1, 1)), &entries(1, 1..=1, 10)).unwrap();
    store.remove_group(4).unwrap();
    without_an_adapter(&plain, number);
    with_raft_rs(first, number);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let raft = runtime.block_on(with_openraft(second, &dir.join("state.redb"), number));
    before_closing();
    runtime.block_on(raft.shutdown()).unwrap();
}

#[test]
fn the_raft_store_of_each_release_opens_and_takes_more_writes() {
    rounds::run("raft.tar.xz", round);
}
