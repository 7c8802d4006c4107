//! `log import --format jsonl` with the dumps of other tools.

use serde_json::{Value, json};

use crate::home::Home;

const IMPORT: &str = "log import p - --format jsonl";
/// The output of `kcat -C -J`: four records of one partition, one of another, and one of another topic.
const KCAT: &[u8] = include_bytes!("kcat-1.7.1.jsonl");

fn fields(record: &Value) -> Value {
    json!([record["key"], record["value"], record["timestamp_ms"]])
}

#[test]
fn a_kcat_dump_keeps_every_byte() {
    let home = Home::new();
    let ran = home.feed(IMPORT, KCAT);
    ran.succeeds();
    for warning in ["several partitions", "several topics"] {
        assert_eq!(ran.stderr.matches(warning).count(), 1, "{}", ran.stderr);
    }
    let records = home.run("log read p --json").json();
    assert_eq!(records.len(), 6);
    assert_eq!(fields(&records[0]), json!(["k", "größe \"q\"", 1_798_700_401_512_i64]));
    assert_eq!(fields(&records[1]), json!(["k", null, 1_798_700_401_992_i64]));
    assert_eq!(fields(&records[2]), json!(["", "", 1_798_700_402_070_i64]));
    assert_eq!(fields(&records[5]), json!([null, "x", 1_798_700_406_018_i64]));
    let headers = records[0]["headers"].as_array().unwrap().iter().map(|it| json!([it["name"], it["value"]]));
    let want = json!([["a", "1"], ["a", "2"], ["none", null], ["e", ""], ["b", {"base64": "/w=="}]]);
    assert_eq!(headers.collect::<Value>(), want);
    assert_eq!(home.run("log read p --from 3 --max 1 --format raw").stdout, Vec::from_iter(0..=u8::MAX));
    let lines: Vec<_> = KCAT.split_inclusive(|&byte| byte == b'\n').collect();
    home.feed(IMPORT, &lines[..4].concat()).quiet();
}

#[test]
fn millisecond_timestamps_are_imported_and_losses_are_reported() {
    let home = Home::new();
    home.feed(IMPORT, br#"{"key":"a","value":"b","timestamp":1790000000000}"#).quiet();
    let rpk = br#"{"topic":"t","value":"\ufffd","timestamp":1790000000001,"partition":0,"offset":7}"#;
    assert!(home.feed(IMPORT, rpk).stderr.contains("in place of binary data"));
    let records: Value = home.run("log read p --json").json().iter().map(fields).collect();
    assert_eq!(
        records,
        json!([["a", "b", 1_790_000_000_000_i64], [null, "\u{fffd}", 1_790_000_000_001_i64]])
    );
    home.feed(IMPORT, br#"{"value":{"base64":"","name":"a"}}"#).fails(1, &["other fields"]);
    assert!(home.feed(IMPORT, br#"{"topic":"t","key":"k"}"#).stderr.contains("tombstones"));
}

#[test]
fn a_json_array_of_any_size_gets_the_command_that_converts_it() {
    let (home, array) = (Home::new(), json!([{"value": "a"}, {"value": "b"}]));
    home.write("config.toml", "limits.batch_bytes_max = \"1MiB\"");
    let longer_than_any_line = format!("[{}{{}}]", r#"{"value":"a"},"#.repeat(1 << 20));
    for input in [format!("{array}"), format!("\u{feff}{array:#}"), longer_than_any_line] {
        home.feed(IMPORT, input.as_bytes()).fails(1, &["line 1", "JSON array", "jq -c '.[]'"]);
    }
    home.feed(IMPORT, b"[1,2]\n[3,4]\n").fails(1, &["JSON array", "--format lines"]);
    assert!(!home.path("data").exists());
}
