//! Compaction of batches in a format of the caller's own.

use std::collections::BTreeMap;

use thalweg::internal::{OpaqueBatch, OpaqueFormat, OpaqueRecord, OpaqueRecords, OpaqueTransaction};
use thalweg::{Batch, BatchView, FetchOptions, Offset, Partition, PartitionConfig};
use thalweg_tests::{Host, HostExt};

use crate::contract::storing::seal;

/// A record a line: offset delta, timestamp, key, and a value if it is no tombstone. The values
/// `in:PRODUCER`, `commit:PRODUCER` and `abort:PRODUCER` make a batch part of a transaction.
struct Lines;

type Line<'a> = (u32, i64, &'a str, Option<&'a str>);

fn line(line: &str) -> Result<Line<'_>, String> {
    let mut fields = line.split(' ');
    let mut field = || fields.next().ok_or("a line is short");
    let delta = field()?.parse::<u32>().map_err(|error| error.to_string())?;
    let timestamp_ms = field()?.parse::<i64>().map_err(|error| error.to_string())?;
    Ok((delta, timestamp_ms, field()?, fields.next()))
}

fn lines(body: &[u8]) -> Result<Vec<Line<'_>>, String> {
    std::str::from_utf8(body).map_err(|error| error.to_string())?.lines().map(line).collect()
}

impl OpaqueRecords for Lines {
    fn visit(&self, batch: &OpaqueBatch<'_>, each: &mut dyn FnMut(OpaqueRecord<'_>)) -> Result<(), String> {
        for (offset_delta, timestamp_ms, key, value) in lines(batch.body)? {
            let key = Some(key.as_bytes()).filter(|key| !key.is_empty());
            each(OpaqueRecord { offset_delta, timestamp_ms, key, tombstone: value.is_none() });
        }
        Ok(())
    }

    fn retain(&self, batch: &OpaqueBatch<'_>, keep: &dyn Fn(u32) -> bool) -> Result<Option<Vec<u8>>, String> {
        let all = std::str::from_utf8(batch.body).map_err(|error| error.to_string())?;
        let kept = lines(batch.body)?.into_iter().zip(all.lines()).filter(|((delta, ..), _)| keep(*delta));
        let kept: String = kept.map(|(_, line)| format!("{line}\n")).collect();
        Ok((!kept.is_empty()).then(|| kept.into_bytes()))
    }

    fn transaction(&self, batch: &OpaqueBatch<'_>) -> Option<OpaqueTransaction> {
        let (kind, producer) = lines(batch.body).ok()?.first()?.3?.split_once(':')?;
        let producer = producer.parse().ok()?;
        Some(match kind {
            "in" => OpaqueTransaction::Records { producer },
            "commit" => OpaqueTransaction::Commit { producer },
            _ => OpaqueTransaction::Abort { producer },
        })
    }
}

fn batch(lines: impl Iterator<Item = (String, Option<String>)>) -> Batch {
    let mut text = String::new();
    let mut count = 0;
    for (key, value) in lines {
        let value = value.map(|value| format!(" {value}")).unwrap_or_default();
        text.push_str(&format!("{count} {} {key}{value}\n", 1000 + count));
        count += 1;
    }
    Batch::Opaque { bytes: text.into(), count, max_timestamp_ms: i64::from(1000 + count - 1) }
}

/// All batches, fetched as a server does.
async fn batches<H: Host>(host: &mut H, p: &Partition, from: u64) -> Vec<BatchView> {
    let mut batches = Vec::new();
    let mut next = Offset(from);
    loop {
        let fetched = host.drive(p.fetch(next, FetchOptions::default())).await.unwrap();
        if fetched.batches.is_empty() {
            return batches;
        }
        next = fetched.next;
        batches.extend(fetched.batches);
    }
}

/// Offset, key and whether there is a value, of every record.
fn rows(batches: &[BatchView]) -> Vec<(u64, String, bool)> {
    let mut rows = Vec::new();
    for batch in batches {
        let lines = lines(batch.body()).unwrap();
        assert_eq!(batch.header().record_count as usize, lines.len());
        let newest = lines.iter().map(|(_, timestamp_ms, ..)| *timestamp_ms).max();
        assert_eq!(Some(batch.header().max_timestamp_ms), newest);
        for (delta, _, key, value) in lines {
            rows.push((batch.base_offset().0 + u64::from(delta), key.to_owned(), value.is_some()));
        }
    }
    rows
}

async fn open<H: Host>(host: &mut H) -> Partition {
    host.config().opaque = Some(OpaqueFormat::new(Lines));
    host.open().await;
    let config = PartitionConfig::default().with_compact(true);
    host.create_with("p", config).await.unwrap()
}

pub(crate) async fn opaque_batches_are_compacted_through_their_format(mut host: impl Host) {
    let p = open(&mut host).await;
    let mut newest = BTreeMap::new();
    for at in (0..3600).step_by(10) {
        let key = |n: u64| format!("key-{}", (at + n) * 7 % 61);
        let lines = (0..10).map(|n| (key(n), Some("v".repeat(300))));
        assert_eq!(host.append(&p, batch(lines)).await, at);
        newest.extend((0..10).map(|n| (key(n), at + n)));
    }
    host.until("compacted", |stats| stats.segments_merged > 0).await;
    host.settled().await;
    assert_eq!(host.stats().await.background_errors, 0);
    host.reopen().await;
    let p = host.partition("p");
    let kept = rows(&batches(&mut host, &p, 0).await);
    assert!(kept.len() < 2400, "{} of 3600 records are left", kept.len());
    assert!(kept.windows(2).all(|pair| pair[0].0 < pair[1].0));
    let last: BTreeMap<_, _> = kept.iter().map(|(offset, key, _)| (key.clone(), *offset)).collect();
    assert_eq!(last, newest);
    // A client may ask for an offset that is gone.
    for from in (0..3600).step_by(111) {
        let found = rows(&batches(&mut host, &p, from).await);
        assert!(found.ends_with(&kept[kept.partition_point(|row| row.0 < from)..]));
    }
    assert_eq!(host.append(&p, batch([("on".to_owned(), None)].into_iter())).await, 3600);
}

pub(crate) async fn a_batch_that_its_format_can_not_read_is_kept_and_told(mut host: impl Host) {
    let p = open(&mut host).await;
    let one =
        |key: &str, value: Option<&str>| batch([(key.to_owned(), value.map(str::to_owned))].into_iter());
    host.append(&p, one("a", Some("old"))).await;
    host.append(&p, one("b", Some("old"))).await;
    let odd = Batch::Opaque { bytes: vec![0xff; 40].into(), count: 1, max_timestamp_ms: 1 };
    host.append(&p, odd).await;
    // Its only record would lie behind its end: no format may say so.
    let beyond = Batch::Opaque { bytes: "1 1 b new".into(), count: 1, max_timestamp_ms: 1 };
    host.append(&p, beyond).await;
    host.append(&p, one("a", Some("new"))).await;
    seal(&mut host, &p).await;
    host.until("compacted", |stats| stats.segments_merged > 0).await;
    host.settled().await;
    // More comes, and all of it is looked at again.
    let before = host.stats().await.segments_merged;
    host.append(&p, one("a", Some("newest"))).await;
    host.append(&p, one("c", Some(&"c".repeat(900)))).await;
    seal(&mut host, &p).await;
    host.until("compacted again", |stats| stats.segments_merged > before).await;
    host.settled().await;
    assert_eq!(host.stats().await.background_errors, 2, "each is said once");
    host.reopen().await;
    let p = host.partition("p");
    let found: Vec<_> = batches(&mut host, &p, 0).await.iter().map(|batch| batch.base_offset().0).collect();
    assert_eq!(found, [1, 2, 3, 5, 6]);
}

/// Appends a batch for each key and value, and returns the offsets that are left after compaction.
async fn compact<H: Host>(host: &mut H, p: &Partition, records: &[(&str, &str)]) -> Vec<u64> {
    let before = host.stats().await.segments_merged;
    for (key, value) in records {
        host.append(p, batch([(key.to_string(), Some(value.to_string()))].into_iter())).await;
    }
    seal(host, p).await;
    host.until("compacted", |stats| stats.segments_merged > before).await;
    host.settled().await;
    batches(host, p, 0).await.iter().map(|batch| batch.base_offset().0).collect()
}

pub(crate) async fn compaction_drops_aborted_records_and_stops_at_an_open_transaction(mut host: impl Host) {
    let p = open(&mut host).await;
    let large = "v".repeat(2000);
    let first = [
        ("a", "old"),
        ("b", "old"),
        ("c", "old"),
        ("a", "in:1"),
        ("b", "in:2"),
        ("", "abort:1"),
        ("", "commit:2"),
        ("c", "in:3"),
        ("a", &large),
    ];
    assert_eq!(compact(&mut host, &p, &first).await, [0, 2, 4, 5, 6, 7, 8]);
    let second = [("", "abort:3"), ("d", &large), ("e", &large)];
    assert_eq!(compact(&mut host, &p, &second).await, [2, 4, 5, 6, 8, 9, 10, 11]);
    assert_eq!(host.stats().await.background_errors, 0);
}
