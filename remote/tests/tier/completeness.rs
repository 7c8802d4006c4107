//! A program's log with a store uploads all of itself: new partitions, their settings and their cursors.

use std::any::Any;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use thalweg::config::PartitionSettings;
use thalweg::detail::EraseOptions;
use thalweg::internal::LogExt;
use thalweg::{AppendError, Config, ControlError, Engine, Offset, Partition, PartitionConfig, Record};
use thalweg_remote::internal::store::{Hook, Hooked, Request};
use thalweg_remote::internal::tier::read_catalog_root;
use thalweg_remote::internal::tiered::Attachment;
use thalweg_remote::store::{Failure, Folder, StoreError, StoreFuture};
use thalweg_remote::subscriptions::{Cursors, LogError, Subscription};
use thalweg_remote::tier::TierConfig;
use thalweg_remote::{open_or_recover, open_with, take_over, upload};

use crate::tier::world::{PATIENCE, asked, block_on, new_folder};

fn config(root: &Path) -> Config {
    Config::small(root.join("data")).with_shards(2)
}

fn url(root: &Path) -> String {
    format!("file://{}/store", root.display())
}

fn store(root: &Path) -> Arc<Folder> {
    Arc::new(Folder::open(&root.join("store")).unwrap())
}

fn opened(root: &Path) -> Engine {
    open_with(config(root), &url(root), asked()).unwrap()
}

/// Recovers the store into a new directory with another number of shards, so that partitions get new ids.
fn recovered(root: &Path) -> Engine {
    std::fs::remove_dir_all(root.join("data")).unwrap();
    open_or_recover(config(root).with_shards(3), &url(root), asked()).unwrap()
}

/// The link to a store, which can go down, or refuse only segments.
#[derive(Default)]
struct Link {
    is_down: AtomicBool,
    refuses_segments: AtomicBool,
}

struct Over(Arc<Link>);

impl Hook for Over {
    async fn handle<T: Any + Send>(
        &self,
        it: Request<'_>,
        send: StoreFuture<'_, T>,
    ) -> Result<T, StoreError> {
        let is_refused = it.name.starts_with("segment/") && self.0.refuses_segments.load(Ordering::SeqCst);
        if is_refused || self.0.is_down.load(Ordering::SeqCst) {
            return Err(it.error(Failure::Unreachable));
        }
        send.await
    }
}

/// Gives an open log its store, and returns the link between them.
fn connect(root: &Path, engine: &mut Engine, tier: TierConfig) -> Arc<Link> {
    let link = Arc::new(Link::default());
    let attachment = Attachment::new(engine.data_dir().unwrap(), &url(root), tier).unwrap();
    Attachment { store: Hooked::new(store(root), Over(link.clone())), ..attachment }.attach(engine).unwrap();
    link
}

fn plain() -> PartitionConfig {
    PartitionConfig::default()
}

fn hour() -> PartitionConfig {
    plain().with_retention_age_max_ms(Some(3_600_000))
}

fn settings(partition: &Partition) -> PartitionSettings {
    partition.info().wait().unwrap().config
}

fn fill(partition: &Partition, count: u64) {
    partition.append_blocking(Vec::from_iter((0..count).map(|_| Record::new("event")))).unwrap();
}

fn subscription(engine: &Engine, name: &str, partition: &str) -> Subscription {
    Cursors::in_log(engine).unwrap().subscription(name, &engine.partition(partition).unwrap())
}

fn position(engine: &Engine, name: &str, partition: &str) -> Option<u64> {
    subscription(engine, name, partition).position().wait().unwrap().map(|it| it.0)
}

fn seek(engine: &Engine, name: &str, partition: &str, offset: u64) {
    subscription(engine, name, partition).seek(Offset(offset)).wait().unwrap();
}

#[test]
fn a_new_partition_is_tiered_unless_it_opts_out_and_a_retention_must_say_which() {
    let dir = new_folder();
    let engine = Engine::open(config(dir.path())).unwrap();
    engine.open_or_create("old", hour()).unwrap();
    engine.close().unwrap();
    let check = |engine: Engine, run: &str| {
        let cases = [
            (plain(), true),
            (plain().with_compact(true), true),
            (plain().with_retention_bytes_max(None), true),
            (plain().with_tiered(false), false),
            (hour().with_tiered(false), false),
            (hour().with_tiered(true), true),
            (hour().with_store_retention_bytes_max(Some(1 << 30)), true),
        ];
        for (at, (config, is_tiered)) in cases.into_iter().enumerate() {
            let partition = engine.open_or_create(&format!("{run}/{at}"), config).unwrap();
            assert_eq!(settings(&partition).tiered, is_tiered, "{run}/{at}");
        }
        for unclear in [hour(), plain().with_retention_bytes_max(Some(1))] {
            let error = engine.open_or_create("unclear", unclear).unwrap_err();
            assert!(matches!(error, ControlError::UnclearTiering { .. }), "{error}");
            assert!(["tiered=true", "tiered=false"].iter().all(|way| error.to_string().contains(way)));
        }
        assert!(!settings(&engine.open_or_create("old", hour()).unwrap()).tiered);
        engine.create_replica(run, hour(), None).wait().unwrap();
        assert!(!settings(&engine.partition(run).unwrap()).tiered);
    };
    check(opened(dir.path()), "with the store");
    check(Engine::open(config(dir.path())).unwrap(), "without it");
}

#[test]
fn empty_partitions_and_the_latest_settings_survive_a_recovery() {
    let dir = new_folder();
    let engine = opened(dir.path());
    let [changed, begun, ..] =
        ["changed", "begun", "deleted", "again"].map(|name| engine.create(name, plain()).unwrap());
    engine.create("local", plain().with_tiered(false)).unwrap();
    fill(&engine.partition("again").unwrap(), 3);
    upload(&engine).unwrap();
    changed.configure(hour().with_tiered(true)).wait().unwrap();
    begun.begin_at(Offset(1000)).wait().unwrap();
    ["deleted", "again"].iter().for_each(|name| engine.delete(name).unwrap());
    engine.create("again", plain().with_compact(true)).unwrap();
    upload(&engine).unwrap();
    let stored = block_on(read_catalog_root(&*store(dir.path()))).unwrap();
    engine.close().unwrap();
    let closed = block_on(read_catalog_root(&*store(dir.path()))).unwrap();
    assert_eq!(stored.partitions, closed.partitions, "`upload` leaves nothing to the close");

    let engine = recovered(dir.path());
    let found = engine.partitions().into_iter().map(|it| it.info().wait().unwrap());
    let found = Vec::from_iter(found.map(|it| (it.name, it.config, it.log_end.0)));
    let want = [("again", plain().with_compact(true), 0), ("begun", plain(), 1000), ("changed", hour(), 0)];
    assert_eq!(
        found,
        want.map(|(name, config, end)| (name.to_owned(), config.with_tiered(true).into(), end))
    );
}

#[test]
fn many_partitions_take_one_commit_and_an_unchanged_log_takes_no_request() {
    let dir = new_folder();
    let mut engine = Engine::open(config(dir.path())).unwrap();
    let link = connect(dir.path(), &mut engine, asked());
    engine.create("first", plain()).unwrap();
    seek(&engine, "s", "first", 0);
    upload(&engine).unwrap();
    let before = block_on(read_catalog_root(&*store(dir.path()))).unwrap().number;
    let creating = (0..10_000).map(|at| engine.start_create(&format!("account/{at}"), plain()));
    assert!(block_on(join_all(creating)).iter().all(Result::is_ok));
    upload(&engine).unwrap();
    let stored = block_on(read_catalog_root(&*store(dir.path()))).unwrap();
    assert_eq!((stored.partitions.len(), stored.number), (10_001, before + 1));
    link.is_down.store(true, Ordering::SeqCst);
    upload(&engine).unwrap();
    engine.close().unwrap();
}

#[test]
fn cursors_of_an_existing_log_survive_a_recovery_and_need_no_store_afterwards() {
    let dir = new_folder();
    let engine = Engine::open(config(dir.path())).unwrap();
    for name in ["z", "y/x", "again", "empty"] {
        let partition = engine.create(name, plain().with_tiered(true)).unwrap();
        if name != "empty" {
            fill(&partition, 10);
        }
    }
    let kept = [("billing", "z", 10), ("a/%2F", "z", 3), ("billing", "y/x", 7), ("billing", "empty", 0)];
    let dropped = [("billing", "again", 9), ("deleted", "z", 1)];
    kept.iter().chain(&dropped).for_each(|(name, partition, at)| seek(&engine, name, partition, *at));
    engine.close().unwrap();
    let engine = opened(dir.path());
    upload(&engine).unwrap();
    subscription(&engine, "deleted", "z").delete().wait().unwrap();
    engine.delete("again").unwrap();
    fill(&engine.create("again", plain()).unwrap(), 10);
    engine.close().unwrap();

    // The second recovery shows that the first one's log keeps them in the store.
    recovered(dir.path()).close().unwrap();
    let engine = recovered(dir.path());
    let mut records = subscription(&engine, "a/%2F", "z").reader().wait().unwrap().to_end().records();
    assert_eq!(records.next().unwrap().unwrap().0, Offset(3));
    engine.close().unwrap();
    let engine = Engine::open(config(dir.path()).with_shards(3)).unwrap();
    kept.iter().for_each(|(name, partition, at)| assert_eq!(position(&engine, name, partition), Some(*at)));
    dropped.iter().for_each(|(name, partition, _)| assert_eq!(position(&engine, name, partition), None));
    subscription(&engine, "a/%2F", "z").checkpoint(Offset(4)).wait().unwrap();
}

#[test]
fn a_recovered_cursor_never_skips_the_records_that_reuse_lost_offsets() {
    let dir = new_folder();
    let mut engine = Engine::open(config(dir.path())).unwrap();
    let link = connect(dir.path(), &mut engine, asked());
    let p = engine.create("p", plain()).unwrap();
    fill(&p, 5);
    upload(&engine).unwrap();
    link.refuses_segments.store(true, Ordering::SeqCst);
    fill(&p, 5);
    seek(&engine, "s", "p", 10);
    assert!(matches!(engine.close(), Err(AppendError::NotUploaded(_))));

    let engine = recovered(dir.path());
    assert_eq!(position(&engine, "s", "p"), Some(5));
    fill(&engine.partition("p").unwrap(), 20);
    assert_eq!(position(&engine, "s", "p"), Some(5));
    engine.close().unwrap();
    assert_eq!(position(&recovered(dir.path()), "s", "p"), Some(5));
}

#[test]
fn changes_reach_the_store_without_a_call() {
    let dir = new_folder();
    let eager = TierConfig { upload_age_max_ms: 20, ..asked() };
    let engine = open_with(config(dir.path()), &url(dir.path()), eager).unwrap();
    let until = |want: (bool, Option<u64>)| {
        let stored = || {
            let catalog = block_on(read_catalog_root(&*store(dir.path()))).ok()?;
            let meta = &catalog.partitions.values().next()?.meta;
            Some((meta.config.retention.age_max_ms.is_some(), meta.cursors.get("s").map(|it| it.offset)))
        };
        let began = Instant::now();
        while stored() != Some(want) {
            assert!(began.elapsed() < PATIENCE, "{want:?}");
            std::thread::sleep(Duration::from_millis(5));
        }
    };
    let p = engine.create("p", plain()).unwrap();
    until((false, None));
    p.configure(hour().with_tiered(true)).wait().unwrap();
    until((true, None));
    fill(&p, 2);
    seek(&engine, "s", "p", 2);
    until((true, Some(2)));
}

#[test]
fn a_close_in_an_outage_reports_each_kind_of_change_that_the_store_lacks() {
    let dir = new_folder();
    let changes: [fn(&Engine); 3] = [
        |engine| drop(engine.create("p", plain()).unwrap()),
        |engine| _ = engine.partition("p").unwrap().configure(hour().with_tiered(true)).wait().unwrap(),
        |engine| seek(engine, "s", "p", 0),
    ];
    for change in changes {
        let mut engine = Engine::open(config(dir.path())).unwrap();
        connect(dir.path(), &mut engine, asked()).is_down.store(true, Ordering::SeqCst);
        change(&engine);
        upload(&engine).unwrap_err();
        assert!(matches!(engine.close(), Err(AppendError::NotUploaded(_))));
        opened(dir.path()).close().unwrap();
    }
}

#[test]
fn a_recovered_cursor_knows_which_tombstones_it_has_missed() {
    let dir = new_folder();
    let engine = opened(dir.path());
    let p = engine.create("p", plain().with_compact(true)).unwrap();
    let put = |key: &'static str| Record::new("value").with_key(key);
    p.append_blocking([put("a"), put("b"), Record::tombstone("a"), put("c")]).unwrap();
    seek(&engine, "missed", "p", 1);
    engine.erase(EraseOptions { compact: true, keep_tombstones: false }).unwrap();
    seek(&engine, "later", "p", 1);
    engine.close().unwrap();

    let engine = recovered(dir.path());
    let missed = subscription(&engine, "missed", "p").reader().wait();
    assert!(matches!(missed, Err(LogError::MissedTombstones { .. })));
    let records = subscription(&engine, "later", "p").reader().wait().unwrap().to_end().records();
    assert_eq!(Vec::from_iter(records.map(|it| it.unwrap().0.0)), [1, 3]);
}

#[test]
fn a_copy_keeps_its_checkpoints_local_and_gets_the_later_ones_when_it_takes_the_store_over() {
    let dir = new_folder();
    let engine = opened(dir.path());
    for name in ["idle", "grown"] {
        fill(&engine.create(name, plain()).unwrap(), 10);
        seek(&engine, "s", name, 3);
    }
    engine.close().unwrap();
    let (data, copy) = (dir.path().join("data"), dir.path().join("copy"));
    assert!(Command::new("cp").arg("-r").args([&data, &copy]).status().unwrap().success());
    let engine = opened(dir.path());
    fill(&engine.partition("grown").unwrap(), 10);
    seek(&engine, "s", "idle", 8);
    seek(&engine, "s", "grown", 15);
    engine.close().unwrap();

    let open_copy = || open_with(config(dir.path()).with_data_dir(&copy), &url(dir.path()), asked()).unwrap();
    let stored = || block_on(read_catalog_root(&*store(dir.path()))).unwrap().number;
    let (before, engine) = (stored(), open_copy());
    assert!(matches!(engine.partition("idle").unwrap().append("late").wait(), Err(AppendError::NotOwner(_))));
    let s = subscription(&engine, "s", "idle");
    assert_eq!(s.reader().wait().unwrap().to_end().records().count(), 7);
    assert_eq!(s.checkpoint(Offset(5)).wait().unwrap(), Offset(5));
    engine.close().unwrap();
    assert_eq!(stored(), before);

    let engine = open_copy();
    take_over(&engine).unwrap();
    assert_eq!(["idle", "grown"].map(|name| position(&engine, "s", name)), [Some(8), Some(15)]);
}
