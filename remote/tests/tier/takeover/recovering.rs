//! An empty directory resumes its store's log.

use thalweg::prefix::{Event, PrefixError, PrefixReader};
use thalweg::{NamedReader, PositionError};
use thalweg_remote::open_view;

use super::*;

#[test]
fn a_recovery_changes_the_number_of_shards() {
    let (site, partitions) = (Site::new(), ["a", "b", "c", "d", "e"]);
    fs::create_dir_all(site.path("1/lost+found")).unwrap();
    fs::create_dir(site.path("store")).unwrap();
    for (round, shards) in [1, 3, 1].into_iter().enumerate() {
        for start in 0..2 {
            let (engine, end) = (site.recover(&round.to_string(), shards), 2 * round + start);
            assert_eq!(engine.shards(), usize::from(shards));
            // In reverse, so that a recovery gives them other ids.
            for name in partitions.into_iter().rev() {
                append(&engine, name, name, end as u64..end as u64 + 1);
                assert_eq!(read(&engine, name), (0, name.repeat(end + 1)));
            }
            let cursor = Cursors::in_log(&engine).unwrap().subscription("s", &engine.partition("b").unwrap());
            assert_eq!(cursor.position().wait().unwrap().unwrap_or_default(), Offset(end as u64));
            cursor.checkpoint(Offset(end as u64 + 1)).wait().unwrap();
            engine.close().unwrap();
        }
    }
}

#[test]
fn a_recovery_that_fails_at_any_request_ends_at_the_next_opening() {
    let site = Site::new();
    site.run("lost", "a", 0..3);
    site.copy("store", "intact");
    for requests in 0.. {
        site.copy("intact", "store");
        let (data, left) = (format!("data-{requests}"), Arc::new(AtomicI64::new(requests)));
        let open = || Engine::open(Config::small(site.path(&data)));
        let Err(error) = site.flaky(&data, &left).open_or_recover(open) else {
            assert!(requests > 5);
            break;
        };
        if !site.path(&data).exists() {
            assert!(error.to_string().contains("an injected fault"));
            continue;
        }
        assert!(requests > 0, "an opening in an outage creates nothing");
        site.flaky(&data, &left).open(open).expect_err("it has not seen the store");
        let plain = open().unwrap();
        assert!(plain.partition("p").is_err() || is_refused(&plain));
        drop(plain);
        let engine = site.open(&data);
        append(&engine, "p", "b", 3..4);
        assert_eq!(read(&engine, "p"), (0, "aaab".to_owned()), "after {requests} requests");
        engine.close().unwrap();
    }
}

#[test]
fn a_brokers_store_is_not_recovered_by_a_program() {
    let site = Site::new();
    let engine = site.open("broker");
    append(&engine, "broker/metadata", "a", 0..1);
    engine.close().unwrap();
    let before = site.objects();
    let error = open_or_recover(Config::small(site.path("data")), &site.url("store"), asked()).unwrap_err();
    assert!(error.to_string().contains("is a broker's"), "{error}");
    assert!(!site.path("data").exists() && site.objects() == before);
}

#[test]
fn stored_positions_go_on_only_within_the_recovered_records() {
    let site = Site::new();
    let (data, positions) = (site.path("data"), site.path("positions"));
    let named = |name| NamedReader::open(&data, "p", &positions, name, ReadFrom::Earliest);
    let of_all =
        || PrefixReader::open_named(&data, "", &positions, "all", ReadFrom::Earliest).unwrap().to_end();
    let read_all = |name| {
        let mut reader = named(name).unwrap().to_end();
        let end = reader.by_ref().last().unwrap().unwrap().end_offset();
        reader.store(end).unwrap();
    };
    let engine = site.open("data");
    append(&engine, "q", "a", 0..2);
    append(&engine, "p", "a", 0..2);
    engine.close().unwrap();
    read_all("within");
    site.run_offline("data", "a", 2..3);
    read_all("beyond");
    let mut reader = of_all();
    assert!(reader.by_ref().all(|event| event.is_ok()));
    reader.store().unwrap();
    drop(reader);

    fs::remove_dir_all(&data).unwrap();
    let engine = site.recover("data", 2);
    append(&engine, "p", "b", 2..5);
    append(&engine, "q", "b", 2..3);
    upload(&engine).unwrap();
    engine.partition("p").unwrap().trim_local(Offset(5)).wait().unwrap();
    let _view = open_view(&data).unwrap();
    for _ in 0..2 {
        assert_eq!(named("within").unwrap().position(), Offset(2));
        assert!(matches!(named("beyond"), Err(PositionError::Mismatch { .. })));
        let mut reader = of_all();
        let mut events = Vec::from_iter(&mut reader);
        assert!(
            matches!(events.pop(), Some(Err(PrefixError::RolledBack { partition, .. })) if &*partition == "p")
        );
        reader.seek("p", ReadFrom::Latest).unwrap();
        events.extend(reader);
        assert!(matches!(&events[..], [Ok(Event::Batch { batch, .. })] if batch.base_offset() == Offset(2)));
    }
}

#[test]
fn a_recovery_does_not_take_a_missing_mount_for_an_empty_store() {
    let site = Site::new();
    let refused =
        open_or_recover(Config::small(site.path("data")), &site.url("store"), asked()).err().unwrap();
    assert!(refused.to_string().contains("Mount it"), "{refused}");
    assert!(!site.path("data").exists() && !site.path("store").exists());
}

#[test]
fn a_program_that_chooses_shards_starts_after_a_recovery() {
    let site = Site::new();
    fs::create_dir(site.path("store")).unwrap();
    for (offset, data) in ["lost", "new"].into_iter().enumerate() {
        let engine = site.recover(data, 2);
        let p = engine.open_or_create("p", PartitionConfig::default().with_shard(1)).unwrap();
        assert_eq!(p.append_blocking("a").unwrap().base_offset, Offset(offset as u64));
        engine.close().unwrap();
    }
}
