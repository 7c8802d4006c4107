//! The commands that show, verify, clean up and recover a log's tiered storage in a folder.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use serde_json::{Value, json};
use thalweg::{Config, Engine, PartitionConfig, Record};
use thalweg_remote::store::{StoreOptions, open};
use thalweg_remote::tier::{Tier, TierConfig};

use crate::home::{Home, signal, wait_for, wait_until};
use crate::served::Served;

/// An object that an upload has left which ended in the middle.
const LEFT: &str = "store/segment/0000000100000fff.log";

/// A closed log with six objects in its store: 60 records of `a`, 30 of `b`.
fn with_store() -> Home {
    let home = Home::new();
    let mut config: Config = toml::from_str(std::str::from_utf8(&home.read("config.toml")).unwrap()).unwrap();
    config.threads.pin = false;
    let engine = Engine::open(config.with_data_dir(home.path("data"))).unwrap();
    let folder = |name| open(&format!("file://{}", home.path(name).display()), &StoreOptions::default());
    let (store, copy) = (folder("store").unwrap(), folder("data/history").unwrap());
    // Nothing goes by itself.
    let config = TierConfig { upload_age_max_ms: 1 << 40, ..TierConfig::default() };
    let tier = Tier::start(engine.log(), store, copy, config, false).unwrap();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let tiered = PartitionConfig::default().with_tiered(true);
    let partitions = ["a", "b"].map(|name| engine.create(name, tiered).unwrap());
    for round in 0..6 {
        for partition in &partitions[..if round < 3 { 2 } else { 1 }] {
            let record = |nth| Record::new(format!("{}-{round}-{nth}", partition.name())).at_ms(round);
            partition.append((0..10).map(record).collect::<Vec<_>>()).wait().unwrap();
        }
        runtime.block_on(tier.flush()).unwrap();
    }
    drop(tier);
    engine.close().unwrap();
    home
}

fn url(home: &Home) -> String {
    format!("--from file://{}", home.path("store").display())
}

fn objects(home: &Home) -> Vec<PathBuf> {
    let mut files: Vec<_> =
        fs::read_dir(home.path("store/segment")).unwrap().map(|entry| entry.unwrap().path()).collect();
    files.sort();
    files
}

#[test]
fn the_status_is_shown_from_the_store_alone() {
    let home = with_store();
    fs::remove_dir_all(home.path("data")).unwrap();
    let from = url(&home);
    let shown = home.run(&format!("tier status {from}"));
    let lines: Vec<_> = shown.quiet().lines().collect();
    assert!(lines[1].starts_with("owner ") && lines[1].ends_with(", epoch 1"), "{lines:?}");
    let words = |line: &str| line.split_whitespace().take(4).collect::<Vec<_>>().join(" ");
    assert_eq!(
        lines[6..].iter().map(|line| words(line)).collect::<Vec<_>>(),
        ["PARTITION START END OBJECTS", "a 0 60 6", "b 0 30 3"]
    );
    let status = home.run(&format!("tier status {from} --json")).json().remove(0);
    assert_eq!((&status["objects"], &status["partitions"][1]["end"]), (&json!(6), &json!(30)), "{status}");
    let sizes = |key: &str| [0, 1].map(|at| status["partitions"][at][key].as_u64().unwrap());
    assert!(sizes("bytes") <= sizes("unpacked_bytes") && lines[3].starts_with("unpacked "), "{status}");
    assert_eq!(status["unpacked_bytes"], sizes("unpacked_bytes").iter().sum::<u64>());
    assert!(!home.path("data").exists(), "looking makes nothing");
}

#[test]
fn damage_is_named_with_its_place_and_what_it_hits() {
    let home = with_store();
    let verify = format!("tier verify {}", url(&home));
    assert!(home.run(&verify).quiet().ends_with("\nno corruption found\n"));
    let files = objects(&home);
    let whole = fs::read(&files[1]).unwrap();
    let mut damaged = whole.clone();
    damaged[100] ^= 1;
    fs::write(&files[1], &damaged).unwrap();
    fs::write(&files[2], &whole[..4096]).unwrap();
    fs::remove_file(&files[4]).unwrap();
    let ran = home.run(&verify);
    assert_eq!((ran.code, ran.stderr.as_str()), (Some(1), ""), "{ran:?}");
    for words in ["it holds \"a\", offsets 10..20", "\"b\", offsets 10..20", "is missing", "3 corrupt"] {
        assert!(ran.text().contains(words), "{words:?} is not in {}", ran.text());
    }
    let ran = home.run(&format!("{verify} --json"));
    let report: Value = serde_json::from_slice(&ran.stdout).unwrap();
    assert_eq!(
        (&report["clean"], report["damage"].as_array().unwrap().len()),
        (&json!(false), 3),
        "{report}"
    );
}

#[test]
fn small_objects_become_one_and_what_nobody_needs_goes() {
    let home = with_store();
    let from = url(&home);
    home.write(LEFT, "half of an object");
    assert!(home.run(&format!("tier gc {from} --dry-run")).quiet().starts_with("would delete 1 objects"));
    home.run(&format!("tier gc {from}")).fails(1, &["Permanently delete 1 objects", "add --yes"]);
    assert!(home.path(LEFT).exists());
    assert!(home.run(&format!("tier gc {from} --yes")).quiet().starts_with("deleted 1 objects"));
    assert!(home.run(&format!("tier gc {from}")).quiet().starts_with("nothing to delete"));
    // What is on disk only goes first.
    home.run("log append a late").quiet();
    let done = home.run(&format!("tier compact {from} --json")).json().remove(0);
    assert_eq!((&done["uploaded_objects"], &done["merged_objects"]), (&json!(1), &json!(7)), "{done}");
    assert_eq!(objects(&home).len(), 1, "those that were merged are gone");
    home.run(&format!("tier compact {from} --single-object")).quiet();
    assert_eq!(objects(&home).len(), 2, "one for each partition");
    home.run(&format!("tier verify {from}")).quiet();
    let status = home.run(&format!("tier status {from} --json")).json().remove(0);
    assert_eq!(status["partitions"][0]["end"], 61, "{status}");
    home.run("verify").quiet();
}

#[test]
fn what_was_merged_is_deleted_also_if_another_partition_is_damaged() {
    let home = with_store();
    let first = objects(&home).remove(0);
    let mut bytes = fs::read(&first).unwrap();
    // The records of `b` are the last in the first block.
    let of_b = bytes[..4096].iter().rposition(|byte| *byte != 0).unwrap();
    bytes[of_b] ^= 1;
    fs::write(&first, bytes).unwrap();
    let name = first.file_name().unwrap().to_str().unwrap();
    home.run(&format!("tier compact {} --single-object", url(&home))).fails(1, &[name]);
    assert_eq!(objects(&home).len(), 1 + 3, "that of `a`, and those that `b` is in");
}

#[test]
fn a_lost_log_is_recovered_and_the_old_log_is_fenced() {
    let home = with_store();
    let from = url(&home);
    home.run(&format!("recover {from}")).fails(1, &["data is not empty", "new --data-dir"]);
    let recovered = home.run(&format!("recover --yes {from} --data-dir new --json")).json().remove(0);
    assert_eq!((&recovered["partitions"], &recovered["offsets"]), (&json!(2), &json!(90)), "{recovered}");
    home.run("verify --data-dir new").quiet();
    let appended = home.run("log append a --data-dir new next");
    assert_eq!(appended.quiet(), "60\n", "it goes on where it was");
    home.run(&format!("tier compact {from}"))
        .fails(1, &["belongs to log", "not to the log in", "thalweg recover"]);
    home.run(&format!("tier gc {from} --yes")).fails(1, &["not to the log in"]);
    home.run(&format!("tier compact {from} --data-dir new")).quiet();
    let status = home.run(&format!("tier status {from} --json")).json().remove(0);
    assert_eq!(status["partitions"][0]["end"], 61, "{status}");
}

#[test]
fn a_new_store_begins_with_what_is_on_disk() {
    let home = with_store();
    home.run(&format!("tier begin --to file://{}", home.path("store").display()))
        .fails(1, &["already contains a tiered log", "give a new prefix"]);
    home.run("log trim a --before 20 --local").quiet();
    fs::create_dir(home.path("other")).unwrap();
    let begin = format!("tier begin --to file://{} --json", home.path("other").display());
    let begun = home.run(&begin).json().remove(0);
    assert_eq!(begun["left_behind"], json!({ "a": 20 }), "{begun}");
    let from = format!("--from file://{}", home.path("other").display());
    let status = home.run(&format!("tier status {from} --json")).json().remove(0);
    let of = |nth: usize| (&status["partitions"][nth]["start"], &status["partitions"][nth]["end"]);
    assert_eq!((of(0), of(1)), ((&json!(20), &json!(60)), (&json!(0), &json!(30))), "{status}");
    home.run(&format!("tier compact {from}")).quiet();
}

/// A stopped broker whose directory is a copy from before the record `b`. Both topics have had `a` and `b`.
fn with_older_directory() -> Served {
    let mut broker = Served::new("store.url = \"file:///proc/self/cwd/store\"\ntier.upload_age_max_ms = 100");
    broker.run("topic create local").quiet();
    broker.run("topic create tiered --set remote.storage.enable=true").quiet();
    let produce_and_stop = |broker: &mut Served, value: &str, end: u64| {
        for topic in ["local", "tiered"] {
            broker.run(&format!("topic produce {topic} {value}")).succeeds();
        }
        wait_until("the upload", || {
            let ran = broker.run(&format!("tier status {} --json", url(&broker.home)));
            // The first upload creates the manifest.
            if ran.stderr.contains("no tiered log was found") {
                return false;
            }
            let status = ran.json().remove(0);
            let mut partitions = status["partitions"].as_array().unwrap().iter();
            partitions.any(|it| it["partition"].as_str().unwrap().contains("tiered") && it["end"] == end)
        });
        signal(&broker.process, "TERM");
        assert_eq!(wait_for(&mut broker.process), Some(0));
    };
    produce_and_stop(&mut broker, "a", 1);
    let (data, copy) = (broker.home.path("data"), broker.home.path("copy"));
    assert!(Command::new("cp").arg("-a").args([&data, &copy]).status().unwrap().success());
    broker.restart();
    produce_and_stop(&mut broker, "b", 2);
    fs::remove_dir_all(&data).and_then(|()| fs::rename(copy, data)).unwrap();
    broker
}

#[test]
fn an_older_directory_stays_refused_without_consent() {
    let broker = with_older_directory();
    let asked = broker.run(&format!("tier accept {}", url(&broker.home)));
    asked.fails(1, &["the directory is an older copy", "add --yes"]);
    broker
        .run(&format!("serve --listen {}", broker.address))
        .fails(1, &["older copy", "thalweg tier accept"]);
}

#[test]
fn an_accepted_directory_goes_on_with_what_the_store_has() {
    let mut broker = with_older_directory();
    let report = broker.run(&format!("tier accept {} --yes --json", url(&broker.home))).json().remove(0);
    let ends = json!([{ "partition": "local/0", "offset": 1 }, { "partition": "tiered/0", "offset": 2 }]);
    assert_eq!(report, json!({ "lost": [], "continued": ends }));
    broker.restart();
    for (topic, want) in [("local", "a\nc\n"), ("tiered", "a\nb\nc\n")] {
        broker.run(&format!("topic produce {topic} c")).succeeds();
        assert_eq!(broker.run(&format!("topic consume {topic}")).quiet(), want);
    }
}

#[test]
fn a_store_without_a_manifest_is_refused_and_nothing_is_made() {
    let home = Home::new();
    let from = url(&home);
    for command in ["tier status", "recover", "tier compact", "tier gc"] {
        home.run(&format!("{command} {from}")).fails(1, &["there is no directory", "the log's store.url"]);
    }
    home.run(&format!("tier verify {from}")).fails(2, &["there is no directory"]);
    assert!(!home.path("store").exists());
    fs::create_dir(home.path("store")).unwrap();
    home.run(&format!("recover {from}")).fails(1, &["no tiered log was found"]);
    assert!(!home.path("data").exists());
    home.run("tier status --from bucket:").fails(1, &["the path of a directory, or begin with"]);
}

#[test]
fn doctor_says_whether_a_store_can_be_trusted() {
    let home = Home::new();
    fs::create_dir(home.path("store")).unwrap();
    let store = format!("file://{}", home.path("store").display());
    let ran = home.run(&format!("doctor --json --only clock-source --store {store}"));
    let report: Value = serde_json::from_slice(&ran.stdout).unwrap();
    let checks = report["checks"].as_array().unwrap();
    let of = |id: &str| checks.iter().find(|check| check["id"] == id).unwrap();
    assert_ne!(of("store-answers")["verdict"], "fail", "{report}");
    assert_eq!(of("store-create")["verdict"], "pass", "{report}");
    let left = ["race", "doctor"].map(|folder| home.path("store").join(folder));
    assert!(left.iter().all(|folder| !folder.exists() || fs::read_dir(folder).unwrap().next().is_none()));
    home.run(&format!("doctor --store {store}-typo")).fails(2, &["there is no directory"]);
}
