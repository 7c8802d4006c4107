//! Logs whose old runs are in index pages.

use std::sync::Arc;

use thalweg::{Offset, PartitionConfig, ReadFrom, Record, Retention};
use thalweg_remote::internal::tier::TierExt;
use thalweg_remote::internal::tier::{
    delete_unused, find_unused, read_catalog_root, verify, verify_partition,
};
use thalweg_remote::store::{Failure, Memory, ObjectStore, Operation};
use thalweg_remote::tier::{KeyCompaction, TierConfig, recover};

use crate::faulty::{Fate, Faulty};
use crate::tier::truth::names;
use crate::tier::world::{World, asked, value, wait};
use crate::unpacked::unpacked;

/// Records of each partition: 50 objects.
pub(crate) const END: u64 = 3000;

fn tiny() -> TierConfig {
    TierConfig { object_bytes_max: 64 << 10, ..asked() }
}

/// These partitions have their records only in the store, and most of their runs in a page.
pub(crate) fn paged(store: Arc<dyn ObjectStore>, partitions: &[&str]) -> World {
    let mut world = World::on(store);
    world.config = tiny();
    world.reopen();
    for name in partitions {
        world.create(name, 1 << 30);
        world.fill(name, 0, END);
    }
    world.flush();
    world.run_maintenance();
    let status = world.tier().manifest_status();
    assert!(
        status.index_pages == partitions.len() as u64 && status.root_runs <= 12 * status.index_pages,
        "{status:?}"
    );
    partitions.iter().for_each(|name| _ = world.partition(name).trim_local(Offset(END)).wait().unwrap());
    world
}

fn holds(world: &World, text: &str) -> bool {
    let bytes = |name: &String| unpacked(&wait(async { Ok(world.store.get(name).await?) }).unwrap());
    names(&*world.store, "segment/")
        .iter()
        .any(|name| bytes(name).windows(text.len()).any(|it| it == text.as_bytes()))
}

fn replace(store: &dyn ObjectStore, name: &str, change: impl FnOnce(&mut Vec<u8>)) {
    wait(async {
        let mut bytes = store.get(name).await?.to_vec();
        change(&mut bytes);
        store.delete(name).await?;
        Ok(store.create(name, bytes.into()).await?)
    })
    .unwrap();
}

#[test]
fn a_cold_read_of_any_offset_or_time_takes_three_requests() {
    let faulty = Faulty::new(0);
    let mut world = paged(faulty.clone(), &["a"]);
    for offset in (500..END).step_by(490) {
        for from in [ReadFrom::Offset(Offset(offset)), ReadFrom::Timestamp(1000 + offset as i64)] {
            world.reopen();
            faulty.clear_plan();
            // The reader goes on to read ahead, which may fail.
            for (operation, prefix, count) in
                [(Operation::Get, "index/", 1), (Operation::GetRange, "segment/", 2)]
            {
                faulty.plan(&[(operation, prefix, Fate::Well)].repeat(count));
                faulty.plan(&[(operation, prefix, Fate::Refused(Failure::Refused)); 9]);
            }
            let batch = world.partition("a").read(from).next().unwrap().unwrap();
            assert!((batch.base_offset().0..batch.end_offset().0).contains(&offset), "{from:?}");
        }
    }
    faulty.clear_plan();
    world.reopen();
    world.check("a", 0, END);
    world.check_store(&faulty.truth);
}

#[test]
fn retention_and_trims_reach_into_pages_and_their_records_leave_the_store() {
    let mut world = paged(Arc::new(Memory::default()), &["sized", "trimmed", "deleted"]);
    let retention = Retention { bytes_max: Some(1 << 20), age_max_ms: None };
    world.tier().retain(world.partition("sized").id(), retention);
    wait(world.tier().trim(world.partition("trimmed").id(), Offset(1510))).unwrap();
    world.log().delete("deleted").unwrap();
    world.run_maintenance();
    let start = world.info("sized").log_start.0;
    // A record takes about 840 bytes.
    assert!((1650..1770).contains(&start), "{start}");
    world.reopen();
    world.until("the records have left", |world| {
        world.run_maintenance();
        !["deleted@".into(), value("trimmed", 1400), value("sized", start - 1)]
            .iter()
            .any(|it| holds(world, it))
    });
    world.check("sized", start, END);
    world.check("trimmed", 1510, END);
    world.check_store(&*world.store);
}

#[test]
fn the_status_counts_cached_blocks_up_to_the_size_of_the_cache() {
    let mut world = paged(Arc::new(Memory::default()), &["a"]);
    world.config.cache_bytes = 1 << 20;
    world.reopen();
    let before = world.tier().manifest_status().cached_bytes;
    world.check("a", 0, END);
    let after = world.tier().manifest_status().cached_bytes;
    assert!(before < 100_000 && (500_000..=3 << 19).contains(&after), "{before} B, and then {after} B");
}

#[test]
fn pages_grow_and_are_recovered() {
    let mut world = paged(Arc::new(Memory::default()), &["a"]);
    world.fill("a", END, 2 * END);
    world.flush();
    world.check_store(&*world.store);
    assert_eq!(world.tier().manifest_status().index_pages, 1);
    world.close();
    let mut again = World::new();
    again.close();
    again.store = world.store.clone();
    again.open_log();
    let recovered =
        wait(async { Ok(recover(again.log(), again.store.clone(), again.copy(), |_, _| {}).await) });
    assert_eq!(recovered.unwrap().unwrap().offsets, 2 * END);
    again.start(false).unwrap();
    again.check("a", 0, 2 * END);
}

#[test]
fn garbage_is_found_by_listing_only_its_gap_and_is_deleted_after_a_restart() {
    let faulty = Faulty::new(0);
    let mut world = paged(faulty.clone(), &["a"]);
    let last = names(&faulty.truth, "segment/").pop_last().unwrap();
    let stray = format!("{}00ff0000.log", &last[..16]);
    wait(async { Ok(faulty.truth.create(&stray, "never committed".into()).await?) }).unwrap();
    world.config.gc_grace_ms = 1 << 40;
    world.reopen();
    wait(world.tier().trim(world.partition("a").id(), Offset(2000))).unwrap();
    (0..2).for_each(|_| world.run_maintenance());
    assert!(world.tier().manifest_status().garbage_bytes > 1_600_000 && holds(&world, &value("a", 0)));
    world.config.gc_grace_ms = 0;
    world.reopen();
    // Any longer prefix meets the first of these.
    faulty.plan(&[(Operation::List, "segment/0", Fate::Well); 99]);
    faulty.plan(&[(Operation::List, "segment/", Fate::Panics)]);
    world.check_store(&faulty.truth);
    world.check("a", 2000, END);
}

#[test]
fn the_offline_commands_see_through_pages() {
    let mut world = paged(Arc::new(Memory::default()), &["a", "b"]);
    let (store, whole) = (world.store.clone(), world.catalog());
    world.leave();
    let root = wait(read_catalog_root(&*store)).unwrap();
    assert_eq!(
        (root.object_count(), root.object_bytes()),
        (whole.objects.len() as u64, whole.object_bytes())
    );
    wait(async { Ok(store.create("index/00000001000000ff", "stray".into()).await?) }).unwrap();
    for catalog in [&whole, &root] {
        assert_eq!(wait(find_unused(&*store, catalog)).unwrap().len(), 1);
    }
    // Not even a wrong list deletes what is in use.
    let mut unused = wait(find_unused(&*store, &root)).unwrap();
    unused.extend(
        whole.objects.keys().map(|&file| thalweg_remote::internal::tier::UnusedObject { file, bytes: 1 }),
    );
    assert_eq!(wait(delete_unused(world.log(), store.clone(), world.copy(), &unused, drop)).unwrap(), 1);
    assert_eq!(wait(verify(&store, &root, drop)).unwrap(), []);

    let old = whole.partitions[&0].runs[20];
    let (object, page) =
        (format!("segment/{:016x}.log", old.file.0), names(&*store, "index/").pop_last().unwrap());
    [&object, &page].into_iter().for_each(|name| replace(&*store, name, |bytes| bytes[100] ^= 1));
    let found = wait(verify(&store, &root, drop)).unwrap();
    assert_eq!(Vec::from_iter(found.iter().map(|it| &it.object)), [&page, &object]);
    assert_eq!(found[1].holds[0].from, old.run.base_offset);
    for corrupt in found {
        assert_eq!(
            wait(verify_partition(&*store, &corrupt.holds[0].partition)).unwrap().unwrap().object,
            corrupt.object
        );
    }
    world.start(false).unwrap();
    let name = &whole.partitions[&1].meta.name;
    let error = world.partition(name).read(ReadFrom::Offset(Offset(1500))).next().unwrap().unwrap_err();
    assert!(error.to_string().contains(&page), "{error}");
}

#[test]
fn the_scrub_repairs_a_paged_object_from_the_disk_and_continues_after_a_restart() {
    let mut world = World::new();
    world.config = tiny();
    world.reopen();
    world.create("a", 1 << 30);
    world.fill("a", 0, 2 * END);
    world.flush();
    (0..70).for_each(|_| world.run_maintenance());
    let runs = world.catalog().partitions[&0].runs.clone();
    replace(&*world.store, &format!("segment/{:016x}.log", runs[85].file.0), |bytes| bytes[100] ^= 1);
    world.reopen();
    (0..20).for_each(|_| world.run_maintenance());
    assert_eq!(world.tier().status().damaged_objects, 1);
    world.partition("a").trim_local(Offset(2 * END)).wait().unwrap();
    world.check("a", 0, 2 * END);
    world.check_store(&*world.store);
}

#[test]
fn the_scrub_keeps_its_place_in_a_page_that_grows() {
    let world = paged(Arc::new(Memory::default()), &["a"]);
    (0..20).for_each(|_| world.run_maintenance());
    world.fill("a", END, 2 * END);
    world.flush();
    let ahead = world.catalog().partitions[&0].runs[35].file;
    replace(&*world.store, &format!("segment/{:016x}.log", ahead.0), |bytes| bytes[100] ^= 1);
    (0..12).for_each(|_| world.run_maintenance());
    assert_eq!(world.tier().status().damaged_objects, 1);
}

#[test]
fn the_scrub_goes_on_past_an_object_that_it_may_not_read() {
    let faulty = Faulty::new(0);
    let world = paged(faulty.clone(), &["a"]);
    let runs = world.catalog().partitions[&0].runs.clone();
    // One in the root, and one in the page.
    for at in [3, 12] {
        let name = format!("segment/{:016x}.log", runs[at].file.0).leak();
        faulty.plan(&[(Operation::Get, &*name, Fate::Refused(Failure::Refused)); 9]);
    }
    let failures = (0..8).filter(|_| wait(world.tier().run_maintenance()).is_err()).count();
    assert!(failures > 0 && faulty.still_planned() == 2 * 8, "{failures} passes have failed");
}

#[test]
fn a_compaction_reaches_the_keys_in_pages() {
    let mut world = World::new();
    world.config = tiny();
    world.reopen();
    let keys = world.log().create("keys", PartitionConfig::default().with_tiered(true)).unwrap();
    let settings = KeyCompaction::default();
    world.tier().set_compaction(keys.id(), Some(settings));
    for name in ["old", "new"] {
        for base in (0..END).step_by(10) {
            let records =
                (base..base + 10).map(|key| Record::new(value(name, key)).with_key(key.to_string()));
            keys.append(Vec::from_iter(records)).wait().unwrap();
        }
        world.flush();
        world.until("it is compacted and paged", |world| {
            let _ = wait(world.tier().run_maintenance());
            world.tier().manifest_status().index_pages > 0 && holds(world, "old@") == (name == "old")
        });
    }
    let values = keys.read(ReadFrom::Earliest).to_end().records().map(|it| it.unwrap().1.value.unwrap());
    assert_eq!(values.filter(|it| it.starts_with(b"new@")).count() as u64, END);
}

#[test]
fn a_job_that_fails_skips_no_other() {
    let mut world = paged(Arc::new(Memory::default()), &["a", "b"]);
    world.reopen();
    // Retention needs this page, which is not cached.
    replace(&*world.store, &names(&*world.store, "index/").pop_first().unwrap(), Vec::clear);
    for name in ["a", "b"] {
        world
            .tier()
            .retain(world.partition(name).id(), Retention { bytes_max: Some(1 << 20), age_max_ms: None });
    }
    let error = wait(world.tier().run_maintenance()).unwrap_err();
    assert!(error.to_string().contains("index/"), "{error}");
    assert!(!holds(&world, &value("a", 0)) && !holds(&world, &value("b", 0)));
    assert!(["a", "b"].iter().any(|name| world.info(name).log_start > Offset(1650)));
}
