//! Two logs race for one store. The manifest has one sequence of versions, and the loser is fenced.

use std::io::{BufRead, BufReader};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use rustix::process::{Pid, Signal, kill_process};
use thalweg::Offset;
use thalweg_remote::internal::tier::TierExt;
use thalweg_remote::store::{Folder, Memory, ObjectStore};
use thalweg_remote::tier::{StartError, Tier, TierError};

use crate::tier::kills;
use crate::tier::truth::{check_catalog, check_objects, load, names, rounds};
use crate::tier::world::{World, new_folder, small, wait};

/// Steps that two owners take in the everyday run.
const STEPS: u64 = 2000;

/// Whether it was done. All that may go wrong is that another log owns the store.
#[track_caller]
fn won(done: Result<(), TierError>) -> bool {
    match done {
        Ok(()) => true,
        Err(TierError::Fenced { .. }) => false,
        Err(error) => panic!("{error}"),
    }
}

/// Takes the store over each time that it is lost. Returns how often it was. It goes on until both owners are
/// among the `losers`.
fn insist(store: &Arc<dyn ObjectStore>, steps: &AtomicU64, losers: &AtomicU64) -> u64 {
    let dir = new_folder();
    let mut world = World::closed(dir.path(), store.clone());
    world.open_log();
    let a = world.create("a", 1 << 30);
    let (copy, mut end, mut lost) = (Arc::new(Memory::default()), 0, 0);
    while steps.load(Ordering::Relaxed) < STEPS * rounds() || losers.load(Ordering::Relaxed) < 2 {
        let tier = match Tier::start(world.log(), store.clone(), copy.clone(), small(), true) {
            Ok(tier) => tier,
            Err(StartError::Tier(error)) => {
                assert!(!won(Err(error)));
                lost += 1;
                losers.fetch_add(u64::from(lost == 1), Ordering::Relaxed);
                continue;
            }
            Err(error) => panic!("{error}"),
        };
        // Or each takeover would upload more than the one before.
        a.trim_local(Offset(end)).wait().unwrap();
        world.fill("a", end, end + 100);
        end += 100;
        let mut has_it = won(wait(tier.flush()));
        // Each of these takes a step, up to the end of what is in the store.
        let start = tier.catalog_root().of_id(a.id()).map_or(0, |kept| kept.meta.start.0);
        for at in start + 1..end.min(start + 1 + fastrand::u64(..100)) {
            has_it = has_it && won(wait(tier.trim(a.id(), Offset(at))));
        }
        if has_it && fastrand::bool() {
            has_it = won(wait(tier.run_maintenance()));
        }
        steps.store(tier.catalog_root().number, Ordering::Relaxed);
        if !has_it {
            assert!(!won(wait(tier.flush())), "who has lost stays so");
            lost += 1;
            losers.fetch_add(u64::from(lost == 1), Ordering::Relaxed);
        }
    }
    lost
}

#[test]
fn two_owners_who_insist_make_one_line_of_steps() {
    let store: Arc<dyn ObjectStore> = Arc::new(Memory::default());
    let (steps, losers) = (AtomicU64::new(0), AtomicU64::new(0));
    let lost = std::thread::scope(|scope| {
        let both = [(); 2].map(|()| scope.spawn(|| insist(&store, &steps, &losers)));
        both.map(|owner| owner.join().unwrap())
    });
    let manifest = load(&*store);
    assert!(manifest.version >= STEPS && lost.iter().all(|lost| *lost > 0), "{} {lost:?}", manifest.version);
    check_objects(&*store, &manifest);
}

/// The child process: appends and uploads until a new owner fences it.
fn upload_until_fenced(folder: &std::path::Path) {
    let store = Arc::new(Folder::open(&folder.join("store")).unwrap());
    let mut world = World::closed(&folder.join("first"), store);
    world.config.check_interval_ms = 1;
    world.open();
    world.create("a", 100 << 10);
    for round in 0.. {
        world.fill("a", round * 10, round * 10 + 10);
        if !won(wait(world.tier().flush())) {
            world.check("a", world.info("a").local_start.0, round * 10 + 10);
            println!("\nfenced");
            return;
        }
        println!("\nuploaded");
    }
}

#[test]
fn an_owner_who_slept_through_a_takeover_stops_and_deletes_nothing() {
    if let Some(folder) = kills::folder() {
        return upload_until_fenced(&folder);
    }
    let this_test = "tier::races::an_owner_who_slept_through_a_takeover_stops_and_deletes_nothing";
    // With so many steps the one that the sleeper wants to take is cleared away: free, and yet not his.
    let many = if rounds() > 1 { 600 } else { 9 };
    for (sleep, steps) in [(3, 5), (10, many), (20, 7)] {
        let dir = new_folder();
        let mut owner = kills::start(this_test, dir.path(), 0);
        let mut said = BufReader::new(owner.stdout.take().unwrap()).lines().map(Result::unwrap);
        assert_eq!(said.by_ref().filter(|line| line == "uploaded").take(sleep).count(), sleep);
        let pid = Pid::from_child(&owner);
        kill_process(pid, Signal::STOP).unwrap();

        let store = Arc::new(Folder::open(&dir.path().join("store")).unwrap());
        let mut world = World::closed(&dir.path().join("second"), store.clone());
        world.open_log();
        world.start(true).unwrap();
        let b = world.create("b", 1 << 30);
        world.fill("b", 0, 1000);
        world.flush();
        for step in 1..=steps {
            wait(world.tier().trim(b.id(), Offset(step))).unwrap();
        }
        world.check_store(&*store);
        let (there, catalog) = (names(&*store, "segment/"), world.catalog());

        kill_process(pid, Signal::CONT).unwrap();
        assert!(said.any(|line| line == "fenced"), "it is told");
        assert!(owner.wait().unwrap().success());
        assert!(names(&*store, "segment/").is_superset(&there), "it deleted something");
        check_catalog(&catalog, &load(&*store));
        world.fill("b", 1000, 1100);
        world.flush();
        world.check("b", steps, 1100);
    }
}
