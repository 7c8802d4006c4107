//! Tiered storage on stores that are 50 ms away, and whose listings are unordered or lack start-after.

use bytes::Bytes;
use futures_util::future::try_join_all;
use thalweg::Offset;
use thalweg_remote::internal::tier::{delete_unused, find_unused, read_catalog, verify};
use thalweg_remote::tier::recover;
use tokio::runtime::Runtime;

use crate::store::distant::Distant;
use crate::tier::faults::put_through_everything;
use crate::tier::single;
use crate::tier::world::{World, asked, new_folder};

/// Versions of the manifest: more than lie between two snapshots.
const STEPS: u64 = 300;

/// A closed log with records 300 to 1000 of `a`, and a long catalog in the store.
fn with_a_long_catalog(runtime: &Runtime, store: &Distant) -> World {
    let mut world = World::new();
    world.config = asked();
    world.reopen();
    let id = world.create("a", 1 << 30).id();
    world.fill("a", 0, 1000);
    world.flush();
    for to in 1..=STEPS {
        runtime.block_on(world.tier().trim(id, Offset(to))).unwrap();
    }
    world.close();
    let memory = std::mem::replace(&mut world.store, store.far.clone());
    for some in runtime.block_on(memory.list("", "", usize::MAX)).unwrap().chunks(16) {
        let copies =
            some.iter().map(async |each| store.near.create(&each.name, memory.get(&each.name).await?).await);
        runtime.block_on(try_join_all(copies)).unwrap();
    }
    world
}

/// Restart, upload, status, verify, gc and recover. A listing of the catalog takes `pages` requests at most.
fn every_command_sees_the_whole_catalog(runtime: &Runtime, store: &Distant, pages: u64) {
    let mut world = with_a_long_catalog(runtime, store);
    world.open();
    world.fill("a", 1000, 1100);
    world.flush();
    // The deletions after a snapshot would count as the step's requests.
    world.run_maintenance();
    assert!(world.catalog().number + 1 - world.catalog().snapshot < 16, "the step is no snapshot");
    let before = store.requests();
    runtime.block_on(world.tier().trim(world.partition("a").id(), Offset(STEPS + 1))).unwrap();
    let step = store.requests() - before;
    runtime.block_on(store.far.list("catalog/", "", usize::MAX)).unwrap();
    let listing = store.requests() - before - step;
    assert!(listing <= pages, "{listing} requests for one listing");
    assert_eq!(step, 1 + listing, "a step is one write and one listing");
    world.run_maintenance();
    let catalog = runtime.block_on(read_catalog(&*store.far)).unwrap();
    assert_eq!(catalog, world.catalog());
    assert_eq!(runtime.block_on(verify(&store.far, &catalog, |_| {})).unwrap(), []);

    world.leave();
    for file in 5000..5020 {
        runtime.block_on(store.near.create(&format!("segment/{file:016x}.log"), Bytes::from("x"))).unwrap();
    }
    let unused = runtime.block_on(find_unused(&*store.far, &catalog)).unwrap();
    let deleted = delete_unused(world.log(), store.far.clone(), world.copy(), &unused, |_| {});
    assert_eq!(runtime.block_on(deleted).unwrap(), 20);
    world.close();

    let folder = new_folder();
    let mut found = World::closed(folder.path(), store.far.clone());
    found.open_log();
    runtime.block_on(recover(found.log(), store.far.clone(), found.copy(), |_, _| {})).unwrap();
    found.start(false).unwrap();
    found.check("a", STEPS + 1, 1100);
    found.keeps_working();
}

#[test]
fn a_long_catalog_works_with_unordered_listings() {
    let runtime = Runtime::new().unwrap();
    // Three pages with names, and an empty one.
    every_command_sees_the_whole_catalog(&runtime, &runtime.block_on(Distant::unordered(11)), 4);
}

#[test]
fn a_long_catalog_works_on_azurite_without_start_after() {
    let runtime = Runtime::new().unwrap();
    let Some(store) = runtime.block_on(Distant::azure()) else { return };
    every_command_sees_the_whole_catalog(&runtime, &store, 1);
}

#[test]
fn tiered_data_is_intact_with_unordered_listings() {
    let runtime = Runtime::new().unwrap();
    let store = runtime.block_on(Distant::unordered(4));
    put_through_everything(0, store.far.clone(), &store.near, || {});
}

#[test]
fn tiered_data_on_a_distant_azurite_is_intact() {
    let runtime = Runtime::new().unwrap();
    let Some(store) = runtime.block_on(Distant::azure()) else { return };
    put_through_everything(1, store.far.clone(), &store.near, || {});
}

#[test]
fn single_objects_are_whole_with_unordered_listings() {
    let runtime = Runtime::new().unwrap();
    let store = runtime.block_on(Distant::unordered(20));
    single::by_way_of(store.far.clone(), store.near.clone());
}
