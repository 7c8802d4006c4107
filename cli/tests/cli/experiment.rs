//! What an experiment says, and that the host is as it was however it ends. Only copies of settings are set.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use serde_json::Value;

use crate::home::{Home, signal, wait_for, wait_until};

const HUGE: &str = "host/sys/kernel/mm/transparent_hugepage/enabled";
const BALANCING: &str = "host/proc/sys/kernel/numa_balancing";
const RECORD: &str = "host/var/lib/thalweg-doctor/undo.json";
const LIKE_THIS: [(&str, &str); 2] = [(HUGE, "[always] madvise never\n"), (BALANCING, "1\n")];

/// A home with a directory to commit in, and a host with two settings, neither as either side has it.
fn rehearsal() -> Home {
    let home = Home::new();
    fs::create_dir(home.path("disk")).unwrap();
    for (path, text) in LIKE_THIS {
        fs::create_dir_all(home.path(path).parent().unwrap()).unwrap();
        home.write(path, text);
    }
    home
}

#[track_caller]
fn nothing_is_changed(home: &Home) {
    for (path, text) in LIKE_THIS {
        assert_eq!(String::from_utf8(home.read(path)).unwrap(), text, "{path}");
    }
    assert!(!home.path(RECORD).exists());
}

/// An experiment without end that has set something already.
fn under_way(home: &Home) -> Child {
    let args = "doctor experiment huge-pages --root host --on disk --rounds 1000 --seconds 0.1";
    let child = home.spawn(args, Stdio::null());
    wait_until("a side is set", || home.read(HUGE) != LIKE_THIS[0].1.as_bytes());
    child
}

/// The process that waits for the end of an experiment, as its folder in `/proc`.
fn guard_of(experiment: &Child) -> PathBuf {
    let parent = format!("PPid:\t{}", experiment.id());
    let is_it = |process: &PathBuf| {
        let status = fs::read_to_string(process.join("status")).unwrap_or_default();
        status.lines().any(|line| line == parent)
    };
    fs::read_dir("/proc").unwrap().map(|entry| entry.unwrap().path()).find(is_it).unwrap()
}

/// Also if nobody has asked yet how it ended.
fn has_ended(process: &Path) -> bool {
    fs::read(process.join("cmdline")).unwrap_or_default().is_empty()
}

/// Kills an experiment that has set something, and before it the process that would set that back.
fn kill_with_its_guard(home: &Home) {
    let mut child = under_way(home);
    let guard = guard_of(&child);
    let killed = Command::new("kill").args(["-s", "KILL"]).arg(guard.file_name().unwrap()).status();
    assert!(killed.unwrap().success());
    wait_until("the guard is dead", || has_ended(&guard));
    child.kill().unwrap();
    child.wait().unwrap();
    assert!(home.path(RECORD).exists());
}

#[test]
fn everything_is_tried_or_says_why_not() {
    let home = rehearsal();
    let listed = home.run("doctor experiment --list --root host --json").json();
    let args = "doctor experiment --all --root host --on disk --rounds 6 --seconds 0.001 --json";
    let tried = home.run(args).json();
    nothing_is_changed(&home);
    assert_eq!(fs::read_dir(home.path("disk")).unwrap().count(), 0);
    assert_eq!(tried.len(), listed.len());
    for knob in &listed {
        let found = tried.iter().find(|found| found["knob"] == knob["knob"]).unwrap();
        assert_eq!(found["why"].is_string(), knob["why_not"].is_string(), "{knob} {found}");
        if found["why"].is_string() {
            continue;
        }
        assert_eq!(found["rounds"], 6);
        for name in ["p50", "p99"] {
            let of = |part: &str| found[name][part].as_f64().unwrap();
            assert!(0.0 < of("low") && of("low") <= of("median") && of("median") <= of("high"), "{found}");
        }
        assert!(found["sides"][1]["p50_us"].as_f64().unwrap() > 0.0, "{found}");
    }
    let can = |id: &str| listed.iter().any(|knob| knob["knob"] == id && knob["why_not"] == Value::Null);
    assert!(can("huge-pages") && can("numa-balancing") && can("pre-written") && !can("scheduler"));
}

#[test]
fn a_table_for_the_guide_comes_from_one_command() {
    let home = rehearsal();
    let args = "doctor experiment pre-written huge-pages --root host --on disk --rounds 6 --seconds 0.001";
    let text = home.run(&format!("{args} --markdown"));
    assert!(
        text.quiet()
            .contains("| [`pre-written`](file-system.md) | never written instead of written before |")
    );
    assert!(text.text().starts_with("Measured by `thalweg doctor experiment --markdown`"), "{}", text.text());
    assert!(home.run(args).quiet().contains("\nhuge-pages "));
    nothing_is_changed(&home);
}

#[test]
fn an_experiment_that_is_asked_to_stop_sets_everything_back() {
    let home = rehearsal();
    let mut child = under_way(&home);
    let guard = guard_of(&child);
    signal(&child, "INT");
    assert_eq!(wait_for(&mut child), Some(130));
    nothing_is_changed(&home);
    assert!(has_ended(&guard));
}

#[test]
fn whoever_asks_twice_waits_until_everything_is_set_back() {
    let home = rehearsal();
    let args = "doctor experiment huge-pages --root host --on disk --seconds 60";
    let mut child = home.spawn(args, Stdio::null());
    wait_until("a side is set", || home.read(HUGE) != LIKE_THIS[0].1.as_bytes());
    // Signals that arrive before the process runs count as one.
    wait_until("it ends", || {
        signal(&child, "INT");
        child.try_wait().unwrap().is_some()
    });
    assert_eq!(wait_for(&mut child), Some(130));
    nothing_is_changed(&home);
}

#[test]
fn what_a_killed_experiment_has_set_is_set_back_without_anybody() {
    for _ in 0..3 {
        let home = rehearsal();
        let mut child = under_way(&home);
        let guard = guard_of(&child);
        child.kill().unwrap();
        child.wait().unwrap();
        wait_until("the guard has done its work", || has_ended(&guard));
        nothing_is_changed(&home);
    }
}

#[test]
fn a_host_is_judged_without_what_an_experiment_has_set_that_was_killed_with_its_guard() {
    let home = rehearsal();
    kill_with_its_guard(&home);
    let fixed = home.run("doctor --root host --fix --only huge-pages");
    assert!(fixed.quiet().starts_with("no settings to change"), "{fixed:?}");
    nothing_is_changed(&home);
}

#[test]
fn what_an_experiment_has_set_that_was_killed_with_its_guard_is_taken_back_by_undo() {
    for _ in 0..3 {
        let home = rehearsal();
        kill_with_its_guard(&home);
        assert!(home.run("doctor undo --root host").quiet().contains("restored "));
        nothing_is_changed(&home);
    }
}

#[test]
fn what_can_not_be_tried_is_said() {
    let home = rehearsal();
    home.run("doctor experiment").fails(2, &["SETTING"]);
    home.run("doctor experiment sheduler").fails(2, &["no such setting", "scheduler"]);
    home.run("doctor experiment polling --on absent").fails(2, &["absent", "create the directory first"]);
    home.run("doctor experiment polling --on disk --rounds 5").fails(2, &["must be 6 to 1000"]);
    home.run("doctor experiment scheduler --root host --on disk").fails(2, &["scheduler cannot be tested"]);
    home.run("log create a").quiet();
    let mut owner = home.spawn("log append a", Stdio::piped());
    wait_until("the log is open", || !home.run("verify").stderr.is_empty());
    home.run("doctor experiment pre-written").fails(2, &["is locked by", "hint"]);
    drop(owner.stdin.take());
    wait_for(&mut owner);
}
