//! The example programs, as processes.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use thalweg_io::isolation::example;

use crate::hosts::until;

fn kv() -> Command {
    example("kv")
}

fn output_of(command: &mut Command) -> String {
    let output = command.stderr(Stdio::inherit()).output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    assert!(output.status.success(), "{text}");
    text
}

#[test]
fn the_first_program_of_the_manual_continues_its_log() {
    let dir = tempfile::tempdir().unwrap();
    for index in 1..=2 {
        assert_eq!(output_of(example("save").current_dir(&dir)), format!("entry {index} is b\"hello\"\n"));
    }
}

#[test]
fn a_program_with_its_own_types_survives_kills() {
    let dir = tempfile::tempdir().unwrap();
    let output = output_of(example("ledger").arg(dir.path().join("data")));
    assert!(output.ends_with("killing the last: 198 transfers on each of 1\n"), "{output}");
}

/// Runs a client's command; returns its output or its error.
fn ask(address: &str, words: &str) -> Result<String, String> {
    let output = kv().arg(address).args(words.split(' ')).output().unwrap();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
    if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
}

fn status(address: &str, field: &str) -> u64 {
    let status = ask(address, "status").unwrap();
    status.split(' ').find_map(|pair| pair.strip_prefix(field)?.strip_prefix('=')?.parse().ok()).unwrap()
}

/// Waits for the end of an election.
fn leader(address: &str) -> u64 {
    let leader = std::cell::Cell::new(0);
    until("there is a leader", || {
        leader.set(status(address, "leader"));
        leader.get() != 0
    });
    leader.get()
}

/// Ends a node, and waits until its port is free.
fn kill(signal: &str, (pid, address): &(String, String)) {
    assert!(Command::new("sh").args(["-c", &format!("kill {signal} {pid}")]).status().unwrap().success());
    until("the node has ended", || std::net::TcpListener::bind(address).is_ok());
}

/// A process, and the pid and address of each node that it has announced.
struct Started(Child, Vec<(String, String)>);

impl Started {
    fn new(command: &mut Command, lines: usize) -> Started {
        let command = command.env("KV_WATCH_PARENT", "1").stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.spawn().unwrap();
        let lines = BufReader::new(child.stdout.as_mut().unwrap()).lines().take(lines).map(Result::unwrap);
        let node = |line: String| {
            let (pid, address) = line.split_once(", process ")?.1.split_once(", listens on ")?;
            Some((pid.to_owned(), address.to_owned()))
        };
        let nodes = lines.filter_map(node).collect();
        Started(child, nodes)
    }

    fn node(dir: &Path, id: u64, address: &str) -> Started {
        Started::new(kv().arg("node").arg(dir.join(format!("node-{id}"))).args([&id.to_string(), address]), 1)
    }
}

impl Drop for Started {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

#[test]
fn three_processes_survive_a_kill_and_change_their_members() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = Started::new(kv().arg("cluster").arg(dir.path()).arg("0"), 4);
    let address = |id: u64| &cluster.1[id as usize - 1].1;
    ask(address(2), "put colour blue").unwrap();
    assert_eq!(ask(address(3), "get colour").unwrap(), "blue");

    let killed = leader(address(3));
    let survivor = address(killed % 3 + 1);
    kill("-9", &cluster.1[killed as usize - 1]);
    assert_eq!(ask(survivor, "get colour").unwrap(), "blue");
    ask(survivor, "delete colour").and_then(|_| ask(survivor, "fill 130")).unwrap();
    let others = (1..=3).filter(|id| *id != killed);
    until("the others have compacted", || others.clone().all(|id| status(address(id), "first") > 50));

    // It is too far behind for the log, and so is a new node.
    let restarted = Started::node(dir.path(), killed, address(killed));
    let fourth = Started::node(dir.path(), 4, "127.0.0.1:0");
    let new = &fourth.1[0].1;
    // A node that does not answer gets no vote, and can be removed.
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let refused = ask(survivor, &format!("add 4 {}", silent.local_addr().unwrap())).unwrap_err();
    assert!(refused.contains("has not caught up"), "{refused}");
    ask(survivor, "remove 4").unwrap();
    until("the new node has caught up", || {
        let added = ask(survivor, &format!("add 4 {new}"));
        added.inspect_err(|error| assert!(error.contains("has not caught up"), "{error}")).is_ok()
    });
    for node in [address(killed), new] {
        until("a node has caught up", || status(node, "applied") > 130 && status(node, "snapshot") > 50);
    }

    let removed = leader(new);
    ask(new, &format!("remove {removed}")).unwrap();
    let member = if removed == 4 { survivor } else { new };
    assert_eq!(ask(member, "get key-7").unwrap(), "value-7");
    assert_eq!(ask(member, "get colour").unwrap_err(), "the key is absent");
    let voters: std::collections::BTreeSet<_> = (1..=4).filter(|id| *id != removed).collect();
    until("the change is known", || ask(member, "status").unwrap().ends_with(&format!("voters={voters:?}")));

    let mut nodes = [&cluster.1[..], &fourth.1].concat();
    nodes[killed as usize - 1] = restarted.1[0].clone();
    let mut processes = Vec::new();
    for signal in ["-TERM", "-9"] {
        ask(member, &format!("put before{signal} kept")).unwrap();
        voters.iter().for_each(|id| kill(signal, &nodes[*id as usize - 1]));
        for (id, node) in (1..).zip(&mut nodes).filter(|(id, _)| voters.contains(id)) {
            let started = Started::node(dir.path(), id, &node.1);
            *node = started.1[0].clone();
            processes.push(started);
        }
    }
    for (key, value) in [("key-7", "value-7"), ("before-TERM", "kept"), ("before-9", "kept")] {
        assert_eq!(ask(member, &format!("get {key}")).unwrap(), value);
    }
    assert!(ask(member, "status").unwrap().ends_with(&format!("voters={voters:?}")));
}
