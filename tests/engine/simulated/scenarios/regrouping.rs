//! WAL files that many partitions share are promoted in place under load, and regrouped later.

use thalweg::{Partition, PartitionConfig, Record};
use thalweg_io::sim::OpKind;
use thalweg_tests::{Host, HostExt, Sim, block_on, simulated, small};

use crate::contract::storing::{check_filled, value};

const PARTITIONS: u64 = 12;
/// Records that one load appends to each partition: about eight WAL files in all.
const RECORDS: u64 = 80;

async fn open(seed: u64) -> Sim {
    let mut config = small();
    (config.wal.file_bytes, config.cache.bytes) = (256 << 10, 1 << 20);
    (config.group.bytes_max, config.limits.batch_bytes_max) = (32 << 10, 32 << 10);
    (config.segment.promote_partitions_max, config.segment.run_bytes_min) = (4, 1);
    config.segment.dedicated_bytes_min = u64::MAX;
    let mut host = Sim::new(config, seed);
    // Otherwise the seed decides how fast the disk seems, and so whether the load keeps it busy.
    host.disk.set_limits(1_000_000, 1 << 30, 0);
    host.open().await;
    for index in 0..PARTITIONS {
        host.create(&format!("p{index}")).await;
    }
    host
}

/// Appends at full speed, a record to each partition in turn.
async fn load(host: &mut Sim, from: u64) {
    let (log, partitions) = (host.log(), host.log().partitions());
    let record = |to: &Partition, offset| Record::new(value(to.name(), offset)).with_key(offset.to_string());
    let round = |offset| partitions.iter().map(move |to| (to, record(to, offset)));
    for ticket in log.append_many((from..from + RECORDS).flat_map(round)) {
        host.drive(ticket).await.unwrap();
    }
    host.pause(200).await;
}

async fn check_all(host: &mut Sim, end: u64) {
    for index in 0..PARTITIONS {
        check_filled(host, &format!("p{index}"), 0, end).await;
    }
}

#[test]
fn files_are_promoted_under_load_and_regrouped_when_the_device_has_room() {
    block_on(async {
        let mut host = open(1).await;
        load(&mut host, 0).await;
        let loaded = host.stats().await;
        assert!(loaded.files_promoted >= 4 && loaded.segments_merged == 0, "{loaded:?}");
        assert_eq!(loaded.scattered_segments, loaded.files_promoted);
        host.pause(3000).await;
        let idle = host.stats().await;
        assert_eq!((idle.scattered_segments, idle.segments_merged), (0, loaded.files_promoted));
        check_all(&mut host, RECORDS).await;
    });
}

#[test]
fn readers_of_scattered_segments_have_them_regrouped_and_no_more_made() {
    block_on(async {
        let mut host = open(2).await;
        load(&mut host, 0).await;
        check_all(&mut host, RECORDS).await;
        host.pause(200).await;
        let read = host.stats().await;
        assert!(read.segments_merged > 0, "{read:?}");
        load(&mut host, RECORDS).await;
        let loaded = host.stats().await;
        assert!(loaded.files_promoted == read.files_promoted && loaded.files_sealed > read.files_sealed);
        check_all(&mut host, 2 * RECORDS).await;
    });
}

#[test]
fn verify_reads_a_scattered_segment_once() {
    let reads = |idle_ms| {
        block_on(async {
            let mut host = open(4).await;
            load(&mut host, 0).await;
            host.pause(idle_ms).await;
            host.close().await;
            let before = host.disk.count(OpKind::Read);
            assert!(simulated::verify(&host.disk).unwrap().is_clean());
            host.disk.count(OpKind::Read) - before
        })
    };
    let (scattered, regrouped) = (reads(0), reads(3000));
    assert!(scattered <= 2 * regrouped, "{scattered} reads, and {regrouped} after regrouping");
}

#[test]
fn a_file_with_a_compacted_partition_is_copied() {
    block_on(async {
        let mut host = open(3).await;
        let compacted = host.partition("p0").configure(PartitionConfig::default().with_compact(true));
        host.drive(compacted).await.unwrap();
        load(&mut host, 0).await;
        let stats = host.stats().await;
        assert!(stats.files_promoted == 0 && stats.files_sealed >= 4, "{stats:?}");
    });
}

#[test]
fn a_power_cut_during_regrouping_loses_nothing() {
    for cut in (0..120).step_by(12) {
        block_on(async {
            let mut host = open(cut).await;
            load(&mut host, 0).await;
            host.disk.crash_after(cut);
            host.pause(3000).await;
            host.end_and_open(false).await;
            load(&mut host, RECORDS).await;
            host.pause(3000).await;
            host.reopen().await;
            check_all(&mut host, 2 * RECORDS).await;
        });
    }
}
