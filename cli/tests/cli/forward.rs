//! `thalweg log forward`. `tests/clients/pipelines/commands.py` has its kills and an unclean election.

mod link;
mod loss;

use std::fs;
use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};

use serde_json::json;
use thalweg::{Config, Engine, Offset, PartitionConfig, Record};

use crate::home::{Home, Ran, signal, wait_for, wait_until};
use crate::served::Served;
use crate::topic_records::{contents, numbers};

/// A log with the partition `events`, and a broker with a topic of that name.
struct Rig {
    log: Home,
    broker: Served,
}

impl Rig {
    fn new(topic_flags: &str) -> Rig {
        Rig::with_broker(Served::new(""), topic_flags)
    }

    fn with_broker(broker: Served, topic_flags: &str) -> Rig {
        let rig = Rig { log: Home::new(), broker };
        rig.broker.run(&format!("topic create events{topic_flags}")).quiet();
        rig.append(0..3);
        rig
    }

    fn append(&self, range: std::ops::Range<u32>) {
        self.log.feed("log append events --create", numbers(range).as_bytes()).quiet();
    }

    fn forward(&self, args: &str) -> Ran {
        self.log.run(&format!("log forward --broker {} {args}", self.broker.address))
    }

    fn follow(&self) -> Child {
        self.follow_at(&self.broker.address, "events")
    }

    fn follow_at(&self, address: &str, args: &str) -> Child {
        self.log.spawn(&format!("log forward --broker {address} {args}"), Stdio::null())
    }

    fn topic(&self) -> String {
        self.broker.run("topic consume events").quiet().to_owned()
    }

    #[track_caller]
    fn expect(&self, want: &str) {
        wait_until("the topic has the records", || self.topic().len() >= want.len());
        assert_eq!(self.topic(), want);
    }

    fn forget_position(&self) {
        let delete = || self.broker.run("group delete thalweg-forward-events-0 --yes").code == Some(0);
        wait_until("the group is deleted", delete);
    }
}

fn ended(mut forwarder: Child) -> Ran {
    wait_for(&mut forwarder);
    Ran::from(forwarder.wait_with_output().unwrap())
}

fn stopped(forwarder: Child) -> Ran {
    signal(&forwarder, "TERM");
    ended(forwarder)
}

#[test]
fn records_that_have_left_the_disk_are_forwarded_from_the_store() {
    let rig = Rig { log: Home::new(), broker: Served::new("") };
    rig.broker.run("topic create events").quiet();
    rig.log.write("config.toml", "");
    crate::embedding::tiered_log(&rig.log, "events");
    rig.forward("events --once").succeeds();
    assert_eq!(rig.topic(), "0\n1\n2\n3\n");
}

#[test]
fn it_goes_on_after_a_recovery_that_lost_nothing_and_otherwise_says_where() {
    let rig = Rig { log: Home::new(), broker: Served::new("") };
    rig.broker.run("topic create events").quiet();
    rig.log.write("config.toml", "");
    let url = crate::embedding::tiered_log(&rig.log, "events");
    let recover = || {
        fs::remove_dir_all(rig.log.path("data")).unwrap();
        rig.log.run(&format!("recover --yes --from {url}")).succeeds();
    };
    rig.forward("events --once").succeeds();
    // The second recovery meets the position that a run without new records has stored.
    for new in [4..4, 4..6] {
        recover();
        rig.append(new.clone());
        rig.forward("events --once").succeeds();
        assert_eq!(rig.topic(), numbers(0..new.end));
    }

    // The store never gets the last record that is forwarded, and the recovered log reuses its offset.
    let copy = Command::new("cp").arg("-a").args([rig.log.path("bucket"), rig.log.path("earlier")]).status();
    assert!(copy.unwrap().success());
    rig.append(6..7);
    rig.forward("events --once").succeeds();
    fs::remove_dir_all(rig.log.path("bucket")).unwrap();
    fs::rename(rig.log.path("earlier"), rig.log.path("bucket")).unwrap();
    recover();
    rig.append(7..9);
    rig.forward("events").fails(1, &["store lacks the last record", "went on at offset 6", "--from 6"]);
    rig.forget_position();
    rig.forward("events --once --from 6").succeeds();
    assert_eq!(rig.topic(), numbers(0..9));
}

#[test]
fn it_waits_for_a_partition_that_does_not_exist_yet() {
    let rig = Rig::new("");
    let mut forwarder = rig.follow_at(&rig.broker.address, "later=events");
    let mut warning = String::new();
    BufReader::new(forwarder.stderr.as_mut().unwrap()).read_line(&mut warning).unwrap();
    assert!(warning.contains("no partition \"later\" yet"), "{warning}");
    rig.log.run("log append later --create 0").quiet();
    rig.expect("0\n");
    stopped(forwarder).succeeds();
}

#[test]
fn the_offset_header_says_where_to_go_on_without_a_position() {
    let rig = Rig::new("");
    rig.log.run("log append events -H a=1 3").quiet();
    rig.forward("events --once --offset-header").succeeds();
    rig.forget_position();
    let last = rig.broker.run("topic consume events --last 1 --json").json().remove(0);
    let want = json!([{"name": "a", "value": "1"}, {"name": "thalweg-offset", "value": "3"}]);
    assert_eq!(last["headers"], want);
}

#[test]
fn each_route_goes_on_from_its_position_and_shows_its_lag() {
    let rig = Rig::new(" --partitions 2");
    rig.log.run("log append app/audit --create -k key -H a=1 --timestamp @1700000000 value").quiet();
    rig.log.run("log append app/audit -k key --tombstone").quiet();
    let routes = "events app/audit=events:1 --json";
    let progress = |flags: &str| {
        let rows = rig.forward(&format!("{routes} {flags}")).json();
        json!(Vec::from_iter(rows.iter().map(|it| [&it["position"], &it["lag"], &it["forwarded"]])))
    };
    assert_eq!(progress("--status"), json!([[null, 3, 0], [null, 2, 0]]));
    assert_eq!(progress("--once -z lz4"), json!([[3, 0, 3], [2, 0, 2]]));
    rig.append(3..5);
    wait_until("the lag is shown", || progress("--status") == json!([[3, 2, 0], [2, 0, 0]]));
    assert_eq!(progress("--once --from earliest"), json!([[5, 0, 2], [2, 0, 0]]));
    for (name, partition) in [("events", 0), ("app/audit", 1)] {
        let want = contents(rig.log.run(&format!("log read {name} --json")).json());
        let topic = rig.broker.run(&format!("topic consume events -p {partition} --json"));
        assert_eq!(contents(topic.json()), want);
    }
    // Markers have offsets, but are not records.
    assert_eq!(rig.broker.run("topic consume events -p 0 --last 3").quiet(), numbers(2..5));
    rig.forward("events app/audit=events").fails(1, &["two routes"]);
    rig.forward("events=events:2").fails(1, &["no partition 2"]);
    rig.forward("events=missing").fails(1, &["\"missing\""]);
    rig.forward("missing=events --once").fails(1, &["no partition \"missing\""]);
    rig.forward("app/audit=events").fails(1, &["another partition"]);
}

#[test]
fn routes_with_their_names_in_the_id_share_a_partition() {
    let rig = Rig::new("");
    rig.log.feed("log append other --create", numbers(3..6).as_bytes()).quiet();
    let routes = "events other=events --once";
    rig.forward(routes).fails(1, &["two routes", "{name}"]);
    rig.forward(&format!("{routes} --id f-{{name}} --from earliest")).succeeds();
    rig.append(6..8);
    rig.forward(&format!("{routes} --id f-{{name}}")).succeeds();
    let topic = rig.topic();
    let mut values = Vec::from_iter(topic.split_inclusive('\n'));
    values.sort_unstable();
    assert_eq!(values.concat(), numbers(0..8));
}

#[test]
fn it_fits_the_brokers_transaction_timeout_or_names_the_setting() {
    let limited = |ms| Rig::with_broker(Served::new(&format!("transactions.timeout_max_ms = {ms}")), "");
    let rig = limited(59_999);
    rig.forward("events --once").succeeds();
    assert_eq!(rig.topic(), numbers(0..3));
    limited(999).forward("events --once").fails(1, &["InvalidTransactionTimeout", "timeout_max_ms"]);
}

#[test]
fn it_stops_where_retention_has_overtaken_it_and_never_guesses_a_position() {
    let rig = Rig::new("");
    rig.forward("events --once").succeeds();
    rig.append(3..8);
    rig.log.run("log trim events --before 5").quiet();
    rig.forward("events").fails(1, &["offsets 3..5 were deleted", "group delete thalweg-forward-events-0"]);
    rig.forget_position();
    rig.forward("events").fails(1, &["has no position", "--from"]);
    rig.forward("events --once --from earliest").succeeds();
    rig.expect("0\n1\n2\n5\n6\n7\n");
}

#[test]
fn it_stops_if_compaction_has_dropped_a_tombstone_that_it_has_not_forwarded() {
    let rig = Rig::new("");
    let engine = Engine::open(Config::small(rig.log.path("data"))).unwrap();
    let config = PartitionConfig::default().with_compact(true).with_tombstone_age_ms(0);
    let table = engine.create("table", config).unwrap();
    table.append_blocking(Record::new("1").with_key("a")).unwrap();
    rig.forward("table=events --once").succeeds();
    table.append_blocking(Record::tombstone("a")).unwrap();
    while table.get(Offset(1)).wait().unwrap().is_some() {
        table.append_blocking(Record::new(vec![b'x'; 100_000]).with_key("busy")).unwrap();
    }
    rig.forward("table=events").fails(1, &["dropped tombstones among the offsets 1..2", "--from 1"]);
    rig.forget_position();
    rig.forward("table=events --once --from 1").succeeds();
}

#[test]
fn it_stops_at_a_refused_record_after_those_before_it() {
    let rig = Rig::new(" --set max.message.bytes=1000");
    rig.append(3..500);
    rig.log.run(&format!("log append events {} 500", "x".repeat(1000))).quiet();
    for _ in 0..2 {
        rig.forward("events").fails(1, &["record at offset 500", "MessageTooLarge", "--from 501"]);
        rig.expect(&numbers(0..500));
    }
    rig.forget_position();
    rig.forward("events --once --from 501").succeeds();
    rig.expect(&numbers(0..501));
}

#[test]
fn it_stops_if_the_log_was_restored_or_replaced() {
    let rig = Rig::new("");
    let (data, backup) = (rig.log.path("data"), rig.log.path("backup"));
    assert!(Command::new("cp").arg("-a").args([&data, &backup]).status().unwrap().success());
    rig.append(3..6);
    let running = rig.follow();
    rig.expect(&numbers(0..6));
    fs::remove_dir_all(&data).and_then(|()| fs::rename(&backup, &data)).unwrap();
    Ran::from(running.wait_with_output().unwrap()).fails(1, &["cannot forward \"events\""]);
    rig.forward("events").fails(1, &["up to offset 6, but now ends at 3", "restored"]);
    rig.append(13..20);
    rig.forward("events").fails(1, &["before offset 6 are not those that were forwarded", "restored"]);
    rig.log.run("log trim events --before 6").quiet();
    rig.forward("events").fails(1, &["before offset 6 are not those that were forwarded", "--from"]);
    rig.log.run("log delete events --yes").quiet();
    rig.append(0..9);
    rig.forward("events").fails(1, &["deleted and created again"]);
    fs::remove_dir_all(&data).unwrap();
    rig.append(0..9);
    rig.forward("events").fails(1, &["another log"]);
    rig.expect(&numbers(0..6));
}

#[test]
fn a_fenced_forwarder_stands_by_and_takes_over() {
    let rig = Rig::new("");
    let first = rig.follow();
    rig.expect(&numbers(0..3));
    rig.forward("events --once").succeeds();
    rig.append(3..6);
    rig.expect(&numbers(0..6));
    signal(&first, "TERM");
    let ran = Ran::from(first.wait_with_output().unwrap());
    assert!(ran.succeeds().contains("LAG") && ran.stderr.contains("standing by"), "{ran:?}");
}

#[test]
fn a_forwarder_that_was_paused_does_not_miss_what_another_has_forwarded() {
    let rig = Rig::new("");
    let paused = rig.follow();
    rig.expect(&numbers(0..3));
    signal(&paused, "STOP");
    rig.append(3..6);
    let forwarded = rig.forward("events --once");
    let trimmed = rig.log.run("log trim events --before 6");
    signal(&paused, "CONT");
    forwarded.succeeds();
    trimmed.quiet();
    rig.append(6..9);
    rig.expect(&numbers(0..9));
    signal(&paused, "TERM");
    Ran::from(paused.wait_with_output().unwrap()).succeeds();
}
