//! A log whose older runs are in index files.

use std::path::PathBuf;

use thalweg::internal::replacing;
use thalweg::{LeaderEpoch, Offset, PartitionConfig, ReadFrom, Record, Retention};
use thalweg_io::sim::OpKind;
use thalweg_tests::{Host, HostExt, Sim, block_on, small};

use crate::simulated::scenarios::{check, keeps_working, value};

const SEGMENTS: u64 = 300;

/// Partitions `p` and `q` with one record in each segment. The offset is also the timestamp.
async fn aged() -> Sim {
    let mut config = small();
    (config.segment.seal_age_max_ms, config.segment.run_bytes_min) = (20, 0);
    let mut host = Sim::new(config, 1);
    host.maintenance.index_bytes_max = 256 << 10;
    host.open().await;
    let partitions = [host.create("p").await, host.create("q").await];
    for offset in 0..SEGMENTS {
        for partition in &partitions {
            host.append(partition, Record::new(value(offset)).at_ms(offset as i64)).await;
        }
        host.until("sealed", |stats| stats.files_sealed > offset).await;
    }
    host.settled().await;
    assert!(host.stats().await.index_files >= 10);
    host
}

fn index_files(host: &Sim) -> Vec<PathBuf> {
    let files = host.disk.files().into_iter().map(|(path, _)| path);
    files.filter(|path| path.to_string_lossy().contains("INDEX-")).collect()
}

#[test]
fn opening_reads_few_footers_and_every_record_is_found() {
    block_on(async {
        let mut host = aged().await;
        let before = host.describe(&host.partition("p")).await;
        for clean in [true, false] {
            let opens = host.disk.count(OpKind::Open);
            host.end_and_open(clean).await;
            assert!(host.disk.count(OpKind::Open) - opens < SEGMENTS / 3);
            let p = host.partition("p");
            assert_eq!((host.describe(&p).await, before.segments), (before.clone(), SEGMENTS));
            check(&mut host, 0, SEGMENTS).await;
            for offset in [0, 17, 131, 299] {
                assert_eq!(host.read(&p, ReadFrom::Offset(Offset(offset))).await[0].offset, offset);
                assert_eq!(host.read(&p, ReadFrom::Timestamp(offset as i64)).await[0].offset, offset);
            }
        }
        keeps_working(&mut host);
    });
}

#[test]
fn trims_retention_and_deletions_reach_into_index_files() {
    block_on(async {
        let mut host = aged().await;
        let p = host.partition("p");
        host.drive(p.trim(Offset(50))).await.unwrap();
        host.delete("q").await.unwrap();
        // Before maintenance has noticed either.
        host.end_and_open(false).await;
        host.settled().await;
        assert_eq!(host.stats().await.segments, SEGMENTS - 50);
        check(&mut host, 50, SEGMENTS).await;
        let p = host.partition("p");
        let bytes_max = Some(host.describe(&p).await.bytes / 250 * 100);
        let retention = Retention { bytes_max, age_max_ms: None };
        host.drive(p.configure(replacing(PartitionConfig::default().with_retention(retention))))
            .await
            .unwrap();
        host.settled().await;
        let stats = host.stats().await;
        assert_eq!((stats.segments, stats.index_files), (100, index_files(&host).len() as u64));
        host.reopen().await;
        check(&mut host, SEGMENTS - 100, SEGMENTS).await;
    });
}

#[test]
fn a_truncation_reaches_into_index_files() {
    block_on(async {
        let mut host = aged().await;
        let opening = host.partition("p").to_replica();
        host.drive(opening).await.unwrap();
        // Opening forgets the high watermark.
        host.reopen().await;
        let opening = host.partition("p").to_replica();
        let replica = host.drive(opening).await.unwrap();
        let write = replica.write(LeaderEpoch(1)).truncate(Offset(40)).append(Record::new(value(40)));
        host.drive(write.submit()).await.unwrap();
        for _ in 0..2 {
            host.end_and_open(false).await;
            let opening = host.partition("p").to_replica();
            let replica = host.drive(opening).await.unwrap();
            host.drive(replica.set_high_watermark(Offset(41))).await;
            check(&mut host, 0, 41).await;
            host.settled().await;
        }
        assert_eq!(host.values(&host.partition("q")).await.1.len() as u64, SEGMENTS);
    });
}

#[test]
fn compaction_that_is_turned_on_reaches_into_index_files() {
    block_on(async {
        let mut host = aged().await;
        let (p, settings) = (host.partition("p"), PartitionConfig::default().with_compact(true));
        host.drive(p.configure(replacing(settings))).await.unwrap();
        host.settled().await;
        assert!(host.describe(&p).await.segments < 30);
        host.reopen().await;
        check(&mut host, 0, SEGMENTS).await;
    });
}

/// A record of an index file has a valid checksum at any place.
#[test]
fn misplaced_pages_and_runs_in_an_index_file_hide_no_record() {
    const RECORD_BYTES: usize = 64;
    const SEGMENT_COUNT_AT: usize = 32;
    const PAGE_COUNT_AT: usize = 36;
    let read = |record_after_segments: usize| async move {
        let mut host = aged().await;
        // Nothing but its last page then says where `p` ends.
        let q = host.partition("q");
        for offset in SEGMENTS..SEGMENTS + 100 {
            host.append(&q, value(offset)).await;
            host.until("sealed", |stats| stats.files_sealed > offset).await;
        }
        host.close().await;
        let count = |bytes: &[u8], at| u32::from_le_bytes(bytes[at..at + 4].try_into().unwrap()) as usize;
        let mut files = index_files(&host).into_iter().map(|path| (host.disk.contents(&path).unwrap(), path));
        let (bytes, path) = files.rfind(|(bytes, _)| count(bytes, PAGE_COUNT_AT) == 2).unwrap();
        let at = (1 + count(&bytes, SEGMENT_COUNT_AT) + record_after_segments) * RECORD_BYTES;
        host.disk.patch(path, at as u64, &bytes[at + RECORD_BYTES..][..RECORD_BYTES]);
        host.open().await;
        host.read(&host.partition("p"), ReadFrom::Earliest).await.len() as u64
    };
    let (first_page, second_run) = (0, 3);
    assert_eq!([first_page, second_run].map(|record| block_on(read(record))), [SEGMENTS; 2]);
}

#[test]
fn the_footers_replace_index_files_that_are_corrupt_or_gone() {
    for is_open in [true, false] {
        block_on(async {
            let mut host = aged().await;
            if !is_open {
                host.close().await;
            }
            for (nth, path) in index_files(&host).into_iter().enumerate() {
                match nth % 4 {
                    0 => _ = host.disk.remove(path),
                    1 => host.disk.flip_bit(path, 8 * 100),
                    2 => host.disk.patch(path, 1024, &[0xFF; 2048]),
                    _ => host.disk.truncate(path, 0),
                }
            }
            if !is_open {
                host.open().await;
            }
            // The deletion loads the index files that are left, while the shard appends.
            let busy = host.create("busy").await;
            assert_eq!(host.read(&host.partition("p"), ReadFrom::Offset(Offset(250))).await[0].offset, 250);
            host.delete("q").await.unwrap();
            for offset in 0..100 {
                host.append(&busy, value(offset)).await;
            }
            check(&mut host, 0, SEGMENTS).await;
            host.settled().await;
            host.end_and_open(false).await;
            check(&mut host, 0, SEGMENTS).await;
        });
    }
}

#[test]
fn a_missing_segment_is_noticed_although_an_index_file_lists_it() {
    block_on(async {
        let mut host = aged().await;
        host.close().await;
        host.disk.remove(&thalweg_tests::files::logs(&host.disk)[20]);
        assert!(host.try_open().await.is_err());
    });
}
