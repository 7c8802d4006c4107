//! A command keeps the bytes of its records, or fails and names what to use. One that prints them warns.

use serde_json::{Value, json};

use crate::home::Home;
use crate::served::Served;
use crate::topic_records::{contents, feed};

/// The start of each kind of file, and a word of the refusal.
const NOT_TEXT: [(&[u8], &str); 14] = [
    (b"\x1f\x8b\x08\x08\n\x01\x02\x03", "zcat"),
    (b"\x28\xb5\x2f\xfd\x04\x58\n", "zstdcat"),
    (b"\xfd7zXZ\0\n", "xzcat"),
    (b"BZh91AY&SY\n", "bzcat"),
    (b"\x04\x22\x4d\x18\x64\n", "lz4cat"),
    (b"PK\x03\x04\n\0", "unzip"),
    (b"\xff\xfea\0\n\0", "iconv -f UTF-16"),
    (b"\xfe\xff\0a\0\n", "iconv -f UTF-16"),
    (b"\xff\xfe\0\0a\0\0\0\n\0\0\0", "iconv -f UTF-32"),
    (b"a\0\n\0b\0\n\0", "UTF-16"),
    (b"\0a\0\n\0b\0\n", "UTF-16"),
    (b"PAR1\x15\x04\x15\n\x15\0", "binary"),
    (b"\x89PNG\r\n\x1a\n\0\0\0\rIHDR", "binary"),
    (b"\0\0\0\x03a\nb", "--format length-prefixed"),
];

fn import(home: &Home, name: &str, records: &[Value]) {
    let lines: String = records.iter().map(|record| format!("{record}\n")).collect();
    home.feed(&format!("log import {name} - --format jsonl"), lines.as_bytes()).quiet();
}

#[test]
fn input_that_is_not_text_is_refused_before_anything_is_stored() {
    let home = Home::new();
    for (input, word) in NOT_TEXT {
        home.write("in", input);
        home.run("log import p in").fails(1, &[word, "--binary"]);
        home.feed("log import p - --format jsonl", input).fails(1, &[word]);
    }
    home.feed("log import p - --format length-prefixed", NOT_TEXT[0].0).fails(1, &["zcat"]);
    assert!(!home.path("data").exists());
    home.feed("log append p --create", NOT_TEXT[0].0).fails(1, &["zcat", "--binary"]);
    assert_eq!(home.run("log read p").quiet(), "");
    home.feed("log append p --binary", NOT_TEXT[2].0).quiet();
    assert_eq!(home.run("log export p - --binary").stdout, NOT_TEXT[2].0);
}

#[test]
fn an_export_is_imported_as_the_same_records_or_it_fails() {
    let home = Home::new();
    let no_newline = json!({"value": "", "headers": {"thalweg.no-newline": null}});
    // Each record, and whether these keep it: the default, lines, and length-prefixed.
    let cases = [
        (json!({"value": ""}), [true, true, true]),
        (json!({"value": "\u{feff}a\r"}), [true, true, true]),
        (json!({"value": {"base64": "9t8="}}), [true, true, true]),
        (no_newline, [true, true, true]),
        (json!({"value": "a", "key": ""}), [false, true, true]),
        (json!({"value": "a", "headers": {"h": "1"}}), [false, true, true]),
        (json!({"value": "{\n}"}), [false, false, true]),
        (json!({"value": "a\0"}), [false, false, true]),
        (json!({"value": {"base64": "H4sI"}}), [false, false, true]),
        (json!({"value": null}), [false, false, false]),
    ];
    let read = |name: &str| home.run(&format!("log read {name} --json")).json();
    let values = |name: &str| Vec::from_iter(read(name).iter().map(|record| record["value"].clone()));
    import(&home, "p", &Vec::from_iter(cases.iter().map(|case| case.0.clone())));
    for (column, format) in ["", " --format lines", " --format length-prefixed"].into_iter().enumerate() {
        let mut want = Vec::new();
        for (offset, (record, kept)) in cases.iter().enumerate() {
            home.write("out", "earlier");
            let ran = home.run(&format!("log export p out --from {offset} --to {}{format}", offset + 1));
            if kept[column] {
                ran.quiet();
                home.run(&format!("log import copy{column} out{format}")).succeeds();
                want.push(record["value"].clone());
            } else {
                ran.fails(1, &[&format!("offset {offset}"), "--format jsonl"]);
                assert_eq!(home.read("out"), b"earlier", "{record}{format}");
            }
        }
        assert_eq!(values(&format!("copy{column}")), want, "{format}");
    }
    home.run("log export p out --format jsonl").quiet();
    home.run("log import whole out --format jsonl").quiet();
    assert_eq!(contents(read("whole")), contents(read("p")));
    home.run("log export p new").fails(1, &["offset 4", "--format lines"]);
    home.run("log export p - --from 6").fails(1, &["offset 6", "newline"]);
    assert_eq!(std::fs::read_dir(home.path(".")).unwrap().count(), ["config.toml", "data", "out"].len());
}

#[test]
fn commands_that_print_a_log_go_on_and_warn_once() {
    let home = Home::new();
    let split = json!({"value": "a\nb"});
    import(&home, "p", &[split.clone(), split, json!({"key": "k"})]);
    for command in ["read p", "read p --subscription s", "tail p", "tail p -f --max 3"] {
        let ran = home.run(&format!("log {command}"));
        ran.fails(0, &["offset 0 has a newline", "offset 2 is a tombstone", "--format jsonl"]);
        assert_eq!((ran.text(), ran.stderr.lines().count()), ("a\nb\na\nb\n\n", 2), "{command}");
    }
    home.run("log read p --format length-prefixed").fails(0, &["tombstone"]);
    home.run("log read p --format length-prefixed --max 2").quiet();
    home.run("log read p --json").quiet();
}

#[test]
fn a_log_warns_of_what_it_stores_as_it_was_given() {
    let home = Home::new();
    for command in ["log import p -", "log append p"] {
        home.feed(command, "\u{feff}a\r\n".as_bytes()).fails(0, &["byte order mark", "line 1 ends in CR"]);
    }
    home.run("log append p config.toml").fails(0, &["\"config.toml\"", "thalweg log import"]);
    home.run("log append p data").quiet();
    assert_eq!(home.run("log read p").quiet(), "\u{feff}a\r\n\u{feff}a\r\nconfig.toml\ndata\n");
}

#[test]
fn topics_have_the_same_checks() {
    let broker = Served::new("");
    broker.run("topic create t").quiet();
    broker.home.write("in", NOT_TEXT[0].0);
    broker.run("topic produce t --file in").fails(1, &["zcat", "--binary"]);
    feed(&broker, "topic produce t -K :", NOT_TEXT[6].0).fails(1, &["UTF-16"]);
    feed(&broker, "topic produce t --tombstone -K :", "tea:\nrice:\n").fails(1, &["--format jsonl"]);
    assert_eq!(broker.run("topic consume t").quiet(), "");

    broker.run("topic produce t in").fails(0, &["\"in\"", "--file"]);
    broker.run("topic produce t -k k a\nb").quiet();
    broker.run("topic produce t -k k: a").quiet();
    broker.run("topic produce t -k k --tombstone").quiet();
    feed(&broker, "topic produce t --binary -K ::", "k::\0\n").quiet();
    let ran = broker.run("topic consume t -K ::");
    ran.fails(0, &["0 of partition 0 has no key", "has a newline", "separator in its key", "tombstone"]);
    assert_eq!(ran.text(), "::in\nk::a\nb\nk:::a\nk::\nk::\0\n");
    broker.run("topic consume t -K = --from 2 --to 3").quiet();
}
