//! Consumer lag, and the resets of a group's offsets.

use std::fs::File;
use std::io::Write;
use std::net::TcpStream;
use std::process::Stdio;

use serde_json::{Value, json};

use crate::home::{Home, Ran, wait_until};
use crate::port::Port;
use crate::served::Served;
use crate::wire::{commit, fill, trim};

const AUTHORIZATION: &str = "security.authorization = true\nsecurity.super_users = [\"User:ANONYMOUS\"]";

/// Creates `orders`, whose three partitions have 100 records each.
fn with_orders(broker: Served) -> Served {
    broker.run("topic create orders -p 3 -r 1 -c retention.ms=1d").quiet();
    (0..3).for_each(|partition| fill(&broker, "orders", partition));
    broker
}

fn column(broker: &Served, group: &str, field: &str) -> Value {
    let described = broker.run(&format!("group describe {group} --json")).json().remove(0);
    described["offsets"].as_array().unwrap().iter().map(|it| it[field].clone()).collect()
}

#[track_caller]
fn check_reset(broker: &Served, flags: &str, want: Value) {
    broker.run(&format!("group reset-offsets billing --yes {flags}")).succeeds();
    assert_eq!(column(broker, "billing", "committed"), want, "{flags}");
}

#[test]
fn a_reset_covers_whole_topics_or_the_selected_partitions() {
    let broker = with_orders(Served::new(""));
    check_reset(&broker, "-t orders -p 0 --to latest", json!([100, null, null]));
    check_reset(&broker, "-t orders:1 --shift-by 1", json!([100, 1, null]));
    check_reset(&broker, "--to earliest", json!([0, 0, 0]));
    check_reset(&broker, "--to 40 --timeout 18446744073709551615s", json!([40, 40, 40]));
    check_reset(&broker, "-t orders:0,2 --to +1", json!([41, 40, 41]));
    check_reset(&broker, "-t orders -p 1,2 --to -30", json!([41, 10, 11]));
    check_reset(&broker, "--shift-by -11", json!([30, 0, 0]));
    check_reset(&broker, "--shift-by 9223372036854775807", json!([100, 100, 100]));
    for (flags, code, cause) in [
        ("-t orders:3 --to 0", 1, "no partition 3"),
        ("-t orders:0 -p 1 --to 0", 1, "either"),
        ("-p 1 --to 0", 2, "--topic"),
        ("--to 0 --shift-by 1", 2, "cannot be used with"),
    ] {
        broker.run(&format!("group reset-offsets billing --yes {flags}")).fails(code, &[cause]);
    }
}

#[test]
fn offsets_are_copied_from_a_group_or_a_file() {
    let broker = with_orders(Served::new(""));
    broker.run("group seek old --topics orders:0,1 --to 7 --yes").quiet();
    check_reset(&broker, "--to-group old -t orders:1", json!([null, 7, null]));
    check_reset(&broker, "--to-group old", json!([7, 7, null]));
    broker.home.write("saved", broker.run("group describe billing --json").quiet());
    broker.home.write("lines", "\u{feff}orders,0,20\r\norders,2,500\r\n");
    check_reset(&broker, "--to-file lines", json!([20, 7, 100]));
    check_reset(&broker, "--to-file saved", json!([7, 7, 100]));
    for (text, cause) in
        [("orders 3 1", "no partition 3"), ("other 0 1", "\"other\""), ("orders 1 x", "line 2: \"x\"")]
    {
        broker.home.write("lines", format!("orders 0 1\n{text}"));
        broker.run("group reset-offsets billing --yes --to-file lines").fails(1, &[cause]);
    }
    broker.run("group reset-offsets billing --yes --to-group nobody").fails(1, &["\"nobody\""]);
    assert_eq!(column(&broker, "billing", "committed"), json!([7, 7, 100]));
}

#[test]
fn a_reset_that_is_refused_in_part_says_what_it_has_changed() {
    let broker = with_orders(Served::new(AUTHORIZATION));
    broker.run("topic create audit").quiet();
    broker.run_with("user create alice", &[("THALWEG_NEW_PASSWORD", "pencil")]).quiet();
    for rule in ["read --group billing", "read --topic orders", "describe --topic audit"] {
        broker.run(&format!("acl add alice --allow {rule}")).quiet();
    }
    let reset = "group reset-offsets billing -t audit,orders --to latest --yes --user alice";
    let ran = broker.run_with(reset, &[("THALWEG_PASSWORD", "pencil")]);
    ran.fails(1, &["only 3 of 4 offsets", "audit-0 was not changed"]);
    assert!(ran.text().ends_with("changed 3 of 4 partitions\n"), "{ran:?}");
    assert_eq!(column(&broker, "billing", "committed"), json!([100, 100, 100]));
}

#[test]
fn a_command_whose_output_fails_says_whether_it_has_changed_something() {
    let broker = with_orders(Served::new(AUTHORIZATION));
    let run = |args: &str, stdout: Stdio| {
        let mut command = broker.home.command(args.split(' ').chain(["-b", broker.address.as_str()]));
        Ran::from(command.stdout(stdout).output().unwrap())
    };
    for (args, change) in [
        ("group seek billing -t orders --to 7 --yes --json", "3 of 3 partitions were reset"),
        ("topic trim orders -p 0 --before 1 --yes", "1 of 1 partitions were trimmed"),
        ("topic create audit", "created \"audit\""),
        ("topic alter audit -p 2", "now has 2 partitions"),
        ("topic delete audit --yes", "deleted \"audit\""),
    ] {
        let full = File::options().write(true).open("/dev/full").unwrap();
        run(args, full.into()).fails(1, &[change, "standard output"]);
    }
    broker.run("acl add alice --allow read --topic orders").succeeds();
    for (args, outcome) in [
        ("group seek billing --to 9 --yes", "were not changed"),
        ("acl remove --topic orders --yes", "no rule was removed"),
    ] {
        let closed = std::io::pipe().unwrap().1;
        run(args, closed.into()).fails(1, &[outcome, "was closed"]);
    }
    assert_eq!(column(&broker, "billing", "committed"), json!([7, 7, 7]));
}

/// A broker with `orders`, and a function that gets a path from its admin port.
fn monitored() -> (Served, impl Fn(&str) -> String) {
    let (home, admin) = (Home::new(), Port::reserve());
    let engine = String::from_utf8(home.read("config.toml")).unwrap().replace("16777216", "33554432");
    home.write("config.toml", format!("admin.address = \"{}\"\n[engine]\n{engine}", admin.address()));
    let broker = with_orders(Served::in_home(home));
    let get = move |path: &str| {
        let mut stream = TcpStream::connect(admin.address()).unwrap();
        write!(stream, "GET {path} HTTP/1.0\r\nHost: localhost\r\n\r\n").unwrap();
        std::io::read_to_string(stream).unwrap().split_once("\r\n\r\n").unwrap().1.to_owned()
    };
    (broker, get)
}

#[test]
fn a_forwarder_has_no_lag_and_the_disk_has_free_space() {
    let ((broker, get), log) = (monitored(), Home::new());
    log.run("log append events --create a").quiet();
    let forward = format!("log forward events=orders:1 --once --from 0 --id any -b {}", broker.address);
    log.run(&forward).succeeds();
    fill(&broker, "orders", 1);
    assert_eq!(column(&broker, "any-orders-1", "lag"), json!([null]));
    assert!(broker.run("group describe any-orders-1").quiet().contains("forward --status"));
    let overview = serde_json::from_str::<Value>(&get("/overview")).unwrap();
    let group = &overview["groups"]["shown"][0];
    assert_eq!([&group["lag"], &group["is_forwarder"]], [&json!(null), &json!(true)]);
    assert!(!get("/metrics").contains("lag_records{"));

    // A survey leaves out what takes too long.
    let disk = rustix::fs::statvfs(broker.home.path("")).unwrap();
    let size = format!("\nthalweg_disk_size_bytes {}\n", disk.f_blocks * disk.f_frsize);
    wait_until("the metrics have the disk", || {
        let metrics = get("/metrics");
        metrics.contains(&size) && metrics.contains("\nthalweg_disk_free_bytes ")
    });
}

#[test]
fn the_command_the_metric_and_the_page_count_the_same_lag() {
    let (broker, get) = monitored();
    let overview = |query: &str| serde_json::from_str::<Value>(&get(&format!("/overview?{query}"))).unwrap();
    broker.run("group reset-offsets billing -t orders:0,1 --to 10 --yes").quiet();
    trim(&broker, "orders", 1, 60);

    assert_eq!(column(&broker, "billing", "lag"), json!([90, 40, 100]));
    assert!(broker.run("group describe billing").quiet().contains("\nlag       230\n"));
    let metric = "thalweg_consumer_group_lag_records{group=\"billing\",topic=\"orders\"} 230\n";
    wait_until("the metric has the lag", || get("/metrics").contains(metric));
    let found = overview("groups_filter=ILL&topics_filter=der");
    assert_eq!(found["groups"]["shown"][0]["lag"], 230);
    let settings = found["topics"]["shown"][0]["settings"].as_array().unwrap();
    assert!(settings.contains(&json!({"name": "retention.ms", "value": "86400000", "source": "topic"})));
    assert!(settings.contains(&json!({"name": "retention.bytes", "value": "-1", "source": "default"})));
    let (found, none) =
        (overview("groups_filter=x&topics_filter=x"), json!({"count": 1, "shown": [], "more": 0}));
    assert_eq!([&found["groups"], &found["topics"]], [&none, &none]);

    // kafkajs resets a group with -2 for the start, and -1 for the end.
    for (group, offset) in [("start", -2), ("end", -1)] {
        commit(&broker, group, "orders", offset);
        assert_eq!(column(&broker, group, "lag"), json!([100, 40, 100]));
        assert_eq!(column(&broker, group, "committed"), json!([null, null, null]));
        let metric = format!("lag_records{{group=\"{group}\",topic=\"orders\"}} 240\n");
        wait_until("the metric has the lag", || get("/metrics").contains(&metric));
        assert_eq!(overview(&format!("groups_filter={group}"))["groups"]["shown"][0]["lag"], 240);
    }
    broker.run("group reset-offsets billing --to-group start --yes").fails(1, &["no committed offsets"]);
    broker.run("group reset-offsets start --to latest --yes").quiet();
    assert_eq!(column(&broker, "start", "lag"), json!([0, 0, 0]));
}
