//! Merging, compaction and retention: what they cost, and what may hold them up.

use std::sync::{Arc, Mutex};

use thalweg::internal::{OpaqueBatch, OpaqueFormat, OpaqueRecord, OpaqueRecords, replacing};
use thalweg::{Batch, FetchOptions, Offset, Partition, PartitionConfig, ReadFrom, Record, Retention};
use thalweg_tests::{Host, HostExt, Sim, block_on, small};

use crate::simulated::scenarios::{fill, on_disks};

fn compacted() -> PartitionConfig {
    PartitionConfig::default().with_compact(true)
}

fn expiring(age_max_ms: u64) -> PartitionConfig {
    let retention = Retention { bytes_max: None, age_max_ms: Some(age_max_ms) };
    PartitionConfig::default().with_retention(retention)
}

/// Segments share what many partitions have, and nothing is merged but for compaction.
fn host(seed: u64) -> Sim {
    let mut config = small();
    config.segment.promote_partitions_max = 0;
    config.segment.run_bytes_min = 0;
    config.segment.seal_age_max_ms = 50;
    Sim::new(config, seed)
}

async fn make(host: &mut Sim, count: usize) -> Vec<Partition> {
    let mut partitions = Vec::new();
    for n in 0..count {
        partitions.push(host.create(&format!("p{n}")).await);
    }
    partitions
}

/// The segments with more than so many bytes.
fn segments(host: &Sim, bytes: u64) -> Vec<(String, u64)> {
    let wal = 512 << 10;
    host.files()
        .into_iter()
        .filter(|(name, len)| name.ends_with(".log") && *len > bytes && *len != wal)
        .collect()
}

#[test]
fn a_busy_compacted_partition_leaves_those_beside_it_alone() {
    for seed in 0..4 {
        let mut host = host(seed);
        block_on(async {
            host.open().await;
            let others = make(&mut host, 8).await;
            let busy = host.create_with("busy", compacted()).await.unwrap();
            for other in &others {
                fill(&mut host, other, 0, 10).await;
            }
            host.append(&busy, Record::new("v").with_key("k")).await;
            host.until("sealed", |stats| stats.files_sealed > 0 && stats.unsealed_bytes < 64 << 10).await;
            host.settled().await;
            let before = segments(&host, 64 << 10);
            assert!(!before.is_empty());
            for _ in 0..5 {
                let merged = host.stats().await.segments_merged;
                host.append(&busy, Record::new("v").with_key("k")).await;
                host.until("compacted", |stats| stats.segments_merged > merged).await;
            }
            host.settled().await;
            assert_eq!(segments(&host, 64 << 10), before, "seed {seed}");
        });
    }
}

/// Records of `keys` keys, 1000 B each, in batches of ten.
async fn write_keys(host: &mut Sim, p: &Partition, count: usize, keys: usize) {
    for batch in 0..count / 10 {
        let key = |n: usize| format!("{}", (batch * 10 + n) % keys);
        let records = (0..10).map(|n| Record::new(vec![b'v'; 1000]).with_key(key(n)));
        host.append(p, records.collect::<Vec<_>>()).await;
    }
}

#[test]
fn a_merge_that_does_not_fit_on_the_disk_waits_and_appends_go_on() {
    on_disks(async |mut host| {
        host.config().segment.run_bytes_min = 0;
        host.open().await;
        let p = host.create("p").await;
        write_keys(&mut host, &p, 4000, 4000).await;
        host.settled().await;
        let used = (1 << 40) - host.disk.free_bytes();
        host.disk.set_capacity(used + (3 << 20));
        let before = host.stats().await;
        host.drive(p.configure(replacing(compacted()))).await.unwrap();
        for n in 0..200 {
            host.append(&p, Record::new(vec![b'v'; 1000]).with_key(format!("{n}"))).await;
            host.pause(10).await;
        }
        assert_eq!(host.read(&p, ReadFrom::Earliest).await.len(), 4200, "nothing is compacted");
        // Reclaiming the padding of single segments copies at most six bytes for each one that it frees.
        let (after, padding) = (host.stats().await, before.segment_bytes - before.live_segment_bytes);
        assert!(after.rewritten_bytes <= 6 * padding && after.background_errors == 0, "{after:?}");
        host.disk.set_capacity(1 << 40);
        host.pause(1000).await;
        assert!(host.read(&p, ReadFrom::Earliest).await[0].offset > 0, "it is compacted");
    });
}

/// Flips a bit of every place where `text` is.
fn damage(host: &Sim, text: &[u8]) {
    for (path, _) in host.disk.files() {
        let bytes = host.disk.contents(&path).unwrap();
        for (at, _) in bytes.windows(text.len()).enumerate().filter(|(_, found)| *found == text) {
            host.disk.flip_bit(&path, at as u64 * 8);
        }
    }
}

#[test]
fn a_damaged_segment_holds_no_other_up_and_is_tried_less_and_less_often() {
    on_disks(async |mut host| {
        host.config().segment.run_bytes_min = 0;
        host.open().await;
        let (bad, good) = (host.create("bad").await, host.create("good").await);
        host.append(&bad, Record::new("to be damaged").with_key("k")).await;
        write_keys(&mut host, &bad, 400, 10).await;
        write_keys(&mut host, &good, 400, 10).await;
        host.until("sealed", |stats| stats.unsealed_bytes < 64 << 10).await;
        host.settled().await;
        damage(&host, b"to be damaged");
        for p in [&bad, &good] {
            host.drive(p.configure(replacing(compacted()))).await.unwrap();
        }
        host.until("compacted", |stats| stats.segments_merged > 0).await;
        host.pause(60_000).await;
        let errors = host.stats().await.background_errors;
        assert!((3..10).contains(&errors), "{errors} tries in a minute");
    });
}

/// A log that compacts 3 MB at 1 MiB/s for as long as there are commits.
async fn merging(host: &mut Sim) -> Partition {
    host.config().segment.run_bytes_min = 0;
    host.config().segment.promote_partitions_max = 0;
    host.config().segment.background_bytes_per_s = 1 << 20;
    host.open().await;
    let p = host.create("p").await;
    write_keys(host, &p, 3000, 3000).await;
    host.settled().await;
    host.drive(p.configure(replacing(compacted()))).await.unwrap();
    let clock = host.create("clock").await;
    let written = |host: &Sim| {
        host.files().iter().any(|(name, len)| name.ends_with(".tmp") && (1 << 18..1 << 19).contains(len))
    };
    for _ in 0..10_000 {
        if written(host) {
            assert_eq!(host.stats().await.segments_merged, 0);
            return clock;
        }
        host.append(&clock, "tick").await;
        host.pause(1).await;
    }
    panic!("nothing is compacted");
}

#[test]
fn retention_acts_while_a_merge_is_under_way() {
    on_disks(async |mut host| {
        let clock = merging(&mut host).await;
        host.drive(clock.configure(replacing(expiring(100)))).await.unwrap();
        while host.describe(&clock).await.log_start == Offset(0) {
            host.append(&clock, "tick").await;
            host.pause(1).await;
        }
        assert_eq!(host.stats().await.segments_merged, 0);
    });
}

#[test]
fn a_close_without_time_does_not_wait_for_a_merge() {
    on_disks(async |mut host| {
        merging(&mut host).await;
        let segments = |host: &Sim| {
            let files = host.files().into_iter();
            files.filter(|(name, len)| name.ends_with(".log") && *len != 512 << 10).collect::<Vec<_>>()
        };
        let before = segments(&host);
        host.take().unwrap().close_timeout(std::time::Duration::ZERO).unwrap();
        let after = segments(&host);
        assert!(before.iter().all(|segment| after.contains(segment)), "{before:?} {after:?}");
        assert!(host.files().iter().all(|(name, _)| !name.ends_with(".tmp")));
    });
}

#[test]
fn a_timestamp_of_the_future_keeps_nothing_for_ever() {
    on_disks(async |mut host| {
        host.open().await;
        let p = host.create_with("p", expiring(10_000)).await.unwrap();
        host.append(&p, Record::new("of the year 2096").at_ms(4_000_000_000_000)).await;
        host.append(&p, "of now").await;
        host.pause(8000).await;
        assert_eq!(host.describe(&p).await.log_start, Offset(0));
        host.pause(8000).await;
        assert_eq!(host.describe(&p).await.log_start, Offset(2));
    });
}

#[test]
fn a_tombstone_with_an_old_timestamp_is_there_for_its_time() {
    on_disks(async |mut host| {
        host.config().segment.run_bytes_min = 0;
        host.open().await;
        let config = compacted().with_tombstone_age_ms(60_000);
        let p = host.create_with("p", config).await.unwrap();
        host.append(&p, Record::new("v").with_key("k")).await;
        host.append(&p, Record::tombstone("k").at_ms(1)).await;
        for (wait_ms, len, there) in [(0, 5000, true), (0, 10_000, true), (61_000, 20_000, false)] {
            host.pause(wait_ms).await;
            let merged = host.stats().await.segments_merged;
            host.append(&p, Record::new(vec![b'v'; len]).with_key("other")).await;
            host.until("compacted", |stats| stats.segments_merged > merged).await;
            host.settled().await;
            // What is cached is shown as it was; another host reads the disk.
            let mut copy = Sim::new(host.config().clone(), 0);
            copy.disk = host.disk.snapshot();
            copy.open().await;
            let p = copy.partition("p");
            let rows = copy.read(&p, ReadFrom::Earliest).await;
            assert_eq!(rows.iter().any(|row| row.record.key.as_deref() == Some(b"k")), there);
        }
    });
}

/// A capital is a record with itself as its key, the small letter deletes it.
struct Letters;

impl OpaqueRecords for Letters {
    fn visit(&self, batch: &OpaqueBatch<'_>, each: &mut dyn FnMut(OpaqueRecord<'_>)) -> Result<(), String> {
        for (offset_delta, letter) in (0..).zip(batch.body) {
            let key = [letter.to_ascii_uppercase()];
            let tombstone = letter.is_ascii_lowercase();
            each(OpaqueRecord { offset_delta, timestamp_ms: 1, key: Some(&key), tombstone });
        }
        Ok(())
    }

    fn retain(&self, batch: &OpaqueBatch<'_>, keep: &dyn Fn(u32) -> bool) -> Result<Option<Vec<u8>>, String> {
        let kept = (0..).zip(batch.body).filter(|(delta, _)| keep(*delta)).map(|(_, letter)| *letter);
        Ok(Some(kept.collect::<Vec<_>>()).filter(|kept| !kept.is_empty()))
    }
}

/// As [`Letters`]. In the middle of a compaction, it makes the given partition keep its tombstones.
struct Interrupting(Arc<Mutex<Option<Partition>>>);

impl OpaqueRecords for Interrupting {
    fn visit(&self, batch: &OpaqueBatch<'_>, each: &mut dyn FnMut(OpaqueRecord<'_>)) -> Result<(), String> {
        if let Some(partition) = self.0.lock().unwrap().take() {
            drop(partition.configure(replacing(compacted().with_tombstone_age_ms(u64::MAX))));
        }
        Letters.visit(batch, each)
    }

    fn retain(&self, batch: &OpaqueBatch<'_>, keep: &dyn Fn(u32) -> bool) -> Result<Option<Vec<u8>>, String> {
        Letters.retain(batch, keep)
    }
}

#[test]
fn a_compaction_in_progress_keeps_tombstones_whose_age_limit_has_risen() {
    for rises in [false, true] {
        let (mut host, armed) = (host(1), Arc::new(Mutex::new(None)));
        host.config().opaque = Some(OpaqueFormat::new(Interrupting(armed.clone())));
        block_on(async {
            host.open().await;
            let config = compacted().with_tombstone_age_ms(60_000);
            let p = host.create_with("p", config).await.unwrap();
            for letter in ["a", "B"] {
                host.append(&p, Batch::Opaque { bytes: letter.into(), count: 1, max_timestamp_ms: 1 }).await;
            }
            for (wait_ms, len) in [(0, 5000), (0, 10_000), (61_000, 20_000)] {
                *armed.lock().unwrap() = (rises && wait_ms > 0).then(|| p.clone());
                host.pause(wait_ms).await;
                let merged = host.stats().await.segments_merged;
                host.append(&p, Record::new(vec![b'v'; len]).with_key("other")).await;
                host.until("compacted", |stats| stats.segments_merged > merged).await;
                host.settled().await;
            }
            host.reopen().await;
            let fetching = host.partition("p").fetch(Offset(0), FetchOptions::default());
            let fetched = host.drive(fetching).await.unwrap();
            assert_eq!(fetched.batches.iter().any(|batch| batch.body() == b"a"), rises);
        });
    }
}

#[test]
fn what_was_deleted_stays_deleted_though_a_life_without_its_format_lay_between() {
    on_disks(async |mut host| {
        let batch = |letters: &str| Batch::Opaque {
            bytes: letters.as_bytes().to_vec().into(),
            count: letters.len() as u32,
            max_timestamp_ms: 1,
        };
        host.open().await;
        let p = host.create("p").await;
        for letters in ["AB", "a", "C"] {
            host.append(&p, batch(letters)).await;
        }
        host.drive(p.configure(replacing(compacted().with_tombstone_age_ms(0)))).await.unwrap();
        host.until("compacted", |stats| stats.segments_merged > 0).await;
        host.settled().await;
        host.close().await;
        host.config().opaque = Some(OpaqueFormat::new(Letters));
        host.open().await;
        let p = host.partition("p");
        host.append(&p, batch(&"D".repeat(2000))).await;
        host.settled().await;
        host.reopen().await;
        let p = host.partition("p");
        let (mut next, mut left) = (Offset(0), String::new());
        loop {
            let fetched = host.drive(p.fetch(next, FetchOptions::default())).await.unwrap();
            if fetched.batches.is_empty() {
                break;
            }
            next = fetched.next;
            left.extend(fetched.batches.iter().map(|batch| String::from_utf8_lossy(batch.body())));
        }
        assert_eq!(left, "BCD");
    });
}
