//! Records that the disk or the store has lost.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use thalweg::internal::segment::{TRAILER_BYTES, Trailer};
use thalweg::{FetchError, MaintenanceConfig, Offset, ReadFrom};
use thalweg_remote::store::ObjectStore;
use thalweg_remote::tier::TierError;

use crate::tier::away::Away;
use crate::tier::keeping::damage;
use crate::tier::world::{World, wait};

/// The segment with these bytes, and where they are.
fn find(world: &World, wanted: &[u8]) -> Option<(PathBuf, u64)> {
    let shards = (0..2).map(|shard| world.folder().join(format!("shard-{shard}")));
    let files = shards.flat_map(|shard| shard.read_dir().unwrap()).map(|file| file.unwrap().path());
    for path in files.filter(|path| path.extension().is_some_and(|extension| extension == "log")) {
        // It may have become another one meanwhile.
        let Ok(bytes) = std::fs::read(&path) else { continue };
        let trailer = bytes.len().checked_sub(TRAILER_BYTES).map(|at| &bytes[at..]);
        let is_segment = trailer.is_some_and(|trailer| Trailer::read(trailer).is_ok());
        let at = bytes.windows(wanted.len()).position(|some| some == wanted);
        if let Some(at) = at.filter(|_| is_segment) {
            return Some((path, at as u64));
        }
    }
    None
}

#[test]
fn who_wants_everything_uploaded_is_told_what_can_not_be_read() {
    let store = Away::at("away:");
    let world = World::on(store.clone());
    store.go(true);
    world.create("a", 1 << 30);
    world.create("b", 1 << 30);
    // More than the engine has in memory.
    world.fill("a", 0, 8000);
    world.fill("b", 0, 1000);
    world.until("the first of them are in a segment", |world| find(world, b"a@0;").is_some());
    let (path, at) = find(&world, b"a@0;").unwrap();
    File::options().write(true).open(path).unwrap().write_all_at(b"?", at).unwrap();
    store.go(false);
    let error = wait(world.tier().flush()).unwrap_err();
    assert!(matches!(error, TierError::Unread(_)), "{error}");
    let kept = |name| world.tier().remote_range(world.partition(name).id());
    assert_eq!(kept("b"), Some(Offset(0)..Offset(1000)), "it does not wait for the other");
    assert!(kept("a").is_none_or(|kept| kept.is_empty()));
    world.until("whoever looks sees it", |world| world.tier().status().last_failure.is_some());
}

#[test]
fn only_the_engine_scrubs_the_disk() {
    let world = World::new();
    world.create("a", 1 << 30);
    world.fill("a", 0, 8000);
    world.flush();
    world.until("the first of them are in a segment", |world| find(world, b"a@0;").is_some());
    (0..8).for_each(|_| world.run_maintenance());
    assert!((0..2).all(|shard| world.log().stats(shard).wait().unwrap().scrubbed_bytes == 0));

    let (path, at) = find(&world, b"a@0;").unwrap();
    File::options().write(true).open(&path).unwrap().write_all_at(b"?", at).unwrap();
    let mut config = MaintenanceConfig::default();
    config.scrub_period_ms = 100;
    world.log().configure_maintenance(config).unwrap();
    world.until("the corruption is found", |world| {
        (0..2).any(|shard| world.log().stats(shard).wait().unwrap().corruptions > 0)
    });
}

#[test]
fn a_fetch_distinguishes_a_corrupt_object_from_an_outage() {
    let store = Away::at("away:");
    let world = World::on(store.clone());
    let partition = world.create("a", 1 << 30);
    for round in 0..2 {
        world.fill("a", round * 10, (round + 1) * 10);
        world.flush();
    }
    partition.trim_local(Offset(20)).wait().unwrap();
    let name = wait(async { Ok(store.list("segment/", "", 1).await?) }).unwrap().remove(0).name;
    let read = || partition.read(ReadFrom::Earliest).to_end().records().next().unwrap().unwrap_err();
    let assert_corrupt = |error: FetchError| {
        assert!(matches!(error, FetchError::CorruptHistory { offset: Offset(0), .. }), "{error}");
        assert!(error.to_string().contains(&name), "{error}");
    };

    store.go(true);
    assert!(matches!(read(), FetchError::History { .. }), "an outage is retriable");
    store.go(false);

    damage(&world, 0);
    assert_corrupt(read());
    world.check("a", 10, 20);

    wait(async { Ok(store.delete(&name).await?) }).unwrap();
    assert!(matches!(read(), FetchError::History { .. }), "the bucket may only be unmounted");

    wait(async { Ok(store.create(&name, "truncated".into()).await?) }).unwrap();
    assert_corrupt(read());
}
