//! Reading beside a writer, subscriptions, and JSON Lines.

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Stdio};

use thalweg::{Config, Engine, LeaderEpoch, Offset, PartitionConfig};

use crate::home::{Home, Ran, signal, wait_for, wait_until};

fn sharing_writer(home: &Home, lines: &str) -> Child {
    let mut writer = home.command(["log", "append", "p", "--share-tail=8MiB"]);
    let mut writer = writer.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    writer.stdin.as_mut().unwrap().write_all(lines.as_bytes()).unwrap();
    let acks = BufReader::new(writer.stdout.as_mut().unwrap()).lines();
    assert_eq!(acks.take(lines.lines().count()).count(), lines.lines().count());
    writer
}

#[test]
fn a_tail_follows_writers_that_come_and_go() {
    let home = Home::new();
    home.feed("log append p --create", b"0\n1\n").quiet();
    let mut tail = home.command(["log", "tail", "p", "-f", "-n", "1", "--max", "5"]);
    let mut tail = tail.stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(tail.stdout.take().unwrap()).lines().map(Result::unwrap);
    assert_eq!(lines.next().unwrap(), "1");
    let mut writer = sharing_writer(&home, "2\n3\n");
    assert_eq!([lines.next().unwrap(), lines.next().unwrap()], ["2", "3"]);
    assert_eq!(home.run("log read p --from 1").quiet(), "1\n2\n3\n");
    assert_eq!(home.run("log tail p -n 2").quiet(), "2\n3\n");
    assert_eq!(home.run("log export p -").quiet(), "0\n1\n2\n3\n");
    home.run("log read q").fails(1, &["there is no partition \"q\""]);
    signal(&writer, "KILL");
    wait_for(&mut writer);
    home.run("log append p 4 5 6").quiet();
    assert_eq!(Vec::from_iter(lines), ["4", "5"]);
    assert_eq!(wait_for(&mut tail), Some(0));
    wait_until("the killed writer's memory is freed", || !home.path("data/SHARED-0").exists());
}

#[test]
fn a_tail_follows_a_replica_between_its_writers() {
    follow_a_replica_until_it_is_truncated(&[], "truncated to offset 2");
    follow_a_replica_until_it_is_truncated(&["other", "3"], "printed records were replaced");
}

fn follow_a_replica_until_it_is_truncated(appended_afterwards: &[&'static str], error: &str) {
    let home = Home::new();
    home.feed("log append p --create", b"0\n1\n").quiet();
    let open_replica = || {
        let mut config = Config::new(home.path("data"));
        (config.threads.pin, config.commit.strategy) = (false, thalweg::config::CommitSetting::Dsync);
        (config.wal.file_bytes, config.cache.bytes) = (4 << 20, 16 << 20);
        let engine = Engine::open(config).unwrap();
        let replica = engine.partition("p").unwrap().to_replica().wait().unwrap();
        (engine, replica)
    };
    open_replica().0.close().unwrap();
    let mut tail = home.spawn("log tail p -f -n 1", Stdio::null());
    let mut lines = BufReader::new(tail.stdout.take().unwrap()).lines().map(Result::unwrap);
    assert_eq!(lines.next().unwrap(), "1");

    let (engine, _) = open_replica();
    engine.partition("p").unwrap().append("2").wait().unwrap();
    engine.close().unwrap();
    assert_eq!(lines.next().unwrap(), "2");

    let (engine, replica) = open_replica();
    replica.truncate(LeaderEpoch(0), Offset(2)).wait().unwrap();
    for value in appended_afterwards {
        engine.partition("p").unwrap().append(*value).wait().unwrap();
    }
    engine.close().unwrap();
    Ran::from(tail.wait_with_output().unwrap()).fails(1, &[error]);
}

#[test]
fn a_tail_that_nobody_reads_does_not_lock_a_writer_out() {
    let home = Home::new();
    home.feed("log import p -", format!("{}\n", "x".repeat(999)).repeat(1000).as_bytes()).succeeds();
    let mut tail = home.command(["log", "tail", "p", "-f", "-n", "1000", "--max", "1001"]);
    let mut tail = tail.stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(tail.stdout.take().unwrap()).lines().map(Result::unwrap);
    lines.next().unwrap();
    home.feed("log append p", b"last\n").quiet();
    assert_eq!(lines.nth(999).unwrap(), "last");
    assert!(tail.wait().unwrap().success());
}

#[test]
fn a_tail_does_not_go_on_in_another_partition_of_the_same_name() {
    let home = Home::new();
    home.feed("log append p --create", b"old\n").quiet();
    let mut tail = home.spawn("log tail p -f --max 2", Stdio::null());
    assert_eq!(BufReader::new(tail.stdout.as_mut().unwrap()).lines().next().unwrap().unwrap(), "old");
    signal(&tail, "STOP");
    let stat = format!("/proc/{}/stat", tail.id());
    wait_until("it has stopped", || std::fs::read_to_string(&stat).unwrap().contains(") T "));
    let replaced = [home.run("log delete p --yes"), home.run("log append p --create new newer")];
    signal(&tail, "CONT");
    replaced.iter().for_each(|ran| _ = ran.succeeds());
    Ran::from(tail.wait_with_output().unwrap()).fails(1, &["was deleted and created again"]);
}

#[test]
fn no_command_omits_records_that_may_be_in_tiered_storage() {
    let home = Home::new();
    home.write("config.toml", "");
    let engine = Engine::open(Config::small(home.path("data"))).unwrap();
    let p = engine.create("p", PartitionConfig::default().with_tiered(true)).unwrap();
    let [_, second] = ["0", "1"].map(|value| p.append(value).wait().unwrap().base_offset);
    engine.close().unwrap();
    assert_eq!(home.run("log read p").quiet(), "0\n1\n");
    home.run("log trim p --before 1").fails(1, &["was not trimmed", "is tiered", "--local"]);
    home.run(&format!("log trim p --before {second} --local")).quiet();
    for command in [
        "read p",
        "read p --skip-trimmed",
        "read p --from 0",
        "read p --from -2",
        "read p --from-timestamp @1",
        "read p --subscription s",
        "tail p -n 2",
        "export p out",
    ] {
        home.run(&format!("log {command}")).fails(1, &["before offset 1 are not on this disk"]);
    }
    assert!(!home.path("out").exists());
    for command in ["read p --from 1", "read p --from -1", "tail p -n 1", "export p - --from 1"] {
        assert_eq!(home.run(&format!("log {command}")).quiet(), "1\n");
    }
}

/// A closed log whose partition `name` has the records "0" to "3". The store has all, and the disk the last.
pub(crate) fn tiered_log(home: &Home, name: &str) -> String {
    let url = format!("file://{}", home.path("bucket").display());
    let engine = thalweg_remote::open(Config::small(home.path("data")), &url).unwrap();
    let p = engine.create(name, PartitionConfig::default().with_tiered(true)).unwrap();
    for value in ["0", "1", "2", "3"] {
        p.append_blocking(value).unwrap();
    }
    thalweg_remote::upload(&engine).unwrap();
    p.trim_local(Offset(3)).wait().unwrap();
    engine.close().unwrap();
    url
}

#[test]
fn reading_commands_read_the_store_with_or_without_the_data_directory() {
    let home = Home::new();
    home.write("config.toml", "");
    let url = tiered_log(&home, "p");
    let without_directory = |args: &str| {
        let mut command = home.command(format!("log {args} --store {url}").split(' '));
        Ran::from(command.env_remove("THALWEG_DATA_DIR").env_remove("THALWEG_CONFIG").output().unwrap())
    };
    for (args, want) in [
        ("read p", "0\n1\n2\n3\n"),
        ("read p --from -3", "1\n2\n3\n"),
        ("read p --from-timestamp @1", "0\n1\n2\n3\n"),
        ("tail p -n 3", "1\n2\n3\n"),
        ("tail p -n 9 -f --max 4", "0\n1\n2\n3\n"),
        ("export p - --to 2", "0\n1\n"),
    ] {
        assert_eq!(home.run(&format!("log {args}")).quiet(), want, "{args}");
        assert_eq!(without_directory(args).quiet(), want, "{args}");
    }
    for args in ["list --json", "describe p --json"] {
        assert_eq!(home.run(&format!("log {args}")).json()[0]["log_start"], 0);
        assert_eq!(without_directory(args).json()[0]["flushed"], 4);
    }
    without_directory("read q").fails(1, &["no partition \"q\" in the store"]);
    std::fs::rename(home.path("bucket"), home.path("moved")).unwrap();
    home.run("log read p").fails(1, &["cannot open the store", "--from 3"]);
    assert_eq!(home.run("log tail p -n 1").quiet(), "3\n");
    assert_eq!(home.run("log read p --max 1 --store moved").quiet(), "0\n");
}

#[test]
fn a_subscription_skips_trimmed_records_only_on_request() {
    let home = Home::new();
    home.feed("log append p --create", b"0\n1\n2\n3\n").quiet();
    assert_eq!(home.run("log read p --subscription s --max 1").quiet(), "0\n");
    home.run("log trim p --before 3").quiet();
    home.run("log read p --subscription s").fails(1, &["offset 1 is below", "--skip-trimmed"]);
    let skipping = home.run("log read p --subscription s --skip-trimmed");
    assert_eq!(skipping.succeeds(), "3\n");
    assert!(skipping.stderr.contains("2 offsets were trimmed"), "{skipping:?}");
    assert_eq!(home.run("log read p --subscription s").quiet(), "");
}

#[test]
fn a_subscription_resumes_and_is_shown() {
    let home = Home::new();
    home.feed("log append p --create", b"0\n1\n2\n").quiet();
    assert_eq!(home.run("log read p --subscription s --max 2").quiet(), "0\n1\n");
    let shown = home.run("meta dump --json").json();
    let cursor = shown.iter().find(|it| it["key"] == "/thalweg/subscriptions/s/p").unwrap();
    assert_eq!(cursor["value"], "{\"offset\":2}");
    assert_eq!(home.run("log read p --subscription s --max 0").quiet(), "");
    assert_eq!(home.run("log read p --subscription s").quiet(), "2\n");
    assert_eq!(home.run("log read p --subscription s").quiet(), "");
    assert_eq!(home.run("log read p --subscription t").quiet(), "0\n1\n2\n");
    home.run("log read p --subscription s --from 0").fails(2, &["cannot be used with"]);
}

#[test]
fn json_lines_keep_keys_headers_and_timestamps() {
    let home = Home::new();
    let lines = [
        r#"{"key":"k","value":null,"timestamp_ms":-5,"headers":[{"name":"h"},{"name":"h","value":"größe"}]}"#,
        "",
        r#"{"value":{"base64":"/wAK"},"timestamp":"2001-09-09T01:46:40Z"}"#,
    ];
    home.feed("log import p - --format jsonl", format!("\u{feff}{}", lines.join("\r\n")).as_bytes())
        .succeeds();
    let exported = home.run("log export p - --format jsonl");
    let [first, second] = &exported.json()[..] else { panic!("{}", exported.text()) };
    assert_eq!((&first["key"], &first["timestamp_ms"]), (&"k".into(), &(-5).into()));
    assert!(first["value"].is_null() && first["headers"][1]["value"] == "größe");
    assert!(second["value"]["base64"] == "/wAK" && second["timestamp_ms"] == 1_000_000_000_000_i64);
    home.feed("log import q - --format jsonl", exported.text().as_bytes()).succeeds();
    assert_eq!(home.run("log export q - --format jsonl").quiet(), exported.text());
    for (line, cause) in [(r#"{"price":1}"#, "price"), (r#"{"value":1}"#, "a string"), ("{", "EOF")] {
        let input = format!("{{\"value\":\"kept\"}}\n{line}\n");
        home.feed("log import r - --format jsonl", input.as_bytes()).fails(1, &["line 2", cause]);
    }
    assert_eq!(home.run("log read r").quiet(), "kept\n".repeat(3));
}

#[test]
fn the_commands_join_a_shared_log() {
    let home = Home::new();
    home.write("config.toml", "");
    let engine = Engine::open(Config::small(home.path("data")).shared()).unwrap();
    home.run("log append p a b c --create").succeeds();
    home.write("lines", "d\ne\n");
    home.run("log import p lines").succeeds();
    let (data, kept) = (home.path("data"), home.path("positions"));
    let _reader =
        thalweg::NamedReader::open(data, "p", kept, "billing", thalweg::ReadFrom::Offset(Offset(2))).unwrap();
    let listed = home.run("log positions positions --json").json();
    assert_eq!(listed, [serde_json::json!({"reader": "billing", "partition": "p", "offset": 2, "lag": 3})]);
    home.run("log trim p --before 2").succeeds();
    home.run("log configure p --retention-bytes 1GiB").succeeds();
    home.run("log erase").succeeds();
    home.run("log append p f --store elsewhere").fails(1, &["another store"]);
    assert!(home.run("log backup copy").succeeds().contains("backed up"));
    let info = engine.partition("p").unwrap().info().wait().unwrap();
    assert_eq!((info.log_start.0, info.flushed.0, info.config.retention.bytes_max), (2, 5, Some(1 << 30)));
    engine.close().unwrap();
    home.run("log backup copy").succeeds();
    assert_eq!(home.run("log read p --data-dir copy").quiet(), "c\nd\ne\n");
    assert!(!home.path("data/SOCKET").exists(), "a command never serves");
}
