//! The request with which a recovery asks a running owner to release its store.
//!
//! A request is an empty object among the manifest's versions. Its name sorts after theirs, so the owner
//! finds it in the listing with which it checks for a successor, at no further cost. It expires by the
//! store's clock, because a device's own clock may be wrong by years.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, timeout};

use crate::store::{ObjectInfo, ObjectStore, StoreError, delete_all};

/// The prefix of all requests.
pub(crate) const REQUESTS: &str = "catalog/request-";
/// A request counts for this long after it was written.
const LIFETIME: Duration = Duration::from_secs(20);
/// A recovery that waits writes a new request this often.
pub(crate) const RENEW_EVERY: Duration = Duration::from_secs(5);
/// A request that stays expires, so its deletion is not worth a long wait.
const DELETE_TIMEOUT: Duration = Duration::from_secs(2);

/// A takeover first commits under its inverted identity, so both identities have one address.
fn address(owner: u128) -> String {
    format!("{REQUESTS}{:032x}-", owner.min(!owner))
}

/// Asks the directory with this identity to release the store.
pub(crate) async fn write(store: &dyn ObjectStore, owner: u128) -> Result<(), StoreError> {
    let name = format!("{}{}", address(owner), uuid::Uuid::new_v4().simple());
    store.create(&name, Bytes::new()).await?;
    Ok(())
}

pub(crate) async fn list(store: &dyn ObjectStore) -> Result<Vec<ObjectInfo>, StoreError> {
    store.list(REQUESTS, "", usize::MAX).await
}

/// How long the owner has not checked the store, as far as the requests of earlier attempts show that. An
/// owner deletes those that have expired. Call it after [`write`].
pub(crate) async fn unanswered_for(store: &dyn ObjectStore, owner: u128) -> Result<Duration, StoreError> {
    let listed = store.list(&address(owner), "", usize::MAX).await?;
    let times = || listed.iter().map(|request| request.modified_ms);
    let span = Duration::from_millis(times().max().unwrap_or(0).abs_diff(times().min().unwrap_or(0)));
    Ok(span.saturating_sub(LIFETIME + RENEW_EVERY))
}

pub(crate) async fn delete(store: &dyn ObjectStore, requests: &[ObjectInfo]) {
    if !requests.is_empty() {
        let _ = timeout(DELETE_TIMEOUT, delete_all(store, requests)).await;
    }
}

/// The time by the store's clock, in ms since the Unix epoch.
async fn store_time_ms(store: &dyn ObjectStore) -> Result<i64, StoreError> {
    let name = format!("trial/{}", uuid::Uuid::new_v4().simple());
    store.create(&name, Bytes::new()).await?;
    let written = Vec::from_iter(store.info(&name).await?);
    delete(store, &written).await;
    // Without a time, every request counts as just written.
    Ok(written.first().map_or(i64::MIN, |object| object.modified_ms))
}

/// The requests that an owner has seen, and when each expires.
#[derive(Default)]
pub(crate) struct Deadlines(BTreeMap<String, Instant>);

impl Deadlines {
    /// Whether a recovery is waiting for this owner. It deletes the requests that have expired.
    pub(crate) async fn is_asked(
        &mut self,
        store: &dyn ObjectStore,
        owner: u128,
    ) -> Result<bool, StoreError> {
        let listed = list(store).await?;
        self.0.retain(|name, _| listed.iter().any(|request| request.name == *name));
        if listed.iter().any(|request| !self.0.contains_key(&request.name)) {
            let now_ms = store_time_ms(store).await?;
            for request in &listed {
                let age_ms = now_ms.saturating_sub(request.modified_ms).max(0);
                let left = LIFETIME.saturating_sub(Duration::from_millis(age_ms.unsigned_abs()));
                self.0.entry(request.name.clone()).or_insert(Instant::now() + left);
            }
        }
        let now = Instant::now();
        let (live, expired): (Vec<_>, Vec<_>) = listed.into_iter().partition(|it| self.0[&it.name] > now);
        delete(store, &expired).await;
        let own = address(owner);
        Ok(live.iter().any(|request| request.name.starts_with(&own)))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicI64, Ordering};

    use super::*;
    use crate::store::Memory;

    #[tokio::test(start_paused = true)]
    async fn a_request_expires_by_the_stores_clock_and_counts_only_for_its_owner() {
        static NOW_MS: AtomicI64 = AtomicI64::new(1_000);
        let store = Memory::new(|| NOW_MS.load(Ordering::Relaxed));
        write(&store, 7).await.unwrap();
        assert!(!Deadlines::default().is_asked(&store, 8).await.unwrap());
        assert!(Deadlines::default().is_asked(&store, !7).await.unwrap());

        NOW_MS.fetch_add(15_000, Ordering::Relaxed);
        let mut deadlines = Deadlines::default();
        assert!(deadlines.is_asked(&store, 7).await.unwrap());
        tokio::time::advance(Duration::from_secs(4)).await;
        assert!(deadlines.is_asked(&store, 7).await.unwrap());
        tokio::time::advance(Duration::from_secs(1)).await;
        assert!(!deadlines.is_asked(&store, 7).await.unwrap());
        assert_eq!(store.list("", "", 9).await.unwrap(), []);

        write(&store, 7).await.unwrap();
        NOW_MS.fetch_add(60_000, Ordering::Relaxed);
        write(&store, 7).await.unwrap();
        assert_eq!(unanswered_for(&store, 7).await.unwrap(), Duration::from_secs(35));
        NOW_MS.fetch_add(20_000, Ordering::Relaxed);
        assert!(
            !Deadlines::default().is_asked(&store, 7).await.unwrap(),
            "an owner that starts later goes on"
        );
    }
}
