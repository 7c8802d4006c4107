//! Tells a data directory from its older copies, which have the same identity.
//!
//! Each start creates an empty object with the next number and a random name: first in the directory, then in
//! the store. Only then does it delete the earlier ones. After a crash at any point, the directory therefore
//! has the store's newest object. A copy that was made before that start lacks it.
//!
//! A program's start also shows a recovery whether the owner may still run. In the store, that object holds
//! the interval of the owner's checks, and a second object marks it as *released*.
//!
//! A program's `Tier` or `ObjectLog` is fenced by a snapshot of its directory that was taken while it ran.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::error::TierError;
use crate::store::{Failure, ObjectStore, StoreError};

/// The prefix of the starts of all directories.
pub(crate) const STARTS: &str = "starts/";
/// Before a start's own name, it makes the name of its mark. Such a name has no number, so it is no start.
const RELEASED: &str = "released-";
/// An object that stays does no harm, and the next start deletes it.
const DELETE_TIMEOUT: Duration = Duration::from_secs(1);
/// How often a recovery reads a start that its owner keeps replacing.
const READS_MAX: u32 = 5;

/// A caller's own check of a store. It runs before a start's first write, even if an outage delays that.
pub type StartCheck =
    Arc<dyn Fn(Arc<dyn ObjectStore>) -> BoxFuture<'static, Result<(), TierError>> + Send + Sync>;

/// The starts of one data directory.
#[derive(Clone)]
pub struct Starts {
    /// A store in the directory.
    local: Arc<dyn ObjectStore>,
    prefix: String,
    /// The contents of a start in the store. Empty unless its owner answers recoveries.
    contents: Bytes,
}

/// The starts that a directory has, which another process can compare with a store.
#[derive(Serialize, Deserialize)]
pub struct KnownStarts {
    prefix: String,
    names: Vec<String>,
}

impl KnownStarts {
    /// As [`Starts::check`].
    ///
    /// # Errors
    /// As there.
    pub async fn check(&self, store: &dyn ObjectStore) -> Result<(), TierError> {
        compare(store, &list(store, &self.prefix).await?, &self.names)
    }
}

/// 0 for an object that is not a start.
fn number(name: &str) -> u64 {
    let parts = name.rsplit('/').next().and_then(|last| last.split_once('-'));
    parts.and_then(|(number, _)| number.parse().ok()).unwrap_or(0)
}

fn prefix_of(identity: u128) -> String {
    format!("{STARTS}{identity:032x}/")
}

/// The name of the object that marks a start as released.
fn mark_of(start: &str) -> String {
    let (folder, name) = start.rsplit_once('/').expect("a start is in its directory's folder");
    format!("{folder}/{RELEASED}{name}")
}

/// How often the directory with this identity checks the store, if it may still run and answers recoveries.
pub(crate) async fn running_owner(
    store: &dyn ObjectStore,
    identity: u128,
) -> Result<Option<Duration>, StoreError> {
    let mut tries = 0;
    loop {
        let listed = store.list(&prefix_of(identity), "", usize::MAX).await?;
        let Some(start) = listed.iter().rfind(|it| number(&it.name) > 0) else { return Ok(None) };
        let mark = mark_of(&start.name);
        if start.bytes == 0 || listed.iter().any(|it| it.name == mark) {
            return Ok(None);
        }
        tries += 1;
        match store.get(&start.name).await {
            // The owner has just started again.
            Err(error) if error.failure == Failure::NotFound && tries < READS_MAX => {}
            read => return Ok(String::from_utf8_lossy(&read?).parse().ok().map(Duration::from_millis)),
        }
    }
}

/// Oldest first.
async fn list(store: &dyn ObjectStore, prefix: &str) -> Result<Vec<String>, StoreError> {
    let names = store.list(prefix, "", usize::MAX).await?.into_iter().map(|it| it.name);
    Ok(names.filter(|name| number(name) > 0).collect())
}

/// A store without any start is new, or was last used by a release before 0.2.0.
fn compare(store: &dyn ObjectStore, stored: &[String], own: &[String]) -> Result<(), TierError> {
    let Some(newest) = stored.last().filter(|newest| !own.contains(newest)) else { return Ok(()) };
    let store = store.url().to_owned();
    Err(match own.first().is_some_and(|oldest| number(newest) < number(oldest)) {
        true => TierError::StaleStore { store, lacks: "the last start".to_owned() },
        false => TierError::Superseded { store },
    })
}

async fn delete(store: &dyn ObjectStore, names: &[String]) {
    let _ = timeout(DELETE_TIMEOUT, join_all(Vec::from_iter(names.iter().map(|it| store.delete(it))))).await;
}

impl Starts {
    /// Those of the directory with this identity, which keeps its own objects in `local`.
    #[must_use]
    pub fn new(local: Arc<dyn ObjectStore>, identity: u128) -> Starts {
        Starts { local, prefix: prefix_of(identity), contents: Bytes::new() }
    }

    async fn list(&self, store: &dyn ObjectStore) -> Result<Vec<String>, StoreError> {
        list(store, &self.prefix).await
    }

    /// Those that the directory has.
    ///
    /// # Errors
    /// [`StoreError`] of the directory.
    pub async fn known(&self) -> Result<KnownStarts, StoreError> {
        Ok(KnownStarts { prefix: self.prefix.clone(), names: self.list(&*self.local).await? })
    }

    /// Whether the directory, or a copy of it, has ever started on the store.
    pub(crate) async fn are_in(&self, store: &dyn ObjectStore) -> Result<bool, StoreError> {
        Ok(!self.list(store).await?.is_empty())
    }

    /// Whether a directory with another identity has ever started on the store.
    pub(crate) async fn has_others_in(&self, store: &dyn ObjectStore) -> Result<bool, StoreError> {
        Ok(list(store, STARTS).await?.iter().any(|name| !name.starts_with(&self.prefix)))
    }

    /// Checks that the store's last start is this directory's. It writes nothing.
    ///
    /// # Errors
    /// [`TierError::Superseded`], [`TierError::StaleStore`], and the store's.
    pub async fn check(&self, store: &dyn ObjectStore) -> Result<(), TierError> {
        // In this order, a start that this directory records meanwhile does not look like another's.
        let stored = self.list(store).await?;
        compare(store, &stored, &self.list(&*self.local).await?)
    }

    /// Checks the store, and records a start. From then on, all earlier copies of the directory are refused.
    ///
    /// # Errors
    /// As [`check`](Self::check).
    pub async fn record(&self, store: &dyn ObjectStore) -> Result<(), TierError> {
        self.replace(store, false).await.map(drop)
    }

    /// Records a start, even if the directory or the store is an older copy.
    ///
    /// # Errors
    /// [`TierError`].
    pub async fn force(&self, store: &dyn ObjectStore) -> Result<(), TierError> {
        self.replace(store, true).await.map(drop)
    }

    /// Makes the directory an older copy, so that its later starts are refused.
    ///
    /// # Errors
    /// [`StoreError`] of the directory.
    pub async fn forget(&self) -> Result<(), StoreError> {
        for name in self.list(&*self.local).await? {
            self.local.delete(&name).await?;
        }
        Ok(())
    }

    /// Returns the name of the store's last start, which is now this directory's.
    async fn replace(&self, store: &dyn ObjectStore, forces: bool) -> Result<Option<String>, TierError> {
        let mut stored = self.list(store).await?;
        let own = self.list(&*self.local).await?;
        if !forces {
            compare(store, &stored, &own)?;
        }
        let next = stored.iter().chain(&own).map(|name| number(name)).max().unwrap_or(0) + 1;
        let name = format!("{}{next:020}-{}", self.prefix, uuid::Uuid::new_v4().simple());
        if let Err(error) = self.local.create(&name, Bytes::new()).await {
            // A full disk must not keep the log from its store, which is what frees space. The previous start
            // then stands for this one.
            tracing::warn!(%error, "cannot record this start in the data directory");
            if let Some(previous) = stored.last().filter(|_| !self.contents.is_empty()) {
                delete(store, &[mark_of(previous)]).await;
            }
            return Ok(stored.pop());
        }
        store.create(&name, self.contents.clone()).await?;
        for object in store.list(&self.prefix, "", usize::MAX).await? {
            // Of two copies that start at once, at least one sees the other.
            if object.name != name && number(&object.name) >= next {
                delete(store, &[name]).await;
                return Err(TierError::Superseded { store: store.url().to_owned() });
            }
            if object.name.strip_prefix(&self.prefix).is_some_and(|it| it.starts_with(RELEASED)) {
                stored.push(object.name);
            }
        }
        tokio::join!(delete(store, &stored), delete(&*self.local, &own));
        Ok(Some(name))
    }
}

/// The checks of an exclusive owner's start.
pub(crate) struct StartGuard {
    starts: Starts,
    check: Option<StartCheck>,
    /// Whether the local copy has never been used. It then says nothing about the directory's age.
    is_new: bool,
    is_recorded: bool,
    /// The name of the start that it has recorded.
    start: Option<String>,
}

impl StartGuard {
    pub(crate) async fn new(
        copy: Arc<dyn ObjectStore>,
        identity: u128,
        check: Option<StartCheck>,
    ) -> Result<StartGuard, StoreError> {
        let is_new = copy.list("", "", 1).await?.is_empty();
        Ok(StartGuard { starts: Starts::new(copy, identity), check, is_new, is_recorded: false, start: None })
    }

    /// For a program, whose copy is always in its data directory. An empty one proves that the directory has
    /// not made the store's starts.
    pub(crate) fn of_program(
        copy: Arc<dyn ObjectStore>,
        identity: u128,
        check_interval_ms: u64,
    ) -> StartGuard {
        let starts = Starts { contents: check_interval_ms.to_string().into(), ..Starts::new(copy, identity) };
        StartGuard { starts, check: None, is_new: false, is_recorded: false, start: None }
    }

    pub(crate) async fn check_starts(&self, store: &dyn ObjectStore) -> Result<(), TierError> {
        if self.is_new { Ok(()) } else { self.starts.check(store).await }
    }

    pub(crate) async fn check(&self, store: &Arc<dyn ObjectStore>) -> Result<(), TierError> {
        self.check_starts(&**store).await?;
        if let Some(check) = &self.check { check(store.clone()).await } else { Ok(()) }
    }

    /// Records the start, unless an earlier call has.
    pub(crate) async fn record(&mut self, store: &dyn ObjectStore, forces: bool) -> Result<(), TierError> {
        if !self.is_recorded {
            self.start = self.starts.replace(store, forces || self.is_new).await?;
            self.is_recorded = true;
        }
        Ok(())
    }

    /// Records another start, which is not released.
    pub(crate) async fn record_again(&mut self, store: &dyn ObjectStore) -> Result<(), TierError> {
        self.start = self.starts.replace(store, false).await?;
        Ok(())
    }

    /// Tells a recovery that it need not wait for this owner.
    pub(crate) async fn mark_released(&self, store: &dyn ObjectStore) -> Result<(), StoreError> {
        if let Some(start) = self.start.as_ref().filter(|_| !self.starts.contents.is_empty()) {
            store.create(&mark_of(start), Bytes::new()).await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::any::Any;
    use std::sync::atomic::AtomicI32;
    use std::sync::atomic::Ordering::Relaxed;

    use super::*;
    use crate::store::{Hook, Hooked, Memory, Request, StoreFuture};

    /// Fails every request once so many have been made, as if the process had ended.
    struct Crash(Arc<AtomicI32>);

    impl Hook for Crash {
        async fn handle<T: Any + Send>(
            &self,
            request: Request<'_>,
            send: StoreFuture<'_, T>,
        ) -> Result<T, StoreError> {
            if self.0.fetch_sub(1, Relaxed) > 0 {
                return send.await;
            }
            Err(StoreError::new("memory:", request.operation, request.name, Failure::Other, "crashed"))
        }
    }

    async fn copy_of(store: &Memory) -> Memory {
        let copy = Memory::default();
        for object in store.list("", "", usize::MAX).await.unwrap() {
            copy.create(&object.name, Bytes::new()).await.unwrap();
        }
        copy
    }

    fn starts(local: &Memory) -> Starts {
        Starts::new(Arc::new(local.clone()), 7)
    }

    #[tokio::test]
    async fn crashes_during_starts_cause_no_refusal_and_older_copies_are_refused() {
        for (first, second) in (0..9).flat_map(|first| (0..9).map(move |second| (first, second))) {
            let (local, store) = (Memory::default(), Memory::default());
            starts(&local).record(&store).await.unwrap();
            let (old_local, old_store) = (copy_of(&local).await, copy_of(&store).await);
            for requests in [first, second] {
                let left = Arc::new(AtomicI32::new(requests));
                let crashing = |it: &Memory| Hooked::new(Arc::new(it.clone()), Crash(left.clone()));
                let _ = Starts::new(crashing(&local), 7).record(&*crashing(&store)).await;
                starts(&local).check(&store).await.unwrap();
            }
            starts(&local).record(&store).await.unwrap();
            assert_eq!(store.list("", "", 9).await.unwrap().len(), 1);
            assert_eq!(local.list("", "", 9).await.unwrap().len(), 1);
            assert!(matches!(starts(&old_local).record(&store).await, Err(TierError::Superseded { .. })));
            assert!(matches!(starts(&local).record(&old_store).await, Err(TierError::StaleStore { .. })));
            starts(&old_local).force(&store).await.unwrap();
            assert!(matches!(starts(&local).check(&store).await, Err(TierError::Superseded { .. })));
        }
    }
}
