//! One object for each partition, uploaded in parts.

use std::any::Any;
use std::sync::Arc;

use thalweg::{Offset, ReadFrom};
use thalweg_remote::internal::store::{Hook, Hooked, Request};
use thalweg_remote::internal::tier::{delete_unused, find_unused, verify};
use thalweg_remote::store::{Failure, ObjectStore, Operation, StoreError, StoreFuture};
use thalweg_remote::tier::TierConfig;
use tokio::sync::SetOnce;

use crate::faulty::{Fate, Faulty};
use crate::tier::keeping::damage;
use crate::tier::truth::names;
use crate::tier::world::{World, asked, wait};

/// Partitions and their records: one of three parts, and two that go in a request.
const PARTITIONS: [(&str, u64); 3] = [("a", 21_000), ("b", 300), ("c", 30)];

/// Opens the log, and leaves its records in the store alone, in several objects.
pub(crate) fn filled(mut world: World) -> World {
    world.config = TierConfig { object_bytes_max: 4 << 20, check_interval_ms: u64::MAX, ..asked() };
    world.reopen();
    for third in 0..3 {
        for (name, records) in PARTITIONS {
            if third == 0 {
                world.create(name, 1 << 20);
            }
            world.fill(name, third * records / 3, (third + 1) * records / 3);
        }
        world.flush();
    }
    for (name, records) in PARTITIONS {
        world.partition(name).trim_local(Offset(records)).wait().unwrap();
    }
    world
}

/// Each partition is in one object, and the store has nothing else.
pub(crate) fn check(world: &World, truth: &dyn ObjectStore) {
    let catalog = world.catalog();
    assert!(catalog.objects.len() == 3 && catalog.partitions.values().all(|kept| kept.runs.len() == 1));
    assert_eq!(names(truth, "upload/").first(), None);
    assert_eq!(wait(verify(&world.store, &catalog, |_| {})).unwrap(), []);
    world.check_store(truth);
    for (name, _) in PARTITIONS {
        world.check(name, 0, world.info(name).log_end.0);
    }
    let by_time = world.partition("a").read(ReadFrom::Timestamp(13_345)).to_end().records().next();
    assert_eq!(by_time.unwrap().unwrap().0, Offset(12_345));
}

/// Makes single objects in the store `truth`, which is reached by `way` for that.
pub(crate) fn by_way_of(way: Arc<dyn ObjectStore>, truth: Arc<dyn ObjectStore>) {
    let mut world = filled(World::on(truth.clone()));
    world.store = way;
    world.reopen();
    wait(world.tier().make_single_objects()).unwrap();
    world.store = truth.clone();
    world.reopen();
    check(&world, &*truth);
}

/// A log that has sent the three parts of "a", and was opened again; the name of that object.
fn cut_off() -> (World, Arc<Hooked<Faulty>>, String) {
    let store = Faulty::new(0);
    let mut world = filled(World::on(store.clone()));
    store.plan(&[(Operation::Multipart, "", Fate::Well); 4]);
    store.plan(&[(Operation::Multipart, "", Fate::Refused(Failure::Unreachable))]);
    wait(world.tier().make_single_objects()).unwrap_err();
    world.reopen();
    let note = names(&*store, "upload/").pop_first().unwrap();
    let object = note.strip_prefix("upload/").unwrap().strip_suffix("/id").unwrap();
    (world, store, object.to_owned())
}

#[test]
fn each_partition_gets_one_object() {
    let store = Faulty::new(0);
    by_way_of(store.clone(), store);
}

#[test]
fn an_upload_goes_on_with_the_parts_that_were_sent() {
    let (world, store, object) = cut_off();
    world.fill("a", 21_000, 21_100);
    world.flush();
    // The last part, which is longer now; to complete it; to close it. And no more.
    store.plan(&[(Operation::Multipart, "", Fate::Well); 3]);
    store.plan(&[(Operation::Multipart, "", Fate::Refused(Failure::Refused))]);
    wait(world.tier().make_single_objects()).unwrap();
    check(&world, &*store);
    assert!(names(&*store, "segment/").contains(&object));
}

#[test]
fn an_upload_whose_parts_are_gone_or_damaged_becomes_another_object() {
    for is_gone in [true, false] {
        let (world, store, object) = cut_off();
        let part = names(&*store, &format!("upload/{object}/part/")).pop_first().unwrap();
        let spoil = async {
            let mut bytes = store.get(&part).await?.to_vec();
            bytes[5000] ^= 1;
            store.delete(&part).await?;
            if !is_gone {
                store.create(&part, bytes.into()).await?;
            }
            Ok(())
        };
        wait(spoil).unwrap();
        wait(world.tier().make_single_objects()).unwrap();
        check(&world, &*store);
        assert!(!names(&*store, "segment/").contains(&object));
    }
}

#[test]
fn an_upload_that_nobody_goes_on_with_is_cleared_up() {
    let (world, store, _) = cut_off();
    // A right that is missing keeps nothing else from being done.
    store.plan(&[(Operation::Multipart, "", Fate::Refused(Failure::Refused))]);
    world.run_maintenance();
    assert_eq!(names(&*store, "upload/").len(), 1, "its id");
    world.check_store(&*store);

    let (mut world, store, _) = cut_off();
    let unused = wait(find_unused(&*store, &world.catalog())).unwrap();
    assert!(unused.iter().any(|each| each.bytes == 0), "{unused:?}");
    world.leave();
    wait(delete_unused(world.log(), store.clone(), world.copy(), &unused, |_| {})).unwrap();
    assert_eq!(names(&*store, "upload/").first(), None);
}

#[test]
fn an_upload_is_cleared_up_before_the_next_partition_has_its_turn() {
    let store = Faulty::new(0);
    let world = filled(World::on(store.clone()));
    store.plan(&[(Operation::Create, "segment/", Fate::Panics)]);
    wait(world.tier().make_single_objects()).unwrap_err();
    assert_eq!(world.catalog().of_id(world.partition("a").id()).unwrap().runs.len(), 1);
    assert_eq!(names(&*store, "upload/").first(), None);
}

#[test]
fn damage_to_one_partition_keeps_no_other_from_its_object() {
    let world = filled(World::new());
    let runs = || world.catalog().partitions.into_values().filter(|kept| kept.runs.len() == 1).count();
    damage(&world, 0);
    wait(world.tier().make_single_objects()).unwrap_err();
    assert_eq!((runs(), names(&*world.store, "upload/").len()), (2, 0));
}

/// Holds the upload of large objects until it is opened.
#[derive(Default)]
struct Gate {
    reached: SetOnce<()>,
    opened: SetOnce<()>,
}

impl Hook for Gate {
    async fn handle<T: Any + Send>(
        &self,
        request: Request<'_>,
        send: StoreFuture<'_, T>,
    ) -> Result<T, StoreError> {
        if request.body.is_some_and(|body| body.len() > 1 << 20) {
            _ = self.reached.set(());
            self.opened.wait().await;
        }
        send.await
    }
}

#[test]
fn a_damaged_object_that_is_larger_than_a_request_is_made_anew_from_the_disk() {
    let mut world = World::new();
    world.config = TierConfig { object_bytes_max: 16 << 20, check_interval_ms: u64::MAX, ..asked() };
    world.reopen();
    let a = world.create("a", 1 << 30);
    world.fill("a", 0, 70_000);
    world.flush();
    wait(world.tier().make_single_objects()).unwrap();
    world.check_store(&*world.store);
    damage(&world, 0);
    world.config.upload_bytes_min = 1;
    let gate = Hooked::new(world.store.clone(), Gate::default());
    world.store = gate.clone();
    world.reopen();
    let b = world.create("b", 1 << 30);
    std::thread::scope(|scope| {
        scope.spawn(|| (0..2).for_each(|_| world.run_maintenance()));
        let writer = scope.spawn(|| {
            world.until("the repair has begun", |_| gate.reached.initialized());
            world.fill("b", 0, 10);
            world.until("new records are uploaded during the repair", |world| {
                world.tier().remote_range(b.id()) == Some(Offset(0)..Offset(10))
            });
        });
        let written = writer.join();
        gate.opened.set(()).unwrap();
        written.unwrap();
    });
    let (status, catalog) = (world.tier().status(), world.catalog());
    assert_eq!((status.damaged_objects, status.objects), (1, 2 + 1), "{status:?}");
    let last_object = |id| catalog.of_id(id).unwrap().runs.last().unwrap().file;
    assert!(last_object(b.id()) < last_object(a.id()), "new records have waited for all of it");
    world.partition("a").trim_local(Offset(70_000)).wait().unwrap();
    world.check("a", 0, 70_000);
}
