//! A faulty store returns bytes from another place, with valid checksums.

use std::any::Any;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use thalweg::internal::segment::{ENTRY_BYTES, TRAILER_BYTES, Trailer};
use thalweg::{Offset, ReadFrom, Record};
use thalweg_remote::internal::store::{Hook, Hooked, Request};
use thalweg_remote::internal::tier::read_catalog_root;
use thalweg_remote::store::{ObjectStore, StoreError, StoreFuture};
use thalweg_remote::tier::TierConfig;

use crate::tier::world::{World, asked, noise, wait};

/// Replaces the next response that has the length of these bytes.
#[derive(Default)]
struct Misplacing {
    wrong: Mutex<Option<Bytes>>,
}

impl Misplacing {
    fn during(&self, wrong: Bytes, work: impl FnOnce()) {
        *self.wrong.lock().unwrap() = Some(wrong);
        work();
        assert!(self.wrong.lock().unwrap().is_none(), "no response was replaced");
    }
}

impl Hook for Misplacing {
    async fn handle<T: Any + Send>(&self, _: Request<'_>, send: StoreFuture<'_, T>) -> Result<T, StoreError> {
        let mut response = send.await?;
        if let Some(bytes) = (&mut response as &mut dyn Any).downcast_mut::<Bytes>()
            && let Some(wrong) = self.wrong.lock().unwrap().take_if(|wrong| wrong.len() == bytes.len())
        {
            *bytes = wrong;
        }
        Ok(response)
    }
}

fn open() -> (World, Arc<Hooked<Misplacing>>) {
    let store = Arc::new(Hooked::<Misplacing>::default());
    let mut world = World::on(store.clone());
    world.config = TierConfig {
        object_bytes_max: 16 << 20,
        cache_bytes: 1 << 20,
        check_interval_ms: u64::MAX,
        ..asked()
    };
    world.reopen();
    world.create("a", 1 << 30);
    (world, store)
}

/// The index entries of the largest object.
fn stored_index(store: &dyn ObjectStore) -> Bytes {
    let object = wait(async {
        let objects = store.list("segment/", "", 1000).await?;
        Ok(store.get(&objects.iter().max_by_key(|it| it.bytes).unwrap().name).await?)
    });
    let object = object.unwrap();
    let trailer = Trailer::read(&object[object.len() - TRAILER_BYTES..]).unwrap();
    object.slice(trailer.footer_position as usize..).slice(..trailer.entry_count as usize * ENTRY_BYTES)
}

fn upload(world: &World, from: u64, to: u64) {
    world.fill("a", from, to);
    world.flush();
    world.partition("a").trim_local(Offset(to)).wait().unwrap();
}

#[test]
fn a_reader_skips_nothing_after_the_index_of_an_earlier_object() {
    let (world, store) = open();
    upload(&world, 0, 10);
    let earlier = stored_index(&*store);
    upload(&world, 10, 20);
    store.during(earlier, || world.check("a", 10, 20));
}

#[test]
fn a_rewrite_loses_nothing_after_an_index_that_covers_only_the_start_of_a_run() {
    for is_single in [false, true] {
        let (mut world, store) = open();
        upload(&world, 0, 10);
        let start = stored_index(&*store);
        upload(&world, 10, 20);
        wait(world.tier().compact_objects()).unwrap();
        // This one has a longer index, which the store does not replace.
        upload(&world, 20, 120);
        store.during(start, || match is_single {
            true => wait(world.tier().make_single_objects()).unwrap(),
            false => wait(world.tier().compact_objects()).unwrap(),
        });
        world.reopen();
        world.check("a", 0, 120);
    }
}

#[test]
fn a_search_in_a_long_index_skips_nothing_after_a_wrong_probe_or_part() {
    // Two batches share an entry, and the cache takes half of their index at a time.
    const BATCHES: u64 = 5600;
    let (mut world, store) = open();
    let a = world.partition("a");
    for _ in 0..BATCHES / 400 {
        let tickets = Vec::from_iter((0..400).map(|_| a.append(vec![Record::new(noise(32 << 10))])));
        tickets.into_iter().for_each(|ticket| assert!(ticket.wait().is_ok()));
    }
    world.flush();
    wait(world.tier().make_single_objects()).unwrap();
    a.trim_local(Offset(BATCHES)).wait().unwrap();
    let index = stored_index(&*store);
    let (end, half) = (index.len(), index.len() / 2);
    // Another object has an entry with the position of the probed one, but with lower offsets.
    let mut foreign = [&index[..16], &index[half - ENTRY_BYTES..][16..40]].concat();
    foreign.extend(u64::from(crc32c::crc32c(&foreign)).to_le_bytes());
    for (wrong, from) in [
        (foreign.into(), 100),
        (index.slice(end - ENTRY_BYTES..), 5000),
        (index.slice(half..), 100),
        (index.slice(..half + ENTRY_BYTES), 5000),
    ] {
        world.reopen();
        store.during(wrong, || {
            let first = world.partition("a").read(ReadFrom::Offset(Offset(from))).to_end().next();
            assert_eq!(first.map(|batch| batch.unwrap().base_offset()), Some(Offset(from)));
        });
    }
}

#[test]
fn an_older_manifest_version_does_not_pass_for_the_latest() {
    let (mut world, store) = open();
    for from in [0, 10, 20] {
        upload(&world, from, from + 10);
    }
    world.close();
    let older = wait(async {
        let versions = store.list("catalog/", "", 1000).await?;
        let [.., older, latest] = &versions[..] else { panic!("{versions:?}") };
        assert_eq!(older.bytes, latest.bytes);
        Ok(store.get(&older.name).await?)
    });
    let number = || wait(read_catalog_root(&*store)).unwrap().number;
    let latest = number();
    store.during(older.unwrap(), || assert_eq!(number(), latest));
}
