//! Commands that only read write nothing, and root leaves a directory usable by its owner.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use crate::home::{Home, Ran, not_run};

const NOBODY: u32 = 65_534;

const READING: [&str; 9] = [
    "log list",
    "log describe p",
    "log read p",
    "log tail p",
    "log export p -",
    "meta dump",
    "dump",
    "verify",
    "repair --dry-run",
];

fn is_root() -> bool {
    fs::metadata("/proc/self").unwrap().uid() == 0
}

/// `path` and everything below it.
fn tree(path: &Path) -> Vec<PathBuf> {
    let below = fs::read_dir(path).into_iter().flatten().flat_map(|entry| tree(&entry.unwrap().path()));
    std::iter::once(path.to_owned()).chain(below).collect()
}

/// What any change of a file or folder changes.
fn snapshot(home: &Home) -> Vec<(PathBuf, u64, i64, i64)> {
    let describe = |path: PathBuf| {
        let meta = fs::metadata(&path).unwrap();
        (path, meta.ino(), meta.ctime(), meta.ctime_nsec())
    };
    tree(&home.path("data")).into_iter().map(describe).collect()
}

fn set_mode(path: &Path, mode: u32) {
    fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
}

/// Runs a command as a user to whom permissions apply.
fn unprivileged(home: &Home, args: &str) -> Ran {
    let mut command = home.command(args.split(' '));
    if is_root() {
        command.uid(NOBODY).gid(NOBODY);
    }
    Ran::from(command.output().unwrap())
}

#[test]
fn reading_commands_change_nothing_and_work_on_a_read_only_copy_of_a_killed_log() {
    let home = Home::new();
    let mut writer = home.spawn("log append p --create", Stdio::piped());
    writer.stdin.as_mut().unwrap().write_all(b"one\n").unwrap();
    assert_eq!(BufReader::new(writer.stdout.as_mut().unwrap()).lines().next().unwrap().unwrap(), "0");
    writer.kill().unwrap();
    writer.wait().unwrap();
    let before = snapshot(&home);
    let printed = READING.map(|args| home.run(args).succeeds().to_owned());
    assert_eq!(printed[2], "one\n");
    assert_eq!(snapshot(&home), before);
    let all = tree(&home.path("."));
    all.iter().for_each(|path| set_mode(path, 0o555));
    let on_copy = READING.map(|args| unprivileged(&home, args));
    all.iter().for_each(|path| set_mode(path, 0o755));
    for (ran, printed) in on_copy.iter().zip(printed) {
        assert_eq!(ran.succeeds(), printed);
    }
    home.keeps_working();
}

#[test]
fn reading_commands_show_a_replica_up_to_its_end() {
    let home = Home::new();
    home.feed("log append p --create", b"one\ntwo\n").succeeds();
    let mut config = thalweg::Config::new(home.path("data"));
    (config.threads.pin, config.commit.strategy) = (false, thalweg::config::CommitSetting::Dsync);
    (config.wal.file_bytes, config.cache.bytes) = (4 << 20, 16 << 20);
    let engine = thalweg::Engine::open(config).unwrap();
    engine.partition("p").unwrap().to_replica().wait().unwrap();
    engine.close().unwrap();
    for args in ["log read p", "log tail p", "log export p -"] {
        assert_eq!(home.run(args).succeeds(), "one\ntwo\n", "{args}");
    }
}

#[test]
fn what_root_writes_belongs_to_the_owner_of_the_directory() {
    if !is_root() {
        return not_run("root in another user's data directory", "needs root");
    }
    let home = Home::new();
    set_mode(&home.path("."), 0o777);
    unprivileged(&home, "log append p --create one").succeeds();
    fs::remove_file(home.path("data/LOCK")).unwrap();
    // Has the next writer make the quarantine folder.
    fs::write(home.path("data/shard-0/00000000000000ff.log"), [0; 4096]).unwrap();
    std::os::unix::fs::chown(home.path("data/shard-0/00000000000000ff.log"), Some(NOBODY), None).unwrap();
    for args in READING.into_iter().chain(["log append p two"]) {
        home.run(args).succeeds();
        let of_root = |path: &PathBuf| fs::metadata(path).unwrap().uid() != NOBODY;
        assert_eq!(tree(&home.path("data")).into_iter().find(of_root), None, "{args}");
    }
    assert_eq!(unprivileged(&home, "log append p three").succeeds(), "2\n");
}

#[test]
fn root_recovers_a_log_and_creates_its_store_for_the_owner_of_the_parent_directory() {
    if !is_root() {
        return not_run("root in another user's directory", "needs root");
    }
    let home = Home::new();
    home.write("config.toml", "");
    set_mode(&home.path("."), 0o755);
    fs::create_dir(home.path("roots")).unwrap();
    std::os::unix::fs::chown(home.path("."), Some(NOBODY), Some(NOBODY)).unwrap();
    let url = crate::embedding::tiered_log(&home, "p");
    fs::remove_dir_all(home.path("data")).unwrap();
    assert!(!home.run(&format!("recover --yes --from {url}")).succeeds().contains("owned by root"));
    for path in [tree(&home.path("data")), tree(&home.path("bucket"))].concat() {
        assert_eq!(fs::metadata(&path).unwrap().uid(), NOBODY, "{}", path.display());
    }
    assert_eq!(unprivileged(&home, "log append p four").succeeds(), "4\n");
    let drill = home.run(&format!("recover --drill --from {url} --data-dir roots/data"));
    assert!(drill.succeeds().contains("owned by root"));
}
