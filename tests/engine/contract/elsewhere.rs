//! Records that somebody else keeps: readers go through them as if they were on disk.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use thalweg::internal::{LogExt, PartitionExt, RemoteFetch, RemoteFrom, RemoteLog, replacing};
use thalweg::{
    BatchView, ControlError, FetchError, FetchOptions, Offset, Partition, PartitionConfig, PartitionId,
    ReadFrom, Record, Retention,
};
use thalweg_tests::{Host, HostExt, Row};

use crate::contract::storing::{check_filled, fill, seal, value};

/// A remote log in memory.
#[derive(Default)]
pub(crate) struct Shelf {
    batches: Mutex<BTreeMap<(PartitionId, Offset), Vec<u8>>>,
    fails: AtomicBool,
}

impl RemoteLog for Shelf {
    fn fetch(&self, fetch: RemoteFetch) {
        if self.fails.load(Ordering::Relaxed) {
            return fetch.fail("the shelf is locked");
        }
        let kept = self.batches.lock().unwrap();
        let all = kept.range((fetch.partition(), Offset(0))..=(fetch.partition(), Offset(u64::MAX)));
        let wanted = |batch: &BatchView| match fetch.from() {
            RemoteFrom::Offset(offset) => batch.end_offset() > offset,
            RemoteFrom::Timestamp(ms) => batch.header().max_timestamp_ms >= ms,
        };
        let batches = all.map(|(_, bytes)| BatchView::read(bytes).unwrap());
        let found: Vec<_> = batches.skip_while(|batch| !wanted(batch)).take(3).collect();
        match found.last() {
            Some(last) => {
                let next = last.end_offset();
                fetch.answer(found, next);
            }
            None => fetch.pass_on(),
        }
    }
}

impl Shelf {
    /// Takes a copy of everything from `from` to the end, and returns the end.
    pub(crate) async fn copy<H: Host>(&self, host: &mut H, partition: &Partition, from: u64) -> Offset {
        let mut reader = partition.read(ReadFrom::Offset(Offset(from))).to_end();
        let mut end = Offset(from);
        while let Some(batch) = host.next(&mut reader).await {
            let batch = batch.unwrap();
            end = batch.end_offset();
            let bytes = batch.bytes().to_vec();
            self.batches.lock().unwrap().insert((partition.id(), batch.base_offset()), bytes);
        }
        end
    }
}

/// A partition whose disk is to keep about 300 KB.
async fn tiered<H: Host>(host: &mut H) -> Partition {
    host.open().await;
    let retention = Retention { bytes_max: Some(300_000), age_max_ms: None };
    host.create_with("p", PartitionConfig::default().with_retention(retention).with_tiered(true))
        .await
        .unwrap()
}

/// The first offset on disk, once it is beyond `least`.
async fn dropped<H: Host>(host: &mut H, partition: &Partition, least: u64) -> u64 {
    for _ in 0..3000 {
        let info = host.describe(partition).await;
        if info.local_start.0 > least {
            return info.local_start.0;
        }
        host.pause(10).await;
    }
    panic!("nothing was dropped from disk");
}

pub(crate) async fn readers_cross_from_elsewhere_to_disk_without_a_seam(mut host: impl Host) {
    let p = tiered(&mut host).await;
    let shelf = Arc::new(Shelf::default());
    let mut at = 0;
    for round in 1..4 {
        fill(&mut host, std::slice::from_ref(&p), at, 60).await;
        let end = shelf.copy(&mut host, &p, at).await;
        at += 600;
        assert_eq!(end, Offset(at));
        assert!(host.drive(p.set_remote_range(Offset(0)..end, shelf.clone())).await.is_some());
        let start = dropped(&mut host, &p, 400 * (round - 1)).await;
        let info = host.describe(&p).await;
        assert_eq!((info.log_start, info.flushed), (Offset(0), Offset(at)));
        let extent = host.drive(p.watermarks()).await.unwrap();
        assert!(extent.log_start() == Offset(0) && extent.local_start().0 >= start);
        check_filled(&mut host, "p", 0, at).await;
        check_filled(&mut host, "p", 37, at).await;
    }
    assert_eq!(host.values(&p).await.1.len() as u64, at, "from the earliest on");
    // Told again after opening: until then only what is on disk can be read.
    host.reopen().await;
    let p = host.partition("p");
    let local = host.describe(&p).await.log_start;
    assert!(local > Offset(0));
    let refused = host.try_read(&p, ReadFrom::Earliest).await.unwrap_err();
    assert!(matches!(refused, FetchError::NotOnDisk { local_start, .. } if local_start == local));
    check_filled(&mut host, "p", local.0, at).await;
    assert_eq!(host.drive(p.set_remote_range(Offset(0)..Offset(at), shelf)).await, Some(local));
    check_filled(&mut host, "p", 0, at).await;
}

pub(crate) async fn a_time_is_found_wherever_its_record_is(mut host: impl Host) {
    let p = tiered(&mut host).await;
    for n in 0..60u64 {
        let records = (n * 10..n * 10 + 10).map(|at| Record::new(value("p", at)).at_ms(1000 + at as i64));
        host.append(&p, records.collect::<Vec<_>>()).await;
    }
    let shelf = Arc::new(Shelf::default());
    let end = shelf.copy(&mut host, &p, 0).await;
    host.drive(p.set_remote_range(Offset(0)..end, shelf)).await.unwrap();
    let local = dropped(&mut host, &p, 0).await;
    for wanted in [0, 5, local - 1, local, local + 1, 599] {
        let mut reader = p.read(ReadFrom::Timestamp(1000 + wanted as i64)).to_end();
        let batch = host.next(&mut reader).await.unwrap().unwrap();
        let first = batch.records().next().unwrap().unwrap();
        assert_eq!(first.offset, Offset(wanted), "the disk begins at {local}");
    }
    let mut late = p.read(ReadFrom::Timestamp(1600)).to_end();
    assert!(host.next(&mut late).await.is_none());
}

pub(crate) async fn retention_drops_nothing_that_is_kept_nowhere_else(mut host: impl Host) {
    let p = tiered(&mut host).await;
    fill(&mut host, std::slice::from_ref(&p), 0, 60).await;
    host.settled().await;
    assert_eq!(host.describe(&p).await.local_start, Offset(0));
    let shelf = Arc::new(Shelf::default());
    shelf.copy(&mut host, &p, 0).await;
    host.drive(p.set_remote_range(Offset(0)..Offset(250), shelf)).await.unwrap();
    dropped(&mut host, &p, 0).await;
    host.settled().await;
    let info = host.describe(&p).await;
    assert!(info.local_start <= Offset(250), "{info:?}");
    let log = host.log();
    let mut left = Vec::new();
    for shard in 0..log.shards() {
        left.extend(host.drive(log.untiered(shard)).await.unwrap());
    }
    assert_eq!(left.len(), 1);
    assert_eq!((left[0].partition, left[0].from, left[0].to), (p.id(), Offset(250), Offset(600)));
    assert!((600_000..800_000).contains(&left[0].bytes), "350 records of 2 KB: {left:?}");
}

pub(crate) async fn what_was_kept_before_a_gap_is_gone(mut host: impl Host) {
    let p = tiered(&mut host).await;
    fill(&mut host, std::slice::from_ref(&p), 0, 10).await;
    let shelf = Arc::new(Shelf::default());
    shelf.copy(&mut host, &p, 0).await;
    host.drive(p.set_remote_range(Offset(0)..Offset(50), shelf)).await.unwrap();
    host.drive(p.trim_local(Offset(50))).await.unwrap();
    check_filled(&mut host, "p", 0, 100).await;
    host.drive(p.trim_local(Offset(60))).await.unwrap();
    assert_eq!(host.describe(&p).await.log_start, Offset(60));
    let mut reader = p.read(ReadFrom::Offset(Offset(10))).skip_trimmed().to_end();
    assert_eq!(host.next(&mut reader).await.unwrap().unwrap().base_offset(), Offset(60));
    assert_eq!(reader.skipped(), 50);
}

pub(crate) async fn a_failed_remote_fetch_can_be_retried(mut host: impl Host) {
    let p = tiered(&mut host).await;
    fill(&mut host, std::slice::from_ref(&p), 0, 60).await;
    let shelf = Arc::new(Shelf::default());
    let end = shelf.copy(&mut host, &p, 0).await;
    host.drive(p.set_remote_range(Offset(0)..end, shelf.clone())).await.unwrap();
    dropped(&mut host, &p, 0).await;
    shelf.fails.store(true, Ordering::Relaxed);
    let error = host.try_read(&p, ReadFrom::Offset(Offset(3))).await.unwrap_err();
    assert!(matches!(&error, FetchError::History { offset: Offset(3), .. }), "{error}");
    assert!(error.to_string().contains("the shelf is locked"));
    shelf.fails.store(false, Ordering::Relaxed);
    check_filled(&mut host, "p", 0, 600).await;
}

pub(crate) async fn a_partition_can_begin_where_its_remote_range_ends(mut host: impl Host) {
    host.open().await;
    let p = host.create("p").await;
    let refused = host.drive(p.begin_at(Offset(u64::MAX - 1))).await.unwrap_err();
    assert!(matches!(refused, ControlError::BeginsTooLate { .. }), "{refused}");
    host.drive(p.begin_at(Offset(500))).await.unwrap();
    for clean in [true, false] {
        host.end_and_open(clean).await;
        let p = host.partition("p");
        let info = host.describe(&p).await;
        assert_eq!((info.log_start, info.log_end), (Offset(500), Offset(500)));
    }
    let p = host.partition("p");
    assert_eq!(host.append(&p, "first here").await, 500);
    let refused = host.drive(p.begin_at(Offset(600))).await.unwrap_err();
    assert!(matches!(refused, ControlError::BeyondEnd { .. }), "{refused}");
    let q = host.create("q").await;
    let (begin, append) = (q.begin_at(Offset(7)), q.append("in the same group"));
    host.drive(begin).await.unwrap();
    assert_eq!(host.drive(append).await.unwrap().base_offset, Offset(7));
    host.end_and_open(false).await;
    let q = host.partition("q");
    assert_eq!(host.values(&q).await, (7, vec!["in the same group".to_owned()]));
}

/// A partition with ten values, and behind them a tombstone for each, in two runs. But for the last they are
/// of 1970: much older than what a disk is to keep.
async fn deleted<H: Host>(host: &mut H, retention: Retention) -> Partition {
    host.config().segment.seal_age_max_ms = 100;
    host.open().await;
    let config = PartitionConfig::default()
        .with_retention(retention)
        .with_tiered(true)
        .with_compact(true)
        .with_tombstone_age_ms(0);
    let p = host.create_with("p", config).await.unwrap();
    let of_keys = |record: fn(String) -> Record| {
        let record = |n| if n < 9 { record(format!("key {n}")).at_ms(1) } else { record(format!("key {n}")) };
        (0..10).map(record).collect::<Vec<_>>()
    };
    host.append(&p, of_keys(|key| Record::new("v").with_key(key))).await;
    host.until("sealed", |stats| stats.files_sealed > 0).await;
    host.append(&p, of_keys(|key| Record::tombstone(key).with_header("why", vec![0; 99]))).await;
    host.until("sealed", |stats| stats.files_sealed > 1).await;
    p
}

/// On disk there are the records with these offsets, and no others: up to 20 they are tombstones.
async fn check_left<H: Host>(host: &mut H, offsets: Range<u64>) {
    host.reopen().await; // what is cached is shown whole
    let p = host.partition("p");
    let local_start = host.describe(&p).await.local_start;
    let rows = host.read(&p, ReadFrom::Offset(local_start)).await;
    assert_eq!(rows.iter().map(|row| row.offset).collect::<Vec<_>>(), offsets.collect::<Vec<_>>());
}

pub(crate) async fn compaction_waits_until_records_are_kept_elsewhere_too(mut host: impl Host) {
    let p = deleted(&mut host, Retention { bytes_max: None, age_max_ms: Some(86_400_000) }).await;
    host.pause(200).await;
    assert_eq!((host.stats().await.segments_merged, host.describe(&p).await.merged), (0, None));
    assert_eq!(host.read(&p, ReadFrom::Earliest).await.len(), 20);

    // The values that somebody else keeps would be there again without the tombstones, once the disk begins
    // behind them.
    host.drive(p.set_remote_range(Offset(0)..Offset(20), Arc::new(Shelf::default()))).await.unwrap();
    host.until("compacted", |stats| stats.segments_merged > 1).await;
    assert!(host.describe(&p).await.merged.is_some());
    check_left(&mut host, 10..20).await;
}

pub(crate) async fn what_is_uploaded_is_as_compaction_has_left_it(mut host: impl Host) {
    let p = deleted(&mut host, Retention::default()).await;
    host.drive(p.set_remote_range(Offset(0)..Offset(20), Arc::new(Shelf::default()))).await.unwrap();
    host.until("compacted", |stats| stats.segments_merged > 1).await;
    // The cache has all 20 still.
    let options = FetchOptions { for_history: true, ..FetchOptions::default() };
    let fetched = host.drive(p.fetch(Offset(0), options)).await.unwrap();
    let records = fetched.batches.iter().flat_map(|batch| batch.records()).map(Result::unwrap);
    assert_eq!(records.map(|record| record.offset.0).collect::<Vec<_>>(), [19]);
    assert_eq!(fetched.next, Offset(20));
}

pub(crate) async fn tombstones_stay_where_the_disk_begins_behind_what_they_delete(mut host: impl Host) {
    let p = deleted(&mut host, Retention::default()).await;
    host.drive(p.trim_local(Offset(10))).await.unwrap();
    host.drive(p.set_remote_range(Offset(0)..Offset(20), Arc::new(Shelf::default()))).await.unwrap();
    host.until("compacted", |stats| stats.segments_merged > 0).await;
    check_left(&mut host, 10..20).await;
}

/// Appends more than there is, so that all of it is compacted once more.
async fn compact_again<H: Host>(host: &mut H, p: &Partition) {
    host.settled().await;
    let merged = host.stats().await.segments_merged;
    host.append(p, Record::new(vec![b'v'; 5000]).with_key("new")).await;
    host.until("compacted again", |stats| stats.segments_merged > merged).await;
}

/// Lets it be tiered no longer. While it compacts it can't be, so it does that again only then.
async fn leave<H: Host>(host: &mut H, p: &Partition, tombstone_age_ms: u64) {
    let config =
        replacing(host.describe(p).await.config).with_tiered(false).with_tombstone_age_ms(tombstone_age_ms);
    assert_eq!(host.drive(p.configure(config)).await, Err(ControlError::StaysTiered(p.id())));
    for compact in [false, true] {
        host.drive(p.configure(config.with_compact(compact))).await.unwrap();
    }
}

/// The records before `kept_to` are kept elsewhere, no more will be, and all that is on disk is compacted, so
/// often that tombstones may go too.
async fn compact_no_longer_tiered<H: Host>(host: &mut H, kept_to: u64) {
    let p = deleted(host, Retention::default()).await;
    host.drive(p.set_remote_range(Offset(0)..Offset(kept_to), Arc::new(Shelf::default()))).await.unwrap();
    leave(host, &p, 0).await;
    host.until("compacted", |stats| stats.segments_merged > 1).await;
    compact_again(host, &p).await;
}

pub(crate) async fn tombstones_stay_that_are_kept_nowhere_else(mut host: impl Host) {
    compact_no_longer_tiered(&mut host, 10).await;
    check_left(&mut host, 10..21).await;
}

pub(crate) async fn an_empty_remote_range_keeps_no_tombstones(mut host: impl Host) {
    compact_no_longer_tiered(&mut host, 0).await;
    check_left(&mut host, 20..21).await;
}

pub(crate) async fn tombstones_wait_until_the_remote_range_is_set(mut host: impl Host) {
    let p = deleted(&mut host, Retention::default()).await;
    host.drive(p.trim_local(Offset(10))).await.unwrap();
    leave(&mut host, &p, 86_400_000).await;
    host.until("compacted", |stats| stats.segments_merged > 0).await;
    host.reopen().await;
    let p = host.partition("p");
    compact_again(&mut host, &p).await;
    check_left(&mut host, 10..21).await;
}

pub(crate) async fn a_trim_waits_until_the_remote_range_is_set(mut host: impl Host) {
    let p = deleted(&mut host, Retention::default()).await;
    let shelf = Arc::new(Shelf::default());
    let end = shelf.copy(&mut host, &p, 0).await;
    host.drive(p.set_remote_range(Offset(0)..end, shelf.clone())).await.unwrap();
    host.until("values and tombstones leave the disk", |stats| stats.segments_merged > 1).await;
    host.reopen().await;
    let p = host.partition("p");
    assert_eq!(host.drive(p.trim_local(Offset(5))).await, Err(ControlError::HistoryUnknown(p.id())));
    host.drive(p.set_remote_range(Offset(0)..end, shelf)).await.unwrap();
    host.drive(p.trim_local(Offset(5))).await.unwrap();
    let rows = host.read(&p, ReadFrom::Earliest).await;
    let last: BTreeMap<_, _> = rows.into_iter().map(|row| (row.record.key, row.record.value)).collect();
    assert!(last.len() == 10 && last.values().all(Option::is_none), "{last:?}");
}

pub(crate) async fn what_was_deleted_stays_so_when_the_disk_lets_go_of_it_later(mut host: impl Host) {
    host.open().await;
    // With such a small segment, compaction makes several runs.
    let config = PartitionConfig::default()
        .with_compact(true)
        .with_tiered(true)
        .with_tombstone_age_ms(0)
        .with_segment_bytes_max(Some(1));
    let p = host.create_with("p", config).await.unwrap();
    host.append(&p, Record::new("v").with_key("gone")).await;
    for at in (0..160).step_by(10) {
        let record = |n| Record::new(value("p", n)).with_key(format!("key {n}"));
        host.append(&p, (at..at + 10).map(record).collect::<Vec<_>>()).await;
    }
    host.append(&p, vec![Record::tombstone("gone").at_ms(1), Record::new("v").with_key("last")]).await;
    seal(&mut host, &p).await;
    host.settled().await;
    let shelf = Arc::new(Shelf::default());
    let end = shelf.copy(&mut host, &p, 0).await;
    let before = host.stats().await.segments_merged;
    host.drive(p.set_remote_range(Offset(0)..end, shelf.clone())).await.unwrap();
    host.until("compacted", |stats| stats.segments_merged > before).await;
    host.settled().await;
    host.reopen().await; // what is cached is shown whole
    let p = host.partition("p");
    let of_gone = |row: &&Row| row.record.key.as_deref() == Some("gone".as_bytes());
    assert_eq!(
        host.read(&p, ReadFrom::Earliest).await.iter().find(of_gone),
        None,
        "it left no trace on disk"
    );

    host.drive(p.set_remote_range(Offset(0)..end, shelf)).await.unwrap();
    let info = host.describe(&p).await;
    assert!(info.segments > 1, "{info:?}");
    let retention = Retention { bytes_max: Some(info.bytes / 2), age_max_ms: None };
    host.drive(p.configure(replacing(config.with_retention(retention)))).await.unwrap();
    dropped(&mut host, &p, 0).await;
    let rows = host.read(&p, ReadFrom::Earliest).await;
    let last = rows.iter().rfind(of_gone).map(|row| row.record.value.clone());
    assert_eq!(last, Some(None), "the remote log has its value, and its tombstone");
}
