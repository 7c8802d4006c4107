//! A program takes a store over, or gives one up.

use std::any::Any;
use std::collections::BTreeSet;
use std::fs;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use tempfile::TempDir;
use thalweg::{AppendError, Config, Engine, Log, Offset, PartitionConfig, ReadFrom, Record};
use thalweg_remote::internal::store::{Hook, Hooked, Request};
use thalweg_remote::internal::tiered::Attachment;
use thalweg_remote::store::{Failure, Folder, StoreError, StoreFuture};
use thalweg_remote::subscriptions::Cursors;
use thalweg_remote::tier::{Held, RecoverError};
use thalweg_remote::{
    OpenError, give_up, open_or_recover, open_with, status, take_over, take_over_accepting_loss, upload,
};

use crate::tier::owning::copy_folder;
use crate::tier::truth::names;
use crate::tier::world::{asked, new_folder};

mod deciding;
mod recovering;
mod releasing;

/// Data directories and stores, by name.
struct Site(TempDir);

impl Site {
    fn new() -> Site {
        Site(new_folder())
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn url(&self, store: &str) -> String {
        format!("file://{}", self.path(store).display())
    }

    fn open_on(&self, data: &str, store: &str) -> Engine {
        open_with(Config::small(self.path(data)), &self.url(store), asked()).unwrap()
    }

    fn open(&self, data: &str) -> Engine {
        self.open_on(data, "store")
    }

    fn recover(&self, data: &str, shards: u16) -> Engine {
        let config = Config::small(self.path(data)).with_shards(shards);
        open_or_recover(config, &self.url("store"), asked()).unwrap()
    }

    /// The store fails once it has had as many requests as `left` allows.
    fn flaky(&self, data: &str, left: &Arc<AtomicI64>) -> Attachment {
        let attachment = Attachment::new(&self.path(data), &self.url("store"), asked()).unwrap();
        Attachment { store: Hooked::new(attachment.store.clone(), Flaky(left.clone())), ..attachment }
    }

    fn copy(&self, from: &str, to: &str) {
        drop(fs::remove_dir_all(self.path(to)));
        copy_folder(&self.path(from), &self.path(to));
    }

    fn objects(&self) -> BTreeSet<String> {
        names(&Folder::open(&self.path("store")).unwrap(), "")
    }

    /// Runs the program in `data`, which appends these records to `p`.
    fn run(&self, data: &str, writer: &str, offsets: Range<u64>) {
        let engine = self.open(data);
        append(&engine, "p", writer, offsets);
        engine.close().unwrap();
    }

    /// As `run`, but the records do not reach the store.
    fn run_offline(&self, data: &str, writer: &str, offsets: Range<u64>) {
        let config = Config::small(self.path(data));
        let engine = self.flaky(data, &Arc::default()).open(|| Engine::open(config)).unwrap();
        append(&engine, "p", writer, offsets);
        engine.close().unwrap_err();
    }
}

struct Flaky(Arc<AtomicI64>);

impl Hook for Flaky {
    async fn handle<T: Any + Send>(
        &self,
        it: Request<'_>,
        send: StoreFuture<'_, T>,
    ) -> Result<T, StoreError> {
        match self.0.fetch_sub(1, Ordering::SeqCst) {
            1.. => send.await,
            _ => Err(it.error(Failure::Refused)),
        }
    }
}

fn append(log: &Log, name: &str, writer: &str, offsets: Range<u64>) {
    let partition = log.open_or_create(name, PartitionConfig::default()).unwrap();
    for offset in offsets {
        assert_eq!(partition.append_blocking(writer).unwrap().base_offset, Offset(offset));
    }
}

/// The first offset of a partition, and the writers of all its records.
fn read(log: &Log, name: &str) -> (u64, String) {
    let records = log.partition(name).unwrap().read(ReadFrom::Earliest).to_end().records();
    let records: Vec<(Offset, Record)> = records.map(Result::unwrap).collect();
    let writers = records.iter().map(|(_, it)| String::from_utf8_lossy(it.value.as_ref().unwrap()));
    (records.first().map_or(0, |(offset, _)| offset.0), writers.collect())
}

fn held(partition: &str, offsets: Range<u64>) -> Held {
    Held { partition: partition.to_owned(), from: Offset(offsets.start), to: Offset(offsets.end) }
}

/// The records that keep a takeover from going on.
fn would_drop(log: &Log) -> Vec<Held> {
    match take_over(log) {
        Err(OpenError::Recover(RecoverError::WouldDrop(dropped))) => dropped,
        other => panic!("{other:?}"),
    }
}

fn is_refused(log: &Log) -> bool {
    matches!(log.partition("p").unwrap().append_blocking("x"), Err(AppendError::NotOwner(_)))
}

#[test]
fn the_owner_keeps_its_store_and_an_outage_changes_nothing() {
    let (site, left) = (Site::new(), Arc::new(AtomicI64::new(i64::MAX)));
    let engine = site.flaky("data", &left).open(|| Engine::open(Config::small(site.path("data")))).unwrap();
    append(&engine, "p", "a", 0..1);
    upload(&engine).unwrap();
    let before = site.objects();
    assert_eq!((take_over(&engine).unwrap(), site.objects()), (vec![], before));
    left.store(0, Ordering::SeqCst);
    take_over(&engine).unwrap_err();
    append(&engine, "p", "a", 1..2);
    let plain = Engine::open(Config::small(site.path("plain"))).unwrap();
    assert!(matches!(
        [take_over(&plain), give_up(&plain)],
        [Err(OpenError::Refused(_)), Err(OpenError::Refused(_))]
    ));
}

#[test]
fn a_running_original_takes_its_store_back_and_loses_nothing_if_the_other_wrote_nothing() {
    for other in ["copy", "recovered"] {
        let site = Site::new();
        let engine = site.open("data");
        append(&engine, "z", "z", 0..1);
        append(&engine, "p", "a", 0..2);
        engine.close().unwrap();
        site.copy("data", "copy");
        let original = site.open("data");
        let p = original.partition("p").unwrap();
        append(&original, "p", "a", 2..4);
        upload(&original).unwrap();
        p.trim_local(Offset(3)).wait().unwrap();
        append(&original, "p", "a", 4..6);

        let rival = site.recover(other, 1);
        assert_eq!(status(&rival).unwrap().is_owner, other == "recovered");
        assert_eq!(take_over(&rival).unwrap(), []);
        assert_eq!(read(&rival, "p"), (0, "aaaa".to_owned()));
        upload(&original).unwrap_err();
        assert!(is_refused(&original) && !status(&original).unwrap().is_owner);

        assert_eq!(take_over(&original).unwrap(), []);
        assert_eq!(p.append_blocking("b").unwrap().base_offset, Offset(6), "the handle still works");
        original.close().unwrap();
        drop(rival);
        let rival = site.open(other);
        assert!(is_refused(&rival));
        assert_eq!(read(&rival, "p"), (0, "aaaa".to_owned()), "it still reads from the store");
        let last = site.recover("last", 1);
        assert_eq!([read(&last, "p").1, read(&last, "z").1], ["aaaaaab", "z"]);
    }
}

#[test]
fn only_the_records_that_differ_are_lost_also_after_a_failure_at_any_request() {
    let site = Site::new();
    let engine = site.open("data");
    append(&engine, "p", "a", 0..5);
    engine.backup(site.path("backup")).wait().unwrap();
    engine.close().unwrap();
    // A backup has no copy of the manifest, and this one has records that the store never got.
    site.run_offline("data", "a", 5..8);
    let engine = Engine::open(Config::small(site.path("data"))).unwrap();
    engine.backup(site.path("later")).wait().unwrap();
    drop(engine);
    thalweg::restore(site.path("backup"), site.path("restored")).unwrap();
    let restored = site.open("restored");
    assert!(is_refused(&restored));
    assert_eq!(take_over(&restored).unwrap(), []);
    // The same values: only their times differ.
    append(&restored, "p", "a", 5..7);
    restored.close().unwrap();

    site.copy("store", "intact");
    for requests in (0..).step_by(3) {
        site.copy("intact", "store");
        let (data, left) = (format!("data-{requests}"), Arc::new(AtomicI64::new(0)));
        thalweg::restore(site.path("later"), site.path(&data)).unwrap();
        let engine = site.flaky(&data, &left).open(|| Engine::open(Config::small(site.path(&data)))).unwrap();
        left.store(requests, Ordering::SeqCst);
        if let Ok(lost) = take_over_accepting_loss(&engine) {
            assert_eq!(lost, [held("p", 5..8)]);
            break;
        }
        assert!(is_refused(&engine));
        drop(engine);
        let engine = site.open(&data);
        assert_eq!(
            take_over_accepting_loss(&engine).unwrap(),
            [held("p", 5..8)],
            "after {requests} requests"
        );
        assert_eq!(take_over(&engine).unwrap(), []);
        append(&engine, "p", "b", 7..8);
        assert_eq!(read(&engine, "p"), (0, "aaaaaaab".to_owned()));
    }
}

#[test]
fn a_displaced_directory_with_a_loss_stays_refused_until_a_call_has_returned_that() {
    for requests in (0..).step_by(2) {
        let (site, left) = (Site::new(), Arc::new(AtomicI64::new(i64::MAX)));
        site.run("data", "a", 0..1);
        site.run_offline("data", "a", 1..2);
        let rival = site.recover("rival", 1);
        append(&rival, "p", "b", 1..3);
        rival.close().unwrap();
        let open = || Engine::open(Config::small(site.path("data")));
        let engine = site.flaky("data", &left).open(open).unwrap();
        left.store(requests, Ordering::SeqCst);
        if let Ok(lost) = take_over_accepting_loss(&engine) {
            assert_eq!(lost, [held("p", 1..2)]);
            break;
        }
        drop(engine);
        let engine = site.open("data");
        assert!(is_refused(&engine), "after {requests} requests");
        assert_eq!(take_over_accepting_loss(&engine).unwrap(), [held("p", 1..2)]);
        assert_eq!(read(&engine, "p"), (0, "abb".to_owned()));
    }
}

#[test]
fn an_older_or_emptied_store_is_taken_with_the_records_on_disk() {
    let site = Site::new();
    site.run("data", "a", 0..2);
    site.copy("store", "older");
    site.run("data", "a", 2..6);
    let engine = site.open("data");
    engine.partition("p").unwrap().trim_local(Offset(4)).wait().unwrap();
    engine.close().unwrap();
    site.copy("older", "store");
    let engine = site.open("data");
    assert_eq!(take_over(&engine).unwrap(), [held("p", 0..4)]);
    upload(&engine).unwrap();
    engine.partition("p").unwrap().trim_local(Offset(5)).wait().unwrap();
    engine.close().unwrap();

    // An empty directory may be a missing mount, so the log gives it up, and gets another.
    fs::remove_dir_all(site.path("store")).unwrap();
    let engine = site.open("data");
    assert!(take_over(&engine).unwrap_err().to_string().contains("give_up"));
    assert_eq!(give_up(&engine).unwrap(), [held("p", 4..5)]);
    append(&engine, "p", "b", 6..7);
    engine.close().unwrap();
    site.open_on("data", "second").close().unwrap();
    site.copy("second", "store");
    assert_eq!(read(&site.recover("last", 1), "p"), (5, "ab".to_owned()));
}

#[test]
fn a_new_disk_that_has_booted_offline_spares_the_earlier_log_and_moves_to_a_new_store() {
    let site = Site::new();
    site.run("lost", "a", 0..3);
    site.run_offline("data", "b", 0..2);
    let (before, engine) = (site.objects(), site.open("data"));
    assert!(is_refused(&engine));
    assert!(matches!(take_over(&engine), Err(OpenError::Recover(RecoverError::Unrelated(_)))));
    assert!(is_refused(&engine));
    assert_eq!(give_up(&engine).unwrap(), []);
    engine.close().unwrap();
    site.open_on("data", "second").close().unwrap();
    assert_eq!(site.objects(), before);
    site.copy("second", "store");
    assert_eq!(read(&site.recover("last", 1), "p"), (0, "bb".to_owned()));
}

#[test]
fn a_copy_that_gives_up_is_local_at_every_start_until_it_gets_a_new_store() {
    let site = Site::new();
    let tiered = PartitionConfig::default().with_tiered(true).with_retention_age_max_ms(Some(3_600_000));
    let tiered = tiered.with_store_retention_bytes_max(Some(1 << 30));
    let settings = |log: &Log, name| log.partition(name).unwrap().info().wait().unwrap().config;
    let engine = site.open("data");
    let p = engine.create("p", tiered).unwrap();
    engine.create("keys", PartitionConfig::default().with_compact(true)).unwrap();
    engine.create("local", PartitionConfig::default().with_tiered(false)).unwrap();
    append(&engine, "p", "a", 0..4);
    upload(&engine).unwrap();
    p.trim(Offset(1)).wait().unwrap();
    p.trim_local(Offset(3)).wait().unwrap();
    let at_first = ["p", "keys", "local"].map(|name| settings(&engine, name));
    engine.close().unwrap();
    site.copy("data", "copy");

    let (before, engine) = (site.objects(), site.open("copy"));
    assert_eq!(give_up(&engine).unwrap(), [held("p", 1..3)]);
    assert_eq!((give_up(&engine).unwrap(), read(&engine, "p")), (vec![], (3, "a".to_owned())));
    append(&engine, "p", "b", 4..5);
    engine.close().unwrap();
    let engine = site.recover("copy", 1);
    engine.open_or_create("p", tiered).unwrap();
    append(&engine, "p", "b", 5..6);
    append(&engine, "new", "b", 0..1);
    engine.partition("new").unwrap().configure(PartitionConfig::default().with_tiered(false)).wait().unwrap();
    // The program's retention is meant for the disk, so it must not come to delete records.
    engine.open_or_create("p", tiered.with_retention_age_max_ms(Some(1))).unwrap();
    assert!(take_over(&engine).unwrap_err().to_string().contains("final"));
    assert!(status(&engine).is_none() && !settings(&engine, "p").tiered && !settings(&engine, "keys").tiered);
    assert_eq!(settings(&engine, "p").retention, at_first[0].store_retention);
    engine.close().unwrap();
    assert_eq!(site.objects(), before);
    site.run("data", "a", 4..5);
    let respelled = open_with(Config::small(site.path("copy")), &site.url("store/"), asked());
    assert!(respelled.unwrap_err().to_string().contains("final"));

    let engine = site.open_on("copy", "second");
    assert_eq!(["p", "keys", "local"].map(|name| settings(&engine, name)), at_first);
    engine.close().unwrap();
    site.copy("second", "store");
    assert_eq!(read(&site.recover("last", 1), "p"), (3, "abb".to_owned()));
}

#[test]
fn records_stay_on_disk_while_the_store_is_seen_to_be_older() {
    let site = Site::new();
    site.run("data", "a", 0..1);
    site.copy("store", "older");
    site.run("data", &"a".repeat(100_000), 1..40);
    site.copy("older", "store");
    let local_start = |engine: &Engine| engine.partition("p").unwrap().describe().wait().unwrap().local_start;
    let engine = site.open("data");
    engine
        .open_or_create("p", PartitionConfig::default().with_tiered(true).with_retention_bytes_max(Some(1)))
        .unwrap();
    // A close applies the retention.
    engine.close().unwrap_err();
    let engine = site.open("data");
    assert_eq!((local_start(&engine), take_over(&engine).unwrap()), (Offset(0), vec![]));
    engine.close().unwrap();
    assert!(local_start(&site.open("data")) > Offset(0), "the retention applies once the store has them");
}
