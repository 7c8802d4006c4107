//! What every store promises.

use std::time::{Duration, Instant};

use thalweg_remote::internal::leases::progress::{self, Progress};
use thalweg_remote::internal::leases::{
    Change, Condition, Metadata, Put, VALUE_BYTES_MAX, Watch, WatchEvent, keys,
};
use thalweg_remote::leases::MetadataError;
use tokio::task::JoinSet;

use crate::leases::{LONG, Shared, conflict};

pub(crate) async fn a_value_is_there_as_it_was_put(store: &Shared) {
    assert_eq!(store.get("/t/a").await.unwrap(), None);
    let bytes = vec![0, 0xff, b'\n'];
    let revision = store.put_if(Put::new("/t/a", bytes.clone()), &[]).await.unwrap();
    let entry = store.get("/t/a").await.unwrap().unwrap();
    assert_eq!((&entry.value[..], entry.revision, entry.lease), (&bytes[..], revision, None));
    for key in ["/t/b", "/t", "/u", "/t/aa"] {
        store.put_if(Put::new(key, ""), &[]).await.unwrap();
    }
    let listing = store.list("/t/").await.unwrap();
    assert_eq!(listing.entries[0], entry);
    assert!(listing.revision > revision);
    assert_eq!(
        listing.entries.iter().map(|entry| &*entry.key).collect::<Vec<_>>(),
        ["/t/a", "/t/aa", "/t/b"]
    );
}

pub(crate) async fn of_all_who_create_a_key_one_does(store: &Shared) {
    let mut tasks = JoinSet::new();
    for number in 0..32 {
        let store = store.clone();
        tasks.spawn(async move {
            let put = Put::new("/t/a", number.to_string());
            (number.to_string(), store.put_if(put, &[Condition::absent("/t/a")]).await)
        });
    }
    let (won, lost): (Vec<_>, Vec<_>) =
        tasks.join_all().await.into_iter().partition(|(_, answer)| answer.is_ok());
    let [(winner, _)] = &won[..] else { panic!("{} have created it", won.len()) };
    for (_, answer) in lost {
        assert_eq!(conflict(answer), ("/t/a".to_owned(), Some(winner.clone())));
    }
}

pub(crate) async fn a_write_at_an_old_revision_is_refused_with_what_is_there(store: &Shared) {
    let first = store.put_if(Put::new("/t/a", "1"), &[]).await.unwrap();
    let second = store.put_if(Put::new("/t/a", "2"), &[Condition::at("/t/a", first)]).await.unwrap();
    assert!(second > first);
    let stale = [Condition::at("/t/a", first)];
    let found = ("/t/a".to_owned(), Some("2".to_owned()));
    assert_eq!(conflict(store.put_if(Put::new("/t/a", "3"), &stale).await), found);
    assert_eq!(conflict(store.delete_if("/t/a", &stale).await), found);
    assert_eq!(store.get("/t/a").await.unwrap().unwrap().revision, second);
    store.delete_if("/t/a", &[Condition::at("/t/a", second)]).await.unwrap();
    assert_eq!(store.get("/t/a").await.unwrap(), None);
}

pub(crate) async fn a_key_that_was_made_again_is_another_one(store: &Shared) {
    let first = store.put_if(Put::new("/t/a", "same"), &[]).await.unwrap();
    store.delete_if("/t/a", &[]).await.unwrap();
    store.delete_if("/t/a", &[]).await.expect("a key that is not there is no error");
    let gone = store.put_if(Put::new("/t/a", "x"), &[Condition::at("/t/a", first)]).await;
    assert_eq!(conflict(gone), ("/t/a".to_owned(), None));
    store.put_if(Put::new("/t/a", "same"), &[Condition::absent("/t/a")]).await.unwrap();
    conflict(store.delete_if("/t/a", &[Condition::at("/t/a", first)]).await);
}

pub(crate) async fn a_condition_on_another_key_counts(store: &Shared) {
    let guard = store.put_if(Put::new("/t/guard", "1"), &[]).await.unwrap();
    let guarded = [Condition::absent("/t/a"), Condition::at("/t/guard", guard)];
    store.put_if(Put::new("/t/a", "1"), &guarded).await.unwrap();
    store.put_if(Put::new("/t/guard", "2"), &[]).await.unwrap();
    let refused = store.put_if(Put::new("/t/b", "1"), &guarded[1..]).await;
    assert_eq!(conflict(refused), ("/t/guard".to_owned(), Some("2".to_owned())));
    assert_eq!(store.get("/t/b").await.unwrap(), None);
}

pub(crate) async fn no_increment_of_many_is_lost(store: &Shared) {
    const TASKS: u64 = 8;
    const EACH: u64 = 25;
    store.put_if(Put::new("/t/count", "0"), &[]).await.unwrap();
    let mut tasks = JoinSet::new();
    for _ in 0..TASKS {
        let store = store.clone();
        tasks.spawn(async move {
            for _ in 0..EACH {
                increment(&*store, "/t/count").await;
            }
        });
    }
    tasks.join_all().await;
    let count = store.get("/t/count").await.unwrap().unwrap();
    assert_eq!(count.value, (TASKS * EACH).to_string());
}

/// Adds one, however often others are faster.
pub(crate) async fn increment(store: &dyn Metadata, key: &str) {
    loop {
        let there = store.get(key).await.unwrap().unwrap();
        let count: u64 = std::str::from_utf8(&there.value).unwrap().parse().unwrap();
        let put = Put::new(key, (count + 1).to_string());
        match store.put_if(put, &[Condition::at(key, there.revision)]).await {
            Ok(_) => return,
            Err(MetadataError::Conflict { .. }) => {}
            Err(other) => panic!("{other}"),
        }
    }
}

pub(crate) async fn a_value_over_the_limit_is_refused(store: &Shared) {
    let most = vec![b'x'; VALUE_BYTES_MAX];
    let mut tasks = JoinSet::new();
    for number in 0..8 {
        let (store, put) = (store.clone(), Put::new(format!("/t/{number}"), most.clone()));
        tasks.spawn(async move { store.put_if(put, &[]).await.unwrap() });
    }
    tasks.join_all().await;
    assert_eq!(store.list("/t/").await.unwrap().entries.len(), 8);
    let put = Put::new("/t/a", vec![0; VALUE_BYTES_MAX + 1]);
    assert!(matches!(store.put_if(put, &[]).await, Err(MetadataError::TooLarge { .. })));
}

/// The next changes of a watch, as `key=value` or `-key`.
pub(crate) async fn told(watch: &mut dyn Watch, count: usize) -> Vec<String> {
    let mut told = Vec::new();
    while told.len() < count {
        let next = tokio::time::timeout(Duration::from_secs(120), watch.next()).await;
        let WatchEvent::Changes(changes) = next.expect("it comes").unwrap() else { panic!("begun anew") };
        told.extend(changes.into_iter().map(|change| match change {
            Change::Put(entry) => format!("{}={}", entry.key, String::from_utf8_lossy(&entry.value)),
            Change::Deleted { key, .. } => format!("-{key}"),
        }));
    }
    told
}

pub(crate) async fn a_watch_tells_every_change_once_and_in_order(store: &Shared) {
    const CHANGES: usize = 200;
    let from = store.put_if(Put::new("/t/0", "before"), &[]).await.unwrap();
    store.put_if(Put::new("/t/0", "behind"), &[]).await.unwrap();
    let mut watch = store.watch("/t/", Some(from));
    let writer = tokio::spawn({
        let store = store.clone();
        async move {
            for number in 1..CHANGES {
                store.put_if(Put::new(format!("/u/{number}"), ""), &[]).await.unwrap();
                store.put_if(Put::new("/t/a", number.to_string()), &[]).await.unwrap();
            }
            store.delete_if("/t/a", &[]).await.unwrap();
        }
    });
    let told = told(&mut *watch, CHANGES + 1).await;
    let middle = (1..CHANGES).map(|number| format!("/t/a={number}"));
    let want = ["/t/0=behind".to_owned()].into_iter().chain(middle).chain(["-/t/a".to_owned()]);
    assert_eq!(told, want.collect::<Vec<_>>());
    writer.await.unwrap();
    let more = tokio::time::timeout(Duration::from_millis(50), watch.next()).await;
    assert!(more.is_err(), "told without a change: {more:?}");
}

pub(crate) async fn a_watch_without_a_revision_begins_with_what_is_there(store: &Shared) {
    store.put_if(Put::new("/t/a", "1"), &[]).await.unwrap();
    let mut watch = store.watch("/t/", None);
    let WatchEvent::Anew(listing) = watch.next().await.unwrap() else { panic!("no listing") };
    assert_eq!(listing, store.list("/t/").await.unwrap());
    store.put_if(Put::new("/t/b", "2"), &[]).await.unwrap();
    assert_eq!(told(&mut *watch, 1).await, ["/t/b=2"]);
}

/// Whether the lease of a request was still alive.
fn was_alive<T>(result: Result<T, MetadataError>) -> bool {
    match result {
        Ok(_) => true,
        Err(MetadataError::NoSuchLease(_)) => false,
        Err(error) => panic!("{error}"),
    }
}

/// The store's clock is real, so a stall of this process may end the lease at any step. Whenever it ends, a
/// whole TTL must have passed since its last renewal.
pub(crate) async fn a_lease_lives_as_long_as_it_is_kept_and_takes_its_keys(store: &Shared) {
    let from = store.put_if(Put::new("/u", ""), &[]).await.unwrap();
    let (asked, begun) = (Duration::from_millis(2900), Instant::now());
    let lease = store.grant(asked).await.unwrap();
    assert!(lease.ttl >= asked);
    let (mut kept, mut revision, mut deletions) = (begun, from, Vec::new());
    for key in ["/t/a", "/t/b"] {
        let put = store.put_if(Put::new(key, "").with_lease(lease.id), &[]).await;
        if was_alive(put.map(|at| revision = at)) {
            deletions.push(format!("-{key}"));
        }
        match store.get(key).await.unwrap() {
            Some(entry) => assert_eq!(entry.lease, Some(lease.id)),
            None => assert!(begun.elapsed() >= lease.ttl, "{key} is missing"),
        }
    }
    let mut watch = store.watch("/t/", Some(revision));
    while kept < begun + 2 * lease.ttl {
        tokio::time::sleep(lease.ttl / 4).await;
        let now = Instant::now();
        if !was_alive(store.keep_alive(lease.id).await) {
            break;
        }
        kept = now;
    }
    let mut gone = told(&mut *watch, deletions.len()).await;
    gone.sort_unstable();
    assert_eq!(gone, deletions);
    assert!(
        kept.elapsed() >= lease.ttl,
        "it ended after {:?}, and was granted {:?}",
        kept.elapsed(),
        lease.ttl
    );
    assert!(
        matches!(store.keep_alive(lease.id).await, Err(MetadataError::NoSuchLease(id)) if id == lease.id)
    );
}

pub(crate) async fn a_revoked_lease_is_over_at_once(store: &Shared) {
    let lease = store.grant(LONG).await.unwrap().id;
    store.put_if(Put::new("/t/a", "").with_lease(lease), &[]).await.unwrap();
    store.put_if(Put::new("/t/b", "").with_lease(lease), &[]).await.unwrap();
    store.put_if(Put::new("/t/b", "freed"), &[]).await.unwrap();
    store.revoke(lease).await.unwrap();
    store.revoke(lease).await.expect("a lease that is over is no error");
    let left = store.list("/t/").await.unwrap().entries;
    assert_eq!(left.iter().map(|entry| &*entry.key).collect::<Vec<_>>(), ["/t/b"]);
    let late = store.put_if(Put::new("/t/c", "").with_lease(lease), &[]).await;
    assert!(matches!(late, Err(MetadataError::NoSuchLease(id)) if id == lease), "{late:?}");
    assert!(matches!(store.keep_alive(lease).await, Err(MetadataError::NoSuchLease(_))));
    store.put_if(Put::new("/t/c", ""), &[]).await.expect("only that one was refused");
}

pub(crate) async fn another_layout_is_refused(store: &Shared) {
    keys::check_layout(&**store).await.unwrap();
    keys::check_layout(&**store).await.unwrap();
    store.put_if(Put::new(keys::LAYOUT, "2"), &[]).await.unwrap();
    let refused = keys::check_layout(&**store).await.unwrap_err().to_string();
    assert!(refused.contains("layout has version 2"), "{refused}");
}

pub(crate) async fn progress_never_goes_backwards(store: &Shared) {
    let at = |offset| Progress::new(offset, None);
    assert_eq!(progress::get(&**store, "billing/eu", "topics/orders/0").await.unwrap(), None);
    let mut watch = store.watch(keys::SUBSCRIPTIONS, Some(store.list("").await.unwrap().revision));
    let mut tasks = JoinSet::new();
    for offset in 1..=40 {
        let store = store.clone();
        tasks.spawn(async move {
            let now = progress::advance(&*store, "billing/eu", "topics/orders/0", at(offset * 7 % 41)).await;
            assert!(now.unwrap().offset >= offset * 7 % 41);
        });
    }
    tasks.join_all().await;
    assert_eq!(progress::get(&**store, "billing/eu", "topics/orders/0").await.unwrap(), Some(at(40)));
    let mut last = 0;
    while last < 40 {
        let WatchEvent::Changes(changes) = watch.next().await.unwrap() else { panic!("begun anew") };
        for change in changes {
            let Change::Put(entry) = change else { panic!("deleted") };
            let now = serde_json::from_slice::<Progress>(&entry.value).unwrap().offset;
            assert!(now > last, "{now} behind {last}");
            last = now;
        }
    }
}
