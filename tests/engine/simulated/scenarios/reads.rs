//! A failed read is either corruption or a passing fault.

use std::path::PathBuf;
use std::sync::Arc;

use thalweg::internal::inspect::InspectError;
use thalweg::internal::segment::{TRAILER_BYTES, Trailer};
use thalweg::internal::{PartitionExt, RemoteFetch, RemoteLog};
use thalweg::{FetchError, FetchOptions, Offset, PartitionConfig, ReadFrom};
use thalweg_io::sim::{Effect, FaultRule, OpKind};
use thalweg_tests::files::logs;
use thalweg_tests::{Host, HostExt, Sim, block_on, simulated, small};

use crate::simulated::scenarios::{EIO, append_until_refused, check, fill, value};

const SCRUB_PERIOD_MS: u64 = 4000;
const ENOMEM: i32 = 12;
const EACCES: i32 = 13;
const EMFILE: i32 = 24;
const HOST_FAULTS: [(OpKind, i32); 2] = [(OpKind::Open, EMFILE), (OpKind::Read, ENOMEM)];

/// A log whose records are only on the disk, where it ends, and its first segment.
async fn sealed(settings: PartitionConfig) -> (Sim, u64, PathBuf) {
    let mut config = small();
    (config.segment.seal_age_max_ms, config.segment.promote_partitions_max) = (1000, 0);
    let mut host = Sim::new(config, 1);
    host.open().await;
    let p = host.create_with("p", settings).await.unwrap();
    let end = fill(&mut host, &p, 0, 400).await;
    host.pause(1500).await;
    host.reopen().await;
    let is_segment = |path: &PathBuf| {
        let bytes = host.disk.contents(path).unwrap();
        Trailer::read(&bytes[bytes.len() - TRAILER_BYTES..]).is_ok()
    };
    let first = logs(&host.disk).into_iter().find(is_segment).unwrap();
    (host, end, first)
}

fn fail(host: &Sim, path: &std::path::Path, (op, errno): (OpKind, i32), times: u64) {
    host.disk.plan(FaultRule::new(op, Effect::Error(errno)).on(path.to_str().unwrap()).times(times));
}

/// The errors of a read from the start, of a fetch, and of a lookup by time.
async fn errors(host: &mut Sim) -> [FetchError; 3] {
    let p = host.partition("p");
    [
        host.try_read(&p, ReadFrom::Earliest).await.unwrap_err(),
        host.drive(p.fetch(Offset(0), FetchOptions::default())).await.unwrap_err(),
        host.try_read(&p, ReadFrom::Timestamp(0)).await.unwrap_err(),
    ]
}

async fn corruptions(host: &mut Sim) -> (u64, u64) {
    let stats = host.stats().await;
    (stats.corruptions, stats.corrupt_segments)
}

#[test]
pub(crate) fn corruption_that_a_reader_meets_is_marked_and_counted_once() {
    let damages: [fn(&Sim, PathBuf); 4] = [
        |host, path| host.disk.flip_bit(path, 8 * 500),
        |host, path| host.disk.truncate(&path, 8192),
        |host, path| assert!(host.disk.remove(&path)),
        |host, path| fail(host, &path, (OpKind::Read, EIO), u64::MAX),
    ];
    for (index, damage) in damages.into_iter().enumerate() {
        block_on(async {
            let (mut host, _, first) = sealed(PartitionConfig::default()).await;
            damage(&host, first.clone());
            for error in errors(&mut host).await {
                assert!(matches!(error, FetchError::Storage { .. }), "{error}");
                assert!(error.is_corrupt() && !error.is_retryable());
                assert!(error.to_string().contains(first.file_name().unwrap().to_str().unwrap()), "{error}");
            }
            assert_eq!(corruptions(&mut host).await, (1, 1), "damage {index}");
            if index == 0 {
                host.reopen().await;
                host.pause(100).await;
                assert_eq!(corruptions(&mut host).await, (1, 1), "the mark survives a restart");
            }
        });
    }
}

#[test]
pub(crate) fn a_lack_of_descriptors_or_memory_is_not_called_corruption() {
    for fault in HOST_FAULTS {
        block_on(async {
            let (mut host, end, first) = sealed(PartitionConfig::default()).await;
            fail(&host, &first, fault, u64::MAX);
            for _ in 0..5 {
                for error in errors(&mut host).await {
                    assert!(matches!(error, FetchError::Io { .. }), "{error}");
                    assert!(error.is_retryable() && !error.is_corrupt());
                    assert!(!error.to_string().contains("corrupt"), "{error}");
                }
            }
            assert_eq!(corruptions(&mut host).await, (0, 0));
            assert!(host.stats().await.read_errors > 0);
            host.disk.clear_faults();
            check(&mut host, 0, end).await;
        });
    }
}

#[test]
fn a_reader_does_not_notice_a_fault_that_passes() {
    let faults = [
        (OpKind::Open, Effect::Error(EMFILE), 4),
        (OpKind::Open, Effect::Error(EIO), 20),
        (OpKind::Read, Effect::Error(EIO), 20),
        (OpKind::Read, Effect::Short, 2),
        (OpKind::Read, Effect::Misdirect, 2),
    ];
    for (op, effect, times) in faults {
        block_on(async {
            let (mut host, end, first) = sealed(PartitionConfig::default()).await;
            host.disk.plan(FaultRule::new(op, effect.clone()).on(first.to_str().unwrap()).times(times));
            check(&mut host, 0, end).await;
            assert_eq!(corruptions(&mut host).await, (0, 0), "{effect:?}");
            assert!(host.stats().await.read_errors > 0, "{effect:?}");
        });
    }
}

#[test]
fn a_mark_goes_when_the_device_reads_the_segment_again() {
    block_on(async {
        let (mut host, end, first) = sealed(PartitionConfig::default()).await;
        fail(&host, &first, (OpKind::Read, EIO), u64::MAX);
        errors(&mut host).await;
        host.disk.clear_faults();
        check(&mut host, 0, end).await;
        host.until("it is rewritten", |stats| stats.corrupt_segments == 0).await;
        check(&mut host, 0, end).await;
    });
}

#[test]
fn a_corrupt_wal_file_is_marked_by_a_reader_or_by_sealing() {
    for is_read in [true, false] {
        let mut config = small();
        (config.cache.bytes, config.segment.promote_partitions_max) = (1 << 19, 0);
        let mut host = Sim::new(config, 1);
        block_on(async {
            host.open().await;
            let p = host.create("p").await;
            // Nothing is sealed until the cache has evicted the first file.
            host.disk.plan(FaultRule::new(OpKind::Open, Effect::Error(EIO)).on(".tmp").always());
            let (end, _) = append_until_refused(&mut host, &p, 0).await;
            let (first, wanted) = (logs(&host.disk).remove(0), value(0));
            let bytes = host.disk.contents(&first).unwrap();
            let bit = 8 * bytes.windows(wanted.len()).position(|it| it == wanted.as_bytes()).unwrap() as u64;
            host.disk.flip_bit(&first, bit);
            if is_read {
                assert!(errors(&mut host).await.iter().all(FetchError::is_corrupt));
            } else {
                host.disk.clear_faults();
                host.pause(3000).await;
            }
            assert_eq!(corruptions(&mut host).await, (1, 1));
            host.disk.clear_faults();
            host.disk.flip_bit(&first, bit);
            host.until("it is sealed", |stats| stats.corrupt_segments == 0).await;
            check(&mut host, 0, end).await;
        });
    }
}

struct Bucket;

impl RemoteLog for Bucket {
    fn fetch(&self, fetch: RemoteFetch) {
        fetch.fail("the bucket was asked");
    }
}

#[test]
fn the_scrub_gives_up_a_local_copy_only_for_a_bad_sector() {
    let passing = HOST_FAULTS.map(|fault| (fault, u64::MAX)).into_iter().chain([((OpKind::Read, EIO), 20)]);
    for (fault, times) in passing.chain([((OpKind::Read, EIO), u64::MAX)]) {
        block_on(async {
            let (mut host, end, first) = sealed(PartitionConfig::default().with_tiered(true)).await;
            host.maintenance.scrub_period_ms = SCRUB_PERIOD_MS;
            host.reopen().await;
            fail(&host, &first, fault, times);
            let p = host.partition("p");
            host.drive(p.set_remote_range(Offset(0)..Offset(end), Arc::new(Bucket))).await;
            host.pause(20_000).await;
            let is_bad = (fault.1, times) == (EIO, u64::MAX);
            let (stats, info) = (host.stats().await, host.describe(&p).await);
            assert_eq!((stats.corruptions > 0, info.local_start > Offset(0)), (is_bad, is_bad), "{fault:?}");
            assert!(stats.read_errors > 0, "{fault:?}");
            host.disk.clear_faults();
            host.until("the scrub goes on", |now| now.scrubbed_bytes > stats.scrubbed_bytes).await;
        });
    }
}

#[test]
pub(crate) fn a_rewrite_that_meets_a_passing_fault_asks_for_no_other_copy() {
    for (errno, times) in [(ENOMEM, 5), (EIO, 5)] {
        block_on(async {
            let (mut host, end, first) = sealed(PartitionConfig::default()).await;
            host.maintenance.purge_within_ms = 2000;
            host.reopen().await;
            let p = host.partition("p");
            let marks = host.drive(p.watermarks()).await.unwrap();
            host.drive(p.fetch(Offset(0), FetchOptions::default())).await.unwrap();
            fail(&host, &first, (OpKind::Read, errno), times);
            host.drive(p.trim_local(Offset(8))).await.unwrap();
            host.pause(40_000).await;
            let stats = host.stats().await;
            assert!(stats.background_errors > 0 && stats.unpurged_segments == 0, "{stats:?}");
            assert!(!marks.take_read_failure() && stats.corruptions == 0, "{stats:?}");
            check(&mut host, 8, end).await;
        });
    }
}

#[test]
fn opening_verifying_and_repairing_do_not_take_a_passing_fault_for_corruption() {
    for fault in HOST_FAULTS {
        block_on(async {
            let (mut host, end, first) = sealed(PartitionConfig::default()).await;
            host.close().await;
            fail(&host, &first, fault, u64::MAX);
            let error = host.try_open().await.unwrap_err().to_string();
            assert!(!error.contains("corrupt"), "{error}");
            assert!(matches!(simulated::verify(&host.disk), Err(InspectError::Io { .. })));
            assert!(matches!(simulated::repair(&host.disk, true), Err(InspectError::Io { .. })));
            host.disk.clear_faults();
            host.open().await;
            check(&mut host, 0, end).await;
        });
    }
}

#[test]
fn a_lack_of_memory_at_any_read_changes_no_verdict_on_a_corrupt_log() {
    block_on(async {
        let (mut host, end, first) = sealed(PartitionConfig::default()).await;
        let p = host.partition("p");
        fill(&mut host, &p, end, 8).await;
        host.close().await;
        host.disk.flip_bit(&first, 8 * 500);
        let damage = || simulated::verify(&host.disk).map(|report| report.damage.len());
        let lost = || simulated::repair(&host.disk, false).map(|report| report.lost);
        let (expected_damage, expected_lost) = (damage().unwrap(), lost().unwrap());
        for skip in 0..200 {
            let plan = || {
                host.disk.clear_faults();
                host.disk
                    .plan(FaultRule::new(OpKind::Read, Effect::Error(ENOMEM)).on(".log").skip(skip).always());
            };
            plan();
            assert!(damage().ok().is_none_or(|found| found == expected_damage), "read {skip}");
            plan();
            assert!(lost().ok().is_none_or(|found| found == expected_lost), "read {skip}");
        }
    });
}

#[test]
fn the_scrub_goes_past_a_segment_that_it_may_not_read() {
    block_on(async {
        let (mut host, end, first) = sealed(PartitionConfig::default()).await;
        host.maintenance.scrub_period_ms = SCRUB_PERIOD_MS;
        host.reopen().await;
        fail(&host, &first, (OpKind::Read, EACCES), u64::MAX);
        let p = host.partition("p");
        fill(&mut host, &p, end, 400).await;
        host.pause(20_000).await;
        let before = host.stats().await;
        host.pause(20_000).await;
        let after = host.stats().await;
        assert!(after.scrubbed_bytes > before.scrubbed_bytes, "it checks the other segments");
        assert!(after.read_errors > before.read_errors, "it tries this one again");
        assert_eq!(after.corruptions, 0);
    });
}

#[test]
fn one_error_in_a_marked_segment_does_not_condemn_its_intact_partition() {
    let mut config = small();
    (config.segment.seal_age_max_ms, config.segment.promote_partitions_max) = (1000, 0);
    let mut host = Sim::new(config, 1);
    block_on(async {
        host.open().await;
        let (p, q) = (host.create("p").await, host.create("q").await);
        let end = fill(&mut host, &p, 0, 2).await;
        fill(&mut host, &q, 1000, 2).await;
        host.pause(3000).await;
        host.reopen().await;
        let wanted = value(1000);
        let find = |path: PathBuf| {
            let bytes = host.disk.contents(&path).unwrap();
            Trailer::read(&bytes[bytes.len() - TRAILER_BYTES..]).ok()?;
            Some((path, bytes.windows(wanted.len()).position(|it| it == wanted.as_bytes())?))
        };
        let (shared, at) = logs(&host.disk).into_iter().find_map(find).unwrap();
        host.disk.flip_bit(&shared, 8 * at as u64);
        let (p, q) = (host.partition("p"), host.partition("q"));
        let marks = host.drive(p.watermarks()).await.unwrap();
        assert!(host.try_read(&q, ReadFrom::Earliest).await.unwrap_err().is_corrupt());
        fail(&host, &shared, (OpKind::Read, EIO), 1);
        check(&mut host, 0, end).await;
        // The repair of the segment meets these.
        for op in [OpKind::Open, OpKind::Read] {
            fail(&host, &shared, (op, EIO), 2);
            host.pause(20_000).await;
            assert!(!marks.take_read_failure(), "{op:?}");
        }
    });
}
