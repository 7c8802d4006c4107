//! Views, read-only engines and an `Archive` read the store without owning it.

use std::any::Any;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Instant;

use thalweg::detail::EraseOptions;
use thalweg::internal::replacing;
use thalweg::prefix::{PrefixError, PrefixReader};
use thalweg::{
    AppendError, Config, ControlError, Engine, FetchError, LogView, NamedReader, Offset, Partition,
    PartitionConfig, PositionError, ReadFrom, Reader, Record, SharedReader,
};
use thalweg_io::isolation::ran_in_child;
use thalweg_remote::internal::archive::{Source, open_view_of};
use thalweg_remote::internal::store::{Hook, Hooked, Request};
use thalweg_remote::store::{Folder, Memory, ObjectStore, Operation, StoreError, StoreFuture};
use thalweg_remote::tier::Tier;
use thalweg_remote::{Archive, ArchiveError};

use crate::tier::truth::names;
use crate::tier::world::{World, asked, block_on, new_folder, value, wait};

/// Records each request, with the length of its range. A reader must not change the store.
#[derive(Default)]
pub(super) struct Watched(Mutex<Vec<(Operation, String, u64)>>);

impl Hook for Watched {
    async fn handle<T: Any + Send>(
        &self,
        request: Request<'_>,
        send: StoreFuture<'_, T>,
    ) -> Result<T, StoreError> {
        self.0.lock().unwrap().push((request.operation, request.name.to_owned(), request.limit));
        assert!(matches!(request.operation, Operation::Get | Operation::GetRange | Operation::List));
        send.await
    }
}

impl Watched {
    pub(super) fn count(&self, operation: Operation, prefix: &str) -> u64 {
        self.0.lock().unwrap().iter().filter(|it| it.0 == operation && it.1.starts_with(prefix)).count()
            as u64
    }

    pub(super) fn range_bytes(&self) -> u64 {
        self.0.lock().unwrap().iter().filter(|it| it.0 == Operation::GetRange).map(|it| it.2).sum()
    }
}

/// A log that uploads only on request, with a partition `p` that leaves the disk only on request.
pub(super) fn world_in(root: &Path, store: Arc<dyn ObjectStore>) -> World {
    let mut world = World::closed(root, store);
    world.config = asked();
    world.open();
    world.log().create("p", PartitionConfig::default().with_tiered(true)).unwrap();
    world
}

/// Appends the offsets `from..to`, uploads them, and removes those before `local_start` from the disk.
fn offload(world: &World, from: u64, to: u64, local_start: u64) {
    world.fill("p", from, to);
    world.flush();
    world.partition("p").trim_local(Offset(local_start)).wait().unwrap();
}

pub(super) fn view_of(data_dir: &Path, store: &Arc<dyn ObjectStore>) -> (LogView, Arc<Hooked<Watched>>) {
    let watched = Hooked::new(store.clone(), Watched::default());
    (open_view_of(data_dir, Source::Store(watched.clone())).unwrap(), watched)
}

fn at(offset: u64) -> ReadFrom {
    ReadFrom::Offset(Offset(offset))
}

/// The time that `World::fill` gives the record at `offset`.
fn time_of(offset: u64) -> ReadFrom {
    ReadFrom::Timestamp(1000 + offset as i64)
}

#[track_caller]
fn expect(reader: Reader, offsets: std::ops::Range<u64>) {
    let checked = reader.to_end().records().map(Result::unwrap).map(|(offset, record)| {
        assert_eq!(record.value.as_deref(), Some(value("p", offset.0).as_bytes()));
        offset.0
    });
    assert_eq!(Vec::from_iter(checked), Vec::from_iter(offsets));
}

#[track_caller]
fn expect_all(p: &Partition, start: u64, end: u64) {
    let info = p.info().wait().unwrap();
    assert_eq!((info.log_start, info.flushed), (Offset(start), Offset(end)));
    expect(p.read(ReadFrom::Earliest), start..end);
    expect(p.read(ReadFrom::Timestamp(0)), start..end);
    for from in [start, start + 13, 194, 195, 196, 255, end - 1, end] {
        expect(p.read(at(from)), from..end);
        expect(p.read(time_of(from)), from..end);
        let found = p.get(Offset(from)).wait().unwrap();
        assert_eq!(found.and_then(|it| it.value), (from < end).then(|| value("p", from).into()));
    }
    assert!(p.read_backward(ReadFrom::Latest).map(|it| it.unwrap().0.0).eq((start..end).rev()));
    assert!(p.last(1000).wait().unwrap().iter().map(|it| it.0.0).eq(start..end));
    if start > 0 {
        let error = p.read(at(start - 1)).next().unwrap().unwrap_err();
        assert!(matches!(error, FetchError::BelowLogStart { log_start, .. } if log_start.0 == start));
    }
}

#[track_caller]
fn expect_refusal(view: &LogView, words: &str) {
    expect_reads_to_fail(view, words);
    assert!(view.describe("p").is_err() && view.partitions().is_err());
}

#[track_caller]
fn expect_reads_to_fail(view: &LogView, words: &str) {
    for from in [ReadFrom::Earliest, at(0), time_of(0)] {
        let error = view.partition("p").unwrap().read(from).next().unwrap().unwrap_err();
        assert!(error.to_string().contains(words), "{from:?}: {error}");
    }
}

fn copy_dir(from: &Path, to: &Path) {
    assert!(std::process::Command::new("cp").arg("-a").args([from, to]).status().unwrap().success());
}

#[test]
fn every_kind_of_read_covers_the_store_and_sees_its_trims() {
    let dir = new_folder();
    let world = world_in(dir.path(), Arc::new(Memory::default()));
    offload(&world, 0, 300, 195);
    world.fill("p", 300, 350);
    let (view, _) = view_of(&world.folder(), &world.store);
    let archive = Archive::with_store(Hooked::new(world.store.clone(), Watched::default())).unwrap();
    for start in [0, 45] {
        world.partition("p").trim(Offset(start)).wait().unwrap();
        wait(world.tier().run_maintenance()).unwrap();
        let info = view.describe("p").unwrap();
        assert_eq!((info.log_start.0, info.local_start.0, info.store_end), (start, 195, Some(Offset(300))));
        assert_eq!((info.store_bytes, &info), (world.info("p").store_bytes, &view.partitions().unwrap()[0]));
        expect_all(&view.partition("p").unwrap(), start, 350);
        expect_all(&archive.partition("p").unwrap(), start, 300);
        assert_eq!(archive.partitions().unwrap()[0].store_bytes, info.store_bytes);
        for (from, first) in
            [(ReadFrom::Earliest, start), (time_of(0), start), (time_of(77), 77), (at(60), 60)]
        {
            let batches = SharedReader::open(world.folder(), "p", from).unwrap().to_end().map(Result::unwrap);
            let offsets = batches.flat_map(|it| Vec::from_iter(it.records().map(|it| it.unwrap().offset.0)));
            assert!(offsets.eq(first..350), "{from:?}");
        }
    }
    world.partition("p").trim(Offset(335)).wait().unwrap();
    wait(world.tier().run_maintenance()).unwrap();
    view.refresh().unwrap();
    expect(view.partition("p").unwrap().read(ReadFrom::Earliest), 335..350);
    expect(archive.partition("p").unwrap().read(ReadFrom::Earliest), 0..0);
}

#[test]
fn a_named_position_is_good_within_the_store_and_a_follower_needs_no_store() {
    let dir = new_folder();
    let world = world_in(dir.path(), Arc::new(Memory::default()));
    offload(&world, 0, 300, 200);
    let (view, watched) = view_of(&world.folder(), &world.store);
    let open = |name, from| NamedReader::open(world.folder(), "p", dir.path().join("positions"), name, from);
    for _ in 0..2 {
        assert_eq!(open("new", at(200)).unwrap().next().unwrap().unwrap().base_offset(), Offset(200));
    }
    expect(view.partition("p").unwrap().read(at(200)), 200..300);
    assert!(watched.0.lock().unwrap().is_empty());
    for base in [0, 10, 20] {
        let mut reader = open("old", ReadFrom::Earliest).unwrap();
        assert_eq!(reader.next().unwrap().unwrap().base_offset(), Offset(base));
        reader.store(Offset(base + 10)).unwrap();
    }
    world.partition("p").trim(Offset(50)).wait().unwrap();
    let error = open("old", ReadFrom::Earliest).unwrap_err();
    assert!(matches!(error, PositionError::Overtaken { log_start: Offset(50), .. }), "{error}");
}

#[test]
fn a_gap_or_a_replaced_object_reloads_the_manifest_and_a_lost_object_does_so_once() {
    let dir = new_folder();
    let mut world = world_in(dir.path(), Arc::new(Memory::default()));
    offload(&world, 0, 10, 10);
    let (view, watched) = view_of(&world.folder(), &world.store);
    let p = view.partition("p").unwrap();
    expect(p.read(ReadFrom::Earliest), 0..10);
    let mut follower = p.read(at(10));
    (1..9).for_each(|round| offload(&world, 10 * round, 10 * round + 10, 10 * round + 10));
    // Unlike a refresh, this does not expire the manifest.
    thalweg::internal::ViewExt::describe_local(&view, "p").unwrap();
    assert_eq!(follower.next().unwrap().unwrap().base_offset(), Offset(10));
    let requests = watched.0.lock().unwrap().clone();
    let versions = BTreeSet::from_iter(requests.iter().filter(|it| it.0 == Operation::Get).map(|it| &it.1));
    assert_eq!(watched.count(Operation::Get, ""), versions.len() as u64, "a reload reads only new versions");

    let objects = names(&*world.store, "segment/");
    wait(world.tier().compact_objects()).unwrap();
    world.until("the replaced objects are deleted", |world| {
        world.run_maintenance();
        names(&*world.store, "segment/").intersection(&objects).count() < objects.len() / 2
    });
    expect(p.read(ReadFrom::Earliest), 0..90);

    world.leave();
    names(&*world.store, "segment/").iter().for_each(|name| block_on(world.store.delete(name)).unwrap());
    let (view, watched) = view_of(&world.folder(), &world.store);
    let (p, began) = (view.partition("p").unwrap(), Instant::now());
    for _ in 0..50 {
        assert!(p.get(Offset(0)).wait().unwrap_err().to_string().contains("segment/"));
    }
    assert!(watched.count(Operation::List, "catalog/") <= 2 + began.elapsed().as_secs());
}

#[test]
fn a_store_of_another_log_or_of_another_time_is_refused() {
    let (dir, other_dir) = (new_folder(), new_folder());
    let mut world = world_in(dir.path(), Arc::new(Memory::default()));
    let other = world_in(other_dir.path(), Arc::new(Memory::default()));
    offload(&other, 0, 100, 50);
    offload(&world, 0, 100, 50);
    world.close();
    let (old_dir, old_store): (_, Arc<dyn ObjectStore>) =
        (dir.path().join("old"), Arc::new(Memory::default()));
    copy_dir(&world.folder(), &old_dir);
    expect_refusal(&view_of(&old_dir, &old_store).0, "has no data of this log");
    assert!(matches!(Archive::with_store(old_store.clone()), Err(ArchiveError::Empty(_))));
    for name in names(&*world.store, "") {
        block_on(old_store.create(&name, block_on(world.store.get(&name)).unwrap())).unwrap();
    }
    world.open();
    offload(&world, 100, 200, 150);
    expect_refusal(&view_of(&world.folder(), &other.store).0, "belongs to another log");
    expect_refusal(&view_of(&world.folder(), &old_store).0, "ends at offset 100, but the disk starts at 150");
    expect_refusal(&view_of(&old_dir, &world.store).0, "the data directory is an older copy");
}

#[test]
fn a_deleted_partitions_records_are_not_its_successors() {
    let dir = new_folder();
    let world = world_in(dir.path(), Arc::new(Memory::default()));
    offload(&world, 0, 100, 50);
    let archive = Archive::with_store(world.store.clone()).unwrap();
    let deleted = archive.partition("p").unwrap();
    world.log().delete("p").unwrap();
    let p = world.log().create("p", PartitionConfig::default()).unwrap();
    world.fill("p", 0, 40);
    p.trim(Offset(20)).wait().unwrap();
    p.configure(replacing(PartitionConfig::default().with_tiered(true))).wait().unwrap();
    let (view, _) = view_of(&world.folder(), &world.store);
    expect(view.partition("p").unwrap().read(ReadFrom::Earliest), 20..40);
    world.flush();
    expect(archive.partition("p").unwrap().read(ReadFrom::Earliest), 20..40);
    assert_eq!(archive.partitions().unwrap().len(), 1);
    assert!(matches!(deleted.read(at(0)).next(), Some(Err(FetchError::NoSuchPartition(_)))));
}

#[test]
fn an_archive_follows_uploads_refuses_changes_and_ends_its_readers() {
    let dir = new_folder();
    let world = world_in(dir.path(), Arc::new(Memory::default()));
    offload(&world, 0, 10, 0);
    let archive = Archive::with_store(world.store.clone()).unwrap();
    assert!(matches!(archive.partition("q"), Err(ArchiveError::NoSuchPartition(_))));
    let p = archive.partition("p").unwrap();
    let mut reader = p.read(at(10));
    offload(&world, 10, 20, 0);
    assert_eq!(reader.next().unwrap().unwrap().end_offset(), Offset(20));
    assert_eq!(p.append("x").wait().unwrap_err(), AppendError::ReadOnly);
    assert!(p.trim(Offset(5)).wait().is_err());
    drop(archive);
    assert!(matches!(reader.next(), Some(Err(FetchError::Ended(_)))));
}

#[test]
fn a_read_of_a_time_range_fetches_little_more_than_that_range() {
    const PIECE: u64 = 256 << 10;
    let dir = new_folder();
    let world = world_in(dir.path(), Arc::new(Memory::default()));
    offload(&world, 0, 8000, 7000);
    let (from, to) = (2000, 3000);
    let check = |watched: &Watched| {
        let (bytes, requests) = (watched.range_bytes(), watched.count(Operation::GetRange, ""));
        // The objects at both ends, and one that the reader has asked for before it saw the end.
        assert!((830_000..880_000 + 3 * PIECE).contains(&bytes), "{bytes} B");
        assert!(requests <= 3 * 7, "{requests} requests");
    };
    for end in [time_of(to), at(to)] {
        let (view, watched) = view_of(&world.folder(), &world.store);
        expect(view.partition("p").unwrap().read(time_of(from)).until(end), from..to);
        check(&watched);
        let (_view, watched) = view_of(&world.folder(), &world.store);
        let shared = SharedReader::open(world.folder(), "p", time_of(from)).unwrap().until(end);
        assert_eq!(shared.map(|batch| batch.unwrap().records().count() as u64).sum::<u64>(), to - from);
        check(&watched);
    }
    let (view, watched) = view_of(&world.folder(), &world.store);
    expect(view.partition("p").unwrap().read(time_of(7500)), 7500..8000);
    assert_eq!(watched.range_bytes(), 0, "the disk has that time");
}

fn tree(path: &Path) -> Vec<(PathBuf, std::time::SystemTime)> {
    let below = std::fs::read_dir(path).into_iter().flatten().flat_map(|entry| tree(&entry.unwrap().path()));
    below.chain([(path.to_owned(), path.metadata().unwrap().modified().unwrap())]).collect()
}

#[test]
fn readers_find_the_recorded_store_and_change_nothing() {
    // `read_archives` affects the whole process.
    if ran_in_child() {
        return;
    }
    let dir = new_folder();
    let (data, bucket) = (dir.path().join("data"), dir.path().join("bucket"));
    let engine = thalweg_remote::open(Config::small(&data), bucket.to_str().unwrap()).unwrap();
    let p = engine.create("p", PartitionConfig::default().with_tiered(true)).unwrap();
    (0..3).for_each(|offset| _ = p.append_blocking(value("p", offset)).unwrap());
    thalweg_remote::upload(&engine).unwrap();
    p.trim_local(Offset(2)).wait().unwrap();
    engine.close().unwrap();
    std::fs::remove_dir(bucket.join(".drafts")).unwrap();
    let before = tree(dir.path());

    let error = SharedReader::open(&data, "p", at(0)).unwrap().next().unwrap().unwrap_err();
    assert!(error.to_string().contains("open_view"), "{error}");
    let view = thalweg_remote::open_view(&data).unwrap();
    expect(view.partition("p").unwrap().read(ReadFrom::Earliest), 0..3);
    thalweg_remote::read_archives();
    let engine = Engine::open_read_only(Config::small(&data)).unwrap();
    expect(engine.partition("p").unwrap().read(ReadFrom::Earliest), 0..3);
    let archive = Archive::open(bucket.to_str().unwrap()).unwrap();
    expect(archive.partition("p").unwrap().read(ReadFrom::Earliest), 0..3);

    let missing = format!("file://{}/missing", dir.path().display());
    assert!(Archive::open(&missing).is_err());
    expect_refusal(&thalweg_remote::open_view_with(&data, &missing).unwrap(), "cannot open the store");
    let secret = "ftp://user:SECRET@127.0.0.1/bucket";
    let error = thalweg_remote::open_view_with(&data, secret).unwrap().describe("p").unwrap_err();
    assert!(!format!("{error:?} {:?}", Archive::open(secret)).contains("SECRET"));
    assert_eq!(tree(dir.path()), before);
}

fn embedded(root: &Path, store: &str) -> Engine {
    thalweg_remote::open_with(Config::small(root.join("data")), root.join(store).to_str().unwrap(), asked())
        .unwrap()
}

/// Creates a partition whose first two of three records are only in the store.
fn offloaded(engine: &Engine, name: &str) -> Partition {
    let p = engine.create(name, PartitionConfig::default().with_tiered(true)).unwrap();
    (0..3).for_each(|offset| _ = p.append_blocking(value("p", offset)).unwrap());
    thalweg_remote::upload(engine).unwrap();
    p.trim_local(Offset(2)).wait().unwrap();
    p
}

#[test]
fn a_store_that_lacks_a_partition_fails_its_readers() {
    let dir = new_folder();
    let (data, old) = (dir.path().join("data"), dir.path().join("old"));
    let engine = embedded(dir.path(), "old");
    offloaded(&engine, "q");
    engine.close().unwrap();
    let view = thalweg_remote::open_view(&data).unwrap();
    expect(view.partition("q").unwrap().read(ReadFrom::Earliest), 0..3);
    copy_dir(&old, &dir.path().join("new"));
    let engine = embedded(dir.path(), "new");
    offloaded(&engine, "p");
    view.refresh().unwrap();
    expect_reads_to_fail(&view, "has moved to another store");
    expect_refusal(
        &thalweg_remote::open_view_with(&data, old.to_str().unwrap()).unwrap(),
        "is an older copy",
    );
}

#[test]
fn a_partition_stays_tiered_while_some_records_are_only_in_the_store() {
    let dir = new_folder();
    let engine = embedded(dir.path(), "store");
    let p = offloaded(&engine, "p");
    let error = p.configure(replacing(PartitionConfig::default())).wait().unwrap_err();
    assert_eq!(error, ControlError::OnlyInStore { partition: p.id(), local_start: Offset(2) });
    p.trim(Offset(2)).wait().unwrap();
    p.configure(replacing(PartitionConfig::default())).wait().unwrap();
}

#[test]
fn readers_notice_a_tombstone_that_only_the_store_had() {
    let dir = new_folder();
    let (data, positions) = (dir.path().join("data"), dir.path().join("positions"));
    let engine = embedded(dir.path(), "store");
    let config = PartitionConfig::default().with_tiered(true).with_compact(true);
    let p = engine.create("p", config).unwrap();
    p.append_blocking(Record::new("value").with_key("a")).unwrap();
    let _view = thalweg_remote::open_view(&data).unwrap();
    let open = |name| NamedReader::open(&data, "p", &positions, name, ReadFrom::Latest);
    drop(open("stopped").unwrap());
    let (mut named, mut prefixed) =
        (open("running").unwrap(), PrefixReader::open(&data, "p", at(1)).unwrap());
    p.append_blocking(Record::tombstone("a")).unwrap();
    p.append_blocking(Record::new("value").with_key("b")).unwrap();
    thalweg_remote::upload(&engine).unwrap();
    p.trim_local(Offset(3)).wait().unwrap();
    engine.erase(EraseOptions { compact: true, keep_tombstones: false }).unwrap();

    assert_eq!(p.info().wait().unwrap().tombstones_end, Offset(2));
    assert!(matches!(open("stopped"), Err(PositionError::MissedTombstones { .. })));
    assert!(matches!(named.next(), Some(Err(PositionError::MissedTombstones { .. }))));
    assert!(matches!(prefixed.next(), Some(Err(PrefixError::MissedTombstones { .. }))));
}

#[test]
fn a_view_reads_the_stored_records_of_a_partition_that_is_no_longer_tiered() {
    let (root, store) = (new_folder(), Arc::new(Memory::default()) as Arc<dyn ObjectStore>);
    let mut world = World::closed(root.path(), store.clone());
    world.open_log();
    // Where a broker keeps its copy of the manifest.
    let copy = Arc::new(Folder::open_journaled(&world.folder().join("history")).unwrap());
    world.tier = Some(Tier::start(world.log(), store.clone(), copy, asked(), false).unwrap());
    world.log().create("p", PartitionConfig::default().with_tiered(true)).unwrap();
    offload(&world, 0, 300, 200);
    let untiered = PartitionConfig::default().with_tiered(false);
    world.partition("p").configure(untiered).wait().unwrap();
    let local = world.log().create("local", PartitionConfig::default()).unwrap();
    world.fill("local", 0, 20);
    local.trim(Offset(10)).wait().unwrap();

    // A broker's directory does not record the URL of its store.
    let view = open_view_of(&world.folder(), Source::Recorded).unwrap();
    let p = view.partition("p").unwrap();
    assert_eq!(p.info().wait().unwrap().log_start, Offset(200));
    assert!(matches!(p.read(ReadFrom::Earliest).next(), Some(Err(FetchError::NotOnDisk { .. }))));
    expect(p.read(at(200)), 200..300);
    drop((p, view));

    for is_closed in [false, true] {
        if is_closed {
            world.close();
        }
        let (view, watched) = view_of(&world.folder(), &store);
        assert_eq!(view.partition("local").unwrap().read(ReadFrom::Earliest).to_end().records().count(), 10);
        assert!(watched.0.lock().unwrap().is_empty(), "a partition that was never tiered needs no request");
        expect_all(&view.partition("p").unwrap(), 0, 300);
    }
}
