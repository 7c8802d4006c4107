//! Tail: the last records. And the lock of a writer.

use std::io::{BufRead, BufReader};
use std::process::{Child, Stdio};

use crate::home::{Home, signal, wait_for, wait_until};
use crate::served::Served;

fn five() -> Home {
    let home = Home::new();
    home.feed("log append p --create", b"0\n1\n2\n3\n4\n").quiet();
    home
}

#[test]
fn the_last_records_are_shown() {
    let home = five();
    assert_eq!(home.run("log tail p").quiet(), "0\n1\n2\n3\n4\n");
    assert_eq!(home.run("log tail p -n 2").quiet(), "3\n4\n");
    assert_eq!(home.run("log tail p -n 3 --max 1").quiet(), "2\n");
    assert_eq!(home.run("log tail p -n 0").quiet(), "");
    assert_eq!(home.run("log tail p -n 1 --json").json()[0]["offset"], 4);
    home.feed("log append p", "x\n".repeat(20).as_bytes()).quiet();
    assert_eq!(home.run("log tail p").quiet(), "x\n".repeat(10));
}

#[test]
fn trimmed_records_are_not_the_last() {
    let home = five();
    home.run("log trim p --before 3").quiet();
    assert_eq!(home.run("log tail p -n 100").quiet(), "3\n4\n");
}

#[test]
fn a_follower_of_a_quiet_log_ends_when_its_reader_has_gone() {
    let (home, broker) = (five(), Served::new(""));
    broker.run("topic create t").quiet();
    broker.run("topic produce t a").quiet();
    for command in ["log tail p -n 1 -f", &format!("topic consume t -f -b {}", broker.address)] {
        let mut follower = home.spawn(command, Stdio::null());
        BufReader::new(follower.stdout.take().unwrap()).lines().next().expect("a record").unwrap();
        assert_eq!(wait_for(&mut follower), Some(0), "{command}");
    }
}

/// A process that has the directory open, and waits for input.
fn owner(home: &Home) -> Child {
    let child = home.spawn("log append p", Stdio::piped());
    wait_until("it has the lock", || {
        home.run("verify").stderr.contains(&format!("locked by process {}", child.id()))
    });
    child
}

#[test]
fn a_directory_in_use_is_read_and_otherwise_refused_with_the_name_of_its_owner() {
    let home = five();
    let mut child = owner(&home);
    let owner = format!("locked by process {}", child.id());
    for command in ["log read p", "log tail p", "log export p -"] {
        assert_eq!(home.run(command).quiet(), "0\n1\n2\n3\n4\n");
    }
    for command in ["log list --json", "log describe p --json"] {
        assert_eq!(home.run(command).json()[0]["flushed"], 5);
    }
    home.run("meta dump").fails(1, &["cannot open", "data", &owner, "stop the other process, or wait"]);
    home.run("verify").fails(2, &[&owner]);
    signal(&child, "INT");
    assert_eq!(wait_for(&mut child), Some(130));
    home.run("log list").quiet();
}
