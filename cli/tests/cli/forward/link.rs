//! The size and the number of transactions, and a link or a broker that fails.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use kafka_protocol::messages::ApiKey;

use super::{Rig, ended, stopped};
use crate::home::{signal, wait_until};
use crate::topic_records::numbers;

/// Stands before the broker, and returns its own address. `pass` may change a request, or end its connection.
pub(super) fn proxy(rig: &Rig, pass: impl Fn(ApiKey, &mut [u8]) -> bool + Send + Sync + 'static) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (address, broker) = (listener.local_addr().unwrap().to_string(), rig.broker.address.clone());
    let relay = Arc::new(move |mut client: &TcpStream| -> io::Result<()> {
        let mut broker = TcpStream::connect(&broker)?;
        let (mut from, mut to) = (broker.try_clone()?, client.try_clone()?);
        thread::spawn(move || io::copy(&mut from, &mut to));
        loop {
            let mut length = [0; 4];
            client.read_exact(&mut length)?;
            let mut request = vec![0; u32::from_be_bytes(length) as usize];
            client.read_exact(&mut request)?;
            if !pass(ApiKey::try_from(i16::from(request[1])).unwrap(), &mut request) {
                return client.shutdown(Shutdown::Both);
            }
            broker.write_all(&[&length[..], &request].concat())?;
        }
    });
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let relay = relay.clone();
            thread::spawn(move || relay(&client));
        }
    });
    address
}

impl Rig {
    fn position(&self) -> u64 {
        self.forward("events --status --json").json()[0]["position"].as_u64().unwrap_or(0)
    }

    /// Imports records of 1,000 bytes, in batches of up to 1 MiB.
    fn import(&self, count: usize) {
        self.log
            .feed("log import events -", format!("{}\n", "x".repeat(1000)).repeat(count).as_bytes())
            .quiet();
    }
}

/// The quota lets 20 kB pass at once, and would take eight minutes for one batch of the log.
#[test]
fn a_backlog_is_forwarded_under_a_quota() {
    let rig = Rig::new("");
    rig.import(1000);
    rig.broker.run("quota set --default-user --producer-byte-rate 2000").quiet();
    let mut running = rig.follow();
    wait_until("records are committed", || rig.position() > 10);
    running.kill().and_then(|()| running.wait()).unwrap();
}

#[test]
fn a_trickle_shares_its_transactions_and_a_backlog_does_not_wait() {
    let rig = Rig::new("");
    rig.import(500);
    let running = rig.follow_at(&rig.broker.address, "events --commit-interval 1h");
    wait_until("the backlog is forwarded", || rig.position() == 503);
    rig.append(0..1);
    assert_eq!(rig.position(), 503);
    stopped(running).succeeds();

    let running = rig.follow();
    wait_until("the forwarder has started", || rig.position() == 504);
    let end = || {
        rig.broker.run("topic describe events --json").json()[0]["partitions"][0]["log_end"].as_u64().unwrap()
    };
    let (mut writer, before) = (rig.log.spawn("log append events", Stdio::piped()), end());
    let start = std::time::Instant::now();
    for _ in 0..100 {
        writer.stdin.as_mut().unwrap().write_all(b"x\n").unwrap();
        thread::sleep(std::time::Duration::from_millis(10));
    }
    writer.wait_with_output().unwrap();
    wait_until("the trickle is forwarded", || rig.position() == 604);
    let markers = end() - before - 100;
    assert!(u128::from(markers) <= start.elapsed().as_millis() / 100 + 2, "{markers} transactions");
    stopped(running).succeeds();
}

/// A coordinator responds to EndTxn before it writes the markers. Until then, only a stable read would know
/// of the position.
#[test]
fn a_first_commit_that_is_not_yet_visible_is_not_taken_for_lost() {
    let (rig, has_failed) = (Rig::new(""), AtomicBool::new(false));
    let address = proxy(&rig, move |key, request| {
        // The request ends with `require_stable` and no tagged fields.
        if key == ApiKey::OffsetFetch && request.ends_with(&[0, 0]) {
            let group = request.windows(7).position(|bytes| bytes == b"forward").unwrap();
            request[group] = b'F';
        }
        key != ApiKey::AddPartitionsToTxn || has_failed.swap(true, Ordering::Relaxed)
    });
    ended(rig.follow_at(&address, "events --once")).succeeds();
    assert_eq!(rig.topic(), numbers(0..3));
}

#[test]
fn a_fault_that_lasts_ends_the_forwarder() {
    let mut rig = Rig::new("");
    // Each attempt gets as far as to commit the position.
    let address = proxy(&rig, |key, _| key != ApiKey::Produce);
    let failed = ended(rig.follow_at(&address, "events --retry-for 1500ms"));
    failed.fails(1, &["still failing after 1s 500ms", "Produce"]);

    let running = rig.follow_at(&rig.broker.address, "events --timeout 3s");
    rig.expect(&numbers(0..3));
    rig.broker.restart();
    rig.append(3..4);
    rig.expect(&numbers(0..4));
    signal(&running, "STOP");
    rig.broker.run("topic delete events --yes").quiet();
    rig.append(4..5);
    signal(&running, "CONT");
    ended(running).fails(1, &["still failing after 3s", "UnknownTopicOrPartition", "retrying"]);
}
