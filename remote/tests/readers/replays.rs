//! Replays of a compacted partition that outlast a restart, or move from the disk to the store.

use std::assert_matches;

use thalweg::internal::PartitionExt;
use thalweg::prefix::{Event, PrefixError, PrefixReader};
use thalweg::{NamedReader, Offset, PartitionConfig, PositionError, Record};
use thalweg_remote::subscriptions::LogError;

use super::site::{Kind, Site};
use super::{EARLIEST, fails, set, take, with_a_distant_tombstone};

/// Stores the position after the first batch, for each kind of reader that has one.
fn begin_replays(site: &Site) {
    let (data, positions) = (site.path("data"), site.path("positions"));
    let mut named = NamedReader::open(&data, "p", &positions, "named", EARLIEST).unwrap();
    let end = named.next().unwrap().unwrap().end_offset();
    named.store(end).unwrap();
    let mut prefix = PrefixReader::open_named(&data, "p", &positions, "prefix", EARLIEST).unwrap();
    assert_matches!(prefix.next(), Some(Ok(Event::Batch { .. })));
    prefix.store().unwrap();
    let end = site.subscription("cache").reader().wait().unwrap().next().unwrap().unwrap().end_offset();
    site.subscription("cache").checkpoint(end).wait().unwrap();
}

#[test]
fn a_stored_replay_may_miss_only_the_tombstones_whose_values_were_gone() {
    for kind in [Kind::Named, Kind::SharedTiered] {
        for was_gone in [false, true] {
            let site = Site::new(kind, true);
            site.append([set("alice"), set("bob"), Record::tombstone("alice"), set("last")]);
            if was_gone {
                site.compact(true);
            }
            let site = site.restarted();
            begin_replays(&site);
            site.compact(false);
            let site = site.restarted();
            let (data, positions) = (site.path("data"), site.path("positions"));
            let named = NamedReader::open(&data, "p", &positions, "named", EARLIEST).map(drop);
            let prefix = PrefixReader::open_named(&data, "p", &positions, "prefix", EARLIEST).unwrap().next();
            let subscribed = site.subscription("cache").reader().wait().map(drop);
            if was_gone {
                assert_matches!((named, prefix, subscribed), (Ok(()), Some(Ok(_)), Ok(())), "{kind:?}");
            } else {
                assert_matches!(named, Err(PositionError::MissedTombstones { .. }), "{kind:?}");
                assert_matches!(prefix, Some(Err(PrefixError::MissedTombstones { .. })), "{kind:?}");
                assert_matches!(subscribed, Err(LogError::MissedTombstones { .. }), "{kind:?}");
            }
        }
    }
}

#[test]
fn the_expiry_of_a_tombstone_in_the_store_fails_no_replay() {
    for kind in [Kind::Tiered, Kind::SharedTiered, Kind::Archive] {
        let site = with_a_distant_tombstone(kind);
        let dropped_end = || site.p.info().wait().unwrap().tombstones_end;
        site.p.configure(PartitionConfig::default().with_tombstone_age_ms(0)).wait().unwrap();
        site.compact(true);
        assert_eq!(dropped_end(), Offset(0), "the value goes first");
        let mut reader = site.open(EARLIEST);
        assert_eq!(take(&mut *reader, 1), Ok(vec![1]));
        site.append([set("later")]);
        site.compact(true);
        assert_eq!(dropped_end(), Offset(502));
        assert_eq!(take(&mut *reader, 500).unwrap().last(), Some(&502));
    }
}

/// That is how an earlier release leaves a store, which has no clean end.
#[test]
fn a_tombstone_that_was_dropped_before_a_replay_began_never_fails_it() {
    let site = with_a_distant_tombstone(Kind::Tiered);
    site.p.record_dropped_tombstones(Offset(400)).wait().unwrap().unwrap();
    let site = site.restarted();
    assert_eq!(take(&mut *site.open(EARLIEST), 503).unwrap().last(), Some(&502));
}

#[test]
fn a_replay_that_moves_to_the_store_needs_the_tombstones_of_the_values_there() {
    let site = Site::new(Kind::Tiered, true);
    let records = (0..500).map(set).chain([set("alice")]).chain((500..1000).map(set));
    for record in records.chain([Record::tombstone("alice"), set("last")]) {
        site.p.append_blocking(record).unwrap();
    }
    let mut reader = site.open(EARLIEST);
    assert_eq!(take(&mut *reader, 1), Ok(vec![0]));
    site.publish();
    assert_eq!(take(&mut *reader, 500).unwrap().last(), Some(&500));
    site.compact(false);
    fails(take(&mut *reader, 501), "dropped tombstones up to 1002");
}
