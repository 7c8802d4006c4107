//! Checks the engine's system calls with strace: one data write and one sync per commit group, whatever the
//! number of partitions, and no acknowledgement before its sync. Also counts an appender's calls and
//! allocations.

use std::process::Command;

use thalweg_tests::not_run;

/// A system call on a log file, in order.
#[derive(Debug, PartialEq, Eq)]
enum Call {
    Write,
    DurableWrite,
    Sync,
}

/// Appends `records` to `partitions` under strace; gives the calls on the WAL meanwhile and the
/// groups that the engine says it wrote.
fn trace(partitions: usize, records: usize, backend: &str, strategy: &str) -> (Vec<Call>, usize) {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let out = dir.path().join("trace");
    let data = dir.path().join("data");
    let run = Command::new("strace")
        .args(["-f", "--seccomp-bpf", "-y", "-e", "trace=pwrite64,pwritev2,fdatasync,fsync,openat", "-o"])
        .arg(&out)
        .arg(env!("CARGO_BIN_EXE_spread"))
        .arg(&data)
        .args([&partitions.to_string(), &records.to_string(), backend, strategy])
        .output()
        .expect("strace starts");
    assert!(run.status.success(), "{}", String::from_utf8_lossy(&run.stderr));
    let groups = String::from_utf8_lossy(&run.stdout).trim().parse().expect("a number of groups");
    let text = std::fs::read_to_string(&out).expect("strace wrote its output");
    let begin = text.find("mark-begin").expect("the records begin");
    let end = text.find("mark-end").expect("the records end");
    let calls = text[begin..end].lines().filter_map(|line| {
        // Only the shard's own thread writes groups; a call that was interrupted in the trace by
        // another thread's shows up twice, once without its result.
        let is_group = line.contains("TLWGRP") || line.contains("TLWWAL");
        if line.contains("resumed>") {
            None
        } else if line.contains("RWF_DSYNC") && is_group {
            Some(Call::DurableWrite)
        } else if line.contains("pwrite") && is_group {
            Some(Call::Write)
        } else if line.contains("fdatasync(") && line.contains(".log>") {
            Some(Call::Sync)
        } else {
            None
        }
    });
    (calls.collect(), groups)
}

fn has_strace(what: &str) -> bool {
    let there = Command::new("strace").arg("-V").output().is_ok();
    if !there {
        not_run(&format!("system calls {what}"), &"strace is missing");
    }
    there
}

fn check(partitions: usize) {
    if !has_strace(&format!("with {partitions} partitions")) {
        return;
    }
    let (calls, groups) = trace(partitions, 2000, "blocking", "write_then_sync");
    assert!(groups > 10, "{groups} groups");
    // The last group's calls may lie behind the mark's first lines, never before its sync: a
    // ticket resolves only when the sync has returned.
    let writes = calls.iter().filter(|call| **call == Call::Write).count();
    assert_eq!(writes, groups, "one write for each group");
    for pair in calls.chunks(2) {
        assert_eq!(pair, [Call::Write, Call::Sync], "a write, then its sync, before anything else");
    }
}

#[test]
fn a_group_is_one_write_and_one_sync_with_one_partition() {
    check(1);
}

#[test]
fn a_group_is_one_write_and_one_sync_with_ten_thousand_partitions() {
    check(10_000);
}

#[test]
fn told_to_leave_it_to_the_ring_a_shard_makes_no_such_call() {
    if !has_strace("of the ring's own strategies") {
        return;
    }
    for strategy in ["dsync", "write_then_sync"] {
        let (calls, groups) = trace(1, 2000, "uring", strategy);
        assert!(groups > 10, "{groups} groups");
        assert_eq!(calls, [], "{strategy}");
    }
}

#[test]
fn an_appender_allocates_nothing() {
    let run = Command::new(env!("CARGO_BIN_EXE_appender-calls")).arg("allocations").output().unwrap();
    assert!(run.status.success(), "{}", String::from_utf8_lossy(&run.stderr));
}

#[test]
fn an_appender_makes_a_system_call_only_for_its_first_record_after_idleness() {
    if !has_strace("of an appender") {
        return;
    }
    // Without `-f`, strace follows only the appending thread. It prints to stderr.
    let traced = [env!("CARGO_BIN_EXE_appender-calls"), "system-calls"];
    let run = Command::new("strace").args(traced).output().expect("strace starts");
    let trace = String::from_utf8_lossy(&run.stderr);
    assert!(run.status.success(), "{trace}");
    for (case, expected) in [("idle", 1), ("writing", 0), ("writing-append", 1), ("polling", 0), ("full", 0)]
    {
        let (_, after) = trace.split_once(&format!("\"mark-{case}\"")).expect("the case begins");
        let calls = Vec::from_iter(after.lines().skip(1).take_while(|line| !line.contains("mark-end")));
        assert_eq!(calls.len(), expected, "{case}: {calls:#?}");
    }
}
