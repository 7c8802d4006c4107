//! A program opens its log with a store's URL, and uses only the calls of the engine.

use std::any::Any;
use std::io::Read;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use thalweg::internal::{replacing, store_url};
use thalweg::{
    AppendError, Batch, Config, ControlError, DeadlineError, Engine, FetchError, Offset, Partition,
    PartitionConfig, ReadFrom, Record, Retention, TryAppendError,
};
use thalweg_io::exiting::run_then_at_exit;
use thalweg_io::isolation::ran_in_child;
use thalweg_io::slow_disk;
use thalweg_remote::internal::store::{Hook, Hooked, Request};
use thalweg_remote::internal::tier::read_catalog_root;
use thalweg_remote::internal::tiered::{Attachment, absolute_url};
use thalweg_remote::store::{Failure, Folder, ObjectStore, StoreError, StoreFuture};
use thalweg_remote::tier::{TierConfig, TierError, recover};
use thalweg_remote::{attach_recorded, maintain, open, open_with, status, upload};

use crate::tier::kills::{self, Deadly};
use crate::tier::world::{PATIENCE, asked, block_on, new_folder, value};

pub(super) fn config(root: &Path) -> Config {
    Config::small(root.join("data")).with_shards(2)
}

pub(super) fn url(root: &Path) -> String {
    format!("file://{}/store", root.display())
}

pub(super) fn store(root: &Path) -> Arc<Folder> {
    Arc::new(Folder::open(&root.join("store")).unwrap())
}

pub(super) fn opened(root: &Path) -> Engine {
    open_with(config(root), &url(root), asked()).unwrap()
}

pub(super) fn hooked(root: &Path, hook: impl Hook, tier: TierConfig) -> Engine {
    let attachment = Attachment::new(&root.join("data"), &url(root), tier).unwrap();
    let attachment = Attachment { store: Hooked::new(store(root), hook), ..attachment };
    attachment.open(|| Engine::open(config(root))).unwrap()
}

pub(super) fn tiered() -> PartitionConfig {
    PartitionConfig::default().with_tiered(true)
}

pub(super) fn fill(partition: &Partition, offsets: std::ops::Range<u64>) {
    partition.append_blocking(Vec::from_iter(offsets.map(|at| Record::new(value("p", at))))).unwrap();
}

/// The offsets of all records, each of which must have its value.
pub(super) fn offsets(partition: &Partition) -> Vec<u64> {
    let records = partition.read(ReadFrom::Earliest).to_end().records().map(Result::unwrap);
    let check = |(at, record): (Offset, Record)| {
        assert_eq!(record.value.unwrap(), value("p", at.0));
        at.0
    };
    records.map(check).collect()
}

fn stored_partitions(root: &Path) -> usize {
    block_on(read_catalog_root(&*store(root))).unwrap().partitions.len()
}

/// A directory that can go down.
#[derive(Clone, Default)]
struct Outage(Arc<AtomicBool>);

impl Outage {
    fn set(&self, is_down: bool) {
        self.0.store(is_down, Ordering::SeqCst);
    }
}

impl Hook for Outage {
    async fn handle<T: Any + Send>(
        &self,
        it: Request<'_>,
        send: StoreFuture<'_, T>,
    ) -> Result<T, StoreError> {
        if self.0.load(Ordering::SeqCst) { Err(it.error(Failure::Unreachable)) } else { send.await }
    }
}

fn one_record_of_backlog() -> TierConfig {
    TierConfig { backlog_bytes_max: 1, ..asked() }
}

pub(super) fn until(what: &str, holds: impl Fn() -> bool) {
    let began = Instant::now();
    while !holds() {
        assert!(began.elapsed() < PATIENCE, "{what}");
        std::thread::sleep(Duration::from_millis(2));
    }
}

/// A log whose partitions `p` and `q` have a record each that cannot be uploaded, and `local` has none.
fn full(root: &Path, outage: &Outage) -> (Engine, [Partition; 3]) {
    opened(root).close().unwrap();
    let engine = Engine::open(config(root)).unwrap();
    engine.create("p", tiered()).map(|it| fill(&it, 0..1)).unwrap();
    engine.create("local", PartitionConfig::default().with_tiered(false)).unwrap();
    engine.create("q", tiered()).map(|it| fill(&it, 0..1)).unwrap();
    assert!(matches!(engine.close(), Err(AppendError::NotUploaded(_))));
    outage.set(true);
    let engine = hooked(root, outage.clone(), one_record_of_backlog());
    let partitions = ["p", "q", "local"].map(|name| engine.partition(name).unwrap());
    (engine, partitions)
}

#[test]
fn reads_trims_and_deletion_cover_both_places_across_restarts() {
    let dir = new_folder();
    let engine = open(config(dir.path()), dir.path().join("store").to_str().unwrap()).unwrap();
    let p = engine.create("p", tiered()).unwrap();
    fill(&p, 0..100);
    drop(p.append(value("p", 100)));
    let log = engine.log().clone();
    engine.close().unwrap();
    assert!(status(&log).is_none() && matches!(upload(&log), Err(TierError::Stopped)));
    assert_eq!(store_url(dir.path().join("data")).unwrap(), Some(url(dir.path())));

    let engine = opened(dir.path());
    let p = engine.partition("p").unwrap();
    p.trim_local(Offset(101)).wait().unwrap();
    let info = p.info().wait().unwrap();
    assert_eq!(
        (info.log_start, info.local_start, info.store_end),
        (Offset(0), Offset(101), Some(Offset(101)))
    );
    assert!((80_000..info.store_unpacked_bytes).contains(&info.store_bytes));
    assert!(info.store_unpacked_bytes > 101_000 && status(&engine).unwrap().backlog_bytes == 0, "{info:?}");
    assert_eq!(offsets(&p), Vec::from_iter(0..101));
    p.trim(Offset(100)).wait().unwrap();
    engine.close().unwrap();

    let mut engine = Engine::open(config(dir.path())).unwrap();
    let p = engine.partition("p").unwrap();
    assert!(matches!(p.get(Offset(100)).wait().unwrap_err().source, FetchError::NotOnDisk { .. }));
    assert!(attach_recorded(&mut engine, asked()).unwrap());
    assert_eq!(offsets(&p), [100]);
    engine.delete("p").unwrap();
    engine.close().unwrap();
    assert_eq!(stored_partitions(dir.path()), 0);
}

#[test]
fn short_runs_apply_the_retention_and_delete_objects_after_the_grace_period() {
    let dir = new_folder();
    let (root, note) = (dir.path(), dir.path().join("data/STORE-GARBAGE"));
    let run = |offsets: std::ops::Range<u64>| {
        let tier = TierConfig { gc_grace_ms: 3_600_000, check_interval_ms: 3_600_000, ..asked() };
        let engine = open_with(config(root), &url(root), tier).unwrap();
        let store_retention = Retention { bytes_max: Some(150_000), age_max_ms: None };
        let p = engine.open_or_create("p", tiered().with_store_retention(store_retention)).unwrap();
        let start = p.info().wait().unwrap().log_start;
        fill(&p, offsets);
        engine.close().unwrap();
        start.0
    };
    let let_the_period_pass = || {
        let mut fields: serde_json::Value = serde_json::from_slice(&std::fs::read(&note).unwrap()).unwrap();
        fields["seen_ms"] = 0.into();
        std::fs::write(&note, fields.to_string()).unwrap();
    };
    let objects = || block_on(store(root).list("segment/", "", usize::MAX)).unwrap();
    assert_eq!(run(0..100), 0);
    let first = objects().pop().unwrap().name;
    let has_first = || objects().iter().any(|it| it.name == first);
    assert_eq!(run(100..200), 0);
    let_the_period_pass();
    assert_eq!(run(200..300), 0);
    assert_eq!((run(300..301), has_first()), (100, true));
    let_the_period_pass();
    run(301..302);
    assert!(!has_first());
}

#[test]
fn a_program_adopts_tiering_and_a_later_retention_keeps_it() {
    let dir = new_folder();
    let engine = opened(dir.path());
    fill(&engine.create("p", PartitionConfig::default()).unwrap(), 0..100);
    engine.close().unwrap();

    let engine = opened(dir.path());
    let p = engine.open_or_create("p", PartitionConfig::default().with_tiered(true)).unwrap();
    let retention = Retention { bytes_max: Some(1), age_max_ms: None };
    p.configure(PartitionConfig::default().with_retention(retention)).wait().unwrap();
    fill(&p, 100..200);
    upload(&engine).unwrap();
    let info = p.info().wait().unwrap();
    assert_eq!((info.config.retention, info.store_end), (retention, Some(Offset(200))));
    assert_eq!(offsets(&p), Vec::from_iter(0..200));
}

#[test]
fn the_store_follows_the_retention_that_a_partition_has_now() {
    let dir = new_folder();
    let keeping = |bytes_max| tiered().with_store_retention(Retention { bytes_max, age_max_ms: None });
    let engine = opened(dir.path());
    let untiered = keeping(Some(1)).with_tiered(false);
    assert_eq!(engine.open_or_create("p", untiered).unwrap_err(), ControlError::NotTiered);
    let p = engine.open_or_create("p", keeping(Some(1))).unwrap();
    for at in [0, 100, 200] {
        fill(&p, at..at + 100);
        upload(&engine).unwrap();
    }
    engine.close().unwrap();

    let engine = opened(dir.path());
    let p = engine.open_or_create("p", keeping(Some(150_000))).unwrap();
    engine.open_or_create("p", tiered()).unwrap();
    maintain(&engine).unwrap();
    assert_eq!(offsets(&p), Vec::from_iter(100..300));
    p.configure(replacing(keeping(None))).wait().unwrap();
    for at in [300, 400, 500] {
        fill(&p, at..at + 100);
        upload(&engine).unwrap();
    }
    maintain(&engine).unwrap();
    assert_eq!(offsets(&p), Vec::from_iter(100..600));
}

#[test]
fn a_compacted_partition_is_compacted_in_the_store() {
    let dir = new_folder();
    let engine = opened(dir.path());
    let p = engine.create("p", tiered().with_compact(true)).unwrap();
    for first in (0..1200).step_by(100) {
        let records = (first..first + 100).map(|at| Record::new(value("p", at)).with_key("key"));
        p.append_blocking(Vec::from_iter(records)).unwrap();
    }
    upload(&engine).unwrap();
    p.trim_local(Offset(1200)).wait().unwrap();
    maintain(&engine).unwrap();
    until("only the last record is left", || offsets(&p) == [1199]);
    maintain(&engine).unwrap();
    assert!(p.info().wait().unwrap().store_bytes < 100_000);
}

#[test]
fn at_the_backlogs_limit_appends_wait_in_order_and_other_partitions_go_on() {
    let (dir, outage) = (new_folder(), Outage::default());
    let (engine, [p, q, local]) = full(dir.path(), &outage);
    assert!(upload(&engine).is_err() && status(&engine).unwrap().last_failure.is_some());
    assert!(matches!(p.prepare("no").try_submit(), Err(TryAppendError::WouldBlock(_))));
    assert!(matches!(p.prepare("no").within(PATIENCE), Err(DeadlineError::TooSlow { .. })));
    let mut appender = q.appender_with_buffer(4096).unwrap();
    let end = (1..).find(|at| appender.try_append(value("p", *at).as_str()).is_err()).unwrap();
    let first = p.append(value("p", 1));
    fill(&local, 0..1);
    let batch = |to: &Partition, at| (to.clone(), Batch::from(value("p", at)));
    assert_ne!(p.shard(), local.shard());
    let atomic = engine.append_atomic(vec![batch(&p, 2), batch(&local, 1)]);
    let after = local.append(value("p", 2));
    let other = engine.create("other", PartitionConfig::default()).unwrap();
    engine.append_atomic(vec![batch(&other, 0)]).wait().unwrap();
    assert!(!first.is_ready() && !atomic.is_ready() && !after.is_ready());
    assert_eq!(appender.durable_end(), Offset(1));

    outage.set(false);
    std::thread::scope(|scope| {
        let flushing = scope.spawn(|| p.flush().wait().unwrap());
        upload(&engine).unwrap();
        assert_eq!(flushing.join().unwrap(), Offset(3));
    });
    assert!(first.wait().is_ok() && atomic.wait().is_ok() && after.wait().is_ok());
    engine.close().unwrap();
    let engine = opened(dir.path());
    let all = ["p", "q", "local"].map(|name| offsets(&engine.partition(name).unwrap()));
    assert_eq!(all, [3, end, 3].map(|end| Vec::from_iter(0..end)));
}

#[test]
fn an_appender_opens_after_the_appends_that_wait_and_may_be_cancelled() {
    let (dir, outage) = (new_folder(), Outage::default());
    let (engine, [p, q, _]) = full(dir.path(), &outage);
    let earlier = engine.append_atomic([&p, &q].map(|to| (to.clone(), Batch::from(value("p", 1)))).to_vec());
    let mut opening = Box::pin(p.start_appender(Some(4096)));
    assert!(opening.as_mut().now_or_never().is_none());
    assert!(q.start_appender(Some(4096)).now_or_never().is_none());
    outage.set(false);
    upload(&engine).unwrap();
    earlier.wait().unwrap();
    assert_eq!(block_on(opening).unwrap().durable_end(), Offset(2));
    fill(&q, 2..3);
}

#[test]
fn a_node_of_a_cluster_is_refused() {
    let dir = new_folder();
    drop(Engine::open(config(dir.path())).unwrap());
    std::fs::write(dir.path().join("data/cluster.json"), "{}").unwrap();
    let error = open(config(dir.path()), &url(dir.path())).unwrap_err().to_string();
    assert!(error.contains("is a broker's"), "{error}");
}

#[test]
fn close_ends_the_wait_and_reports_the_outage_without_a_loss() {
    let (dir, outage) = (new_folder(), Outage::default());
    let (engine, [p, ..]) = full(dir.path(), &outage);
    let waiting = p.append(value("p", 1));
    assert!(matches!(engine.close(), Err(AppendError::NotUploaded(_))));
    assert_eq!(waiting.wait().unwrap().base_offset, Offset(1));
    opened(dir.path()).close().unwrap();
    let engine = hooked(dir.path(), outage, asked());
    assert_eq!(engine.partition("p").unwrap().info().wait().unwrap().store_end, Some(Offset(2)));
    engine.close().expect("the store has everything");
}

#[test]
fn appends_fail_instead_of_waiting_once_another_log_has_the_store() {
    let (dir, outage) = (new_folder(), Outage::default());
    let (engine, [p, _, local]) = full(dir.path(), &outage);
    let waiting = p.append("late");
    let heir = Engine::open(Config::small(dir.path().join("heir"))).unwrap();
    let copy = Arc::new(Folder::open(&dir.path().join("copy")).unwrap());
    block_on(recover(&heir, store(dir.path()), copy, |_, _| ())).unwrap();
    outage.set(false);
    assert!(matches!(upload(&engine), Err(TierError::NotOwner(_))));
    assert!(matches!(waiting.wait(), Err(AppendError::NotOwner(_))));
    let both = engine.append_atomic(vec![(p, "a".into()), (local.clone(), "b".into())]);
    assert!(matches!(both.wait(), Err(AppendError::NotOwner(_))));
    fill(&local, 0..1);
}

#[test]
fn a_url_with_a_secret_is_refused_before_anything_is_created() {
    let dir = new_folder();
    for url in
        ["s3://id:SECRET@bucket", "s3://b?key=SECRET", "AccountKey=SECRET", "id:SECRET@b", "memory:", ""]
    {
        let error = open(config(dir.path()), url).unwrap_err();
        assert!(!format!("{error} {error:?}").contains("SECRET"), "{error}");
    }
    assert!(!dir.path().join("data").exists());
    let relative = absolute_url("a?b").unwrap();
    assert!(relative.starts_with("file:///") && relative.ends_with("/a%3Fb"), "{relative}");
}

#[test]
fn an_exiting_thread_uploads_and_closes() {
    let dir = new_folder();
    let engine = opened(dir.path());
    run_then_at_exit(move || {
        let p = engine.create("p", tiered()).unwrap();
        upload(&engine).unwrap();
        move || {
            fill(&p, 0..1);
            engine.close().unwrap();
        }
    });
    assert_eq!(stored_partitions(dir.path()), 1);
}

#[test]
fn a_kill_around_any_write_to_the_store_loses_nothing() {
    if let Some(root) = kills::folder() {
        let engine = hooked(&root, Deadly::of_this_process(), asked());
        let p = engine.open_or_create("p", tiered()).unwrap();
        for end in (p.flush().wait().unwrap().0..).step_by(10) {
            fill(&p, end..end + 10);
            println!("\nacknowledged {}", end + 10);
            upload(&engine).unwrap();
            p.trim_local(Offset(end + 10)).wait().unwrap();
        }
    }
    let dir = new_folder();
    for half_requests in [4, 7, 10, 13] {
        let test = "tier::embedded::a_kill_around_any_write_to_the_store_loses_nothing";
        let (mut child, mut output) = (kills::start(test, dir.path(), half_requests), String::new());
        child.stdout.take().unwrap().read_to_string(&mut output).unwrap();
        assert_eq!(child.wait().unwrap().code(), None, "{output}");
        let acknowledged =
            output.lines().filter_map(|it| it.strip_prefix("acknowledged ")?.parse().ok()).max();
        let engine = opened(dir.path());
        let found = offsets(&engine.open_or_create("p", tiered()).unwrap());
        assert!(found.iter().copied().eq(0..found.len() as u64) && found.len() >= acknowledged.unwrap_or(0));
        engine.close().unwrap();
    }
    assert_eq!(stored_partitions(dir.path()), 1);
}

/// Where the store's copy of `p` ends, without uploading anything.
fn store_end(root: &Path) -> Offset {
    let outage = Outage::default();
    outage.set(true);
    let engine = hooked(root, outage, asked());
    let end = engine.partition("p").unwrap().info().wait().unwrap().store_end;
    drop(engine.close_timeout(Duration::ZERO));
    end.unwrap_or_default()
}

#[test]
fn close_uploads_every_append_that_races_with_it() {
    let dir = new_folder();
    for _ in 0..5 {
        let engine = opened(dir.path());
        let p = engine.open_or_create("p", tiered()).unwrap();
        let start = p.append_blocking("first").unwrap().base_offset;
        let acknowledged = std::thread::scope(|scope| {
            let work = || std::iter::from_fn(|| p.append_blocking("racing").ok()).count() as u64;
            let workers = [scope.spawn(work), scope.spawn(work)];
            p.read(ReadFrom::Offset(start.plus(1))).next().unwrap().unwrap();
            engine.close().unwrap();
            workers.map(|worker| worker.join().unwrap())
        });
        assert_eq!(store_end(dir.path()), start.plus(1 + acknowledged.iter().sum::<u64>()));
    }
}

#[test]
fn close_waits_for_a_stalled_disk_and_fails_if_the_store_then_lacks_the_last_appends() {
    if ran_in_child() {
        return;
    }
    let (dir, outage) = (new_folder(), Outage::default());
    let close_stalled = |is_down, timeout| {
        outage.set(false);
        let engine = hooked(dir.path(), outage.clone(), asked());
        let p = engine.open_or_create("p", tiered()).unwrap();
        outage.set(is_down);
        slow_disk::set_write_delay_ms(100);
        let last = p.append("last");
        let closed = engine.close_timeout(timeout);
        slow_disk::set_write_delay_ms(0);
        last.wait().expect("no timeout loses an append");
        closed
    };
    assert_eq!(close_stalled(false, PATIENCE), Ok(()));
    assert_eq!(store_end(dir.path()), Offset(1));
    assert!(matches!(close_stalled(true, Duration::ZERO), Err(AppendError::NotUploaded(_))));
    assert_eq!(store_end(dir.path()), Offset(1));
}
