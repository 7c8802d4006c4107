//! The I/O scheduler under sustained appends: readers catch up, and maintenance keeps up.

use futures_lite::future::poll_once;
use thalweg::{FetchOptions, IoPolicy, Offset, Partition, PartitionConfig, Record, Retention};
use thalweg_io::sim::{Effect, FaultRule, OpKind};
use thalweg_tests::{Host, HostExt, Sim, block_on, small};

use crate::simulated::scenarios::{fill, on_disks};

const MIB: u64 = 1 << 20;

#[test]
fn readers_and_uploads_gain_on_the_writer_under_the_strictest_limits() {
    for for_history in [false, true] {
        on_disks(async |mut host| {
            host.config().segment.background_bytes_per_s = MIB;
            host.open().await;
            host.log().set_io_policy(IoPolicy::Latency);
            let config = PartitionConfig::default().with_tiered(for_history);
            let p = host.create_with("p", config).await.unwrap();
            fill(&mut host, &p, 0, 750).await;
            host.settled().await;
            let options = FetchOptions { for_history, ..FetchOptions::default() };
            let mut fetch = p.fetch(Offset(0), options);
            for _ in 0..10_000 {
                host.append(&p, Record::new(vec![b'v'; 3500])).await;
                host.pause(1).await;
                if let Some(fetched) = host.drive(poll_once(&mut fetch)).await {
                    let fetched = fetched.unwrap();
                    if fetched.next == fetched.end {
                        let stats = host.stats().await;
                        let throttled_ns =
                            if for_history { stats.uploads_throttled_ns } else { stats.reads_throttled_ns };
                        return assert!(throttled_ns > 0);
                    }
                    fetch = p.fetch(fetched.next, options);
                }
            }
            panic!("the reader falls behind");
        });
    }
}

fn disk_bytes(host: &Sim) -> u64 {
    host.disk.files().iter().map(|(_, len)| len).sum()
}

/// Appends `mebibytes` of 100 keys as fast as the log takes them. Returns the most that was on disk.
async fn flat_out(host: &mut Sim, partitions: &[Partition], mebibytes: u64) -> u64 {
    let records: Vec<_> =
        (0..100).map(|key| Record::new(vec![b'v'; 1024]).with_key(format!("{key}"))).collect();
    let mut batches = records.chunks(25).cycle().zip(partitions.iter().cycle());
    let mut peak = 0;
    for _ in 0..mebibytes * 2 {
        let tickets: Vec<_> = batches.by_ref().take(20).map(|(batch, p)| p.append(batch.to_vec())).collect();
        for ticket in tickets {
            host.drive(ticket).await.unwrap();
        }
        peak = peak.max(disk_bytes(host));
    }
    peak
}

/// Disk use stays level although each operation of one kind, which maintenance needs, takes 20 ms.
fn check_levels_off(slow: OpKind, config: PartitionConfig, partitions: usize) {
    for seed in 0..2 {
        let mut host = Sim::new(small(), seed);
        block_on(async {
            host.open().await;
            let mut all = Vec::new();
            for nth in 0..partitions {
                all.push(host.create_with(&format!("p{nth}"), config).await.unwrap());
            }
            host.disk.plan(FaultRule::new(slow, Effect::Delay(20_000_000)).always());
            let peak = flat_out(&mut host, &all, 100).await;
            assert!(peak < 24 * MIB, "seed {seed}: {peak} B on disk");
            let stats = host.stats().await;
            assert!(stats.appends_throttled_ns > 0 && stats.background_errors == 0, "seed {seed}: {stats:?}");
        });
    }
}

#[test]
fn backpressure_bounds_the_disk_use_of_slow_compaction() {
    check_levels_off(OpKind::Read, PartitionConfig::default().with_compact(true), 1);
}

#[test]
fn backpressure_bounds_the_disk_use_of_slow_removal() {
    let retention = Retention { bytes_max: Some(64 << 10), age_max_ms: None };
    check_levels_off(OpKind::Truncate, PartitionConfig::default().with_retention(retention), 20);
}

#[test]
fn compaction_that_fails_does_not_slow_appends() {
    let mut host = Sim::new(small(), 0);
    block_on(async {
        host.open().await;
        let p = host.create_with("p", PartitionConfig::default().with_compact(true)).await;
        let p = [p.unwrap()];
        // Promotion creates no segment, so only compaction opens one.
        host.disk.plan(FaultRule::new(OpKind::Open, Effect::Error(5)).on(".log").always());
        flat_out(&mut host, &p, 30).await;
        let stats = host.stats().await;
        assert!(stats.background_errors > 0 && stats.maintenance_backlog_bytes > 20 * MIB, "{stats:?}");
        // At the 4 MB/s that such a backlog would allow, this is seconds.
        assert!(stats.appends_throttled_ns < 100_000_000, "{stats:?}");
    });
}

#[test]
fn wal_files_are_zero_filled_only_for_small_commits() {
    let mut config = small();
    (config.wal.file_bytes, config.group.bytes_max, config.limits.batch_bytes_max) =
        (4 * MIB, 512 << 10, 512 << 10);
    config.cache.bytes = 16 * MIB;
    let mut host = Sim::new(config, 0);
    host.disk.set_limits(100_000, 500 * MIB, 0);
    block_on(async {
        host.open().await;
        let p = host.create("p").await;
        for _ in 0..200 {
            host.append(&p, Record::new(vec![b'v'; 256 << 10])).await;
        }
        let large = host.stats().await;
        assert!(large.files_promoted >= 10 && large.background_bytes < MIB, "{large:?}");
        for _ in 0..1000 {
            host.append(&p, "small").await;
            host.pause(2).await;
        }
        let filled = host.stats().await.background_bytes - large.background_bytes;
        assert!(filled >= 4 * MIB, "{filled} B");
        host.crash().await;
        host.open().await;
        let p = host.partition("p");
        assert_eq!(host.describe(&p).await.flushed, Offset(1200));
    });
}

#[test]
fn the_log_gets_a_spare_file_that_is_still_being_zero_filled() {
    on_disks(async |mut host| {
        host.config().segment.seal_age_max_ms = 600_000;
        host.open().await;
        host.log().set_io_policy(IoPolicy::Latency);
        let p = host.create("p").await;
        // Preparing a file takes about as long as using one up, so the log meets the zeros.
        for delay_ms in 0..10 {
            host.disk.clear_faults();
            host.disk.plan(FaultRule::new(OpKind::Allocate, Effect::Delay(delay_ms * 1_000_000)).always());
            for _ in 0..300 {
                host.append(&p, Record::new(vec![b'v'; 3500])).await;
            }
        }
        let stats = host.stats().await;
        assert!(stats.files_promoted > 10 && stats.append_stall_ns_max < 20_000_000, "{stats:?}");
    });
}

#[test]
fn one_fetch_reads_the_runs_of_several_segments() {
    on_disks(async |mut host| {
        (host.config().segment.run_bytes_min, host.config().segment.promote_partitions_max) = (0, 0);
        host.open().await;
        let p = host.create("p").await;
        for nth in 0..5 {
            fill(&mut host, &p, nth * 4, 1).await;
            host.until("sealed", |stats| stats.segments > nth).await;
        }
        host.reopen().await;
        let p = host.partition("p");
        let fetched = host.drive(p.fetch(Offset(5), FetchOptions::default())).await.unwrap();
        let bases: Vec<_> = fetched.batches.iter().map(|batch| batch.base_offset().0).collect();
        assert_eq!((bases, fetched.next), (vec![4, 8, 12, 16], Offset(20)));
    });
}
