//! The scrub finds bit rot before a reader does, and repairs what it can.

use std::path::PathBuf;
use std::sync::Arc;

use thalweg::internal::segment::{TRAILER_BYTES, Trailer};
use thalweg::internal::{PartitionExt, RemoteFetch, RemoteLog};
use thalweg::{Offset, PartitionConfig};
use thalweg_tests::files::logs;
use thalweg_tests::{Host, HostExt, Sim, block_on, small};

use crate::simulated::scenarios::{check, fill};

const PERIOD_MS: u64 = 60_000;

/// A log of about ten segments, and where it ends.
async fn sealed(settings: PartitionConfig) -> (Sim, u64) {
    let mut config = small();
    (config.segment.seal_age_max_ms, config.segment.promote_partitions_max) = (1000, 0);
    let mut host = Sim::new(config, 1);
    host.maintenance.scrub_period_ms = PERIOD_MS;
    host.open().await;
    let p = host.create_with("p", settings).await.unwrap();
    let end = fill(&mut host, &p, 0, 1000).await;
    host.pause(1500).await;
    (host, end)
}

/// The segments, oldest first.
fn segments(host: &Sim) -> Vec<(PathBuf, Trailer)> {
    let trailer = |bytes: Vec<u8>| Trailer::read(&bytes[bytes.len() - TRAILER_BYTES..]).ok();
    logs(&host.disk)
        .into_iter()
        .filter_map(|path| Some((path.clone(), trailer(host.disk.contents(path)?)?)))
        .collect()
}

#[test]
fn a_pass_takes_its_period_and_resumes_after_restarts() {
    block_on(async {
        let (mut host, _) = sealed(PartitionConfig::default()).await;
        let (last, _) = segments(&host).pop().unwrap();
        host.disk.flip_bit(last, 8 * 500);
        let (all, mut scrubbed, mut found) = (host.stats().await.segment_bytes, 0, 0);
        for round in 1..=6 {
            host.pause(PERIOD_MS / 6).await;
            let stats = host.stats().await;
            (scrubbed, found) = (scrubbed + stats.scrubbed_bytes, found + stats.corruptions);
            assert!(round != 3 || (all / 4..all * 3 / 4).contains(&scrubbed), "{scrubbed} of {all} B");
            assert_eq!(stats.corrupt_segments, stats.corruptions);
            host.end_and_open(round % 2 == 0).await;
        }
        assert!(found == 1 && (all..all * 3 / 2).contains(&scrubbed), "{found}; {scrubbed} of {all} B");
    });
}

#[test]
fn a_program_that_never_runs_for_long_scrubs_too() {
    for (is_closed, run_ms) in [(true, 500), (false, 6000)] {
        block_on(async {
            let (mut host, _) = sealed(PartitionConfig::default()).await;
            let (last, _) = segments(&host).pop().unwrap();
            host.disk.flip_bit(last, 8 * 500);
            host.maintenance = Default::default();
            let mut found = 0;
            for _ in 0..6 {
                host.end_and_open(is_closed).await;
                host.pause(run_ms).await;
                found += host.stats().await.corruptions;
                host.disk.shift_wall_ms(host.maintenance.scrub_period_ms as i64 / 4);
            }
            assert!(found > 0);
        });
    }
}

#[test]
fn a_segment_that_is_not_repaired_is_reported_again_after_a_restart() {
    block_on(async {
        let (mut host, _) = sealed(PartitionConfig::default()).await;
        let (second, _) = segments(&host).swap_remove(1);
        host.disk.flip_bit(second, 8 * 500);
        host.pause(PERIOD_MS / 2).await;
        for clean in [true, false] {
            host.end_and_open(clean).await;
            host.pause(100).await;
            assert_eq!(host.stats().await.corrupt_segments, 1);
        }
    });
}

#[test]
fn a_corrupt_footer_or_manifest_is_rewritten_before_the_next_start_needs_it() {
    block_on(async {
        let (mut host, end) = sealed(PartitionConfig::default()).await;
        let (path, trailer) = segments(&host).swap_remove(5);
        host.disk.flip_bit(path, 8 * (trailer.footer_position + trailer.footer_bytes() - 1));
        let files = host.disk.files().into_iter().map(|(path, _)| path);
        host.disk
            .flip_bit(files.filter(|it| it.to_string_lossy().contains("MANIFEST")).max().unwrap(), 8 * 60);
        host.pause(PERIOD_MS).await;
        let stats = host.stats().await;
        assert_eq!((stats.corruptions, stats.corrupt_segments), (1, 0));
        host.end_and_open(false).await;
        check(&mut host, 0, end).await;
    });
}

struct Bucket;

impl RemoteLog for Bucket {
    fn fetch(&self, fetch: RemoteFetch) {
        fetch.fail("the bucket was asked");
    }
}

#[test]
fn a_corrupt_run_is_left_to_the_bucket_if_it_is_uploaded_and_else_to_the_replicas() {
    for is_uploaded in [true, false] {
        block_on(async {
            let (mut host, end) = sealed(PartitionConfig::default().with_tiered(true)).await;
            let p = host.partition("p");
            let uploaded = Offset(if is_uploaded { end } else { 10 });
            host.drive(p.set_remote_range(Offset(0)..uploaded, Arc::new(Bucket))).await;
            host.disk.flip_bit(&segments(&host)[5].0, 8 * 500);
            host.pause(PERIOD_MS).await;
            let (stats, info) = (host.stats().await, host.describe(&p).await);
            let asks_for_a_copy = host.drive(p.watermarks()).await.unwrap().take_read_failure();
            assert_eq!((stats.corruptions, stats.corrupt_segments), (1, u64::from(!is_uploaded)));
            assert_eq!((info.local_start > Offset(0), asks_for_a_copy), (is_uploaded, !is_uploaded));
            assert!(info.log_start == Offset(0) && info.local_start < Offset(end), "{info:?}");
        });
    }
}
