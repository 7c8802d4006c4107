//! One log at a time owns a store.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use thalweg::Offset;
use thalweg_remote::store::{Failure, Memory, ObjectStore, Operation};
use thalweg_remote::tier::{Acceptance, RecoverError, StartError, Tier, TierConfig, TierError, recover};

use crate::faulty::{Fate, Faulty};
use crate::tier::away::Away;
use crate::tier::mistakes::obedient;
use crate::tier::truth::names;
use crate::tier::world::{World, asked, block_on, new_folder, small, wait};

#[test]
fn another_directory_is_refused_and_the_old_owner_stops_once_it_is_taken_over() {
    let first = World::new();
    first.create("a", 1 << 30);
    first.fill("a", 0, 100);
    first.flush();
    let mut second = World::on(Arc::new(Memory::default()));
    second.close();
    second.store = first.store.clone();
    second.open_log();
    let refused = second.start(false).unwrap_err();
    assert!(matches!(refused, StartError::Tier(TierError::Fenced { .. })), "{refused}");
    second.start(true).unwrap();
    second.create("b", 1 << 30);
    second.fill("b", 0, 10);
    second.flush();
    first.fill("a", 100, 200);
    let lost = wait(first.tier().flush()).unwrap_err();
    assert!(matches!(lost, TierError::Fenced { .. }), "{lost}");
    let lost = wait(first.tier().run_maintenance()).unwrap_err();
    assert!(matches!(lost, TierError::Fenced { .. }), "however often it is asked: {lost}");
    first.until("it says so", |world| world.tier().status().fenced);
    first.check("a", 0, 200);
    second.check("b", 0, 10);
    second.keeps_working();
}

#[test]
fn who_finds_his_new_object_cleared_away_by_the_next_owner_is_told_of_that_owner() {
    let faulty = Faulty::new(0);
    let first = obedient(&faulty);
    first.create("a", 1 << 30);
    first.fill("a", 0, 100);
    first.flush();
    let dir = new_folder();
    let mut second = World::closed(dir.path(), Arc::new(faulty.truth.clone()));
    second.open_log();
    second.start(true).unwrap();
    // As if he had slept between sending it and reading it back.
    faulty.plan(&[(Operation::Get, "segment/", Fate::Refused(Failure::NotFound))]);
    first.fill("a", 100, 200);
    let lost = wait(first.tier().flush()).unwrap_err();
    assert!(matches!(lost, TierError::Fenced { .. }), "{lost}");
}

#[test]
fn partitions_of_another_log_are_others_whatever_their_names_are() {
    let first = World::new();
    first.create("a", 1 << 30);
    first.fill("a", 0, 100);
    first.flush();
    let mut second = World::on(Arc::new(Memory::default()));
    let a = second.create("a", 1 << 30).id();
    assert_eq!(a, first.partition("a").id(), "the case that is meant");
    second.fill("a", 0, 10);
    second.close();
    second.store = first.store.clone();
    second.open_log();
    second.start(true).unwrap();
    second.fill("a", 10, 20);
    second.flush();
    assert_eq!(second.catalog().of_id(a).unwrap().end(), Offset(20));
    second.partition("a").trim_local(Offset(20)).wait().unwrap();
    second.check("a", 0, 20);
    second.keeps_working();
}

#[test]
fn an_interrupted_recovery_leaves_the_stored_records_alone() {
    let lost = World::new();
    lost.create("a", 1 << 30);
    lost.create("b", 1 << 30);
    lost.fill("a", 0, 100);
    lost.fill("b", 0, 100);
    lost.flush();
    let dir = new_folder();
    let mut half = World::closed(dir.path(), lost.store.clone());
    half.open_log();
    let ended = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
        let stop = |made, _| assert_eq!(made, 0, "it ends here");
        wait(async { Ok(recover(half.log(), half.store.clone(), half.copy(), stop).await) })
    }));
    assert!(ended.is_err());
    let refused = half.start(false).unwrap_err();
    assert!(matches!(refused, StartError::Tier(TierError::Fenced { .. })), "{refused}");
    let dir = new_folder();
    let mut found = World::closed(dir.path(), lost.store.clone());
    found.open_log();
    wait(async { Ok(recover(found.log(), found.store.clone(), found.copy(), |_, _| {}).await.unwrap()) })
        .unwrap();
    found.start(false).unwrap();
    found.check("a", 0, 100);
    found.check("b", 0, 100);
    found.keeps_working();
}

#[test]
fn a_tier_starts_and_stops_inside_an_async_runtime() {
    let mut world = World::new();
    let other = World::new();
    other.create("a", 1 << 30);
    other.fill("a", 0, 10);
    other.flush();
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    runtime.block_on(async {
        world.leave();
        world.start(false).unwrap();
        world.leave();
        world.store = other.store.clone();
        assert!(matches!(world.start(false), Err(StartError::Tier(TierError::Fenced { .. }))));
    });
}

#[test]
fn a_log_is_recovered_from_its_store_alone() {
    let mut lost = World::new();
    for name in ["a", "b", "c"] {
        lost.create(name, 300 << 10);
    }
    lost.fill("a", 0, 3000);
    lost.fill("c", 0, 500);
    lost.flush();
    wait(lost.tier().trim(lost.partition("a").id(), Offset(100))).unwrap();
    lost.close();
    let mut found = World::on(Arc::new(Memory::default()));
    found.close();
    found.store = lost.store.clone();
    found.open_log();
    found.log().create("other", thalweg::PartitionConfig::default()).unwrap();
    let recovering = |world: &World| {
        wait(async { Ok(recover(world.log(), world.store.clone(), world.copy(), |_, _| {}).await) }).unwrap()
    };
    assert!(matches!(recovering(&found), Err(RecoverError::NotEmpty(1))));
    found.log().delete("other").unwrap();
    let recovered = recovering(&found).unwrap();
    assert_eq!((recovered.partitions, recovered.offsets), (2, 3400), "b had nothing");
    found.start(false).unwrap();
    for _ in 0..2 {
        found.check("a", 100, 3000);
        found.check("c", 0, 500);
        found.reopen();
    }
    found.fill("a", 3000, 5000);
    found.flush();
    found.check("a", 100, 5000);
    found.run_maintenance();
    found.check("a", 100, 5000);
    // The old directory is still there, and is told.
    lost.open_log();
    assert!(lost.start(false).unwrap_err().to_string().contains("another owner"));
    found.keeps_working();
}

#[test]
fn the_log_opens_without_the_store() {
    let store = Away::at("away:");
    let mut world = World::on(store.clone());
    world.create("a", 300 << 10);
    world.fill("a", 0, 3000);
    world.flush();
    world.until("the disk forgets", |world| world.info("a").local_start > Offset(1000));
    world.close();
    store.go(true);
    world.open();
    assert_eq!(world.info("a").log_start, Offset(0), "readers are not told that the stored records are gone");
    world.fill("a", 3000, 3100);
    let local = world.info("a").local_start.0;
    world.check("a", local, 3100);
    store.go(false);
    world.check("a", 0, 3100);
    world.flush();
    world.reopen();
    world.check("a", 0, 3100);
}

#[test]
fn an_older_copy_of_the_directory_is_refused_before_it_appends() {
    let mut world = World::new();
    world.create("a", 1 << 30);
    world.fill("a", 0, 100);
    world.flush();
    world.close();
    let backup = new_folder();
    copy_folder(&world.folder(), &backup.path().join("data"));
    let restored = |world: &World| {
        let root = new_folder();
        copy_folder(&backup.path().join("data"), &root.path().join("data"));
        let mut old = World::closed(root.path(), world.store.clone());
        old.open_log();
        (old.start(false).unwrap_err(), root)
    };
    world.open();
    world.fill("a", 100, 200);
    world.flush();
    let (refused, _root) = restored(&world);
    assert!(matches!(refused, StartError::Tier(TierError::Older { .. })), "{refused}");
}

#[test]
fn a_copy_from_before_an_idle_start_is_refused_until_it_is_accepted() {
    let mut world = World::new();
    world.create("a", 1 << 30);
    world.fill("a", 0, 100);
    world.flush();
    world.close();
    let root = new_folder();
    copy_folder(&world.folder(), &root.path().join("data"));
    world.open();
    let mut old = World::closed(root.path(), world.store.clone());
    old.open_log();
    let refused = old.start(false).unwrap_err();
    assert!(matches!(refused, StartError::Tier(TierError::Superseded { .. })), "{refused}");
    world.fill("a", 100, 200);
    world.flush();
    world.close();

    let plan = block_on(Acceptance::plan(old.log(), old.store.clone(), old.copy())).unwrap();
    assert!(plan.is_directory_older() && !plan.is_store_older() && plan.lost().is_empty());
    block_on(plan.apply()).unwrap();
    old.start(false).unwrap();
    old.fill("a", 200, 300);
    old.check("a", 0, 300);
    world.open_log();
    world.start(false).unwrap_err();
}

#[test]
fn a_batch_that_only_the_store_has_cut_is_no_divergence() {
    let mut world = World::new();
    world.create("a", 1 << 30);
    world.close();
    world.open_log();
    world.fill("a", 0, 10);
    world.close();
    let root = new_folder();
    copy_folder(&world.folder(), &root.path().join("data"));
    world.config = asked();
    world.open();
    world.partition("a").trim(Offset(4)).wait().unwrap();
    world.flush();
    world.close();

    let mut old = World::closed(root.path(), world.store.clone());
    old.open_log();
    let plan = block_on(Acceptance::plan(old.log(), old.store.clone(), old.copy())).unwrap();
    assert_eq!(plan.lost().len(), 0);
}

#[test]
fn an_older_store_is_accepted_without_the_records_that_have_left_the_disk() {
    let mut world = World::new();
    world.create("a", 300 << 10);
    world.fill("a", 0, 100);
    world.flush();
    let older = Arc::new(Memory::default());
    for name in names(&*world.store, "") {
        block_on(older.create(&name, block_on(world.store.get(&name)).unwrap())).unwrap();
    }
    world.fill("a", 100, 3000);
    world.flush();
    world.until("the disk forgets", |world| world.info("a").local_start > Offset(1000));
    world.close();
    world.store = older;
    world.open_log();
    world.start(false).unwrap_err();

    let plan = block_on(Acceptance::plan(world.log(), world.store.clone(), world.copy())).unwrap();
    let start = world.info("a").local_start;
    assert_eq!(Vec::from_iter(plan.lost().iter().map(|it| it.from..it.to)), [Offset(0)..start]);
    block_on(plan.apply()).unwrap();
    world.start(false).unwrap();
    world.flush();
    world.reopen();
    assert_eq!(world.info("a").log_start, start);
    world.check("a", start.0, 3000);
}

#[test]
fn an_unreachable_store_is_not_taken_for_the_previous_store() {
    let store = Away::at("away:");
    let mut world = World::on(store.clone());
    world.create("a", 1 << 30);
    world.fill("a", 0, 100);
    world.flush();
    let other = Away::at("elsewhere:");
    for away in [true, false] {
        world.close();
        other.go(away);
        world.store = other.clone();
        world.open_log();
        let refused = world.start(false).unwrap_err();
        let is_retryable = matches!(&refused, StartError::Tier(error) if error.is_retryable());
        assert_eq!(is_retryable, away, "{refused}");
    }
    // The place is the same, and what it had is gone: found out when it is there again.
    let emptied = Away::at("away:");
    emptied.go(true);
    world.close();
    world.store = emptied.clone();
    world.open();
    emptied.go(false);
    world.fill("a", 100, 200);
    let lost = wait(world.tier().flush()).unwrap_err();
    assert!(matches!(lost, TierError::Behind { found: 0, .. }), "{lost}");
}

#[test]
fn a_failed_start_on_a_new_store_keeps_the_old_store() {
    let mut world = World::new();
    world.create("a", 1 << 30);
    for round in 0..3 {
        world.fill("a", round * 100, round * 100 + 100);
        world.flush();
    }
    let new = Faulty::new(0);
    new.plan(&vec![(Operation::Create, "catalog/", Fate::Refused(Failure::Refused)); 99]);
    world.leave();
    let old = std::mem::replace(&mut world.store, new);
    assert!(world.start(true).is_err());
    world.store = old;
    world.start(false).unwrap();
    world.check("a", 0, 300);
    world.keeps_working();
}

#[test]
fn a_full_disk_gets_room_though_the_copy_of_the_catalog_finds_none() {
    let mut world = World::new();
    world.leave();
    let copy = Away::at("away:");
    // One step takes all of it.
    let config = TierConfig { object_bytes_max: 4 << 20, ..asked() };
    let tier = Tier::start(world.log(), world.store.clone(), copy.clone(), config, false).unwrap();
    world.create("a", 100 << 10);
    world.fill("a", 0, 100);
    wait(tier.flush()).unwrap();
    copy.go(true);
    world.fill("a", 100, 3000);
    let _ = wait(tier.flush()); // it says that the copy fails, and has taken a step
    let before = Instant::now();
    while world.info("a").local_start < Offset(150) {
        assert!(before.elapsed() < Duration::from_secs(60), "nothing leaves the disk");
        std::thread::sleep(Duration::from_millis(5));
    }
    copy.go(false);
    wait(tier.flush()).unwrap();
    world.check("a", 0, 3000);
}

pub(crate) fn copy_folder(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        let to = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy_folder(&entry.path(), &to);
        } else {
            fs::copy(entry.path(), to).unwrap();
        }
    }
}

#[test]
fn a_restored_log_is_refused_even_with_the_originals_copy_of_the_manifest() {
    let (mut original, dir) = (World::new(), new_folder());
    original.create("a", 1 << 30);
    original.fill("a", 0, 100);
    original.flush();
    let mut restored = World::closed(dir.path(), original.store.clone());
    original.log().backup(restored.folder()).wait().unwrap();
    original.close();
    let before = names(&*original.store, "");
    restored.open_log();
    for takes_over in [false, true] {
        let started =
            Tier::start(restored.log(), original.store.clone(), original.copy(), small(), takes_over);
        let error = started.err().expect("it is refused").to_string();
        assert!(error.contains("comes from a backup"), "{error}");
    }
    assert_eq!(names(&*original.store, ""), before);
    original.open();
    original.check("a", 0, 100);
    original.keeps_working();
}
