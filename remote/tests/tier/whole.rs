//! Reads and trims of a tiered partition cover the store too, or fail.

use thalweg::internal::replacing;
use thalweg::{
    AttachError, ControlError, Engine, FetchError, LogView, NamedReader, Offset, Partition, PartitionConfig,
    ReadFrom, SharedReader,
};
use thalweg_remote::internal::tier::read_catalog;

use super::world::{World, asked, new_folder, wait};

/// The partition "a", with the offsets up to 100 only in the store, and those up to 200 on disk.
fn half_on_disk(world: &World) -> Partition {
    let a = world.create("a", 1 << 30);
    world.fill("a", 0, 200);
    world.flush();
    a.trim_local(Offset(100)).wait().unwrap();
    a
}

fn count(partition: &Partition, from: ReadFrom) -> Result<usize, FetchError> {
    partition.read(from).skip_trimmed().to_end().map(|batch| Ok(batch?.records().count())).sum()
}

fn is_missing(error: &FetchError) -> bool {
    matches!(error, FetchError::NotOnDisk { local_start: Offset(100), .. })
}

/// A record's timestamp is its offset plus 1000. The directory knows the newest one that has left it.
const NEED_STORE: [ReadFrom; 4] =
    [ReadFrom::Earliest, ReadFrom::Offset(Offset(99)), ReadFrom::Timestamp(1050), ReadFrom::Timestamp(1099)];
const ON_DISK: [(ReadFrom, usize); 4] = [
    (ReadFrom::Timestamp(1100), 100),
    (ReadFrom::Offset(Offset(100)), 100),
    (ReadFrom::Timestamp(LATER_MS), 0),
    (ReadFrom::Latest, 0),
];
/// In the year 2096.
const LATER_MS: i64 = 4_000_000_000_000;

#[track_caller]
fn check_without_tier(a: &Partition) {
    for from in NEED_STORE {
        assert!(count(a, from).is_err_and(|error| is_missing(&error)), "{from:?}");
    }
    for (from, wanted) in ON_DISK {
        assert_eq!(count(a, from), Ok(wanted), "{from:?}");
    }
    assert!(is_missing(&a.get(Offset(99)).wait().unwrap_err().source));
    assert!(is_missing(&a.last(101).wait().unwrap_err().source));
    assert!(a.get(Offset(100)).wait().unwrap().is_some());
    assert_eq!(a.last(100).wait().unwrap().len(), 100);
}

#[test]
fn the_writer_reads_only_its_disk_before_and_after_its_tier() {
    let mut world = World::new();
    let a = half_on_disk(&world);
    world.leave();
    check_without_tier(&a);
    world.close();
    let read_only = Engine::open_read_only(thalweg::Config::new(world.folder())).unwrap();
    check_without_tier(&read_only.partition("a").unwrap());
    drop(read_only);
    world.open_log();
    check_without_tier(&world.partition("a"));
    world.start(false).unwrap();
    assert_eq!(count(&world.partition("a"), ReadFrom::Earliest), Ok(200));
}

#[test]
fn another_process_reads_only_the_disk() {
    let (world, positions) = (World::new(), new_folder());
    half_on_disk(&world);
    let view = LogView::open(world.folder()).unwrap();
    check_without_tier(&view.partition("a").unwrap());
    let shared = |from| -> Result<usize, AttachError> {
        let reader = SharedReader::open(world.folder(), "a", from)?.skip_trimmed().to_end();
        reader.map(|batch| Ok(batch?.records().count())).sum()
    };
    let named = |from| NamedReader::open(world.folder(), "a", positions.path(), "n", from);
    for from in NEED_STORE {
        assert!(matches!(shared(from), Err(AttachError::Fetch(it)) if is_missing(&it.source)), "{from:?}");
        assert!(named(from).unwrap_err().to_string().contains("not on this disk"), "{from:?}");
    }
    for (from, wanted) in ON_DISK {
        assert_eq!(shared(from).unwrap(), wanted, "{from:?}");
    }
    for from in [ReadFrom::Offset(Offset(100)), ReadFrom::Earliest] {
        assert_eq!(named(from).unwrap().stored(), Offset(100));
    }
    world.partition("a").trim_local(Offset(110)).wait().unwrap();
    assert!(named(ReadFrom::Earliest).unwrap_err().to_string().contains("before offset 110 are not on"));
    world.partition("a").append(thalweg::Record::new("later").at_ms(LATER_MS)).wait().unwrap();
    assert_eq!(shared(ReadFrom::Timestamp(LATER_MS)).unwrap(), 1);
}

#[test]
fn a_partition_that_was_trimmed_before_its_first_upload_is_read_whole() {
    let mut world = World::new();
    world.config = asked();
    world.reopen();
    let a = world.log().create("a", PartitionConfig::default()).unwrap();
    world.fill("a", 0, 200);
    a.trim(Offset(100)).wait().unwrap();
    a.configure(replacing(PartitionConfig::default().with_tiered(true))).wait().unwrap();
    assert_eq!(count(&a, ReadFrom::Earliest), Ok(100));
    a.trim(Offset(150)).wait().unwrap();
    world.reopen();
    assert_eq!(count(&world.partition("a"), ReadFrom::Earliest), Ok(50));
}

#[test]
fn a_trim_reaches_the_store_and_survives_a_restart() {
    let mut world = World::new();
    world.config = asked();
    half_on_disk(&world);
    world.reopen();
    world.fill("a", 200, 300);
    // Among the records that only the store has, that both have, and that only the disk has.
    for start in [55, 150, 250] {
        world.partition("a").trim(Offset(start)).wait().unwrap();
        wait(world.tier().run_maintenance()).unwrap();
        for _ in 0..2 {
            let a = world.partition("a");
            assert_eq!(world.tier().remote_range(a.id()).unwrap().start, Offset(start));
            assert_eq!(world.info("a").log_start, Offset(start));
            assert_eq!(a.get(Offset(start - 1)).wait(), Ok(None));
            world.check("a", start, 300);
            world.reopen();
        }
    }
    let beyond = world.partition("a").trim(Offset(301)).wait();
    assert!(matches!(beyond, Err(ControlError::BeyondEnd { .. })), "{beyond:?}");
    world.flush();
    world.check("a", 250, 300);
}

#[test]
fn a_directory_without_a_recorded_store_trims_only_while_its_tier_runs() {
    let mut world = World::new();
    half_on_disk(&world);
    world.close();
    world.open_log();
    let a = world.partition("a");
    assert_eq!(a.trim(Offset(55)).wait(), Err(ControlError::NoTieredStorage(a.id())));
    world.start(false).unwrap();
    a.begin_at(Offset(100)).wait().unwrap();
    a.trim(Offset(55)).wait().unwrap();
    world.check("a", 55, 200);
    world.until("the store is trimmed", |it| it.tier().remote_range(a.id()).unwrap().start == Offset(55));
}

#[test]
fn a_search_without_the_store_does_not_miss_a_record_that_was_dated_ahead() {
    let world = World::new();
    let a = world.create("a", 1 << 30);
    let append = |ms| a.append(thalweg::Record::new("").at_ms(ms)).wait().unwrap().end_offset();
    let evict = |end| {
        world.flush();
        a.trim_local(end).wait().unwrap();
    };
    evict(append(LATER_MS));
    evict(append(1000));
    append(LATER_MS + 1);
    let view = LogView::open(world.folder()).unwrap();
    let search = |ms| count(&view.partition("a").unwrap(), ReadFrom::Timestamp(ms));
    assert!(matches!(search(LATER_MS), Err(FetchError::NotOnDisk { .. })));
    assert_eq!(search(LATER_MS + 1), Ok(1));
    a.trim(Offset(2)).wait().unwrap();
    view.refresh().unwrap();
    assert_eq!(search(0), Ok(1));
}

#[test]
fn a_partition_that_is_deleted_without_its_tier_leaves_the_store_when_that_starts() {
    let mut world = World::new();
    half_on_disk(&world);
    world.close();
    world.open_log();
    world.log().delete("a").unwrap();
    world.reopen();
    world.run_maintenance();
    let catalog = wait(read_catalog(&*world.store)).unwrap();
    assert!(catalog.partitions.is_empty() && catalog.objects.is_empty());
}
