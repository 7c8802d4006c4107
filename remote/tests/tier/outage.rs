//! The store is away for long, or slower than those who append.

use std::sync::atomic::{AtomicBool, Ordering};

use thalweg::Offset;
use thalweg_remote::internal::tier::TierExt;
use thalweg_remote::store::Operation;
use tokio::time::timeout;

use crate::faulty::{Fate, Faulty};
use crate::tier::away::Away;
use crate::tier::mistakes::obedient;
use crate::tier::truth::rounds;
use crate::tier::world::{PATIENCE, World, wait};

/// Bytes of a record, about.
const RECORD_BYTES: u64 = 1000;
/// Records that are uploaded before.
const FIRST: u64 = 3000;

#[test]
fn a_log_outlives_its_store_and_then_catches_up() {
    let store = Away::at("away:");
    let mut world = World::on(store.clone());
    world.close();
    let records = 8000 * rounds();
    world.config.backlog_bytes_max = records * RECORD_BYTES;
    world.open();
    world.create("a", 300 << 10);
    world.fill("a", 0, FIRST);
    world.flush();
    world.until("the disk forgets", |world| world.info("a").local_start > Offset(0));
    store.go(true);
    let away_from = world.catalog().of_id(world.partition("a").id()).unwrap().end();
    let mut before = 0.0;
    for quarter in 0..4 {
        world.fill("a", FIRST + quarter * records / 4, FIRST + (quarter + 1) * records / 4);
        let least = 0.25 * (quarter + 1) as f64;
        world.until("the pressure grows with the backlog", |world| world.tier().pressure() >= least);
        let pressure = world.tier().pressure();
        assert!(pressure > before && pressure < least + 0.2, "{before} {pressure}");
        before = pressure;
        assert!(world.info("a").local_start <= away_from, "nothing leaves the disk that is nowhere else");
        if quarter == 1 {
            world.reopen(); // and the backlog is still known
        }
    }
    let local = world.info("a").local_start.0;
    world.check("a", local, FIRST + records);
    assert!(!world.tier().status().fenced);

    store.go(false);
    world.until("it drains by itself", |world| {
        world.tier().pressure() < 0.05 && world.info("a").local_start.0 > records / 2
    });
    world.check("a", 0, FIRST + records);
    world.check_store(&*store);
}

#[test]
fn what_waits_is_known_while_an_upload_gets_no_answer() {
    let faulty = Faulty::new(0);
    let world = World::on(faulty.clone());
    faulty.plan(&[(Operation::Create, "segment/", Fate::Hangs)]);
    world.create("a", 1 << 30);
    for records in [1000, 2000, 3000] {
        world.fill("a", records - 1000, records);
        world
            .until("it is measured on", |world| world.tier().status().backlog_bytes > records * RECORD_BYTES);
    }
    let status = world.tier().status();
    assert_eq!((status.uploaded_objects, status.failures), (0, 0), "the first round is still under way");
}

#[test]
fn a_partition_with_much_does_not_keep_the_others_waiting() {
    const NAMES: [&str; 6] = ["a", "b", "c", "much", "e", "f"];
    let faulty = Faulty::new(0);
    let mut world = obedient(&faulty);
    world.close();
    world.config.uploads_max = 1;
    world.open();
    for name in NAMES {
        world.create(name, 1 << 30);
        world.fill(name, 0, if name == "much" { 3000 } else { 10 });
    }
    world.flush();
    let catalog = world.catalog();
    // Objects are numbered as they are made.
    let last = |name| {
        let kept = catalog.of_id(world.partition(name).id()).unwrap();
        kept.runs.iter().map(|placed| placed.file).max().unwrap()
    };
    let order = NAMES.map(|name| last(name).0 as u32);
    let before = order.iter().filter(|file| **file < last("much").0 as u32).count();
    assert_eq!(before, NAMES.len() - 1, "{order:?}");
}

#[test]
fn a_flush_ends_while_others_go_on_appending() {
    let faulty = Faulty::new(0);
    let world = World::on(faulty.clone());
    // There is always more when an upload is done.
    faulty.plan(&vec![(Operation::Create, "", Fate::Slow); 10_000]);
    world.create("a", 1 << 20);
    let ends = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let mut at = 0;
            while !ends.load(Ordering::Relaxed) {
                world.fill("a", at, at + 100);
                at += 100;
            }
        });
        world.until("there is something", |world| world.info("a").log_end > Offset(0));
        let flushed = wait(async { Ok(timeout(PATIENCE, world.tier().flush()).await) });
        ends.store(true, Ordering::Relaxed);
        flushed.unwrap().expect("it waits for what came later").unwrap();
    });
}
