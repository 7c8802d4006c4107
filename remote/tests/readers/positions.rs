//! A stored position holds exactly while the log continues from it.

use std::assert_matches;
use std::path::Path;

use thalweg::prefix::{Event, PrefixError, PrefixReader};
use thalweg::{
    Config, Engine, FetchError, NamedReader, Offset, PartitionConfig, PositionError, ReadFrom, Record,
};
use thalweg_remote::subscriptions::LogError;

use super::site::{Kind, Site};
use super::{EARLIEST, set};

/// Reads the first `count` of 100 records under a name, and restores a backup that has 60.
fn restored_after_reading(root: &Path, count: u64, restarts: bool) {
    let (data, positions) = (root.join("data"), root.join("positions"));
    // Only the WAL knows each record's commit, so the records must not be sealed.
    let config = thalweg::internal::with_full_wal(Config::small(&data));
    let mut engine = Engine::open(config.clone()).unwrap();
    for offset in 0..100 {
        if offset == 60 {
            engine.backup(root.join("backup")).wait().unwrap();
            if restarts {
                engine.close().unwrap();
                engine = Engine::open(config.clone()).unwrap();
            }
        }
        engine.open_or_create("p", Default::default()).unwrap().append_blocking("job").unwrap();
    }
    // As the bindings do, it reads further than it stores.
    let mut named = NamedReader::open(&data, "p", &positions, "named", EARLIEST).unwrap().to_end();
    assert_eq!(named.by_ref().count(), 100);
    named.store(Offset(count)).unwrap();
    let mut prefix = PrefixReader::open_named(&data, "p", &positions, "prefix", EARLIEST).unwrap();
    assert_eq!(prefix.by_ref().take(count as usize).count() as u64, count);
    prefix.store().unwrap();
    drop((named, prefix));
    engine.close().unwrap();
    std::fs::remove_dir_all(&data).unwrap();
    thalweg::restore(root.join("backup"), &data).unwrap();
    let engine = Engine::open(Config::small(&data)).unwrap();
    engine.partition("p").unwrap().append_blocking(vec![Record::new("job"); 50]).unwrap();
}

#[test]
fn a_restore_refuses_exactly_the_positions_whose_records_it_has_lost() {
    for (count, restarts) in [(50, false), (60, false), (61, false), (60, true), (61, true)] {
        let root = tempfile::tempdir().unwrap();
        restored_after_reading(root.path(), count, restarts);
        let (data, positions) = (root.path().join("data"), root.path().join("positions"));
        // The second run finds what the first has stored.
        for _ in 0..2 {
            let named = NamedReader::open(&data, "p", &positions, "named", EARLIEST);
            let prefix = PrefixReader::open_named(&data, "p", &positions, "prefix", EARLIEST).unwrap().next();
            if count > 60 {
                assert_matches!(named, Err(PositionError::Mismatch { .. }));
                assert_matches!(prefix, Some(Err(PrefixError::RolledBack { .. })));
                continue;
            }
            let mut named = named.unwrap();
            assert_eq!(named.next().unwrap().unwrap().base_offset(), Offset(count));
            named.store(Offset(count)).unwrap();
            assert_matches!(prefix, Some(Ok(Event::Batch { batch, .. })) if batch.base_offset().0 == count);
        }
    }
}

#[test]
fn a_checkpoint_after_an_erasure_does_not_hide_the_missed_tombstone() {
    for has_cursor in [false, true] {
        let site = Site::new(Kind::Subscription, true);
        let cache = site.subscription("cache");
        site.append([set("carol"), set("alice")]);
        if has_cursor {
            cache.checkpoint(Offset(1)).wait().unwrap();
        }
        let read = cache.reader().wait().unwrap().to_end().last().unwrap().unwrap().end_offset();
        site.append([Record::tombstone("alice"), set("bob")]);
        site.compact(false);
        cache.checkpoint(read).wait().unwrap();
        assert_matches!(cache.reader().wait(), Err(LogError::MissedTombstones { .. }));
        cache.seek(read).wait().unwrap();
        assert!(cache.reader().wait().unwrap().next().unwrap().is_ok());
    }
}

#[test]
fn a_subscription_resumes_a_replay_in_which_old_tombstones_were_dropped() {
    let site = Site::new(Kind::Subscription, true);
    let cache = site.subscription("cache");
    site.append([set("a"), set("b"), set("gone"), Record::tombstone("gone"), set("c")]);
    site.compact(true);
    let mut reader = cache.reader().wait().unwrap();
    cache.checkpoint(reader.next().unwrap().unwrap().end_offset()).wait().unwrap();
    site.compact(false);
    cache.checkpoint(reader.next().unwrap().unwrap().end_offset()).wait().unwrap();
    assert!(site.subscription("cache").reader().wait().unwrap().to_end().all(|batch| batch.is_ok()));
}

#[test]
fn a_reopened_replica_is_read_whole_or_fails() {
    let root = tempfile::tempdir().unwrap();
    let engine = Engine::open(Config::small(root.path())).unwrap();
    let p = engine.create("p", Default::default()).unwrap();
    p.append_blocking(vec![Record::new("committed"); 100]).unwrap();
    p.to_replica().wait().unwrap();
    engine.close().unwrap();
    let engine = Engine::open(Config::small(root.path())).unwrap();
    let p = engine.partition("p").unwrap();
    let (replica, mut follower) = (p.to_replica().wait().unwrap(), p.read(EARLIEST));
    assert_matches!(p.read(EARLIEST).to_end().next(), Some(Err(FetchError::Replica(_))));
    assert_matches!(p.read_backward(ReadFrom::Latest).next(), Some(Err(FetchError::Replica(_))));
    assert_matches!(p.get(Offset(0)).wait().map_err(|it| it.source), Err(FetchError::Replica(_)));
    assert_matches!(follower.try_next(), Err(FetchError::Replica(_)));
    // The owner may know that nothing is committed.
    replica.set_high_watermark(Offset(0)).wait();
    assert_eq!(p.read(EARLIEST).to_end().count(), 0);
    replica.set_high_watermark(Offset(100)).wait();
    assert_eq!(follower.next().unwrap().unwrap().records().count(), 100);
}

#[test]
fn a_named_reader_stores_what_it_has_read_from_the_shared_tail_of_a_deleted_partition() {
    let site = Site::new(Kind::SharedTail, false);
    let mut reader =
        NamedReader::open(site.path("data"), "p", site.path("positions"), "a", EARLIEST).unwrap();
    assert!(reader.try_next().unwrap().is_none());
    site.p.append_blocking("last").unwrap();
    let end = reader.next().unwrap().unwrap().end_offset();
    site.engine.delete("p").unwrap();
    assert!(reader.next().unwrap().is_err());
    reader.store(end).unwrap();
}

#[test]
fn a_reopened_replica_does_not_end_with_its_stored_records() {
    let root = tempfile::tempdir().unwrap();
    let store = root.path().join("store");
    let open =
        || thalweg_remote::open(Config::small(root.path().join("data")), store.to_str().unwrap()).unwrap();
    let engine = open();
    let p = engine.create("p", PartitionConfig::default().with_tiered(true)).unwrap();
    p.append_blocking("stored").unwrap();
    thalweg_remote::upload(&engine).unwrap();
    p.trim_local(Offset(1)).wait().unwrap();
    p.to_replica().wait().unwrap();
    p.append_blocking("only its owner knows whether this is committed").unwrap();
    engine.close().unwrap();
    let engine = open();
    let read = Vec::from_iter(engine.partition("p").unwrap().read(EARLIEST).to_end());
    assert_matches!(read[..], [Ok(_), Err(FetchError::Replica(_))]);
}
