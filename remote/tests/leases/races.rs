//! Two owners race for one thing, thousands of times.

use std::time::Duration;

use thalweg_remote::internal::leases::keys::Resource;
use thalweg_remote::internal::leases::owner::{ClaimError, OwnedError, Ownership, Session};
use thalweg_remote::internal::leases::{
    Condition, Entry, Lease, LeaseId, Listing, Metadata, MetadataFuture, Put, Revision, Watch, keys, race,
};
use tokio::task::JoinSet;

use crate::leases::{LONG, Shared, embedded};

/// Things that are raced for side by side, so that the store's disk is shared.
const THINGS: u64 = 50;
/// In one race of so many the winner loses its lease and does not know.
const LOSES_LEASE: u64 = 25;

/// Each race has one winner, and all of a thing one lineage.
pub(crate) async fn races(store: &Shared, count: u64) {
    let mut tasks = JoinSet::new();
    for thing in 0..THINGS {
        tasks.spawn(race_for(store.clone(), thing, count / THINGS));
    }
    let fenced: u64 = tasks.join_all().await.into_iter().sum();
    assert_eq!(fenced, count / THINGS / LOSES_LEASE * THINGS);
}

/// Races for one thing. Each winner adds its epoch to the lineage; a write that should not be would miss in
/// it, or be too much. Returns how many were fenced.
async fn race_for(store: Shared, number: u64, rounds: u64) -> u64 {
    let (thing, head) = (Resource::Topic(number.to_string()), format!("/t/head/{number}"));
    let begin = |name| Session::begin(store.clone(), name, LONG);
    let mut sessions = [begin("one").await.unwrap(), begin("other").await.unwrap()];
    let (mut last, mut zombie, mut fenced) = (None, None::<Ownership>, 0);
    for round in 1..=rounds {
        let (one, other) = tokio::join!(sessions[0].claim(thing.clone()), sessions[1].claim(thing.clone()));
        let (winner, owned) = match (one, other) {
            (Ok(owned), Err(ClaimError::Held { .. })) => (0, owned),
            (Err(ClaimError::Held { .. }), Ok(owned)) => (1, owned),
            (one, other) => {
                panic!("{:?}, {:?}", one.map(|one| one.epoch()), other.map(|other| other.epoch()))
            }
        };
        assert_eq!(owned.epoch().0, round, "an epoch was given to nobody, or to two");
        if let Some(zombie) = zombie.take() {
            let refused = zombie.put_if(Put::new(head.as_str(), "zombie"), &[]).await;
            assert!(matches!(refused, Err(OwnedError::Fenced { by: Some(_), .. })), "{refused:?}");
            fenced += 1;
        }
        let behind = Condition { key: head.clone(), revision: last };
        last = Some(owned.put_if(Put::new(head.as_str(), round.to_string()), &[behind]).await.unwrap());
        if round % LOSES_LEASE == 0 {
            std::mem::replace(&mut sessions[winner], begin("next").await.unwrap()).end().await.unwrap();
            zombie = Some(owned);
        } else {
            owned.release().await.unwrap();
        }
    }
    if let Some(zombie) = zombie {
        let refused = zombie.put_if(Put::new(head.as_str(), "zombie"), &[]).await;
        assert!(matches!(refused, Err(OwnedError::Fenced { by: None, .. })), "{refused:?}");
        fenced += 1;
    }
    let there = store.get(&head).await.unwrap().unwrap();
    assert_eq!((Some(there.revision), &*there.value), (last, rounds.to_string().as_bytes()));
    fenced
}

pub(crate) async fn a_store_that_decides_who_was_first_is_trusted(store: &Shared) {
    let report = race(store, 5, 8).await.unwrap();
    assert!(report.is_trustworthy(), "{report}");
    assert_eq!(store.list(keys::RACES).await.unwrap().entries, []);
}

/// A store that takes every write, whatever its conditions.
struct Careless(Shared);

impl Metadata for Careless {
    fn get<'a>(&'a self, key: &'a str) -> MetadataFuture<'a, Option<Entry>> {
        self.0.get(key)
    }

    fn list<'a>(&'a self, prefix: &'a str) -> MetadataFuture<'a, Listing> {
        self.0.list(prefix)
    }

    fn put_if<'a>(&'a self, put: Put, _: &'a [Condition]) -> MetadataFuture<'a, Revision> {
        self.0.put_if(put, &[])
    }

    fn delete_if<'a>(&'a self, key: &'a str, _: &'a [Condition]) -> MetadataFuture<'a, Revision> {
        self.0.delete_if(key, &[])
    }

    fn watch(&self, prefix: &str, after: Option<Revision>) -> Box<dyn Watch> {
        self.0.watch(prefix, after)
    }

    fn grant(&self, ttl: Duration) -> MetadataFuture<'_, Lease> {
        self.0.grant(ttl)
    }

    fn keep_alive(&self, lease: LeaseId) -> MetadataFuture<'_, ()> {
        self.0.keep_alive(lease)
    }

    fn revoke(&self, lease: LeaseId) -> MetadataFuture<'_, ()> {
        self.0.revoke(lease)
    }
}

#[tokio::test]
async fn a_store_that_heeds_no_condition_is_found_out() {
    let store = embedded::Store::start().await.unwrap();
    let careless: Shared = std::sync::Arc::new(Careless(store.metadata()));
    let report = race(&careless, 3, 4).await.unwrap();
    assert_eq!((report.rounds, report.several_winners, report.is_trustworthy()), (3, 6, false), "{report}");
}
