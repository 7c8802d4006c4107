//! Partitions that are deleted or trimmed while the manifest and the log disagree.

use std::sync::Arc;

use futures_util::FutureExt;
use thalweg::{FetchError, Offset, ReadFrom};
use thalweg_remote::internal::tier::TierExt;
use thalweg_remote::store::{Memory, Operation};
use thalweg_remote::tier::{Tier, TierConfig, TierError, recover};

use crate::faulty::{Fate, Faulty};
use crate::tier::world::{World, asked, new_folder, wait};

fn stored(world: &World) -> Vec<(String, u64)> {
    world.catalog().partitions.values().map(|it| (it.meta.name.clone(), it.end().0)).collect()
}

#[test]
fn recovery_takes_the_later_of_two_partitions_with_one_name_and_an_idle_owner_notices() {
    let old = World::new();
    for end in [100, 30] {
        let _ = old.log().delete("a");
        old.create("a", 1 << 30);
        old.fill("a", 0, end);
        old.flush();
    }
    let dir = new_folder();
    let mut new = World::closed(dir.path(), old.store.clone());
    new.open_log();
    wait(recover(new.log(), new.store.clone(), new.copy(), |_, _| ()).map(Ok)).unwrap().unwrap();
    new.start(false).unwrap();
    new.check("a", 0, 30);
    assert!(matches!(wait(old.tier().fenced().map(Ok)), Ok(TierError::Fenced { .. })));
    new.keeps_working();
}

#[test]
fn the_metadata_of_another_shard_is_uploaded_before_a_new_partition() {
    let mut world = World::new();
    world.config = TierConfig { upload_bytes_min: 50_000, ..asked() };
    world.reopen();
    world.tier().set_metadata(world.create("metadata", 1 << 30).id());
    world.create("a", 1 << 30);
    world.fill("metadata", 0, 10);
    world.fill("a", 0, 100);
    world.until("the upload of a", |world| stored(world).iter().any(|(name, _)| name == "a"));
    assert_eq!(stored(&world)[0], ("metadata".to_owned(), 10));

    world.log().delete("a").unwrap();
    world.create("a", 1 << 30);
    world.fill("metadata", 10, 20);
    world.flush();
    assert_eq!(stored(&world), [("metadata".to_owned(), 20)], "the deleted records would be recovered");
}

#[test]
fn a_strict_reader_reports_a_trim_that_the_log_has_not_learned_of() {
    let (dir, copy) = (new_folder(), Faulty::new(0));
    let mut world = World::closed(dir.path(), Arc::new(Memory::default()));
    world.open_log();
    world.tier = Some(Tier::start(world.log(), world.store.clone(), copy.clone(), asked(), false).unwrap());
    let partition = world.create("a", 1 << 30);
    for from in [0, 100] {
        world.fill("a", from, from + 100);
        world.flush();
    }
    partition.trim_local(Offset(200)).wait().unwrap();
    // The worker updates its copy between the commit and telling the log.
    copy.plan(&[(Operation::Create, "catalog/", Fate::Hangs)]);
    assert!(world.tier().trim(partition.id(), Offset(105)).now_or_never().is_none());
    world.until("the commit", |_| copy.still_planned() == 0);
    assert_eq!(world.info("a").log_start, Offset(0));

    let from_zero = || partition.read(ReadFrom::Offset(Offset(0)));
    let strict = from_zero().records().next().unwrap().map(|(offset, _)| offset);
    assert!(matches!(strict, Err(FetchError::BelowLogStart { log_start: Offset(105), .. })), "{strict:?}");
    for reader in [from_zero().skip_trimmed(), partition.read(ReadFrom::Earliest)] {
        assert_eq!(reader.records().next().unwrap().unwrap().0, Offset(105));
    }
}
