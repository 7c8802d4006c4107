//! A mistake of ours costs no record, and nobody waits in vain or is told that all is well.

use std::sync::Arc;

use thalweg::Offset;
use thalweg_remote::internal::store::Hooked;
use thalweg_remote::store::Operation;
use thalweg_remote::tier::TierError;

use crate::faulty::{Fate, Faulty};
use crate::tier::world::{World, wait};

/// A log that uploads only when it is asked to.
pub(crate) fn obedient(faulty: &Arc<Hooked<Faulty>>) -> World {
    let mut world = World::on(faulty.clone());
    world.close();
    world.config.upload_bytes_min = u64::MAX;
    world.config.upload_age_max_ms = 3_600_000;
    world.open();
    world
}

#[track_caller]
fn is_told(world: &World, done: Result<(), TierError>) {
    let error = done.unwrap_err().to_string();
    assert!(error.contains("a mistake that a test wants"), "{error}");
    let status = world.tier().status();
    assert_eq!(status.last_failure, Some(error), "{status:?}");
}

#[test]
fn a_tier_reports_its_panic_until_the_log_is_reopened() {
    let faulty = Faulty::new(0);
    let mut world = obedient(&faulty);
    let a = world.create("a", 100 << 10);
    world.fill("a", 0, 1000);
    faulty.plan(&[(Operation::Create, "catalog/", Fate::Panics)]);
    is_told(&world, wait(world.tier().flush()));
    is_told(&world, wait(world.tier().trim(a.id(), Offset(1))));
    world.fill("a", 1000, 2000);
    world.until("what waits is measured on", |world| world.tier().status().backlog_bytes > 2_000_000);
    world.check("a", 0, 2000);
    world.reopen();
    world.check_store(&faulty.truth);
    world.check("a", 0, 2000);
}

#[test]
fn an_upload_that_panics_is_tried_again() {
    let faulty = Faulty::new(0);
    let world = obedient(&faulty);
    world.create("a", 100 << 10);
    world.fill("a", 0, 100);
    faulty.plan(&[(Operation::Create, "segment/", Fate::Panics)]);
    is_told(&world, wait(world.tier().flush()));
    world.check_store(&faulty.truth);
    assert_eq!(world.tier().status().last_failure, None);
    world.check("a", 0, 100);
}
