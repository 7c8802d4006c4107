//! `thalweg probe`, and the setting `commit.strategy`.

use std::fs;
use std::process::Stdio;

use crate::home::Home;

/// A home whose engine has the strategy `auto`.
fn automatic(wal_file_bytes: u64) -> Home {
    let home = Home::new();
    home.write("config.toml", format!("wal.file_bytes = {wal_file_bytes}\ncache.bytes = 16777216\n"));
    home
}

fn names(home: &Home, dir: &str) -> Vec<String> {
    let entries = fs::read_dir(home.path(dir)).unwrap();
    let mut names: Vec<_> = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    names.sort_unstable();
    names
}

/// Runs with events; returns those.
#[track_caller]
fn events(home: &Home, args: &str) -> String {
    let output = home.command(args.split(' ')).env("THALWEG_LOG", "info").output().unwrap();
    let text = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.success(), "{text}");
    text
}

#[test]
fn a_new_directory_commits_with_dsync_and_is_not_measured() {
    let home = automatic(4 << 20);
    let said = events(&home, "log create a");
    assert!(said.contains("commit strategy chosen") && said.contains("strategy=dsync"), "{said}");
    assert_eq!(names(&home, "data"), ["LOCK", "SUPERBLOCK", "shard-0"]);
}

#[test]
fn the_removed_strategies_are_refused_with_the_valid_ones() {
    let home = Home::new();
    for strategy in ["hybrid", "blocking"] {
        home.write("config.toml", format!("commit.strategy = \"{strategy}\"\n"));
        home.run("log create a")
            .fails(1, &["commit.strategy", "one of auto, dsync, write_then_sync", strategy]);
    }
}

#[test]
fn a_strategy_that_is_asked_for_by_name_is_taken_unmeasured() {
    for strategy in ["dsync", "write_then_sync"] {
        let home = automatic(4 << 20);
        home.write("config.toml", format!("wal.file_bytes = 4194304\ncommit.strategy = \"{strategy}\"\n"));
        let said = events(&home, "log append a --create one");
        assert!(said.contains(&format!("strategy={strategy}")), "{said}");
        assert!(said.contains("set by commit.strategy"), "{said}");
        assert_eq!(home.run("log read a").quiet(), "one\n");
        assert_eq!(names(&home, "data"), ["LOCK", "SUPERBLOCK", "shard-0"]);
    }
}

#[test]
fn a_probe_of_any_directory_shows_every_load_and_leaves_nothing() {
    let home = automatic(4 << 20);
    fs::create_dir(home.path("disk")).unwrap();
    let report = home.run("probe disk --seconds 1 --json").json().remove(0);
    assert_eq!(names(&home, "disk"), Vec::<String>::new());
    let figures = report["figures"].as_array().unwrap();
    assert!(figures.len() >= 9 && figures.iter().all(|each| each["strategy"] == "dsync"), "{report}");
    assert!(report["spread"].as_f64().unwrap() <= 0.1 || report["noisy"] == true, "{report}");
    let reading = &report["reading"];
    let rates = ["read_alone_bytes_per_s", "read_beside_bytes_per_s"].map(|name| &reading[name]);
    let times = ["commit_alone_p50_us", "commit_beside_p50_us"].map(|name| &reading[name]);
    let ratios = ["commit", "read"].map(|name| &reading[name]["median"]);
    // What is not finite is null in JSON.
    for figure in [rates, times, ratios].concat() {
        assert!(figure.as_f64().is_some_and(|figure| figure > 0.0), "{reading}");
    }
    let text = home.run("probe disk --seconds 1 --sizes");
    assert!(text.quiet().contains("\ncommits  dsync: the default"), "{}", text.text());
    assert!(text.text().contains("\nWAITS "), "{}", text.text());
    assert!(text.text().contains("\nreads    commit latency during reads"), "{}", text.text());
    assert!(
        text.text().contains("\n1024 ") && text.text().contains("newly allocated blocks / zero-filled"),
        "{}",
        text.text()
    );
    assert_eq!(names(&home, "disk"), Vec::<String>::new());
}

#[test]
fn a_probe_stores_nothing_in_a_data_directory_and_refuses_an_open_one() {
    let home = automatic(4 << 20);
    home.run("log create a").quiet();
    home.run("probe --seconds 1").quiet();
    assert_eq!(names(&home, "data"), ["LOCK", "SUPERBLOCK", "shard-0"]);
    assert_eq!(home.run("verify").quiet().lines().last(), Some("no corruption found"));
    let mut owner = home.spawn("log append a", Stdio::piped());
    crate::home::wait_until("the log is open", || !home.run("verify").stderr.is_empty());
    home.run("probe --seconds 1").fails(1, &["is locked by", "hint"]);
    drop(owner.stdin.take());
    crate::home::wait_for(&mut owner);
}

#[test]
fn without_room_a_probe_says_so_and_a_log_still_opens() {
    // One that opens with files of 1.2 MiB, where no file may have 4 MiB.
    let home = automatic(1_228_800);
    let limited = |args: &str| home.run_within("trap '' XFSZ; ulimit -f 3072", args);
    let created = limited("log append a --create one");
    assert_eq!(created.code, Some(0), "{}", created.stderr);
    limited("probe --seconds 1").fails(1, &["cannot measure the device", "PROBE.tmp", "File too large"]);
    assert_eq!(names(&home, "data"), ["LOCK", "SUPERBLOCK", "shard-0"]);
    home.run("probe absent").fails(1, &["absent", "create the directory first"]);
}
