//! What it costs to read many small partitions in turn after a restart, in reads of the disk.

use thalweg::internal::with_full_wal;
use thalweg::{Config, FetchOptions, Offset};
use thalweg_io::BLOCK;
use thalweg_io::sim::{Effect, FaultRule, OpKind};
use thalweg_tests::{Host, HostExt, Sim, block_on, small};

use crate::simulated::scenarios::EIO;

const PARTITIONS: u64 = 100;

fn value(index: u64, offset: u64) -> String {
    format!("{index:050}{offset:050}")
}

/// A log whose records stay in one WAL file until the test seals it.
async fn open(change: fn(&mut Config)) -> Sim {
    let mut config = with_full_wal(small());
    (config.wal.file_bytes, config.segment.run_bytes_min) = (2 << 20, 0);
    change(&mut config);
    let mut host = Sim::new(config, 1);
    host.open().await;
    for index in 0..PARTITIONS {
        host.create(&index.to_string()).await;
    }
    host
}

/// Appends a record to each partition in turn, for each of `offsets`.
async fn append(host: &mut Sim, offsets: std::ops::Range<u64>) {
    let partitions = Vec::from_iter((0..PARTITIONS).map(|index| host.partition(&index.to_string())));
    for offset in offsets {
        let round = (0..).zip(&partitions).map(|(index, partition)| (partition, value(index, offset)));
        for ticket in host.log().append_many(round) {
            host.drive(ticket).await.unwrap();
        }
    }
}

/// Seals the WAL by its age, and empties the cache.
async fn seal(host: &mut Sim) {
    let age_ms = std::mem::replace(&mut host.config().segment.seal_age_max_ms, 100);
    host.reopen().await;
    host.until("sealed", |stats| stats.files_sealed > 0).await;
    host.config().segment.seal_age_max_ms = age_ms;
    host.reopen().await;
}

/// Checks that each partition has `end` records. Returns the reads that this took, and their bytes.
async fn replay(host: &mut Sim, end: u64) -> (u64, u64) {
    host.settled().await;
    let before = (host.disk.count(OpKind::Read), host.disk.bytes_read());
    for index in 0..PARTITIONS {
        let values = host.values(&host.partition(&index.to_string())).await;
        assert_eq!(values, (0, Vec::from_iter((0..end).map(|offset| value(index, offset)))));
    }
    (host.disk.count(OpKind::Read) - before.0, host.disk.bytes_read() - before.1)
}

#[test]
fn the_records_that_recovery_has_read_are_not_read_again() {
    block_on(async {
        let mut host = open(|_| {}).await;
        for (life, is_clean) in (0..).zip([true, false, true]) {
            append(&mut host, 5 * life..5 * life + 5).await;
            assert_eq!(replay(&mut host, 5 * life + 5).await, (0, 0));
            host.end_and_open(is_clean).await;
            assert_eq!(replay(&mut host, 5 * life + 5).await, (0, 0));
        }
    });
}

#[test]
fn partitions_share_the_blocks_of_a_wal_that_exceeds_the_cache() {
    block_on(async {
        let mut host = open(|config| config.cache.bytes = config.cache_bytes_min()).await;
        append(&mut host, 0..40).await;
        host.reopen().await;
        let (wal_bytes, (_, bytes)) = (host.stats().await.unsealed_bytes, replay(&mut host, 40).await);
        assert!((1..=2 * wal_bytes).contains(&bytes), "{bytes} B for a WAL of {wal_bytes} B");
    });
}

#[test]
fn a_segment_is_read_ahead_for_the_next_partitions_but_not_for_lookups() {
    block_on(async {
        let mut host = open(|_| {}).await;
        append(&mut host, 0..20).await;
        let wal_bytes = host.stats().await.unsealed_bytes;
        seal(&mut host).await;
        let (reads, bytes) = replay(&mut host, 20).await;
        assert!(reads <= PARTITIONS / 4 && bytes <= 2 * wal_bytes, "{reads} reads of {bytes} B");
        host.pause(2000).await;
        host.values(&host.partition("0")).await;
        for index in 1..10 {
            let (partition, before) = (host.partition(&index.to_string()), host.disk.bytes_read());
            assert!(host.drive(partition.get(Offset(0))).await.unwrap().is_some());
            assert!(host.disk.bytes_read() - before <= 2 * BLOCK as u64, "partition {index}");
        }
    });
}

#[test]
fn a_high_batch_limit_does_not_turn_off_the_shared_blocks() {
    block_on(async {
        let mut host = open(|config| config.limits.batch_bytes_max = 1 << 30).await;
        append(&mut host, 0..20).await;
        seal(&mut host).await;
        let (reads, _) = replay(&mut host, 20).await;
        assert!(reads <= PARTITIONS / 4, "{reads} reads");
    });
}

#[test]
fn a_directory_with_short_wal_files_takes_and_replays_large_batches_by_default() {
    block_on(async {
        let mut host = open(|_| {}).await;
        host.config().limits.batch_bytes_max = Config::default().limits.batch_bytes_max;
        host.reopen().await;
        let large = |offset: u64| offset.to_string().repeat(3_000_000);
        for offset in 0..6 {
            host.append(&host.partition("0"), large(offset)).await;
        }
        host.end_and_open(false).await;
        assert!(host.values(&host.partition("0")).await == (0, Vec::from_iter((0..6).map(large))));
    });
}

#[test]
fn a_failed_read_after_a_shared_block_skips_no_record() {
    block_on(async {
        let mut host = open(|_| {}).await;
        for offset in 0..2 {
            append(&mut host, offset..offset + 1).await;
            seal(&mut host).await;
        }
        // This reads both indexes, and the first block of the first segment.
        let options = FetchOptions { bytes_max: BLOCK as u32, ..FetchOptions::default() };
        host.drive(host.partition("0").fetch(Offset(0), options)).await.unwrap();
        host.disk.plan(FaultRule::new(OpKind::Read, Effect::Error(EIO)).on(".log"));
        let fetching = host.partition("1").fetch(Offset(0), FetchOptions::default());
        let fetched = host.drive(fetching).await.unwrap();
        assert_eq!((fetched.batches[0].base_offset(), fetched.next), (Offset(0), Offset(1)));
        assert_eq!(host.disk.faults_fired(), 1);
    });
}
