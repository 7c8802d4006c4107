//! The Rust examples that `docs/embed/raft.md` shows or refers to.

use std::path::Path;

use thalweg_raft::{GroupLog, RaftStore};

use crate::hosts::Real;

type Ran = Result<(), Box<dyn std::error::Error>>;

async fn with_openraft(log: GroupLog, file: &Path) -> Ran {
    use std::collections::BTreeMap;
    use thalweg_raft::Storage;
    use thalweg_raft::kv::{Query, RedbMachine, Transaction};
    use thalweg_raft::openraft::upstream::{BasicNode, Config, ReadPolicy};
    use thalweg_raft::openraft::{Command, serve, start};

    let machine = RedbMachine::open(file)?;
    let raft = start(1, Config::default(), Storage::open(log.clone(), machine.clone())?).await?;
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
    let members = BTreeMap::from([(1, BasicNode::new(listener.local_addr()?))]);
    tokio::spawn(serve(listener, raft.clone(), log.clone(), |request| async { request }));

    raft.initialize(members).await?; // only when the group is founded
    raft.wait(None).current_leader(1, "the election").await?;
    raft.client_write(Command::new(Transaction::new().put("k", "v").encode(), &log)?).await?;
    raft.ensure_linearizable(ReadPolicy::ReadIndex).await?;
    assert_eq!(machine.get(b"k")?, Some("v".into()));
    raft.shutdown().await?;
    Ok(())
}

#[cfg(feature = "raft-rs")]
fn with_raft_rs(log: GroupLog) -> Ran {
    use std::time::Duration;
    use thalweg_raft::Storage;
    use thalweg_raft::kv::{MemoryMachine, Query, Transaction};
    use thalweg_raft::raft_rs::{Envelope, Node, NodeConfig, RunningNode, bootstrap};

    let mut storage = Storage::open(log, MemoryMachine::default())?;
    bootstrap(&mut storage, &[1])?; // on each founding member, and on no node that joins later
    let transport = |envelope: Envelope| println!("a message for node {}", envelope.to());
    let (tick, timeout) = (Duration::from_millis(100), Duration::from_secs(30));
    let node = RunningNode::start(Node::new(NodeConfig::new(1), storage)?, transport, tick, timeout)?;

    while node.leader()?.is_none() {
        std::thread::sleep(tick);
    }
    node.propose(Transaction::new().put("k", "v").encode())?;
    assert_eq!(node.read(|machine| machine.get(b"k"))??, Some("v".into())); // linearizable
    node.stop()?;
    Ok(())
}

#[cfg(feature = "raft-rs")]
#[test]
fn the_cluster_example_runs() -> Ran {
    let mut cluster = thalweg_raft::testing::Cluster::new(3, 42); // nodes, seed
    cluster.put("colour", "blue")?;
    let old = cluster.leader().expect("a leader took the write");
    cluster.partition(&[old]);
    cluster.put("colour", "red")?; // the other two elect a leader
    cluster.heal();
    assert_eq!(cluster.get("colour")?, Some("red".into()));
    Ok(())
}

#[tokio::test]
async fn the_openraft_example_runs() -> Ran {
    let real = Real::new(RaftStore::open);
    with_openraft(real.log.clone(), &real.dir.path().join("state.redb")).await
}

#[cfg(feature = "raft-rs")]
#[test]
fn the_raft_rs_example_runs() -> Ran {
    let real = Real::new(RaftStore::open);
    with_raft_rs(real.log.clone())
}

#[test]
fn rust_examples_match_their_compiled_copies() {
    let without_spaces = |code: &str| code.split_whitespace().collect::<String>();
    let compiled = without_spaces(concat!(
        include_str!("manual.rs"),
        include_str!("raw_node.rs"),
        include_str!("../../examples/save.rs"),
        include_str!("../../examples/ledger/node.rs")
    ));
    let page =
        std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/embed/raft.md")).unwrap();
    let blocks: Vec<_> = page.split("```").filter_map(|block| block.strip_prefix("rust\n")).collect();
    assert!(!blocks.is_empty());
    for block in blocks {
        let code = block.replace("\"./state.redb\"", "file");
        assert!(compiled.contains(&without_spaces(&code)), "docs/embed/raft.md differs:\n{code}");
    }
}
