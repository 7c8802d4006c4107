//! `topic produce`, `consume` and `trim`, and the `log` commands on a topic's partitions.

use std::io::{BufRead, BufReader, Write};
use std::process::Stdio;

use serde_json::{Value, json};

use crate::home::{Ran, signal, wait_for, wait_until};
use crate::served::Served;

/// Records that lose something in most formats.
const AWKWARD: &str = r#"
{"key":"k","value":"two\nlines","timestamp_ms":1700000000000,"headers":[["a","1"],["a",null]]}
{"key":"","value":"","timestamp_ms":0}
{"key":{"base64":"/wA="},"value":null,"timestamp_ms":-1,"headers":[["",{"base64":"/w=="}]]}
{"value":"{\"base64\":\"no\"}","timestamp_ms":1600000000000}
"#;

pub(crate) fn feed(broker: &Served, args: &str, input: impl AsRef<[u8]>) -> Ran {
    broker.home.feed(&format!("{args} --broker {}", broker.address), input.as_ref())
}

/// What a copy must keep of each record.
pub(crate) fn contents(records: Vec<Value>) -> Vec<Value> {
    records.iter().map(|it| json!([it["key"], it["value"], it["headers"], it["timestamp_ms"]])).collect()
}

pub(crate) fn numbers(range: std::ops::Range<u32>) -> String {
    range.map(|number| format!("{number}\n")).collect()
}

#[test]
fn consume_piped_into_produce_copies_a_topic_with_every_codec() {
    let broker = Served::new("");
    broker.home.feed("log import --data-dir own p - --format jsonl", AWKWARD.as_bytes()).quiet();
    let want = contents(broker.run("log read --data-dir own p --json").json());
    let mut input = AWKWARD.to_owned();
    for codec in ["none", "gzip", "snappy", "lz4", "zstd"] {
        broker.run(&format!("topic create {codec} --partitions 2")).quiet();
        let placement = if codec == "none" { "-p 1" } else { "--keep-partitions" };
        let stored =
            feed(&broker, &format!("topic produce {codec} -z {codec} --format jsonl {placement}"), &input);
        assert_eq!(stored.quiet(), format!("stored 4 records in {codec:?}; partition 1, last offset 3\n"));
        let read = broker.run(&format!("topic consume {codec} --format jsonl"));
        assert_eq!(contents(read.json()), want, "{codec}");
        input = read.quiet().to_owned();
    }
    let binary = b"\0\0\0\x02\n\xff\0\0\0\0";
    feed(&broker, "topic produce none -p 0 --format length-prefixed", binary).quiet();
    assert_eq!(broker.run("topic consume none -p 0 --format length-prefixed").stdout, binary);
}

#[test]
fn consume_starts_and_ends_where_it_is_told_and_trim_moves_the_start() {
    let broker = Served::new("");
    broker.run("topic create t --partitions 2").quiet();
    let line = |n: u32| format!("{{\"key\":\"k{n}\",\"value\":\"{n}\",\"timestamp_ms\":170000000{n}000}}\n");
    feed(&broker, "topic produce t -p 0 --format jsonl", (0..10).map(line).collect::<String>()).quiet();
    for (args, want) in [
        ("", 0..10),
        (" -p 1", 0..0),
        (" --from 3 --to 5", 3..5),
        (" -o -2", 8..10),
        (" -o end", 0..0),
        (" --last 3", 7..10),
        (" --last 0", 0..0),
        (" --last 2 --to 5", 3..5),
        (" --last 99 -n 4", 0..4),
        (" --from-timestamp @1700000004 --to-timestamp @1700000006", 4..6),
        (" --from-timestamp now", 0..0),
    ] {
        assert_eq!(broker.run(&format!("topic consume t{args}")).quiet(), numbers(want), "{args}");
    }
    assert_eq!(broker.run("topic consume t --last 1 -K \\t").quiet(), "k9\t9\n");
    broker.run("topic consume t --from 11").fails(1, &["offset 11 is out of range", "0..10"]);
    broker.run("topic consume t -p 2").fails(1, &["no partition 2"]);
    broker.run("topic consume missing").fails(1, &["\"missing\"", "thalweg topic list"]);
    broker.run("topic produce missing hello").fails(1, &["\"missing\"", "thalweg topic create"]);

    broker.run("topic trim t --before 4 --yes").fails(1, &["not trimmed", "partition 1", "--partition"]);
    broker.run("topic trim t -p 0 --before 4").fails(1, &["4 offsets", "--yes"]);
    assert!(broker.run("topic trim t --before latest --dry-run").quiet().ends_with("nothing was changed\n"));
    for (args, dropped, start) in
        [("-p 0 --before 4", 4, 4), ("--before-timestamp @1700000006", 2, 6), ("--before -9", 0, 6)]
    {
        let row = broker.run(&format!("topic trim t {args} --yes --json")).json()[0]["partitions"][0].clone();
        assert_eq!(row, json!({"partition": 0, "log_start": start, "dropped": dropped, "error": null}));
        assert_eq!(broker.run("topic consume t").quiet(), numbers(start..10));
    }
    broker.run("topic alter t --set cleanup.policy=compact").quiet();
    let refused = broker.run("topic trim t --before latest --yes");
    refused.fails(1, &["0 of 2 partitions were trimmed, but: t-0: ", "PolicyViolation"]);
    assert!(refused.text().contains("partition 0 was not trimmed"), "{refused:?}");
}

#[test]
fn a_bad_line_is_named_and_the_records_before_it_are_stored() {
    let broker = Served::new("");
    let (keyed, large) = ("k:v\n".repeat(700), "x".repeat(3000));
    let json = "{\"key\":\"k\",\"partition\":0}\n".repeat(700);
    let cases = [
        (
            "retention.ms=-1",
            "-K :",
            format!("{keyed}none\n{keyed}"),
            &["line 701", "no key separator `:`"][..],
        ),
        (
            "max.message.bytes=2000",
            "-K :",
            format!("{keyed}k:{large}\n{keyed}"),
            &["line 701", "MessageTooLarge"],
        ),
        ("retention.ms=-1", "--format jsonl", format!("{json}\n{{\n{json}"), &["line 702", "truncated"]),
        (
            "cleanup.policy=compact",
            "--format jsonl -z lz4",
            format!("{json}\n{{}}\n{json}"),
            &["line 702", "no key"],
        ),
        (
            "retention.ms=-1",
            "--format jsonl --keep-partitions",
            format!("{json}{{\"partition\":1}}\n{json}"),
            &["line 701", "no partition 1"],
        ),
    ];
    for (topic, (setting, flags, input, words)) in cases.iter().enumerate() {
        broker.run(&format!("topic create t{topic} --set {setting}")).quiet();
        let ran = feed(&broker, &format!("topic produce t{topic} {flags}"), input);
        ran.fails(1, words);
        assert!(ran.text().starts_with("stored 700 records"), "{ran:?}");
        assert_eq!(broker.run(&format!("topic consume t{topic} --json")).quiet().lines().count(), 700);
    }
    feed(&broker, "topic produce t0 --format jsonl -k key", "").fails(1, &["its own key"]);
    let edited = feed(&broker, "topic produce t0 -K :", "\u{feff}a:1\n \nb:2\r\n\n");
    edited.fails(0, &["byte order mark", "line 3 ends in CR"]);
    assert!(edited.text().starts_with("stored 2 records"), "{edited:?}");
    feed(&broker, "topic produce t0 --format jsonl", r#"{"timestamp_ms":1700000000}"#)
        .fails(0, &["like seconds"]);
}

#[test]
fn both_commands_go_on_after_a_restart_and_consume_finds_new_partitions() {
    let mut broker = Served::new("");
    broker.run("topic create t").quiet();
    let spawn =
        |args: &str| broker.home.spawn(&format!("{args} --broker {}", broker.address), Stdio::piped());
    let (mut producer, mut consumer) =
        (spawn("topic produce t --timeout 2min"), spawn("topic consume t -f -n 3 --timeout 2min"));
    let (mut input, mut output) =
        (producer.stdin.take().unwrap(), BufReader::new(consumer.stdout.take().unwrap()).lines());
    writeln!(input, "before").unwrap();
    assert_eq!(output.next().unwrap().unwrap(), "before");
    broker.restart();
    writeln!(input, "after").unwrap();
    assert_eq!(output.next().unwrap().unwrap(), "after");
    signal(&producer, "INT");
    let ran = Ran::from(producer.wait_with_output().unwrap());
    assert!(ran.code == Some(130) && ran.text().starts_with("stored 2 records"), "{ran:?}");
    broker.run("topic alter t --partitions 2").quiet();
    broker.run("topic produce t -p 1 added").quiet();
    assert_eq!(output.next().unwrap().unwrap(), "added");
    assert_eq!(wait_for(&mut consumer), Some(0));
}

#[test]
fn an_export_of_a_topic_has_its_records() {
    let mut broker = Served::new("");
    broker.run("topic create orders").quiet();
    feed(&broker, "topic produce orders -z zstd", numbers(0..1000)).quiet();
    feed(&broker, "topic produce orders --format jsonl", AWKWARD).quiet();
    broker.run("topic trim orders --before 10 --yes").quiet();
    let want = contents(broker.run("topic consume orders --json").json());
    broker.run("log read orders").fails(1, &["thalweg topic consume orders", "topics/orders/0"]);
    broker.run("log read greetings").fails(1, &["thalweg log list"]);
    assert!(broker.run("log list").quiet().contains("topics/orders/0"));
    signal(&broker.process, "TERM");
    wait_for(&mut broker.process);
    let export = broker.run("log export topics/orders/0 - --format jsonl");
    export.quiet();
    assert_eq!((want.len(), contents(export.json())), (994, want));
    assert_eq!(broker.run("log export topics/orders/0 - --from 20 --to 23").quiet(), numbers(20..23));
    assert_eq!(broker.run("log read topics/orders/0 --from-timestamp @1 --max 2").quiet(), numbers(10..12));
    assert_eq!(broker.run("log tail topics/orders/0 -n 5 --max 1").quiet(), "999\n");
    assert_eq!(broker.run("log tail topics/orders/0 -n 5 --max 1 -f").quiet(), "999\n");
}

#[test]
fn an_import_into_a_topic_leaves_it_readable() {
    let mut broker = Served::new("");
    broker.run("topic create orders").quiet();
    broker.run("topic produce orders before").quiet();
    signal(&broker.process, "TERM");
    wait_for(&mut broker.process);
    let import = broker.home.feed("log import topics/orders/0 - --format jsonl", AWKWARD.as_bytes());
    import.fails(1, &["thalweg topic produce", "thalweg topic consume"]);
    broker.restart();
    broker.run("topic produce orders after").quiet();
    assert_eq!(broker.run("topic consume orders").quiet(), "before\nafter\n");
}

#[test]
fn a_running_produce_uses_added_partitions() {
    let broker = Served::new("");
    broker.run("topic create t").quiet();
    let start = |flags: &str| {
        let args = format!("topic produce t --format jsonl{flags} --broker {}", broker.address);
        let mut producer = broker.home.spawn(&args, Stdio::piped());
        writeln!(producer.stdin.as_mut().unwrap(), r#"{{"value":"old","partition":0}}"#).unwrap();
        producer
    };
    let (mut named, mut keyed) = (start(" --keep-partitions"), start(""));
    let has = |partition: i32, text: &str| {
        broker.run(&format!("topic consume t -p {partition}")).quiet().contains(text)
    };
    wait_until("both have started", || has(0, "old\nold\n"));
    broker.run("topic alter t --partitions 2").quiet();
    writeln!(named.stdin.as_mut().unwrap(), r#"{{"value":"named","partition":1}}"#).unwrap();
    wait_until("a key leads to the new partition", || {
        std::thread::sleep(std::time::Duration::from_millis(500));
        writeln!(keyed.stdin.as_mut().unwrap(), r#"{{"value":"keyed","key":"abc"}}"#).unwrap();
        has(1, "keyed")
    });
    for producer in [named, keyed] {
        Ran::from(producer.wait_with_output().unwrap()).quiet();
    }
    assert!(has(1, "named"));
}

#[test]
fn consume_waits_out_a_pause_that_is_longer_than_its_timeout() {
    let broker = Served::new("");
    broker.run("topic create t").quiet();
    // The quota lets ten seconds' worth pass, so this record causes a pause of four seconds.
    let large = "x".repeat(14_000);
    broker.run(&format!("topic produce t {large}")).quiet();
    broker.run("topic produce t small").quiet();
    broker.run("quota set --default-user --consumer-byte-rate 1000").quiet();
    assert_eq!(broker.run("topic consume t --timeout 3s").succeeds(), format!("{large}\nsmall\n"));
}

#[test]
fn consume_fails_if_a_trim_overtakes_it_unless_it_may_skip() {
    let broker = Served::new("");
    broker.run("topic create t --partitions 1").quiet();
    feed(&broker, "topic produce t", "first\n").quiet();
    let [strict, mut skipping] = ["", " --skip-trimmed"].map(|flag| {
        let args = format!("topic consume t -f --broker {}{flag}", broker.address);
        let mut consumer = broker.home.spawn(&args, Stdio::null());
        assert_eq!(
            BufReader::new(consumer.stdout.as_mut().unwrap()).lines().next().unwrap().unwrap(),
            "first"
        );
        signal(&consumer, "STOP");
        let stat = format!("/proc/{}/stat", consumer.id());
        wait_until("it has stopped", || std::fs::read_to_string(&stat).unwrap().contains(") T "));
        consumer
    });
    // A fetch in flight may still get the first of these.
    let mut ran = Vec::from_iter((0..3).map(|_| feed(&broker, "topic produce t", "trimmed\n")));
    ran.extend([
        broker.run("topic trim t --before latest --yes"),
        feed(&broker, "topic produce t", "last\n"),
    ]);
    [&strict, &skipping].into_iter().for_each(|consumer| signal(consumer, "CONT"));
    ran.iter().for_each(|ran| _ = ran.succeeds());
    Ran::from(strict.wait_with_output().unwrap()).fails(1, &["were trimmed before", "--skip-trimmed"]);
    assert!(BufReader::new(skipping.stdout.as_mut().unwrap()).lines().any(|line| line.unwrap() == "last"));
    skipping.kill().unwrap();
    assert!(Ran::from(skipping.wait_with_output().unwrap()).stderr.contains("warning: partition 0"));
}
