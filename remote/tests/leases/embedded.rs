//! The store in the engine's log, over restarts.

use std::sync::Arc;
use std::time::Duration;

use tempfile::TempDir;
use thalweg::{Config, Engine};
use thalweg_remote::internal::leases::{self, Condition, Embedded, Metadata, Put, WatchEvent};
use thalweg_remote::leases::MetadataError;

use crate::leases::contract::told;
use crate::leases::races::races;
use crate::leases::{Shared, conflict};

/// An engine with metadata in it.
pub(crate) struct Store {
    metadata: Embedded,
    engine: Engine,
    dir: TempDir,
}

impl Store {
    pub(crate) async fn start() -> Option<Store> {
        Some(Store::open(tempfile::tempdir().unwrap()))
    }

    fn open(dir: TempDir) -> Store {
        let mut config = Config::new(dir.path());
        (config.threads.pin, config.commit.strategy) = (false, thalweg::config::CommitSetting::Dsync);
        config.wal.file_bytes = 4 << 20;
        config.cache.bytes = 16 << 20;
        let engine = Engine::open(config).unwrap();
        Store { metadata: Embedded::open(&engine).unwrap(), engine, dir }
    }

    pub(crate) fn metadata(&self) -> Shared {
        Arc::new(self.metadata.clone())
    }

    fn reopen(self) -> Store {
        let Store { metadata, engine, dir } = self;
        engine.close().unwrap();
        drop(metadata);
        Store::open(dir)
    }
}

#[tokio::test]
async fn ten_thousand_races_have_one_winner_each_and_one_lineage() {
    let store = Store::start().await.unwrap();
    races(&store.metadata(), 10_000).await;
}

#[tokio::test]
async fn a_lease_with_more_keys_than_a_batch_takes_ends_bit_by_bit() {
    let store = Store::start().await.unwrap();
    let lease = store.metadata.grant(Duration::from_secs(3600)).await.unwrap().id;
    for n in 0..4000 {
        let key = format!("/t/{n}/{}", "x".repeat(400));
        store.metadata.put_if(Put::new(key, "").with_lease(lease), &[]).await.unwrap();
    }
    store.metadata.revoke(lease).await.unwrap();
    let late = store.metadata.put_if(Put::new("/t/late", "").with_lease(lease), &[]).await;
    assert!(matches!(late, Err(MetadataError::NoSuchLease(_))), "{late:?}");
    // Those that are left go after a restart too.
    let store = store.reopen();
    while !store.metadata.list("/t/").await.unwrap().entries.is_empty() {
        store.metadata.put_if(Put::new("/goes on", ""), &[]).await.unwrap();
    }
}

#[tokio::test]
async fn everything_is_there_after_a_restart_and_revisions_go_on() {
    let store = Store::start().await.unwrap();
    let first = store.metadata.put_if(Put::new("/t/a", "1"), &[]).await.unwrap();
    store.metadata.put_if(Put::new("/t/b", "1"), &[]).await.unwrap();
    store.metadata.delete_if("/t/b", &[]).await.unwrap();
    let before = store.metadata.list("").await.unwrap();
    let store = store.reopen();
    assert_eq!(store.metadata.list("").await.unwrap(), before);
    assert_eq!(leases::read(&store.engine).unwrap(), before);
    let second = store.metadata.put_if(Put::new("/t/a", "2"), &[Condition::at("/t/a", first)]).await.unwrap();
    assert!(second > before.revision);
    // What was before the restart is not known change by change.
    let mut watch = store.metadata.watch("/t/", Some(first));
    assert!(matches!(watch.next().await.unwrap(), WatchEvent::Anew(_)));
    let mut watch = store.metadata.watch("/t/", Some(before.revision));
    assert_eq!(told(&mut *watch, 1).await, ["/t/a=2"]);
}

#[tokio::test]
async fn a_watch_that_is_too_far_behind_begins_anew() {
    let store = Store::start().await.unwrap();
    let from = store.metadata.put_if(Put::new("/t/a", "0"), &[]).await.unwrap();
    let mut watch = store.metadata.watch("/t/", Some(from));
    let puts = (0..5000).map(|number| {
        let store = store.metadata.clone();
        tokio::spawn(async move { store.put_if(Put::new("/u", number.to_string()), &[]).await.unwrap() })
    });
    for put in puts.collect::<Vec<_>>() {
        put.await.unwrap();
    }
    let WatchEvent::Anew(listing) = watch.next().await.unwrap() else { panic!("not told") };
    assert_eq!(listing.entries.len(), 1);
    store.metadata.put_if(Put::new("/t/a", "1"), &[]).await.unwrap();
    assert_eq!(told(&mut *watch, 1).await, ["/t/a=1"]);
}

#[tokio::test]
async fn a_second_store_on_one_log_shares_the_first() {
    let store = Store::start().await.unwrap();
    let second = Embedded::open(&store.engine).unwrap();
    let first = store.metadata.put_if(Put::new("/t/a", "1"), &[]).await.unwrap();
    conflict(second.put_if(Put::new("/t/a", "2"), &[Condition::absent("/t/a")]).await);
    let next = second.put_if(Put::new("/t/a", "2"), &[Condition::at("/t/a", first)]).await.unwrap();
    store.metadata.put_if(Put::new("/t/a", "3"), &[Condition::at("/t/a", next)]).await.unwrap();
    assert_eq!(store.reopen().metadata.get("/t/a").await.unwrap().unwrap().value, "3");
}

#[tokio::test]
async fn a_store_that_missed_a_write_stops_and_can_be_opened_again() {
    let store = Store::start().await.unwrap();
    let foreign = thalweg::Record::new("1").with_key("/t/a");
    store.engine.partition(leases::PARTITION).unwrap().append(foreign).await.unwrap();
    let refused = store.metadata.put_if(Put::new("/t/a", "2"), &[Condition::absent("/t/a")]).await;
    assert!(matches!(refused, Err(MetadataError::Unavailable { .. })), "{refused:?}");
    assert!(store.metadata.get("/t/a").await.is_err(), "what it knows is out of date");
    let second = Embedded::open(&store.engine).unwrap();
    conflict(second.put_if(Put::new("/t/a", "2"), &[Condition::absent("/t/a")]).await);
}

#[tokio::test]
async fn a_new_store_sees_the_writes_that_a_dropped_one_had_queued() {
    let Store { mut metadata, engine, dir: _dir } = Store::start().await.unwrap();
    for value in (0..20).map(|round| round.to_string()) {
        let put = tokio::task::unconstrained(metadata.put_if(Put::new("/t/a", value.clone()), &[]));
        drop(futures_util::FutureExt::now_or_never(put));
        drop(metadata);
        metadata = Embedded::open(&engine).unwrap();
        assert_eq!(metadata.get("/t/a").await.unwrap().unwrap().value, value);
    }
    engine.close().unwrap();
}

#[tokio::test]
async fn whoever_waits_hears_of_the_end_of_the_log() {
    let store = Store::start().await.unwrap();
    let mut watch = store.metadata.watch("/t/", Some(store.metadata.list("").await.unwrap().revision));
    store.engine.close().unwrap();
    let refused = store.metadata.put_if(Put::new("/t/a", "1"), &[]).await;
    assert!(matches!(refused, Err(MetadataError::Unavailable { .. })), "{refused:?}");
    let ended = watch.next().await;
    assert!(matches!(ended, Err(MetadataError::Unavailable { .. })), "{ended:?}");
    assert!(store.metadata.get("/t/a").await.is_err());
}
