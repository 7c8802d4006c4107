//! A program trims, deletes and reads its log while the store is down.

use std::any::Any;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use thalweg::detail::EraseOptions;
use thalweg::prefix::PrefixReader;
use thalweg::{
    AppendError, Config, Engine, LogView, NamedReader, Offset, Partition, PartitionConfig, ReadFrom, Record,
    SharedReader,
};
use thalweg_remote::internal::store::{Hook, Hooked, Request};
use thalweg_remote::internal::tiered::Attachment;
use thalweg_remote::store::{Failure, Folder, Memory, ObjectStore, Operation, StoreError, StoreFuture};
use thalweg_remote::tier::{Tier, TierConfig};
use thalweg_remote::{Archive, upload};
use tokio::sync::Semaphore;

use crate::tier::archive::view_of;
use crate::tier::world::{asked, block_on, new_folder};

struct Link {
    is_down: AtomicBool,
    /// Gets a permit when the upload of an object begins.
    started: Semaphore,
    /// Those uploads wait until it is closed.
    held: Semaphore,
}

impl Hook for Link {
    async fn handle<T: Any + Send>(
        &self,
        it: Request<'_>,
        send: StoreFuture<'_, T>,
    ) -> Result<T, StoreError> {
        if it.operation == Operation::Create && it.name.starts_with("segment/") {
            self.started.add_permits(1);
            _ = self.held.acquire().await;
        }
        if self.is_down.load(Ordering::SeqCst) { Err(it.error(Failure::Unreachable)) } else { send.await }
    }
}

struct Device {
    root: tempfile::TempDir,
    data: PathBuf,
    store: Arc<Hooked<Link>>,
}

impl Device {
    fn holding_uploads() -> Device {
        let root = new_folder();
        let link = Link { is_down: false.into(), started: Semaphore::new(0), held: Semaphore::new(0) };
        let store = Hooked::new(Arc::new(Folder::open(&root.path().join("store")).unwrap()), link);
        Device { data: root.path().join("data"), root, store }
    }

    /// Its partition has the offsets `0..100` in the store, and `50..150` on disk. The store is down.
    fn in_outage() -> (Device, Engine) {
        let device = Device::holding_uploads();
        device.store.held.close();
        let engine = device.open();
        let p = create(&engine);
        fill(&p, 0..100);
        upload(&engine).unwrap();
        p.trim_local(Offset(50)).wait().unwrap();
        device.set_down(true);
        fill(&p, 100..150);
        (device, engine)
    }

    fn url(&self) -> String {
        format!("file://{}/store", self.root.path().display())
    }

    fn set_down(&self, is_down: bool) {
        self.store.is_down.store(is_down, Ordering::SeqCst);
    }

    fn open(&self) -> Engine {
        let mut attachment = Attachment::new(&self.data, &self.url(), asked()).unwrap();
        attachment.store = self.store.clone();
        attachment.open(|| Engine::open(Config::small(&self.data))).unwrap()
    }

    fn archived(&self) -> Vec<u64> {
        let archive = Archive::open(&self.url()).unwrap();
        offsets(&archive.partition("p").unwrap(), ReadFrom::Earliest)
    }
}

fn create(engine: &Engine) -> Partition {
    engine.create("p", PartitionConfig::default().with_tiered(true)).unwrap()
}

/// A record's timestamp is its offset plus 1000.
fn fill(partition: &Partition, offsets: std::ops::Range<u64>) {
    for first in offsets.step_by(10) {
        let records = (first..first + 10).map(|at| Record::new("value").at_ms(1000 + at as i64));
        partition.append_blocking(Vec::from_iter(records)).unwrap();
    }
}

fn offsets(partition: &Partition, from: ReadFrom) -> Vec<u64> {
    partition.read(from).to_end().records().map(|it| it.unwrap().0.0).collect()
}

#[track_caller]
fn expect(partition: &Partition, wanted: std::ops::Range<u64>) {
    assert_eq!(partition.info().wait().unwrap().log_start, Offset(wanted.start));
    assert_eq!(partition.get(Offset(wanted.start - 1)).wait().unwrap(), None);
    for from in [ReadFrom::Earliest, ReadFrom::Timestamp(0), ReadFrom::Timestamp(999 + wanted.start as i64)] {
        assert_eq!(offsets(partition, from), Vec::from_iter(wanted.clone()), "{from:?}");
    }
    assert_eq!(partition.last(1000).wait().unwrap()[0].0, Offset(wanted.start));
}

#[test]
fn a_trim_applies_at_once_survives_restarts_and_reaches_the_store_later() {
    // Among the records that only the store has, that both have, and that only the disk has.
    for start in [25, 75, 125] {
        let (device, mut engine) = Device::in_outage();
        engine.partition("p").unwrap().trim(Offset(start)).wait().unwrap();
        for _ in 0..2 {
            let p = engine.partition("p").unwrap();
            assert_eq!(p.info().wait().unwrap().log_start, Offset(start));
            assert_eq!(p.watermarks().wait().unwrap().log_start(), Offset(start));
            // This reader reaches the store, which still has the records.
            let view = thalweg_remote::open_view(&device.data).unwrap();
            expect(&view.partition("p").unwrap(), start..150);
            assert!(engine.erase(EraseOptions::default()).is_err());
            assert!(matches!(engine.close(), Err(AppendError::NotUploaded(_))));
            engine = device.open();
        }
        assert_eq!(device.archived(), Vec::from_iter(0..100));
        device.set_down(false);
        expect(&engine.partition("p").unwrap(), start..150);
        engine.close().unwrap();
        assert_eq!(device.archived(), Vec::from_iter(start..150));
    }
}

#[test]
fn a_close_fails_while_the_store_has_trimmed_records_or_a_deleted_partition() {
    let (device, engine) = Device::in_outage();
    device.set_down(false);
    upload(&engine).unwrap();
    device.set_down(true);
    engine.partition("p").unwrap().trim(Offset(10)).wait().unwrap();
    assert!(engine.close().unwrap_err().to_string().contains("trimmed records"));
    let engine = device.open();
    engine.delete("p").unwrap();
    assert!(engine.erase(EraseOptions::default()).is_err());
    assert!(engine.close().unwrap_err().to_string().contains("deleted partitions"));

    let engine = device.open();
    let p = create(&engine);
    fill(&p, 0..10);
    assert_eq!(offsets(&p, ReadFrom::Earliest), Vec::from_iter(0..10));
    device.set_down(false);
    engine.close().unwrap();
    assert_eq!(device.archived(), Vec::from_iter(0..10));
}

#[test]
fn a_trim_without_the_store_reaches_it_later_and_a_copy_refuses_it() {
    let (device, engine) = Device::in_outage();
    device.set_down(false);
    engine.close().unwrap();
    let copy = device.root.path().join("copy");
    assert!(
        std::process::Command::new("cp").arg("-a").args([&device.data, &copy]).status().unwrap().success()
    );
    let engine = thalweg_remote::open(Config::small(&copy), &device.url()).unwrap();
    let p = engine.partition("p").unwrap();
    for start in [35, 140] {
        assert!(p.trim(Offset(start)).wait().unwrap_err().to_string().contains("does not own"));
        assert_eq!(offsets(&p, ReadFrom::Earliest), Vec::from_iter(0..150));
    }
    assert!(upload(&engine).is_err());
    drop(engine);
    assert_eq!(device.archived(), Vec::from_iter(0..150));

    let engine = Engine::open(Config::small(&device.data)).unwrap();
    engine.partition("p").unwrap().trim(Offset(25)).wait().unwrap();
    drop(engine);
    device.open().close().unwrap();
    assert_eq!(device.archived(), Vec::from_iter(25..150));
}

#[test]
fn a_trim_during_an_upload_is_not_undone_by_it() {
    for start in [25, 125] {
        let device = Device::holding_uploads();
        let engine = device.open();
        let p = create(&engine);
        fill(&p, 0..100);
        std::thread::scope(|scope| {
            scope.spawn(|| upload(&engine).unwrap());
            block_on(device.store.started.acquire()).unwrap().forget();
            fill(&p, 100..150);
            p.trim(Offset(start)).wait().unwrap();
            device.store.held.close();
        });
        expect(&p, start..150);
        upload(&engine).unwrap();
        assert_eq!(device.archived(), Vec::from_iter(start..150));
    }
}

fn check_reads_of_the_disk(data: &Path, view: &LogView, positions: &Path) {
    let info = view.describe("p").unwrap();
    assert_eq!((info.log_start, info.store_end), (Offset(0), Some(Offset(100))));
    assert_eq!(view.partitions().unwrap(), [info]);
    let from = ReadFrom::Timestamp(1110);
    assert_eq!(offsets(&view.partition("p").unwrap(), from), Vec::from_iter(110..150));
    let first = SharedReader::open(data, "p", from).unwrap().next().unwrap().unwrap();
    assert_eq!(first.base_offset(), Offset(110));
    assert_eq!(NamedReader::open(data, "p", positions, "n", from).unwrap().stored(), Offset(110));
    assert!(PrefixReader::open(data, "p", from).unwrap().next().unwrap().is_ok());
}

#[test]
fn other_processes_describe_the_log_and_read_its_disk_by_time_without_a_request() {
    let (device, _engine) = Device::in_outage();
    let store: Arc<dyn thalweg_remote::store::ObjectStore> = device.store.clone();
    let (view, watched) = view_of(&device.data, &store);
    check_reads_of_the_disk(&device.data, &view, &device.root.path().join("positions"));
    // The store has these records too.
    assert_eq!(offsets(&view.partition("p").unwrap(), ReadFrom::Timestamp(1050)), Vec::from_iter(50..150));
    assert_eq!(watched.count(Operation::List, "") + watched.count(Operation::Get, ""), 0);
}

#[test]
fn the_copy_of_the_manifest_serves_a_partition_that_was_evicted_before_its_times_were_recorded() {
    let (device, engine) = Device::in_outage();
    device.set_down(false);
    // Only the eviction of a tiered partition records the newest time that has left the disk.
    let q = engine.create("q", PartitionConfig::default().with_tiered(false)).unwrap();
    fill(&q, 0..20);
    q.trim(Offset(10)).wait().unwrap();
    q.configure(PartitionConfig::default().with_tiered(true)).wait().unwrap();
    upload(&engine).unwrap();
    device.set_down(true);
    let store: Arc<dyn thalweg_remote::store::ObjectStore> = device.store.clone();
    let (view, _) = view_of(&device.data, &store);
    assert_eq!(offsets(&view.partition("q").unwrap(), ReadFrom::Timestamp(1015)), Vec::from_iter(15..20));
}

#[test]
fn a_reader_that_is_given_a_url_says_that_it_needs_a_data_directory() {
    let (url, positions) = ("s3://key:SECRET@bucket/prefix", new_folder());
    let named = NamedReader::open(url, "p", positions.path(), "n", ReadFrom::Earliest).unwrap_err();
    let prefixed = PrefixReader::open(url, "p", ReadFrom::Earliest).unwrap_err();
    for error in [named.to_string(), prefixed.to_string()] {
        assert!(error.contains("needs the log's data directory") && !error.contains("SECRET"), "{error}");
    }
}

/// A data directory's disk, which has no space for versions of the manifest once the flag is set.
struct Disk(AtomicBool);

impl Hook for Disk {
    async fn handle<T: Any + Send>(
        &self,
        it: Request<'_>,
        send: StoreFuture<'_, T>,
    ) -> Result<T, StoreError> {
        if self.0.load(Ordering::SeqCst) && it.operation == Operation::Create && it.name.contains('/') {
            let mut error = it.error(Failure::Other);
            (error.store, error.reason) = ("file:///data".into(), "(os error 28)".into());
            return Err(error);
        }
        send.await
    }
}

#[test]
fn a_log_keeps_its_store_after_commits_that_its_full_disk_could_not_copy() {
    let engine = Engine::open_in_memory(Config::small("data")).unwrap();
    let (store, copy) =
        (Arc::new(Memory::default()), Hooked::new(Arc::new(Memory::default()), Disk(false.into())));
    let start = || Tier::start(&engine, store.clone(), copy.clone(), TierConfig::default(), false);
    let (tier, p) = (start().unwrap(), create(&engine));
    for offset in (0..50).step_by(10) {
        fill(&p, offset..offset + 10);
        block_on(tier.flush()).unwrap();
        copy.0.store(true, Ordering::SeqCst);
    }
    drop(tier);
    let markers = block_on(copy.list("uncopied-", "", 9)).unwrap();
    assert_eq!(markers.len(), 1);
    drop(start().unwrap());
    // An older copy of the directory lacks the marker.
    block_on(copy.delete(&markers[0].name)).unwrap();
    assert!(start().is_err());
}
