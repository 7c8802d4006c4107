//! The README's first command, and the example `key_value` as a process that is killed.

#[allow(dead_code, reason = "the tests call what its `main` calls")]
#[path = "../../../engine/demo.rs"]
mod demo;

use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, Stdio};

use thalweg_io::Device;
use thalweg_tests::{Directory, not_run};

const KEYS: usize = 13;

#[test]
fn the_demo_reports_both_latencies_and_leaves_nothing_behind() {
    let (directory, mut output) = (Directory::new(), Vec::<u8>::new());
    fs::create_dir(directory.path()).unwrap();
    demo::run(&directory.path(), &mut output).unwrap();
    let output = String::from_utf8(output).unwrap();
    for row in ["\npwrite + fdatasync ", "\nThalweg append "] {
        assert_eq!(output.matches(row).count(), 2, "{output}");
    }
    assert!(output.contains(" million durable records/s; a call's p50 is "), "{output}");
    assert!(output.ends_with(" records, intact and in order.\n"), "{output}");
    assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0);
}

#[test]
fn the_demo_avoids_a_tmpfs() {
    let is_tmpfs =
        |place: &str| Device::of(Path::new(place)).is_ok_and(|it| it.file_system_name() == "tmpfs");
    if !is_tmpfs("/dev/shm") || is_tmpfs("/usr") {
        return not_run("the demo's choice of a directory", &"it needs a tmpfs and another file system");
    }
    assert_eq!(demo::first_on_disk(["/dev/shm", "/usr"]), "/usr");
    assert_eq!(demo::first_on_disk(["/dev/shm", "missing"]), "/dev/shm");
}

/// Starts the store. The commands must fit into a pipe.
fn key_value(directory: &Path, commands: &[String]) -> Child {
    let mut command = thalweg_io::isolation::example("key_value");
    command.arg(directory).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().unwrap();
    commands.iter().for_each(|line| writeln!(child.stdin.as_mut().unwrap(), "{line}").unwrap());
    child
}

/// The key and value of the change at `offset`. Key 0 is set only once, so a snapshot has to carry it.
fn change(offset: usize) -> (usize, Option<String>) {
    let key = if offset == 0 { 0 } else { 1 + offset % (KEYS - 1) };
    (key, (offset % 5 != 4).then(|| format!("value {offset}")))
}

/// Checks that the store has the state after all changes in its log, and returns the log's end.
fn check_state(directory: &Path) -> usize {
    let mut commands = vec!["status".to_owned()];
    commands.extend((0..KEYS).map(|key| format!("get {key}")));
    let output = key_value(directory, &commands).wait_with_output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let output = String::from_utf8(output.stdout).unwrap();
    let lines: Vec<&str> = output.lines().collect();
    let end: usize = lines[0].split_once("..").unwrap().1.parse().unwrap();
    let mut model = BTreeMap::<usize, Option<String>>::new();
    model.extend((0..end).map(change));
    let expected: Vec<String> = (0..KEYS).map(|key| format!("{:?}", model.remove(&key).flatten())).collect();
    assert_eq!(lines[1..], expected[..], "after {end} changes");
    end
}

#[test]
fn the_key_value_store_survives_kills_and_refuses_a_replay_with_a_gap() {
    let (directory, mut end) = (Directory::new(), 0_usize);
    let path = directory.path();
    // The first kill comes as a snapshot begins, and the others on either side of later ones.
    for responses in [100, 30, 170, 99] {
        let command = |offset| match change(offset) {
            (key, Some(value)) => format!("set {key} {value}"),
            (key, None) => format!("delete {key}"),
        };
        let commands: Vec<String> = (end..end + 400).map(command).collect();
        let mut child = key_value(&path, &commands);
        let mut lines = BufReader::new(child.stdout.take().unwrap()).lines().map(Result::unwrap);
        let mut stored: Vec<String> = lines.by_ref().take(responses).collect();
        child.kill().unwrap();
        let output = child.wait_with_output().unwrap();
        stored.extend(lines);
        assert!(stored.len() >= responses, "{output:?}");
        let acknowledged = end + stored.len();
        assert_eq!(stored.last(), Some(&format!("stored {}", acknowledged - 1)));
        end = check_state(&path);
        assert!((acknowledged..=acknowledged + 1).contains(&end), "{end} after {acknowledged}");
    }

    let refusal = || {
        let output = key_value(&path, &[]).wait_with_output().unwrap();
        assert!(!output.status.success(), "{output:?}");
        String::from_utf8(output.stderr).unwrap()
    };
    fs::rename(path.join("snapshot"), path.join("aside")).unwrap();
    assert!(refusal().contains("BelowLogStart"), "the trimmed changes are missed");
    fs::rename(path.join("aside"), path.join("snapshot")).unwrap();
    fs::remove_dir_all(path.join("log")).unwrap();
    assert!(refusal().contains("BeyondEnd"), "the log is missed");
}
