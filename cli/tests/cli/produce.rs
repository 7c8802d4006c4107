//! `thalweg bench produce`, against a running broker.

use std::process::Stdio;

use crate::home::{Home, Ran, wait_until};
use crate::served::Served;

/// The end offset of each partition.
fn ends(broker: &Served, topic: &str) -> Vec<u64> {
    let topic = broker.run(&format!("topic describe {topic} --json")).json().remove(0);
    topic["partitions"].as_array().unwrap().iter().map(|each| each["log_end"].as_u64().unwrap()).collect()
}

#[test]
fn every_record_that_is_counted_is_in_the_topic() {
    let broker = Served::new("");
    for (topic, acks) in [("a", "all"), ("b", "-1"), ("c", "1"), ("d", "0")] {
        let load = "--concurrency 20 --message-size 100 --duration 500ms --create-topic --partitions 3";
        let args =
            format!("bench produce --json --topic {topic} --acks {acks} {load} --replication-factor 1");
        // How much one run produces depends on the machine.
        let mut counted = 0;
        wait_until("every partition has records", || {
            let report = broker.run(&args).json().remove(0);
            assert_eq!((&report["partitions"], &report["retries"]), (&3.into(), &0.into()), "{report}");
            assert!(report["p50_ms"].as_f64() <= report["max_ms"].as_f64(), "{report}");
            counted += report["records"].as_u64().unwrap();
            wait_until("the records are stored", || ends(&broker, topic).iter().sum::<u64>() == counted);
            ends(&broker, topic).iter().all(|end| *end > 0)
        });
    }
    let again = broker.run("bench produce --topic a --create-topic --partitions 5 --duration 0.1");
    assert!(again.succeeds().contains("records/s") && again.text().contains("partitions 3"));
}

#[test]
fn it_retries_until_a_killed_broker_is_back() {
    let (mut broker, home) = (Served::new(""), Home::new());
    broker.run("topic create t").quiet();
    let args = format!("bench produce --json --topic t --duration 8 --bootstrap-servers {}", broker.address);
    let bench = home.spawn(&format!("{args} --concurrency 2 --timeout 60s"), Stdio::null());
    wait_until("it produces", || ends(&broker, "t")[0] > 0);
    broker.restart();
    let report = Ran::from(bench.wait_with_output().unwrap()).json().remove(0);
    assert!(report["retries"].as_u64().unwrap() > 0, "{report}");
    assert!(ends(&broker, "t")[0] >= report["records"].as_u64().unwrap(), "{report}");
}

#[test]
fn errors_name_their_cause() {
    let broker = Served::new("");
    for (args, words) in [
        ("--topic missing", &["\"missing\"", "--create-topic"][..]),
        ("--create-topic --replication-factor 3", &["was not created", "InvalidReplicationFactor"]),
        ("--create-topic --message-size 2MiB --concurrency 1", &["cannot produce", "MessageTooLarge"]),
        ("--message-size 1GiB", &["at most 1 GiB"]),
        ("--duration 0", &["--duration=0"]),
    ] {
        broker.run(&format!("bench produce {args}")).fails(2, words);
    }
}
