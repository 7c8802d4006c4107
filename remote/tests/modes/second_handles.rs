//! Opening something twice on one engine shares it or is refused, and the first handle keeps working.

use std::sync::Arc;

use thalweg::{Config, Engine, Offset, PartitionConfig};
use thalweg_remote::internal::modes::{Storage, StorageConfig};
use thalweg_remote::modes::StorageMode;
use thalweg_remote::store::Memory;
use thalweg_remote::subscriptions::Cursors;
use thalweg_remote::tier::{Tier, TierConfig};

#[test]
fn second_cursors_spare_the_first() {
    let dir = tempfile::tempdir().unwrap();
    for start in [0, 3] {
        let engine = Engine::open(Config::small(dir.path())).unwrap();
        let events = engine.open_or_create("events", PartitionConfig::default()).unwrap();
        (0..3).for_each(|_| _ = events.append("x").wait().unwrap());
        let open = |name| Cursors::in_log(&engine).unwrap().subscription(name, &events);
        let billing = open("billing");
        assert_eq!(billing.position().wait().unwrap().unwrap_or_default(), Offset(start));
        billing.checkpoint(Offset(start + 1)).wait().unwrap();
        open("mail").checkpoint(Offset(start + 2)).wait().unwrap();
        billing.checkpoint(Offset(start + 3)).wait().unwrap();
        assert_eq!(open("billing").position().wait().unwrap(), Some(Offset(start + 3)));
    }
}

#[test]
fn a_second_tier_is_refused_until_the_first_is_dropped() {
    let (dir, store, copy) = (tempfile::tempdir().unwrap(), Memory::default(), Memory::default());
    let engine = Engine::open(Config::small(dir.path())).unwrap();
    let events = engine.create("events", PartitionConfig::default().with_tiered(true)).unwrap();
    let start =
        || Tier::start(&engine, Arc::new(store.clone()), Arc::new(copy.clone()), TierConfig::default(), true);
    for end in 1..=2 {
        let tier = start().unwrap();
        let refused = start().map(drop).unwrap_err().to_string();
        assert!(refused.contains("tiered storage already runs on this log"), "{refused}");
        events.append("x").wait().unwrap();
        thalweg::internal::block_on(tier.flush()).unwrap();
        assert_eq!(tier.remote_range(events.id()).unwrap().end, Offset(end));
    }
}

#[tokio::test]
async fn a_second_object_wal_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let engine = Engine::open(Config::small(dir.path())).unwrap();
    let mut config = StorageConfig::new(Arc::new(Memory::default()));
    config.disk = Some(engine.log().clone());
    let (first, second) = (Storage::new(config.clone()), Storage::new(config));
    first.start(StorageMode::Hybrid).await.unwrap();
    let refused = second.start(StorageMode::Hybrid).await.unwrap_err().to_string();
    assert!(refused.contains("an object WAL already runs on this log"), "{refused}");
    drop(first);
    second.start(StorageMode::Hybrid).await.unwrap();
}

#[tokio::test]
async fn a_tier_waits_for_one_that_is_being_dropped() {
    let dir = tempfile::tempdir().unwrap();
    let engine = Engine::open(Config::small(dir.path())).unwrap();
    let (store, copy) = (Arc::new(Memory::default()), Arc::new(Memory::default()));
    let start = || Tier::start_within(&engine, store.clone(), copy.clone(), TierConfig::default(), false);
    let first = start().await.unwrap();
    let (second, ()) = tokio::join!(start(), async move { drop(first) });
    second.unwrap().flush().await.unwrap();
}
