//! What ends a linger, what waits for it, and what it saves, in simulated time.

use std::task::{Context, Waker};

use thalweg::{AppendError, Offset, Partition, PartitionConfig};
use thalweg_io::sim::SimOptions;
use thalweg_tests::{Host, HostExt, Sim, block_on, small};

const LINGER_US: u64 = 1_000_000;
/// Enough for several commits.
const SOON_US: u64 = 50_000;

async fn open(shards: u16) -> (Sim, Partition) {
    let mut host = Sim::new(small(), 1);
    host.disk.set_options(SimOptions {
        latency_ns_min: 100_000,
        latency_ns_max: 100_000,
        ..SimOptions::strict()
    });
    (host.config().shards, host.config().group.linger_us) = (Some(shards), LINGER_US as u32);
    host.open().await;
    let p = host.create_with("p", PartitionConfig::default().with_shard(0)).await.unwrap();
    (host, p)
}

/// Turns the shard until it has nothing to do, without advancing the clock.
fn take_requests(host: &mut Sim) {
    while host.shard().turn() {}
}

async fn elapsed_us<T, E: std::fmt::Debug>(
    host: &mut Sim,
    future: impl Future<Output = Result<T, E>>,
) -> u64 {
    take_requests(host);
    let start = host.disk.now();
    host.drive(future).await.unwrap();
    host.disk.now().since(start) / 1000
}

async fn assert_lingers(host: &mut Sim, p: &Partition) {
    assert!(elapsed_us(host, p.append("lingers")).await >= LINGER_US);
}

#[test]
fn a_flush_ends_the_linger_of_all_earlier_appends_and_of_no_later_one() {
    block_on(async {
        let (mut host, p) = open(1).await;
        // The larger backlog fills several commit groups, and waits in the mailbox too.
        for count in [0, 1, 200] {
            (0..count).for_each(|_| drop(p.append(vec![7; 1000])));
            assert!(elapsed_us(&mut host, p.flush()).await < SOON_US, "{count} records");
            assert_lingers(&mut host, &p).await;
        }
        drop(p.append("unflushed"));
        let mut cancelled = p.flush();
        assert!(
            std::pin::Pin::new(&mut cancelled).poll(&mut Context::from_waker(Waker::noop())).is_pending()
        );
        drop(cancelled);
        assert_lingers(&mut host, &p).await;
    });
}

#[test]
fn an_appender_lingers_until_it_is_flushed() {
    block_on(async {
        let (mut host, p) = open(1).await;
        drop(p.append("earlier"));
        assert!(elapsed_us(&mut host, p.start_appender(None)).await < SOON_US);
        let mut appender = host.drive(p.start_appender(Some(1 << 20))).await.unwrap();
        let durability = appender.durability();
        for count in [1, 200] {
            (0..count).for_each(|_| _ = appender.append(&[7; 1000]).unwrap());
            assert!(elapsed_us(&mut host, durability.flush()).await < SOON_US, "{count} records");
            assert_eq!(appender.durable_end(), appender.end());
            appender.append("for the partition's flush").unwrap();
            assert!(elapsed_us(&mut host, p.flush()).await < SOON_US);
            let offset = appender.append("lingers").unwrap();
            assert!(elapsed_us(&mut host, durability.reached(offset)).await >= LINGER_US);
        }
    });
}

#[test]
fn a_full_buffer_ends_the_linger() {
    block_on(async {
        let (mut host, p) = open(1).await;
        let mut appender = host.drive(p.start_appender(Some(4096))).await.unwrap();
        let first = appender.append("first").unwrap();
        take_requests(&mut host);
        let full = std::iter::repeat_with(|| appender.try_append(&[7; 100])).find_map(Result::err);
        assert_eq!(full, Some(AppendError::BufferFull(p.id())));
        assert!(elapsed_us(&mut host, appender.durability().reached(first)).await < SOON_US);
        let offset = appender.try_append("lingers").unwrap();
        assert!(elapsed_us(&mut host, appender.durability().reached(offset)).await >= LINGER_US);
    });
}

#[test]
fn changes_to_partitions_and_a_close_do_not_linger() {
    block_on(async {
        let (mut host, p) = open(1).await;
        let start = host.disk.now();
        drop(p.append("trimmed"));
        host.create("other").await;
        host.drive(p.trim(Offset(1))).await.unwrap();
        host.drive(p.configure(PartitionConfig::default().with_compress(true))).await.unwrap();
        host.delete("other").await.unwrap();
        assert!(host.disk.now() < start.plus_us(SOON_US));
        assert_lingers(&mut host, &p).await;

        drop(p.append("stored by the close"));
        take_requests(&mut host);
        let start = host.disk.now();
        host.take().unwrap().close().unwrap();
        assert!(host.disk.now() < start.plus_us(SOON_US));
        host.open().await;
        assert_eq!(host.values(&host.partition("p")).await.1, ["lingers", "stored by the close"]);
    });
}

#[test]
fn a_flush_does_not_wait_for_the_linger_of_another_shard() {
    block_on(async {
        let (mut host, p) = open(2).await;
        let other = host.create_with("other", PartitionConfig::default().with_shard(1)).await.unwrap();
        drop(host.log().append_atomic(vec![(p.clone(), "a".into()), (other, "b".into())]));
        assert!(elapsed_us(&mut host, p.flush()).await < SOON_US);
        assert_lingers(&mut host, &p).await;
    });
}

#[test]
fn small_records_that_come_one_at_a_time_share_their_blocks() {
    block_on(async {
        for has_appender in [false, true] {
            let (mut host, p) = open(1).await;
            let mut appender = match has_appender {
                true => Some(host.drive(p.start_appender(None)).await.unwrap()),
                false => None,
            };
            let before = host.stats().await.group_bytes;
            for _ in 0..2000 {
                match &mut appender {
                    Some(appender) => _ = appender.append(&[7; 100]).unwrap(),
                    None => drop(p.append(vec![7; 100])),
                }
                take_requests(&mut host);
                host.disk.advance_us(1000);
            }
            assert_eq!(host.drive(p.flush()).await, Ok(Offset(2000)));
            let stats = host.stats().await;
            assert!(stats.group_bytes - before < 400_000, "{stats:?}");
        }
    });
}
