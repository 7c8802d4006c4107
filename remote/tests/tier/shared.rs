//! Logs that share one store, as the nodes of a cluster do.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::{Arc, Mutex};

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, maybe_done};
use thalweg::{LeaderEpoch, Offset, Record, Retention};
use thalweg_remote::internal::tier::edit::{Edit, TieredRun};
use thalweg_remote::internal::tier::{Ownership, Roles, TierExt, open_tier, read_catalog, verify};
use thalweg_remote::store::{Memory, ObjectStore};
use thalweg_remote::tier::TierConfig;

use crate::tier::format_1;
use crate::tier::truth::names;
use crate::tier::world::{World, asked, block_on, new_folder, wait};

#[derive(Default)]
struct Chosen {
    leads: Mutex<BTreeSet<&'static str>>,
    deleted: Mutex<Vec<String>>,
    retention: Mutex<Retention>,
    /// Runs once when the node plans an upload, which is after it has read the manifest.
    while_planning: Mutex<Option<Box<dyn FnOnce() + Send>>>,
    /// Runs once after the retention has been read.
    after_retention: Mutex<Option<Box<dyn FnOnce() + Send>>>,
}

impl Roles for Chosen {
    fn leads(&self, partition: &str) -> bool {
        let leads = self.leads.lock().unwrap().contains(partition);
        let step = self.while_planning.lock().unwrap().take();
        step.into_iter().for_each(|step| std::thread::spawn(step).join().unwrap());
        leads
    }

    fn maintains(&self) -> bool {
        true
    }

    fn retentions(&self, partitions: Vec<String>) -> BoxFuture<'_, BTreeMap<String, Retention>> {
        let retentions = partitions.into_iter().map(|it| (it, *self.retention.lock().unwrap())).collect();
        let step = self.after_retention.lock().unwrap().take();
        step.into_iter().for_each(|step| std::thread::spawn(step).join().unwrap());
        Box::pin(async { retentions })
    }

    fn deleted(&self, _: Vec<String>) -> BoxFuture<'_, Vec<String>> {
        Box::pin(async { self.deleted.lock().unwrap().clone() })
    }
}

struct Node {
    world: World,
    roles: Arc<Chosen>,
    _dir: tempfile::TempDir,
}

/// A node with these partitions, whose ids follow from their order.
fn node(store: &Arc<dyn ObjectStore>, config: TierConfig, names: &[&str], leads: &[&'static str]) -> Node {
    adjusted_node(store, config, names, leads, |_| {})
}

fn adjusted_node(
    store: &Arc<dyn ObjectStore>,
    config: TierConfig,
    names: &[&str],
    leads: &[&'static str],
    adjust: fn(&mut thalweg::Config),
) -> Node {
    let (dir, roles) = (new_folder(), Arc::new(Chosen::default()));
    roles.leads.lock().unwrap().extend(leads);
    let mut world = World::closed(dir.path(), store.clone());
    world.adjust = adjust;
    world.open_log();
    let (copy, ownership) = (Some(world.copy()), Ownership::Shared(7, roles.clone()));
    world.tier =
        Some(block_on(open_tier(world.log(), store.clone(), copy, config, ownership, None)).unwrap());
    for name in names {
        let partition = world.create(name, 1);
        wait(async { Ok(world.tier().attach(&partition).await) }).unwrap();
    }
    Node { world, roles, _dir: dir }
}

/// Gives both nodes the same batches, as replicas have. The engine joins appends that are in flight together.
fn fill_alike(nodes: [&Node; 2], offsets: std::ops::Range<u64>) {
    for base in offsets.step_by(10) {
        nodes.iter().for_each(|it| it.world.fill("a", base, base + 10));
    }
}

fn stored_ends(store: &Arc<dyn ObjectStore>) -> Vec<(String, u64)> {
    let catalog = wait(read_catalog(&**store)).unwrap();
    assert_eq!(wait(verify(store, &catalog, drop)).unwrap(), []);
    let mut ends: Vec<_> = catalog.partitions.values().map(|it| (it.meta.name.clone(), it.end().0)).collect();
    ends.sort();
    ends
}

#[test]
fn a_new_leader_continues_the_uploads_and_a_new_node_reads_them() {
    let store: Arc<dyn ObjectStore> = Arc::new(Memory::default());
    let (old, new) = (node(&store, asked(), &["a", "b"], &["a"]), node(&store, asked(), &["b", "a"], &[]));
    [&old, &new].iter().for_each(|it| it.world.fill("a", 0, 500));
    new.world.flush();
    assert_eq!(stored_ends(&store), [], "a follower uploads nothing");
    old.world.flush();
    // The deposed leader still takes itself for one.
    new.roles.leads.lock().unwrap().insert("a");
    fill_alike([&old, &new], 500..700);
    new.world.fill("a", 700, 1000);
    std::thread::scope(|scope| _ = [&old, &new].map(|it| scope.spawn(|| it.world.flush())));
    assert_eq!(stored_ends(&store), [("a".into(), 1000)]);

    let third = node(&store, asked(), &["c", "d", "a"], &["a"]);
    third.world.partition("a").begin_at(Offset(1000)).wait().unwrap();
    third.world.flush();
    third.world.check("a", 0, 1000);
}

#[test]
fn a_delayed_attach_does_not_hide_records_that_were_uploaded_meanwhile() {
    let store: Arc<dyn ObjectStore> = Arc::new(Memory::default());
    let leader = node(&store, asked(), &["a"], &["a"]);
    let (world, partition) = (&leader.world, leader.world.partition("a"));
    // Several rounds, because the shard may respond before the first poll returns.
    for end in (10..=200).step_by(10) {
        let mut attaching = pin!(maybe_done(world.tier().attach(&partition)));
        attaching.as_mut().now_or_never();
        world.fill("a", end - 10, end);
        world.flush();
        partition.trim_local(Offset(end)).wait().unwrap();
        wait(attaching.map(Ok)).unwrap();
        world.check("a", 0, end);
    }
}

#[test]
fn nodes_that_all_upload_merge_and_collect_garbage_at_once_lose_nothing() {
    let store: Arc<dyn ObjectStore> = Arc::new(Memory::default());
    let config = TierConfig { upload_age_max_ms: 20, check_interval_ms: 150, ..asked() };
    let nodes = ["a", "b", "c"].map(|name| (name, node(&store, config.clone(), &[name], &[name])));
    for from in (0..1000).step_by(20) {
        nodes.iter().for_each(|(name, it)| it.world.fill(name, from, from + 20));
        std::thread::sleep(std::time::Duration::from_millis(20));
    }
    for (name, it) in &nodes {
        it.world.until("the uploads", |world| {
            world.tier().remote_range(world.partition(name).id()).is_some_and(|it| it.end.0 == 1000)
        });
    }
    drop(nodes);
    assert_eq!(stored_ends(&store), ["a", "b", "c"].map(|name| (name.to_owned(), 1000)));
}

#[test]
fn only_a_confirmed_deletion_drops_a_partition() {
    let store: Arc<dyn ObjectStore> = Arc::new(Memory::default());
    let (leader, other) = (node(&store, asked(), &["a"], &["a"]), node(&store, asked(), &[], &[]));
    leader.world.fill("a", 0, 100);
    leader.world.flush();
    other.world.run_maintenance();
    assert_eq!(stored_ends(&store), [("a".into(), 100)]);
    other.roles.deleted.lock().unwrap().push("a".into());
    other.world.run_maintenance();
    assert_eq!(
        (stored_ends(&store), wait(async { Ok(store.list("segment/", "", 9).await?) }).unwrap()),
        (vec![], vec![])
    );
}

#[test]
fn an_upload_that_another_node_overtakes_leaves_no_hole() {
    let store: Arc<dyn ObjectStore> = Arc::new(Memory::default());
    let [old, new] = [(); 2].map(|()| node(&store, asked(), &["a"], &["a"]));
    for it in [&old, &new] {
        it.world.fill("a", 0, 500);
        it.world.flush();
    }
    fill_alike([&old, &new], 500..700);
    new.world.fill("a", 700, 1500);
    // The store then ends inside the first of the new leader's objects.
    *new.roles.while_planning.lock().unwrap() = Some(Box::new(move || old.world.flush()));
    new.world.until("the old leader's upload", |_| new.roles.while_planning.lock().unwrap().is_none());
    new.world.flush();

    let third = node(&store, asked(), &["a"], &["a"]);
    third.world.partition("a").begin_at(Offset(1500)).wait().unwrap();
    third.world.flush();
    third.world.check("a", 0, 1500);
}

#[test]
fn the_uploads_of_a_new_leader_commit_nothing_on_a_deposed_one() {
    let store: Arc<dyn ObjectStore> = Arc::new(Memory::default());
    let [old, new] = [(); 2].map(|()| node(&store, asked(), &["a"], &["a"]));
    let replica = old.world.partition("a").to_replica().wait().unwrap();
    replica.write(LeaderEpoch(1)).append(Record::new("never committed")).submit().wait().unwrap();
    new.world.fill("a", 0, 100);
    new.world.flush();
    old.world.flush();
    assert_eq!(replica.describe().wait().unwrap().high_watermark, Offset(0));
}

#[test]
fn retention_follows_the_current_setting_and_not_what_a_leader_wrote() {
    let store: Arc<dyn ObjectStore> = Arc::new(Memory::default());
    let (leader, other) = (node(&store, asked(), &["a"], &["a"]), node(&store, asked(), &[], &[]));
    let short = Retention { bytes_max: Some(1), age_max_ms: None };
    leader.world.tier().retain(leader.world.partition("a").id(), short);
    leader.world.fill("a", 0, 1000);
    leader.world.flush();
    let start = || wait(read_catalog(&*store)).unwrap().partitions[&0].meta.start;
    other.world.run_maintenance();
    assert_eq!(start(), Offset(0));
    *other.roles.retention.lock().unwrap() = short;
    other.world.run_maintenance();
    assert!(start() > Offset(0));
}

#[test]
fn a_retention_that_was_raised_meanwhile_drops_no_later_records() {
    let store: Arc<dyn ObjectStore> = Arc::new(Memory::default());
    let (leader, other) = (Arc::new(node(&store, asked(), &["a"], &["a"])), node(&store, asked(), &[], &[]));
    let short = Retention { bytes_max: Some(1), age_max_ms: None };
    leader.world.tier().retain(leader.world.partition("a").id(), short);
    leader.world.fill("a", 0, 1000);
    leader.world.flush();
    *other.roles.retention.lock().unwrap() = short;
    let (writer, roles) = (leader.clone(), other.roles.clone());
    *other.roles.after_retention.lock().unwrap() = Some(Box::new(move || {
        *roles.retention.lock().unwrap() = Retention::default();
        writer.world.fill("a", 1000, 2000);
        writer.world.flush();
    }));
    other.world.run_maintenance();
    let start = wait(read_catalog(&*store)).unwrap().partitions[&0].meta.start.0;
    assert!((1..1000).contains(&start), "{start}");
}

#[test]
fn a_store_that_ends_inside_a_batch_is_reported() {
    let store: Arc<dyn ObjectStore> = Arc::new(Memory::default());
    let (old, new) = (node(&store, asked(), &["a"], &["a"]), node(&store, asked(), &["a"], &["a"]));
    old.world.fill("a", 0, 10);
    old.world.flush();
    new.world.partition("a").append(vec![Record::new("another log"); 15]).wait().unwrap();
    let error = wait(new.world.tier().flush()).unwrap_err().to_string();
    assert!(error.contains("begin at offset 0, but the previous ones end at 10"), "{error}");
}

/// Replaces the manifest of one writer with a snapshot in format 1.
fn restate_in_format_1(store: &dyn ObjectStore) {
    let catalog = wait(read_catalog(store)).unwrap();
    let partitions = Vec::from_iter(catalog.partitions.values().map(|it| it.meta.clone()));
    let mut objects =
        BTreeMap::from_iter(catalog.objects.iter().map(|(file, it)| (*file, (it.meta, vec![]))));
    for (partition, placed) in
        catalog.partitions.iter().flat_map(|(n, it)| it.runs.iter().map(|run| (*n, run)))
    {
        objects.get_mut(&placed.file).unwrap().1.push(TieredRun { partition, run: placed.run });
    }
    let (bytes, _) = format_1::encode((1, 0), 7, &partitions, &Vec::from_iter(objects.into_values()));
    let versions = names(store, "catalog/");
    versions.iter().for_each(|name| wait(async { Ok(store.delete(name).await?) }).unwrap());
    wait(async { Ok(store.create(versions.first().unwrap(), bytes.into()).await?) }).unwrap();
}

#[test]
fn a_manifest_of_format_1_moves_to_pages_without_a_rewrite_and_is_purged_later() {
    let store: Arc<dyn ObjectStore> = Arc::new(Memory::default());
    // The partitions of one shard share each object.
    let (config, all) = (TierConfig { object_bytes_max: 64 << 10, ..asked() }, ["a", "b", "c", "d"]);
    let start = || node(&store, config.clone(), &all, &all);
    let old = adjusted_node(&store, config.clone(), &all, &all, |config| {
        *config = thalweg::internal::with_format_version(config.clone(), 2);
    });
    for base in (0..400).step_by(10) {
        all.iter().for_each(|name| old.world.fill(name, base, base + 10));
        old.world.flush();
    }
    drop(old);
    restate_in_format_1(&*store);
    let is_old = |name: &String| Edit::decode(&wait(async { Ok(store.get(name).await?) }).unwrap()).is_ok();
    assert!(names(&*store, "catalog/").iter().all(is_old));
    let (before, segments) = (stored_ends(&store), names(&*store, "segment/"));
    wait(async { Ok(store.create("segment/0000000000000009.log", "stray".into()).await?) }).unwrap();

    // Each pass is another process's.
    (0..2).for_each(|_| start().world.run_maintenance());
    let new = start();
    let status = new.world.tier().manifest_status();
    assert_eq!((status.format, status.index_pages, status.root_runs), (2, 4, 40));
    assert!(!is_old(names(&*store, "catalog/").last().unwrap()), "an older release refuses it");
    assert_eq!((stored_ends(&store), names(&*store, "segment/")), (before, segments.clone()));

    new.roles.deleted.lock().unwrap().extend(["a".into(), "b".into()]);
    new.world.until("the shared objects have been replaced", |world| {
        world.run_maintenance();
        names(&*store, "segment/").is_disjoint(&segments)
    });
    for name in ["c", "d"] {
        new.world.partition(name).begin_at(Offset(400)).wait().unwrap();
        new.world.flush();
        new.world.check(name, 0, 400);
    }
}

#[test]
fn a_leader_joins_the_runs_of_its_predecessors() {
    let store: Arc<dyn ObjectStore> = Arc::new(Memory::default());
    let nodes = [node(&store, asked(), &["a", "b"], &["a"]), node(&store, asked(), &["b", "a"], &["a"])];
    for round in 0..6 {
        fill_alike([&nodes[0], &nodes[1]], round * 10..round * 10 + 10);
        nodes[round as usize % 2].world.flush();
    }
    nodes[0].world.run_maintenance();
    assert_eq!(wait(read_catalog(&*store)).unwrap().partitions[&0].runs.len(), 1);
    for it in &nodes {
        it.world.flush();
        it.world.partition("a").trim_local(Offset(60)).wait().unwrap();
        it.world.check("a", 0, 60);
    }
}
