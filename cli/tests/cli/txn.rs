//! `thalweg txn`, and the bounds on transactions.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::process::Stdio;

use kafka_protocol::messages::{InitProducerIdRequest, ProduceRequest, TransactionalId};
use kafka_protocol::records::Record;
use serde_json::json;

use crate::home::Home;
use crate::port::Port;
use crate::served::Served;
use crate::wire::{call, produce, record};

const POLICY_VIOLATION: i16 = 44;

/// Starts a producer, which writes to partition 1 of `orders`. Returns the first error code.
fn begin(broker: &Served, id: &'static str) -> i16 {
    let id = Some(TransactionalId(id.into()));
    let request = InitProducerIdRequest::default().with_transactional_id(id.clone());
    let producer = call(broker, &request.with_transaction_timeout_ms(600_000));
    if producer.error_code != 0 {
        return producer.error_code;
    }
    let (producer_id, producer_epoch) = (producer.producer_id.0, producer.producer_epoch);
    let record = Record { transactional: true, producer_id, producer_epoch, ..record(0) };
    produce(broker, ProduceRequest::default().with_transactional_id(id), ("orders", 1), &[record])
}

#[test]
fn a_start_behind_an_open_transaction_is_kept_and_the_transaction_is_named() {
    let broker = Served::new("");
    broker.run("topic create orders --partitions 2").quiet();
    assert_eq!(begin(&broker, "pay"), 0);
    broker.run("topic produce orders -p 1 early").quiet();
    broker.run("topic produce orders -p 1 --timestamp 2100-01-01T00:00:00Z late").succeeds();
    let followers = ["--from 2", "--from-timestamp 2100-01-01T00:00:00Z"].map(|start| {
        let ran = broker.run(&format!("topic consume orders {start}"));
        assert!(ran.succeeds().is_empty() && ran.stderr.contains("open since offset 0"), "{ran:?}");
        let follow = format!("topic consume orders -p 1 -f -n 1 {start} -b {}", broker.address);
        let mut follower = broker.home.spawn(&follow, Stdio::null());
        BufReader::new(follower.stderr.as_mut().unwrap()).read_line(&mut String::new()).unwrap();
        follower
    });
    broker.run("topic consume orders -p 1 --from 4").fails(1, &["out of range", "0..3"]);
    broker.run("txn abort pay --yes").succeeds();
    for follower in followers {
        assert_eq!(follower.wait_with_output().unwrap().stdout, b"late\n");
    }
}

#[test]
fn a_transaction_is_listed_described_and_aborted() {
    let broker = Served::new("");
    broker.run("topic create orders --partitions 2").quiet();
    assert!(broker.run("txn list").succeeds().is_empty());
    assert_eq!(begin(&broker, "pay\x1b[2J"), 0);
    let id = "pay\x1b[2J";
    assert_eq!(broker.run("txn list --open --json").json()[0]["transactional_id"], id);
    assert!(broker.run("txn list --older-than 1h").succeeds().is_empty());
    let described = broker.run(&format!("txn describe {id} --json")).json().remove(0);
    assert_eq!((&described["state"], &described["partitions"]), (&json!("Ongoing"), &json!({"orders": [1]})));
    let open = broker.run("txn describe --topic orders --json").json().remove(0);
    assert_eq!(
        [&open["partition"], &open["start_offset"], &open["transactional_id"]],
        [&json!(1), &json!(0), &json!(id)]
    );
    for command in ["txn list", &format!("txn describe {id}"), "txn describe --topic orders"] {
        let text = broker.run(command).quiet().to_owned();
        assert!(text.contains("pay") && !text.contains('\x1b'), "{text:?}");
    }

    let in_partition = "txn abort --yes --topic orders --partition 1 --start-offset";
    broker.run(&format!("{in_partition} 0")).fails(1, &["abort it by that id"]);
    broker.run(&format!("{in_partition} 5")).fails(1, &["no open transaction starts at offset 5"]);
    broker.run(&format!("txn abort {id}")).fails(1, &["--yes"]);
    broker.run("txn abort other --yes").fails(1, &["\"other\"", "thalweg txn list"]);
    assert_eq!(broker.run(&format!("txn abort {id} --yes --json")).json()[0]["aborted"], true);
    assert!(broker.run("txn describe --topic orders").succeeds().is_empty());
    broker.run(&format!("txn abort {id} --yes")).fails(1, &["no transaction to abort"]);
}

#[test]
fn the_bounds_count_only_open_transactions_and_the_metrics_show_their_use() {
    let (home, admin) = (Home::new(), Port::reserve());
    let engine = String::from_utf8(home.read("config.toml")).unwrap().replace("16777216", "33554432");
    let bounds = "transactions.ids_max = 2\ntransactions.open_max = 1\ngroups.groups_max = 5";
    home.write(
        "config.toml",
        format!("admin.address = \"{}\"\n{bounds}\n[engine]\n{engine}", admin.address()),
    );
    let broker = Served::in_home(home);
    broker.run("topic create orders --partitions 2").quiet();
    broker.run("group reset-offsets billing -t orders --to earliest --yes").quiet();
    assert_eq!(["a", "c", "b"].map(|id| begin(&broker, id)), [0, POLICY_VIOLATION, POLICY_VIOLATION]);
    let ids = broker.run("txn list --json").json().into_iter().map(|it| it["transactional_id"].clone());
    assert_eq!(Vec::from_iter(ids), ["a", "b"]);

    let mut stream = TcpStream::connect(admin.address()).unwrap();
    write!(stream, "GET /metrics HTTP/1.0\r\nHost: localhost\r\n\r\n").unwrap();
    let metrics = std::io::read_to_string(stream).unwrap();
    assert!(metrics.contains("thalweg_transactional_ids_evicted_total 1\n"), "{metrics}");
    for (limit, used, max) in
        [("transactions.ids_max", 1, 2), ("transactions.open_max", 1, 1), ("groups.groups_max", 1, 5)]
    {
        for (family, value) in [("used", used), ("max", max)] {
            let series = format!("thalweg_limit_{family}{{limit=\"{limit}\"}} {value}\n");
            assert!(metrics.contains(&series), "{series} is not in {metrics}");
        }
    }
    broker.run("txn abort a --yes").quiet();
    assert_eq!(begin(&broker, "b"), 0);
}
