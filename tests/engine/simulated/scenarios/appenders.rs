//! When an appender's records become durable, and what it costs its shard, in simulated time.

use thalweg::appender::{Appender, BorrowedRecord};
use thalweg::{AppendError, Offset, Partition, PartitionConfig};
use thalweg_io::sim::SimOptions;
use thalweg_tests::{Host, HostExt, Sim, block_on, small};

const LATENCY_NS: u64 = 100_000;

/// An idle log, on a disk whose operations all take the same time.
async fn open(linger_us: u32) -> (Sim, Partition, Appender) {
    let mut host = Sim::new(small(), 1);
    let options =
        SimOptions { latency_ns_min: LATENCY_NS, latency_ns_max: LATENCY_NS, ..SimOptions::strict() };
    host.disk.set_options(options);
    host.config().group.linger_us = linger_us;
    host.open().await;
    let p = host.create("p").await;
    let appender = host.drive(p.start_appender(Some(1 << 20))).await.unwrap();
    host.pause(2000).await;
    (host, p, appender)
}

async fn elapsed_ns<T>(host: &mut Sim, future: impl Future<Output = Result<T, AppendError>>) -> u64 {
    let start = host.disk.now();
    host.drive(future).await.unwrap();
    host.disk.now().since(start)
}

#[test]
fn a_lone_record_is_durable_as_soon_as_an_append() {
    block_on(async {
        for linger_us in [0, 500] {
            let (mut host, _p, mut appender) = open(linger_us).await;
            let other = host.create("other").await;
            host.pause(2000).await;
            let plain_ns = elapsed_ns(&mut host, other.append("lone")).await;
            host.pause(2000).await;
            let offset = appender.append("lone").unwrap();
            let lone_ns = elapsed_ns(&mut host, appender.durability().reached(offset)).await;
            assert!((LATENCY_NS..=plain_ns).contains(&lone_ns), "{lone_ns} ns instead of {plain_ns} ns");
        }
    });
}

/// The shard's turns and disk operations in ten idle seconds after a record.
async fn idle_cost(keeps_appender: bool) -> (usize, u64) {
    let (mut host, _p, mut appender) = open(0).await;
    appender.append("the last record").unwrap();
    let _appender = keeps_appender.then_some(appender);
    host.pause(2000).await;
    let (ops, end) = (host.disk.op_count(), host.disk.now().plus_us(10_000_000));
    let turns = (0..100_000).position(|_| {
        if !host.shard().turn() {
            host.shard().park();
        }
        host.disk.now() >= end
    });
    (turns.expect("the shard sleeps"), host.disk.op_count() - ops)
}

#[test]
fn an_idle_appender_causes_no_wake_up_and_no_io() {
    assert_eq!(block_on(idle_cost(true)), block_on(idle_cost(false)));
}

#[test]
fn appends_linger_again_after_an_appender_was_dropped_with_a_backlog() {
    block_on(async {
        let (mut host, p, mut appender) = open(5000).await;
        (0..200).for_each(|_| _ = appender.append(&[7; 1000]).unwrap());
        host.shard().turn();
        drop(appender);
        assert_eq!(host.drive(p.flush()).await, Ok(Offset(200)));
        host.pause(2000).await;
        assert!(elapsed_ns(&mut host, p.append("lingers")).await >= 5_000_000);
    });
}

#[test]
fn a_wait_reports_a_refusal_once_the_records_before_it_are_durable() {
    block_on(async {
        let (mut host, p, mut appender) = open(0).await;
        // The setting takes effect while the records are in the buffer. Only the second batch lacks a key.
        let _compacting = p.configure(PartitionConfig::default().with_compact(true));
        host.shard().turn();
        for index in 0..60 {
            let record = BorrowedRecord::new(&[7; 1000]);
            appender.append(if index == 20 { record } else { record.with_key("k") }).unwrap();
        }
        let error = host.drive(appender.durability().reached(Offset(59))).await.unwrap_err();
        let AppendError::AppenderStopped { missing_from, cause, .. } = error else { panic!("{error}") };
        assert_eq!((appender.durable_end(), &*cause), (missing_from, &AppendError::KeyRequired(p.id())));
        assert!((1..=20).contains(&missing_from.0));
        assert_eq!(host.drive(p.flush()).await, Ok(missing_from));
    });
}
