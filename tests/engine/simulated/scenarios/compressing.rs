//! What a commit compresses, and that readers, truncations and restarts do not notice it.

use std::ops::Range;

use thalweg::internal::record::{BatchKind, check_batch, stored_codec};
use thalweg::internal::{FeedItem, LogExt, PartitionExt};
use thalweg::{
    Batch, BatchView, Config, Engine, FetchOptions, LeaderEpoch, Offset, Partition, PartitionConfig, Record,
    Replica,
};
use thalweg_io::sim::SimRandom;
use thalweg_tests::files::newest;
use thalweg_tests::{Host, HostExt, Sim, block_on, simulated, small};

fn compressed() -> PartitionConfig {
    PartitionConfig::default().with_compress(true)
}

/// A record that shrinks. Its length varies, so that batches need padding and blocks end anywhere.
fn event(id: u64) -> Record {
    let value = format!("event {id};").repeat(1 + id as usize % 37);
    Record::new(value).with_key(id.to_string()).at_ms(1000 + id.cast_signed())
}

fn events(ids: Range<u64>) -> Vec<Record> {
    ids.map(event).collect()
}

fn noise(id: u64, len: usize) -> Record {
    let mut random = SimRandom::new(id, "noise");
    Record::new(Vec::from_iter((0..len).map(|_| random.draw() as u8))).at_ms(1000)
}

async fn open() -> Sim {
    let mut host = Sim::new(small(), 1);
    host.config().limits.batch_bytes_max = 2 << 20;
    host.open().await;
    host
}

async fn batches(host: &mut Sim, replica: &Replica) -> Vec<BatchView> {
    let (mut all, mut next) = (Vec::new(), Offset(0));
    loop {
        let fetched = host.drive(replica.fetch(next, FetchOptions::default())).await.unwrap();
        all.extend(fetched.batches);
        if fetched.next >= fetched.end {
            return all;
        }
        next = fetched.next;
    }
}

async fn is_in_unit(host: &mut Sim, p: &Partition, offset: u64) -> bool {
    let fetched = host.drive(p.fetch(Offset(offset), FetchOptions::default())).await.unwrap();
    stored_codec(&fetched.batches[0]).is_some()
}

/// Fills the WAL with another partition, until all that it has held is sealed and has left the cache.
async fn push_out(host: &mut Sim) {
    let other = host.create("other").await;
    for id in 0..60 {
        host.append(&other, noise(id, 30_000)).await;
    }
    host.settled().await;
}

#[test]
fn only_large_appends_that_shrink_are_compressed_and_only_while_the_setting_is_on() {
    block_on(async {
        let mut host = open().await;
        let (p, plain) = (host.create_with("p", compressed()).await.unwrap(), host.create("plain").await);
        let cases = [(events(0..100), true), (events(0..5), false), (vec![noise(1, 20_000)], false)];
        for (records, shrinks) in cases.iter().chain(&cases) {
            let offset = host.append(&p, records.clone()).await;
            assert_eq!(is_in_unit(&mut host, &p, offset).await, *shrinks);
        }
        let parts = [&p, &plain].map(|it| (it.clone(), Batch::from(events(0..50))));
        let placed = host.drive(host.log().append_atomic(parts.into())).await.unwrap();
        assert!(is_in_unit(&mut host, &p, placed[0].base_offset.0).await);
        assert!(!is_in_unit(&mut host, &plain, 0).await);
        for compress in [false, true] {
            let p = host.partition("p");
            host.drive(p.configure(PartitionConfig::default().with_compress(compress))).await.unwrap();
            host.end_and_open(compress).await;
            let p = host.partition("p");
            let offset = host.append(&p, events(0..100)).await;
            assert_eq!(is_in_unit(&mut host, &p, offset).await, compress);
        }
    });
}

#[test]
fn a_large_batch_stays_one_batch_and_each_of_its_records_can_be_looked_up() {
    block_on(async {
        let mut host = open().await;
        let p = host.create_with("p", compressed()).await.unwrap();
        // It is larger than a WAL file, and has records that are larger than a block.
        let mut records = events(0..3000);
        for at in [0, 700, 701, 2999] {
            records[at].value = Some(vec![at as u8; 40_000].into());
        }
        host.append(&p, records.clone()).await;
        for place in ["cache", "recovered WAL", "segment"] {
            let p = host.partition("p");
            let fetched = host.drive(p.fetch(Offset(1500), FetchOptions::default())).await.unwrap();
            let [batch] = &fetched.batches[..] else { panic!("{place}: {fetched:?}") };
            assert!(stored_codec(batch).is_some() && batch.header().record_count == 3000, "{place}");
            assert!(BatchView::read(batch.bytes()).is_ok(), "{place}");
            let step = if place == "cache" { 1 } else { 50 };
            for offset in (0..3000).step_by(step).chain([701, 2999, 3000]) {
                let found = host.drive(p.get(Offset(offset as u64))).await.unwrap();
                assert!(found.as_ref() == records.get(offset), "{place}, {offset}");
            }
            match place {
                "cache" => host.end_and_open(false).await,
                "recovered WAL" => push_out(&mut host).await,
                _ => assert!(host.describe(&p).await.segments > 0),
            }
        }
    });
}

#[test]
fn a_group_takes_more_records_while_they_shrink_and_survives_their_turning_to_noise() {
    block_on(async {
        let mut groups = Vec::new();
        for config in [PartitionConfig::default(), compressed()] {
            let mut host = Sim::new(small(), 1);
            host.config().cache.bytes = 8 << 20;
            host.open().await;
            let p = host.create_with("p", config).await.unwrap();
            let mut appender = host.drive(p.start_appender(Some(1 << 20))).await.unwrap();
            let records = [events(0..3000), Vec::from_iter((0..500).map(|id| noise(id, 1000)))];
            for records in &records {
                records.iter().for_each(|record| _ = appender.try_append(record).unwrap());
                host.drive(appender.durability().reached(Offset(appender.end().0 - 1))).await.unwrap();
                groups.push(host.stats().await.groups);
            }
            drop(appender);
            host.end_and_open(false).await;
            let read = host.read(&host.partition("p"), thalweg::ReadFrom::Earliest).await;
            assert!(read.iter().map(|row| &row.record).eq(records.iter().flatten()));
        }
        assert!(groups[2] * 3 < groups[0] * 2, "{groups:?}");
    });
}

#[test]
fn a_replica_is_truncated_inside_a_unit_of_the_wal() {
    async fn write(host: &mut Sim, replica: &Replica, end: u64, records: &[Record]) {
        let write = replica.write(LeaderEpoch(1)).truncate(Offset(end));
        host.drive(records.iter().cloned().fold(write, |write, it| write.append(it)).submit()).await.unwrap();
    }
    // Noise leaves the batches of a unit plain, and they have to be moved apart.
    let first = [events(0..60), Vec::from_iter((0..60).map(|id| noise(id, 301 + id as usize)))].concat();
    for (ends, restarts) in [([30, 10], false), ([30, 10], true), ([10, 20], true), ([100, 1], false)] {
        block_on(async {
            let mut host = open().await;
            let creating = host.log().create_replica("r", compressed(), None);
            let (mut replica, mut want) = (host.drive(creating).await.unwrap(), first.clone());
            write(&mut host, &replica, 0, &want).await;
            let stored = batches(&mut host, &replica).await;
            assert!(stored_codec(&stored[30]).is_some() && stored_codec(&stored[119]).is_none());
            for step in 0..3 {
                if let Some(end) = ends.get(step) {
                    let added = events(1000 * (1 + step as u64)..1000 * (1 + step as u64) + 40);
                    write(&mut host, &replica, *end, &added).await;
                    want.splice(*end as usize.., added);
                } else {
                    push_out(&mut host).await;
                    assert!(host.describe(replica.partition()).await.segments > 0);
                }
                if restarts {
                    host.end_and_open(false).await;
                    replica = host.drive(host.partition("r").to_replica()).await.unwrap();
                }
                let found = batches(&mut host, &replica).await;
                let found = found.iter().flat_map(BatchView::records).map(|it| it.unwrap().to_owned());
                assert!(found.eq(want.iter().cloned()), "{ends:?}, {restarts}, step {step}");
            }
            host.close().await;
            assert_eq!(simulated::verify(&host.disk).unwrap().damage, []);
        });
    }
}

#[test]
fn a_feed_and_a_repair_follow_a_truncation_inside_a_unit() {
    let root = tempfile::tempdir().unwrap();
    let engine = Engine::open(Config::small(root.path())).unwrap();
    let replica = engine.create_replica("r", compressed(), None).wait().unwrap();
    let mut feed = engine.feed(0, 1 << 20).unwrap();
    block_on(feed.subscribed());
    let records_of = |batches: &[BatchView]| {
        Vec::from_iter(batches.iter().flat_map(BatchView::records).map(|it| it.unwrap().to_owned()))
    };
    let read = |p: Partition| {
        let fetched = p.fetch_uncommitted(Offset(0), FetchOptions::default()).wait().unwrap();
        records_of(&fetched.batches)
    };
    let mut want = Vec::new();
    for (end, added) in [(0, events(0..40)), (25, events(100..140))] {
        let write = replica.write(LeaderEpoch(1)).truncate(Offset(end));
        added.iter().cloned().fold(write, |write, it| write.append(it)).submit().wait().unwrap();
        let Some(FeedItem::Group { batches, .. }) = feed.wait() else { panic!("the feed has ended") };
        assert!(records_of(&batches) == added && stored_codec(&batches[25]).is_some());
        want.splice(end as usize.., added);
    }
    let other = engine.create("other", PartitionConfig::default()).unwrap();
    other.append_blocking("corrupt this").unwrap();
    other.append_blocking("proves it durable").unwrap();
    engine.close_timeout(std::time::Duration::ZERO).unwrap();
    for entry in std::fs::read_dir(root.path().join("shard-0")).unwrap() {
        let path = entry.unwrap().path();
        let mut bytes = std::fs::read(&path).unwrap_or_default();
        if let Some(at) = bytes.windows(12).position(|it| it == b"corrupt this") {
            bytes[at] ^= 1;
            std::fs::write(path, bytes).unwrap();
        }
    }
    assert!(!thalweg::internal::inspect::repair(root.path(), true).unwrap().repairs.is_empty());
    let engine = Engine::open(Config::small(root.path())).unwrap();
    assert!(read(engine.partition("r").unwrap()) == want);
}

#[test]
fn verification_unpacks_the_units_of_the_wal() {
    block_on(async {
        let mut host = open().await;
        let p = host.create_with("p", compressed()).await.unwrap();
        host.append(&p, events(0..100)).await;
        host.crash().await;
        assert!(simulated::verify(&host.disk).unwrap().is_clean());
        let (path, _) = newest(&host.disk).unwrap();
        let bytes = host.disk.contents(&path).unwrap();
        let is_unit =
            |at: &usize| check_batch(&bytes[*at..]).is_ok_and(|it| matches!(it.kind, BatchKind::Unit(_)));
        let unit = (0..bytes.len()).step_by(8).find(is_unit).unwrap();
        // Adding the checksum's polynomial to the digest leaves all checksums valid.
        let changed = bytes[unit + 64..].iter().zip([0xf1, 0x76, 0xec, 0x05, 0x01]).map(|(a, b)| a ^ b);
        host.disk.patch(&path, unit as u64 + 64, &Vec::from_iter(changed));
        let damage = simulated::verify(&host.disk).unwrap().damage;
        assert_eq!(Vec::from_iter(damage.iter().map(|it| (&it.path, it.position))), [(&path, unit as u64)]);
    });
}
