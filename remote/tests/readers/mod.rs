//! One contract for every reader: in the writer's process and outside it, named, by prefix, as a
//! subscription, and from the store.

mod positions;
mod replays;
mod site;

use std::collections::BTreeMap;
use std::time::Duration;

use site::{AnyReader, Kind, Site, TIMEOUT};
use thalweg::internal::record::stored_codec;
use thalweg::{BatchView, Bytes, Offset, PartitionConfig, ReadFrom, Record};

const EARLIEST: ReadFrom = ReadFrom::Earliest;
const LATEST: ReadFrom = ReadFrom::Latest;

fn at(offset: u64) -> ReadFrom {
    ReadFrom::Offset(Offset(offset))
}

/// Records with the timestamps 1000, 1001 and so on, by their offsets.
fn ticks(offsets: std::ops::Range<u64>) -> impl Iterator<Item = Record> {
    offsets.map(|offset| Record::new("tick").at_ms(1000 + offset.cast_signed()))
}

fn set(key: impl ToString) -> Record {
    // Large enough that a reader needs several fetches for a few dozen.
    Record::new(vec![7; 10_000]).with_key(key.to_string())
}

fn offsets(batch: &BatchView) -> Vec<u64> {
    batch.records().map(|record| record.unwrap().offset.0).collect()
}

/// The offsets of the next `count` records, which must fill their batches.
fn take(reader: &mut dyn AnyReader, count: usize) -> Result<Vec<u64>, String> {
    let mut taken = Vec::new();
    while taken.len() < count {
        taken.extend(offsets(&reader.next_timeout(TIMEOUT)?.expect("a record is due")));
    }
    Ok(taken)
}

/// Applies a reader's records to `keys` until it ends.
fn apply(reader: &mut dyn AnyReader, keys: &mut BTreeMap<Bytes, u64>, batches: usize) -> Result<(), String> {
    for _ in 0..batches {
        let Some(batch) = reader.next_timeout(TIMEOUT)? else { break };
        for record in batch.records().map(Result::unwrap) {
            let key = Bytes::copy_from_slice(record.key().unwrap());
            match record.value() {
                Some(_) => keys.insert(key, record.offset.0),
                None => keys.remove(&key),
            };
        }
    }
    Ok(())
}

#[track_caller]
fn fails<T: std::fmt::Debug>(result: Result<T, String>, words: &str) {
    let message = result.unwrap_err();
    assert!(message.contains(words), "{message}");
}

fn starts_where_it_is_told_and_seeks(kind: Kind) {
    let site = Site::new(kind, false);
    site.p.append_blocking(Vec::from_iter(ticks(0..4))).unwrap();
    site.append(ticks(4..6));
    site.trim(1);
    let starts = [(EARLIEST, 1), (at(2), 2), (ReadFrom::Timestamp(1003), 3), (at(5), 5)];
    let mut moved = site.open(LATEST);
    for (from, first) in starts {
        let rest = Vec::from_iter(first..6);
        assert_eq!(take(&mut *site.open(from), rest.len()), Ok(rest.clone()), "{from:?}");
        moved.seek(from).unwrap();
        assert_eq!(take(&mut *moved, rest.len()), Ok(rest), "a seek to {from:?}");
    }
}

fn follows_and_times_out(kind: Kind) {
    let site = Site::new(kind, false);
    site.append(ticks(0..2));
    let mut reader = site.open(LATEST);
    for offset in 2..5 {
        assert!(reader.next_timeout(Duration::from_millis(2)).unwrap().is_none());
        site.append(ticks(offset..offset + 1));
        assert_eq!(take(&mut *reader, 1), Ok(vec![offset]));
    }
}

fn try_next_returns_all_that_is_there_and_does_not_wait(kind: Kind) {
    if kind == Kind::Prefix {
        return;
    }
    let site = Site::new(kind, false);
    site.append(ticks(0..20));
    let mut reader = site.open(EARLIEST);
    for end in [20, 40, 60] {
        let mut read = Vec::new();
        while let Some(batch) = reader.try_next().unwrap() {
            read.extend(offsets(&batch));
        }
        assert_eq!((read, reader.position()), (Vec::from_iter(end - 20..end), Offset(end)));
        // This leaves a fetch that waits.
        assert!(reader.next_timeout(Duration::ZERO).unwrap().is_none());
        assert!(reader.try_next().unwrap().is_none());
        site.append(ticks(end..end + 20));
    }
}

fn ends_at_its_goal_beside_a_busy_writer(kind: Kind) {
    for compact in [false, true] {
        let site = Site::new(kind, compact);
        site.p.configure(PartitionConfig::default().with_compress(compact)).wait().unwrap();
        site.append((0..40).map(set));
        let (mut reader, mut read) = (site.open(EARLIEST).until(LATEST), Vec::new());
        while let Some(batch) = reader.next_timeout(TIMEOUT).unwrap() {
            read.extend(offsets(&batch));
            if read.len() % 10 == 1 {
                site.append((0..20).map(|n| set(format!("{} {n}", read.len()))));
            }
        }
        assert_eq!(read, Vec::from_iter(0..40));
    }
}

fn goes_past_its_goal_for_a_key_that_compaction_has_moved(kind: Kind) {
    let site = Site::new(kind, true);
    site.append((0..150).map(set));
    let (mut reader, mut keys) = (site.open(EARLIEST).until(LATEST), BTreeMap::new());
    apply(&mut *reader, &mut keys, 1).unwrap();
    site.append([set(149), set(140)]);
    site.compact(true);
    apply(&mut *reader, &mut keys, usize::MAX).unwrap();
    assert_eq!(keys.len(), 150);
}

fn ends_at_an_offset(kind: Kind) {
    if kind == Kind::Prefix {
        return;
    }
    let site = Site::new(kind, false);
    site.p.append_blocking(Vec::from_iter(ticks(0..6))).unwrap();
    site.publish();
    assert_eq!(site.open(at(1)).until(at(4)).record_offsets(), Ok(vec![1, 2, 3]));
    let mut reader = site.open(EARLIEST).until(at(2));
    assert_eq!(take(&mut *reader, 2), Ok(vec![0, 1]));
    assert_eq!(reader.until(at(4)).record_offsets(), Ok(vec![2, 3]));
    let mut reader = site.open(at(5)).until(at(7));
    assert_eq!(take(&mut *reader, 1), Ok(vec![5]));
    site.append(ticks(6..9));
    assert_eq!(reader.record_offsets(), Ok(vec![6]));
}

fn returns_exactly_a_range_of_times_unless_it_stores_its_position(kind: Kind) {
    if kind == Kind::Prefix {
        return;
    }
    let (site, times) = (Site::new(kind, false), [10, i64::MAX / 4, 20, 30, 5, 21, 40, 50, 29, 19]);
    for some in times.chunks(3) {
        site.p.append_blocking(Vec::from_iter(some.iter().map(|ms| Record::new("x").at_ms(*ms)))).unwrap();
    }
    site.publish();
    let range = |from, end_ms| site.open(from).until(ReadFrom::Timestamp(end_ms)).record_offsets();
    if kind.stores_position() {
        return fails(range(EARLIEST, 30), "cannot end at a time");
    }
    assert_eq!(range(ReadFrom::Timestamp(20), 30), Ok(vec![2, 5, 8]));
    assert_eq!(range(at(1), 20), Ok(vec![4, 9]));
    assert_eq!(range(ReadFrom::Timestamp(60), 70), Ok(vec![]));
    assert_eq!(range(ReadFrom::Timestamp(i64::MAX / 2), i64::MAX), Ok(vec![]));
}

fn fails_after_a_trim_until_it_seeks_or_skips(kind: Kind) {
    let site = Site::new(kind, false);
    site.append(ticks(0..6));
    let mut readers = [site.open(at(1)), site.open(at(1))];
    let mut unstarted = site.open(EARLIEST);
    site.trim(4);
    for _ in 0..2 {
        fails(readers[0].next_timeout(TIMEOUT), "were trimmed");
    }
    readers[0].seek(EARLIEST).unwrap();
    let [mut sought, skipping] = readers;
    assert_eq!(take(&mut *sought, 2), Ok(vec![4, 5]));
    assert_eq!(take(&mut *unstarted, 2), Ok(vec![4, 5]));
    if kind != Kind::Prefix {
        assert_eq!(take(&mut *skipping.skip_trimmed(), 2), Ok(vec![4, 5]));
    }
}

fn never_keeps_a_key_whose_tombstone_was_erased(kind: Kind) {
    let site = Site::new(kind, true);
    site.append([set("alice")]);
    let (mut reader, mut keys) = (site.open(EARLIEST), BTreeMap::new());
    apply(&mut *reader, &mut keys, 1).unwrap();
    site.append([Record::tombstone("alice"), set("bob")]);
    site.compact(false);
    for _ in 0..2 {
        fails(apply(&mut *reader, &mut keys, 1), "dropped tombstones up to 2");
    }
    // An offset that the program chooses is a new position.
    reader.seek(at(1)).unwrap();
    assert!(take(&mut *reader, 1).is_ok());
}

fn replays_a_compacted_partition_without_an_error(kind: Kind) {
    let site = Site::new(kind, true);
    site.append([set("old"), Record::tombstone("old")].into_iter().chain((0..150).map(set)));
    site.compact(false);
    site.append([set("new"), Record::tombstone("new"), set("last")]);
    site.compact(true);
    let (mut reader, mut keys) = (site.open(EARLIEST).until(LATEST), BTreeMap::new());
    apply(&mut *reader, &mut keys, 1).unwrap();
    site.compact(false);
    apply(&mut *reader, &mut keys, usize::MAX).unwrap();
    assert_eq!(keys.len(), 151);
}

/// A log whose first key has a tombstone after more records than a reader fetches ahead.
fn with_a_distant_tombstone(kind: Kind) -> Site {
    let site = Site::new(kind, true);
    let between = (0..500).map(set);
    site.append([set("alice")].into_iter().chain(between).chain([Record::tombstone("alice"), set("last")]));
    site
}

fn fails_a_replay_that_has_read_the_value_of_an_erased_tombstone(kind: Kind) {
    let site = with_a_distant_tombstone(kind);
    let mut readers = [site.open(EARLIEST), site.open(EARLIEST).until(LATEST)];
    for reader in &mut readers {
        assert_eq!(take(&mut **reader, 1), Ok(vec![0]));
    }
    let mut skipping = (kind != Kind::Prefix).then(|| site.open(EARLIEST).until(LATEST).skip_trimmed());
    if let Some(skipping) = &mut skipping {
        assert_eq!(take(&mut **skipping, 1), Ok(vec![0]));
    }
    site.compact(false);
    for reader in &mut readers {
        fails(take(&mut **reader, 501), "dropped tombstones up to 502");
    }
    if let Some(skipping) = &mut skipping {
        assert_eq!(take(&mut **skipping, 501).unwrap().last(), Some(&502));
    }
}

fn lets_a_replay_miss_a_tombstone_whose_value_was_gone(kind: Kind) {
    let site = with_a_distant_tombstone(kind);
    site.compact(true);
    let mut reader = site.open(EARLIEST);
    assert_eq!(take(&mut *reader, 1), Ok(vec![1]));
    site.compact(false);
    assert_eq!(take(&mut *reader, 500).unwrap().last(), Some(&502));
}

fn learns_that_its_partition_was_deleted(kind: Kind) {
    // A store keeps a deleted partition for a while.
    if kind == Kind::Archive {
        return;
    }
    let site = Site::new(kind, false);
    site.append(ticks(0..1));
    let mut reader = site.open(EARLIEST);
    assert_eq!(take(&mut *reader, 1), Ok(vec![0]));
    site.engine.delete("p").unwrap();
    let message = reader.next_timeout(TIMEOUT).unwrap_err();
    assert!(message.contains("does not exist") || message.contains("no partition"), "{message}");
}

fn gets_the_batches_of_compressed_units(kind: Kind) {
    let site = Site::new(kind, false);
    site.p.configure(PartitionConfig::default().with_compress(true)).wait().unwrap();
    site.append(ticks(0..1));
    let mut follower = site.open(EARLIEST);
    assert_eq!(take(&mut *follower, 1), Ok(vec![0]));
    // A unit of several blocks, a plain batch, and a unit of one block.
    let appends = [1..5000, 5000..5001, 5001..6000];
    for offsets in appends.clone() {
        site.p.append_blocking(Vec::from_iter(ticks(offsets))).unwrap();
    }
    site.publish();
    for want in appends {
        let batch = follower.next_timeout(TIMEOUT).unwrap().unwrap();
        assert!(stored_codec(&batch).is_some() || want.start == 5000);
        assert!(batch.records().map(|it| it.unwrap().to_owned()).eq(ticks(want)));
    }
    site.trim(10);
    for (from, first) in [(EARLIEST, 10), (at(4000), 4000), (ReadFrom::Timestamp(6500), 5500)] {
        let rest = Vec::from_iter(first..6000);
        assert_eq!(take(&mut *site.open(from), rest.len()), Ok(rest), "{from:?}");
    }
}

macro_rules! for_every_reader {
    ($($test:ident),* $(,)?) => {$(
        mod $test {
            for_every_reader!(@kinds $test, own Own, tiered Tiered, view View, shared Shared,
                shared_tiered SharedTiered, shared_tail SharedTail, named Named, prefix Prefix,
                subscription Subscription, archive Archive);
        }
    )*};
    (@kinds $test:ident, $($name:ident $kind:ident),*) => {$(
        #[test]
        fn $name() {
            super::$test(super::Kind::$kind);
        }
    )*};
}

for_every_reader!(
    starts_where_it_is_told_and_seeks,
    follows_and_times_out,
    try_next_returns_all_that_is_there_and_does_not_wait,
    ends_at_its_goal_beside_a_busy_writer,
    goes_past_its_goal_for_a_key_that_compaction_has_moved,
    ends_at_an_offset,
    returns_exactly_a_range_of_times_unless_it_stores_its_position,
    fails_after_a_trim_until_it_seeks_or_skips,
    never_keeps_a_key_whose_tombstone_was_erased,
    replays_a_compacted_partition_without_an_error,
    fails_a_replay_that_has_read_the_value_of_an_erased_tombstone,
    lets_a_replay_miss_a_tombstone_whose_value_was_gone,
    learns_that_its_partition_was_deleted,
    gets_the_batches_of_compressed_units,
);
