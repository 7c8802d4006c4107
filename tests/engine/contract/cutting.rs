//! What a partition says about its segments, and what retention and compaction make of it.

use thalweg::config::CompactionTrigger;
use thalweg::internal::replacing;
use thalweg::{Offset, Partition, PartitionConfig, ReadFrom, Record, Retention};
use thalweg_tests::{Host, HostExt};

use crate::contract::storing::{check_filled, fill};

const HOUR_MS: u64 = 3_600_000;

async fn with<H: Host>(host: &mut H, config: PartitionConfig) -> Partition {
    host.open().await;
    host.create_with("p", config).await.unwrap()
}

/// Looks until the log starts at `wanted`.
async fn until_start<H: Host>(host: &mut H, p: &Partition, wanted: u64) {
    for _ in 0..3000 {
        if host.describe(p).await.log_start.0 >= wanted {
            break;
        }
        host.pause(10).await;
    }
    assert_eq!(host.describe(p).await.log_start, Offset(wanted));
}

pub(crate) async fn a_partition_is_sealed_at_an_age_of_its_own(mut host: impl Host) {
    let p = with(&mut host, PartitionConfig::default().with_segment_age_max_ms(Some(50))).await;
    host.append(&p, "one").await;
    host.until("sealed", |stats| stats.files_sealed > 0).await;
    assert_eq!(host.describe(&p).await.segments, 1);
    // Told later, it goes for what is in the WAL already; also for what recovery finds there.
    host.drive(p.configure(replacing(PartitionConfig::default()))).await.unwrap();
    host.append(&p, "two").await;
    host.pause(300).await;
    assert_eq!(host.describe(&p).await.segments, 1);
    host.drive(p.configure(replacing(PartitionConfig::default().with_segment_age_max_ms(Some(0)))))
        .await
        .unwrap();
    host.reopen().await;
    let p = host.partition("p");
    host.until("sealed", |stats| stats.segments > 1).await;
    assert_eq!(host.values(&p).await, (0, vec!["one".to_owned(), "two".to_owned()]));
}

pub(crate) async fn retention_drops_pieces_of_the_length_that_is_told(mut host: impl Host) {
    let piece = 100 << 10; // a fifth of a WAL file
    let retention = Retention { bytes_max: Some(4 * piece), age_max_ms: None };
    let config = PartitionConfig::default().with_retention(retention).with_segment_bytes_max(Some(piece));
    let p = with(&mut host, config).await;
    fill(&mut host, std::slice::from_ref(&p), 0, 200).await;
    host.drive(p.configure(replacing(config.with_segment_age_max_ms(Some(0))))).await.unwrap();
    // All of it is sealed; what is kept is more than was told by less than two pieces.
    for _ in 0..3000 {
        if host.describe(&p).await.bytes < 6 * piece {
            break;
        }
        host.pause(10).await;
    }
    host.settled().await;
    let info = host.describe(&p).await;
    assert!((4 * piece..6 * piece).contains(&info.bytes), "{info:?}");
    assert!((4..=7).contains(&info.segments), "{info:?}");
    check_filled(&mut host, "p", info.log_start.0, 2000).await;
    host.reopen().await;
    check_filled(&mut host, "p", info.log_start.0, 2000).await;
}

pub(crate) async fn all_of_an_idle_partition_goes_when_it_is_old(mut host: impl Host) {
    let retention = Retention { bytes_max: None, age_max_ms: Some(HOUR_MS) };
    let config = PartitionConfig::default().with_retention(retention).with_expire_by_timestamp(true);
    let p = with(&mut host, config).await;
    host.append(&p, vec![Record::new("of now"), Record::new("of 1970").at_ms(1)]).await;
    host.pause(200).await;
    assert_eq!(host.describe(&p).await.log_start, Offset(0), "the newest record is young");
    let q = host.create_with("q", config).await.unwrap();
    host.append(&q, vec![Record::new("of 1970").at_ms(1); 5]).await;
    until_start(&mut host, &q, 5).await;
    assert_eq!(host.stats().await.files_sealed, 0, "it need not be sealed for that");
    assert_eq!(host.append(&q, "on").await, 5);
    host.reopen().await;
    let q = host.partition("q");
    assert_eq!(host.values(&q).await, (5, vec!["on".to_owned()]));
}

/// `count` records of one key each in its own batch, with a time or that of now.
async fn write<H: Host>(host: &mut H, p: &Partition, count: u64, at_ms: Option<i64>) {
    for n in 0..count {
        let mut record = Record::new(vec![b'v'; 900]).with_key(format!("{}", n % 5));
        record.timestamp_ms = at_ms;
        host.append(p, record).await;
    }
}

pub(crate) async fn compaction_leaves_young_records_alone(mut host: impl Host) {
    let config = PartitionConfig::default()
        .with_compact(true)
        .with_compact_lag_ms(HOUR_MS)
        .with_expire_by_timestamp(true)
        .with_segment_age_max_ms(Some(20));
    let p = with(&mut host, config).await;
    write(&mut host, &p, 100, Some(1)).await;
    host.until("compacted", |stats| stats.segments_merged > 0).await;
    host.settled().await;
    write(&mut host, &p, 400, None).await;
    host.settled().await;
    host.reopen().await;
    let p = host.partition("p");
    let offsets: Vec<_> = host.read(&p, ReadFrom::Earliest).await.iter().map(|row| row.offset).collect();
    let old = offsets.partition_point(|offset| *offset < 100);
    assert!((5..60).contains(&old), "{old} of 100 old records are left");
    assert_eq!(offsets[old..], (100..500).collect::<Vec<_>>(), "each of the young ones is there");
    // Without the lag only the newest are left of them.
    host.drive(p.configure(replacing(config.with_compact_lag_ms(0)))).await.unwrap();
    host.until("compacted", |stats| stats.segments_merged > 0).await;
    host.settled().await;
    host.reopen().await;
    let p = host.partition("p");
    let left = host.read(&p, ReadFrom::Earliest).await;
    assert!((5..30).contains(&left.len()), "{} of 500 records are left", left.len());
}

pub(crate) async fn a_trigger_compacts_a_partition_below_the_default_dirty_ratio(mut host: impl Host) {
    let config = PartitionConfig::default().with_compact(true).with_segment_age_max_ms(Some(20));
    let p = with(&mut host, config).await;
    let mut trigger = CompactionTrigger::default();
    trigger.dirty_ratio_min = Some(0.5);
    host.drive(p.set_compaction_trigger(trigger)).await.unwrap();
    host.append(&p, (0..100).map(|key| Record::new("old").with_key(key.to_string())).collect::<Vec<_>>())
        .await;
    let before = host.until("compacted", |stats| stats.segments_merged > 0).await;
    host.append(&p, Record::new("new").with_key("7")).await;
    host.until("sealed", |stats| stats.files_sealed > before.files_sealed).await;
    host.settled().await;
    assert_eq!(host.stats().await.segments_merged, before.segments_merged, "1 % is dirty");

    trigger.dirty_age_max_ms = Some(10);
    host.drive(p.set_compaction_trigger(trigger)).await.unwrap();
    host.until("compacted", |stats| stats.segments_merged > before.segments_merged).await;
    let offsets: Vec<_> = host.read(&p, ReadFrom::Earliest).await.iter().map(|row| row.offset).collect();
    assert_eq!(offsets, (0..=100).filter(|offset| *offset != 7).collect::<Vec<_>>());
}

pub(crate) async fn retention_acts_on_compacted_partitions_too(mut host: impl Host) {
    let retention = Retention { bytes_max: None, age_max_ms: Some(HOUR_MS) };
    let config = PartitionConfig::default().with_compact(true).with_segment_age_max_ms(Some(20));
    let p = with(&mut host, config).await;
    for (key, timestamp_ms) in [("first", Some(1)), ("young", None), ("after it", Some(1))] {
        host.append(&p, Record { timestamp_ms, ..Record::new("v").with_key(key) }).await;
    }
    host.until("compacted", |stats| stats.segments_merged > 0).await;
    host.settled().await;
    assert_eq!(host.values(&p).await.1.len(), 3);
    host.drive(p.configure(replacing(config.with_retention(retention).with_expire_by_timestamp(true))))
        .await
        .unwrap();
    let before = host.stats().await.segments_merged;
    write(&mut host, &p, 50, None).await;
    host.until("compacted", |stats| stats.segments_merged > before).await;
    until_start(&mut host, &p, 1).await;
    host.settled().await;
    host.reopen().await;
    let rows = host.read(&host.partition("p"), ReadFrom::Earliest).await;
    assert_eq!([rows[0].offset, rows[1].offset], [1, 2], "a record expires only by a move of the start");
}
