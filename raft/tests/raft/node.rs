//! The raft-rs node, mostly on logs in memory.

use std::collections::BTreeSet;
use std::sync::mpsc::channel;
use std::time::Duration;

use thalweg_io::sim::SimDisk;
use thalweg_raft::kv::{MemoryMachine, Outcome, Query, Transaction};
use thalweg_raft::raft_rs::upstream::eraftpb::{ConfChange, ConfChangeType, MessageType};
use thalweg_raft::raft_rs::{Envelope, Event, Node, NodeConfig, RunningNode, bootstrap};
use thalweg_raft::{Entry, Error, GroupLog, HardState, RaftStore, Storage};

use crate::hosts::{DEADLINE, Simulated, config, frame, hostile, until};

fn new_node(id: u64, voters: &[u64]) -> Node<MemoryMachine> {
    let mut storage = Storage::open(GroupLog::in_memory(), MemoryMachine::default()).unwrap();
    if voters.contains(&id) {
        bootstrap(&mut storage, voters).unwrap();
    }
    Node::new(NodeConfig::new(id), storage).unwrap()
}

fn change(change_type: ConfChangeType, node_id: u64) -> ConfChange {
    ConfChange { change_type, node_id, ..ConfChange::default() }
}

/// Ticks the first node, and passes messages on. Returns the events, and the messages' bytes.
fn run(nodes: &mut [Node<MemoryMachine>], ticks: u32) -> (Vec<Event>, Vec<Vec<u8>>) {
    let (mut events, mut seen) = (Vec::new(), Vec::new());
    for _ in 0..ticks {
        nodes[0].tick();
        let mut sent = Vec::new();
        for node in nodes.iter_mut() {
            let log = node.storage().log().clone();
            let mut send = |envelope: Envelope| {
                // Nothing is sent before what it relies on is saved.
                let message = envelope.message();
                match message.msg_type {
                    MessageType::MsgRequestVoteResponse => assert_eq!(log.hard_state().vote, message.to),
                    MessageType::MsgAppendResponse if !message.reject => {
                        assert!(log.last_index() >= message.index)
                    }
                    _ => {}
                }
                sent.push(envelope);
            };
            events.extend(node.ready(&mut send).unwrap());
        }
        for envelope in sent {
            let (node, mut bytes) = (&mut nodes[envelope.to() as usize - 1], Vec::new());
            envelope.write_to(&mut bytes).unwrap();
            let read = Envelope::read_from(&mut &bytes[..], node.storage().log()).unwrap();
            let _ = node.step(read);
            seen.push(bytes);
        }
    }
    (events, seen)
}

#[test]
fn a_read_ends_once_even_if_its_leader_has_committed_nothing_yet() {
    for reader in [0, 1] {
        let mut nodes = [1, 2, 3].map(|id| new_node(id, &[1, 2, 3]));
        while nodes[reader].leader().is_none() {
            run(&mut nodes, 1);
        }
        let (read, mut events) = (nodes[reader].read().unwrap(), Vec::new());
        for _ in 0..9 {
            events.extend(run(&mut nodes, 1).0);
            nodes[1].tick();
        }
        assert_eq!(events, [Event::Readable(read)]);
    }
}

#[test]
fn a_node_proposes_reads_changes_its_members_and_restarts() {
    let mut nodes = [new_node(1, &[1, 2]), new_node(2, &[1, 2]), new_node(3, &[1, 2])];
    assert!(matches!(nodes[0].propose("early"), Err(Error::Refused(_))));
    run(&mut nodes, 30);
    assert_eq!(nodes.each_ref().map(Node::leader), [Some(1), Some(1), None]);
    let forwarded = nodes[1].propose(Transaction::new().put("k", "v").encode()).unwrap();
    let [Event::Applied(id, response)] = &run(&mut nodes, 9).0[..] else { panic!() };
    assert_eq!((*id, Outcome::decode(response).unwrap()), (forwarded, Outcome::Applied));
    let added = nodes[0].propose_conf_change(change(ConfChangeType::AddLearnerNode, 3)).unwrap();
    assert_eq!(run(&mut nodes, 20).0, [Event::Applied(added, "".into())]);
    let read = nodes[2].read().unwrap();
    assert_eq!(run(&mut nodes, 9).0, [Event::Readable(read)]);
    nodes[0].propose_conf_change(change(ConfChangeType::RemoveNode, 1)).unwrap();
    run(&mut nodes, 9);
    assert_eq!(nodes[0].leader(), None, "a leader that is removed steps down");

    let [first, second, joined] = nodes;
    let (before, (log, _)) = (joined.status(), joined.stop().unwrap().into_parts());
    assert_eq!((&before.voters[..], &before.learners[..]), (&[2][..], &[3][..]));
    let machine = MemoryMachine::default();
    let mut restarted = Node::new(NodeConfig::new(3), Storage::open(log, machine.clone()).unwrap()).unwrap();
    restarted.ready(&mut |_| ()).unwrap();
    assert_eq!((restarted.status().voters, restarted.status().applied), (before.voters, before.applied));
    assert_eq!(machine.get(b"k").unwrap().unwrap(), "v");

    // The two that remain go on: write, restart, write, crash, read.
    let mut nodes = [first, second, restarted];
    let elect = |nodes: &mut [Node<MemoryMachine>; 3]| {
        for _ in 0..60 {
            nodes[1].tick();
            run(nodes, 1);
        }
    };
    for key in ["stopped", "crashed"] {
        elect(&mut nodes);
        nodes[2].propose(Transaction::new().put(key, "v").encode()).unwrap();
        run(&mut nodes, 9);
        for (id, node) in (1..).zip(&mut nodes).skip(1) {
            let (log, old) = (node.storage().log().clone(), std::mem::replace(node, new_node(id, &[])));
            if key == "stopped" {
                old.stop().unwrap();
            }
            *node = Node::new(NodeConfig::new(id), Storage::open(log, MemoryMachine::default()).unwrap())
                .unwrap();
        }
    }
    elect(&mut nodes);
    for key in ["k", "stopped", "crashed"] {
        assert_eq!(nodes[2].storage().application().get(key.as_bytes()).unwrap().unwrap(), "v");
    }
}

#[test]
fn hostile_messages_give_an_error_or_are_taken_without_a_panic() {
    let mut nodes = [new_node(1, &[1, 2]), new_node(2, &[1, 2]), new_node(3, &[1, 2])];
    let mut seen = run(&mut nodes, 30).1;
    nodes[1].propose_conf_change(change(ConfChangeType::AddNode, 3)).unwrap();
    seen.extend(run(&mut nodes, 20).1);
    seen.sort_unstable_by_key(|bytes| (bytes[8], usize::MAX - bytes.len()));
    seen.dedup_by_key(|bytes| bytes[8]);
    assert!(seen.len() >= 9, "{} kinds of messages", seen.len());
    for valid in &seen {
        let log = GroupLog::in_memory();
        hostile(valid)
            .for_each(|bytes| assert!(Envelope::read_from(&mut &bytes[..], &log).is_err(), "{bytes:?}"));
        // With a right checksum, some are messages that a node could have sent.
        let (payload, rest) = valid[8..].split_at(usize::from(valid[0]));
        let zeroed = (0..payload.len()).map(|at| [&payload[..at], &[0], &payload[at + 1..]].concat());
        for bytes in hostile(payload).chain(zeroed).map(|payload| [&frame(&payload), rest].concat()) {
            let Ok(envelope) = Envelope::read_from(&mut &bytes[..], &log) else { continue };
            let mut node = new_node(envelope.to().clamp(1, 3), &[1, 2]);
            let _ = node.step(envelope);
            node.ready(&mut |_| ()).unwrap();
        }
    }
}

/// How often the threads of this name have gone to sleep.
fn sleeps(name: &str) -> u64 {
    let statuses = std::fs::read_dir("/proc/self/task").unwrap();
    let statuses = statuses.filter_map(|task| std::fs::read_to_string(task.ok()?.path().join("status")).ok());
    let count = |status: String| {
        status
            .lines()
            .find_map(|line| line.strip_prefix("voluntary_ctxt_switches:")?.trim().parse::<u64>().ok())
    };
    statuses.filter(|status| status.starts_with(&format!("Name:\t{name}\n"))).filter_map(count).sum()
}

#[test]
fn running_nodes_serve_requests_and_sleep_between_ticks() {
    let (tick, ids) = (Duration::from_millis(50), [11, 12, 13]);
    let (wire, messages) = channel::<Option<Envelope>>();
    let nodes = ids.map(|id| {
        let wire = wire.clone();
        let transport = move |envelope| _ = wire.send(Some(envelope));
        RunningNode::start(new_node(id, &ids), transport, tick, Duration::from_secs(2)).unwrap()
    });
    std::thread::scope(|scope| {
        let nodes = &nodes;
        scope.spawn(move || {
            while let Ok(Some(envelope)) = messages.recv_timeout(DEADLINE) {
                let _ = nodes[envelope.to() as usize - 11].step(envelope);
            }
        });
        let put = || nodes[0].propose(Transaction::new().put("k", "v").encode());
        until("a leader takes the write", || put().is_ok());
        let read = || nodes[2].read(|machine| machine.get(b"k").unwrap());
        until("a leader confirms the read", || read().map(|value| assert_eq!(value.unwrap(), "v")).is_ok());
        let (before, start) = (sleeps("raft-12"), std::time::Instant::now());
        std::thread::sleep(10 * tick);
        until("the node has ticked", || sleeps("raft-12") > before);
        let (woken, ticks) = (sleeps("raft-12") - before, start.elapsed().div_duration_f64(tick) as u64);
        assert!((1..=10 * ticks).contains(&woken), "an idle node woke {woken} times in {ticks} ticks");
        wire.send(None).unwrap();
    });
    let [first, ..] = nodes;
    assert_eq!(first.stop().unwrap().application().get(b"k").unwrap().unwrap(), "v");
}

/// The bytes of each message of a group that elects a leader, takes requests and sends a snapshot.
fn messages_of_another_group() -> Vec<Vec<u8>> {
    let mut nodes = [new_node(1, &[1, 2]), new_node(2, &[1, 2]), new_node(3, &[1, 2])];
    let mut seen = run(&mut nodes, 30).1;
    nodes[1].propose(Transaction::new().put("foreign", "v").encode()).and_then(|_| nodes[1].read()).unwrap();
    nodes[1].propose_conf_change(change(ConfChangeType::AddLearnerNode, 3)).unwrap();
    seen.extend(run(&mut nodes, 20).1);
    seen
}

/// No message of another group changes a node, or makes it send one.
fn check_refuses_another_group(nodes: &mut [Node<MemoryMachine>]) {
    let mut refused = BTreeSet::new();
    for bytes in messages_of_another_group() {
        let envelope = Envelope::read_from(&mut &bytes[..], &GroupLog::in_memory()).unwrap();
        let (kind, node) = (envelope.message().msg_type, &mut nodes[envelope.to() as usize - 1]);
        let before = (node.status(), node.storage().log().last_index());
        if let Err(error) = node.step(envelope) {
            assert!(error.to_string().contains("another Raft group"), "{error}");
            refused.insert(format!("{kind:?}"));
        }
        node.ready(&mut |sent: Envelope| panic!("{sent:?} follows a {kind:?}")).unwrap();
        assert_eq!((node.status(), node.storage().log().last_index()), before, "{kind:?}");
    }
    for kind in
        ["MsgAppend", "MsgAppendResponse", "MsgHeartbeat", "MsgSnapshot", "MsgPropose", "MsgReadIndex"]
    {
        assert!(refused.contains(kind), "{kind} is not in {refused:?}");
    }
}

/// Lets the nodes send what is pending, and drops it.
fn drain(nodes: &mut [Node<MemoryMachine>]) {
    nodes.iter_mut().for_each(|node| _ = node.ready(&mut |_| ()).unwrap());
}

#[test]
fn nodes_refuse_every_message_of_another_group_also_after_a_crash() {
    let disk = SimDisk::new(1);
    for has_crashed in [false, true] {
        let engine = Simulated::open(&disk, config("simulated"));
        engine.run(|log| {
            let log = RaftStore::open(log).unwrap().group(0).unwrap();
            let mut storage = Storage::open(log, MemoryMachine::default()).unwrap();
            bootstrap(&mut storage, &[1, 2, 3]).unwrap();
            let third = Node::new(NodeConfig::new(3), storage).unwrap();
            let mut nodes = [new_node(1, &[1, 2, 3]), new_node(2, &[1, 2, 3]), third];
            // After the crash, the other two found a group without the third.
            run(&mut nodes, 30);
            if has_crashed {
                assert_eq!((nodes[1].leader(), nodes[2].leader()), (Some(1), None));
                assert_eq!(nodes[2].storage().application().get(b"k").unwrap().unwrap(), "v");
            }
            for _ in 0..2 {
                nodes[0].propose(Transaction::new().put("k", "v").encode()).unwrap();
                run(&mut nodes, 9);
            }
            drain(&mut nodes);
            check_refuses_another_group(&mut nodes);
        });
        disk.crash();
    }
}

#[test]
fn a_group_of_an_earlier_release_gets_an_identity_once_all_members_respond() {
    let mut nodes = [1, 2, 3].map(|id| {
        let mut storage = Storage::open(GroupLog::in_memory(), MemoryMachine::default()).unwrap();
        bootstrap(&mut storage, &[1, 2, 3]).unwrap();
        storage.log().save(Some(HardState::new(2, 1, 2)), &[Entry::new(2, 2, "")]).unwrap();
        Node::new(NodeConfig::new(id), storage).unwrap()
    });
    run(&mut nodes, 40);
    drain(&mut nodes);
    check_refuses_another_group(&mut nodes);
    // A message of an earlier release claims nothing, and is still taken.
    let heartbeat = frame(&[16, 3, 1, 9, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0]);
    nodes[2].step(Envelope::read_from(&mut &heartbeat[..], &GroupLog::in_memory()).unwrap()).unwrap();
    assert_eq!(nodes[2].status().term, 9);
}

#[test]
fn a_late_founder_joins_whatever_term_it_has_reached() {
    for (pre_vote, check_quorum) in [(true, true), (false, true), (false, false)] {
        let mut nodes = [1, 2, 3].map(|id| {
            let mut config = NodeConfig::new(id);
            (config.raft.pre_vote, config.raft.check_quorum) = (pre_vote, check_quorum);
            let mut storage = Storage::open(GroupLog::in_memory(), MemoryMachine::default()).unwrap();
            bootstrap(&mut storage, &[1, 2, 3]).unwrap();
            Node::new(config, storage).unwrap()
        });
        let mut tick = |ticked: &[usize], reached: u64| {
            let mut sent = Vec::new();
            ticked.iter().for_each(|at| nodes[*at].tick());
            nodes.iter_mut().for_each(|node| _ = node.ready(&mut |it| sent.push(it)).unwrap());
            for envelope in sent.into_iter().filter(|it| it.to().max(it.message().from) <= reached) {
                nodes[envelope.to() as usize - 1].step(envelope).unwrap();
            }
            nodes[2].status().applied
        };
        (0..100).for_each(|_| assert_eq!(tick(&[0, 2], 2), 1));
        assert!((0..10_000).any(|_| tick(&[0, 1, 2], 3) > 1));
    }
}
