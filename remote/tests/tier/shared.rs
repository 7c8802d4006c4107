//! Logs that share one store, as the nodes of a cluster do.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use futures_util::future::BoxFuture;
use thalweg::Offset;
use thalweg_remote::store::{Memory, ObjectStore};
use thalweg_remote::tier::{Roles, Tier, TierConfig, read_catalog, verify};

use crate::world::{World, asked, new_folder, wait};

#[derive(Default)]
struct Chosen {
    leads: Mutex<BTreeSet<&'static str>>,
    deleted: Mutex<Vec<String>>,
}

impl Roles for Chosen {
    fn leads(&self, partition: &str) -> bool {
        self.leads.lock().unwrap().contains(partition)
    }

    fn maintains(&self) -> bool {
        true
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
    let (dir, roles) = (new_folder(), Arc::new(Chosen::default()));
    roles.leads.lock().unwrap().extend(leads);
    let mut world = World::closed(dir.path(), store.clone());
    world.open_log();
    world.tier =
        Some(Tier::start_shared(world.log(), store.clone(), world.copy(), config, 7, roles.clone()).unwrap());
    for name in names {
        let partition = world.create(name, 1);
        wait(async { Ok(world.tier().attach(&partition).await) }).unwrap();
    }
    Node { world, roles, _dir: dir }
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
    old.world.fill("a", 500, 700);
    new.world.fill("a", 500, 1000);
    std::thread::scope(|scope| _ = [&old, &new].map(|it| scope.spawn(|| it.world.flush())));
    assert_eq!(stored_ends(&store), [("a".into(), 1000)]);

    let third = node(&store, asked(), &["c", "d", "a"], &["a"]);
    third.world.partition("a").begin_at(Offset(1000)).wait().unwrap();
    third.world.flush();
    third.world.check("a", 0, 1000);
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
