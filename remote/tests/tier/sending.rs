//! How many objects are at the store at once, and what is read meanwhile.

use std::sync::Arc;
use std::time::Duration;

use thalweg_remote::internal::store::Hooked;
use thalweg_remote::internal::tier::TierExt;
use thalweg_remote::store::{Failure, Operation};
use tokio::time::timeout;

use crate::faulty::{Fate, Faulty};
use crate::tier::mistakes::obedient;
use crate::tier::world::{World, wait};

/// Uploads for which the store has a fate ready.
const FATES: usize = 10;

/// A log with so many records on its disk only, which sends two objects at once to a store that does `fate`
/// to them.
fn with_backlog(records: u64, object_bytes_max: u64, fate: Fate) -> (World, Arc<Hooked<Faulty>>) {
    let faulty = Faulty::new(0);
    let mut world = obedient(&faulty);
    world.create("a", 1 << 30);
    world.fill("a", 0, records);
    world.close();
    faulty.plan(&[(Operation::Create, "segment/", fate); FATES]);
    (world.config.uploads_max, world.config.object_bytes_max) = (2, object_bytes_max);
    world.adjust = |config| config.segment.check_interval_ms = 60_000; // nobody else reads
    world.open();
    world.tier().assume_fast_link();
    (world, faulty)
}

#[test]
fn the_next_object_is_read_while_the_store_has_as_many_as_it_may() {
    // Far more than a fetch may bring beyond the end of one.
    const OBJECT_BYTES: u64 = 4 << 20;
    let (world, faulty) = with_backlog(20_000, OBJECT_BYTES, Fate::Hangs);
    let stats = || (0..world.log().shards()).map(|shard| world.log().stats(shard).wait().unwrap());
    let background = || stats().map(|stats| stats.background_bytes).sum::<u64>();
    // Sealing and prewriting count too, and follow the opening.
    world.until("the log is idle", |_| stats().all(|stats| stats.background_jobs == 0));
    let before = background();
    let read = || background() - before;
    let flush_for = |ms| wait(async { Ok(timeout(Duration::from_millis(ms), world.tier().flush()).await) });
    assert!(flush_for(1).unwrap().is_err());
    world.until("two are being sent", |_| faulty.still_planned() <= FATES - 2);
    world.until("a third is read", |_| read() >= 3 * OBJECT_BYTES);
    assert!(flush_for(300).unwrap().is_err());
    assert_eq!(faulty.still_planned(), FATES - 2, "and waits");
    assert!(read() < OBJECT_BYTES * 9 / 2, "memory has limits: {} B were read", read());
}

#[test]
fn what_was_read_ahead_is_not_tried_on_a_store_that_has_failed_and_goes_later() {
    const RECORDS: u64 = 3000;
    let (world, faulty) = with_backlog(RECORDS, 256 << 10, Fate::Refused(Failure::Refused));
    // Both uploads of each flush must fail. If the first one succeeds, the flush retries the second.
    for _ in 0..FATES / 2 {
        let left = faulty.still_planned();
        let error = wait(world.tier().flush()).unwrap_err();
        assert!(error.to_string().contains("an injected fault"), "{error}");
        let tried = left - faulty.still_planned();
        assert!((1..=2).contains(&tried), "{tried} were tried");
    }
    faulty.clear_plan();
    wait(world.tier().flush()).unwrap();
    world.check_store(&faulty.truth);
    world.check("a", 0, RECORDS);
}
