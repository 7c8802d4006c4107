//! Reads the root's versions from a store.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};

use super::catalog::Catalog;
use super::edit::edit_name;
use super::version::{Header, Version};
use crate::backoff::Backoff;
use crate::store::{CONCURRENT_REQUESTS, Failure, ObjectStore, StoreError};
use crate::threads::sleep_without_timer;
use crate::tier::error::TierError;

/// The prefix of the versions' objects.
pub(crate) const VERSIONS: &str = "catalog/";

/// A version as it is in the store.
#[derive(Clone)]
pub(crate) struct Stored {
    pub header: Header,
    pub crc: u32,
    pub bytes: Bytes,
}

fn corrupt(store: &dyn ObjectStore, number: u64, reason: impl ToString) -> TierError {
    TierError::Damaged { store: store.url().to_owned(), name: edit_name(number), reason: reason.to_string() }
}

impl Stored {
    /// Fails with [`TierError::Damaged`] unless the bytes are intact, of a known format, and this version.
    pub(crate) fn check(store: &dyn ObjectStore, number: u64, bytes: Bytes) -> Result<Stored, TierError> {
        let (header, crc) = Header::decode(&bytes).map_err(|error| corrupt(store, number, error))?;
        if header.number != number {
            return Err(corrupt(store, number, format!("it contains version {}", header.number)));
        }
        Ok(Stored { header, crc, bytes })
    }

    pub(crate) async fn read(store: &dyn ObjectStore, number: u64) -> Result<Stored, TierError> {
        Stored::check(store, number, store.get(&edit_name(number)).await?)
    }

    pub(super) fn decode(&self, store: &dyn ObjectStore) -> Result<Version, TierError> {
        Ok(Version::decode(&self.bytes).map_err(|error| corrupt(store, self.header.number, error))?.0)
    }
}

/// Reads versions, several at a time: there may be hundreds.
pub(super) async fn read_all(store: &dyn ObjectStore, numbers: Range<u64>) -> Result<Vec<Stored>, TierError> {
    let reads = Vec::from_iter(numbers.map(|number| Stored::read(store, number)));
    stream::iter(reads).buffered(CONCURRENT_REQUESTS).try_collect().await
}

/// None for an object that is not a version.
pub(super) fn number_of(name: &str) -> Option<u64> {
    name.strip_prefix(VERSIONS)?.parse().ok()
}

/// The numbers of the versions after `known`, in order.
pub(crate) async fn numbers_after(
    store: &dyn ObjectStore,
    known: u64,
    max: usize,
) -> Result<Vec<u64>, StoreError> {
    let listed = store.list(VERSIONS, &edit_name(known), max).await?;
    Ok(listed.iter().filter_map(|it| number_of(&it.name)).collect())
}

/// The last version in a store.
pub(crate) async fn last_number(store: &dyn ObjectStore) -> Result<Option<u64>, StoreError> {
    Ok(numbers_after(store, 0, usize::MAX).await?.pop())
}

/// A root, and the versions from its snapshot on.
#[derive(Default)]
pub(super) struct Loaded {
    pub root: Catalog,
    pub versions: Vec<Stored>,
    /// The last of them that came from the local copy, because the store has lost it.
    pub lost: Option<u64>,
}

/// Loads the root that a store has, on any executor. An empty store has an empty one.
pub(crate) async fn load(store: &dyn ObjectStore) -> Result<Catalog, TierError> {
    Ok(load_retrying(store, sleep_without_timer).await?.root)
}

/// Loads for a writer, whose runtime has a timer.
pub(super) async fn load_with_versions(store: &dyn ObjectStore) -> Result<Loaded, TierError> {
    load_retrying(store, tokio::time::sleep).await
}

async fn load_retrying<F: Future<Output = ()>>(
    store: &dyn ObjectStore,
    sleep: fn(Duration) -> F,
) -> Result<Loaded, TierError> {
    const TRIES_MAX: u32 = 5;
    const BACKOFF: Backoff = Backoff { first_ms: 100, max_ms: 800 };
    for tries in 1..=TRIES_MAX {
        let Some(last) = last_number(store).await? else { return Ok(Loaded::default()) };
        match load_to(store, last).await {
            // A new snapshot has replaced the versions that were being read, or the last is not visible yet.
            Err(TierError::Store(error)) if error.failure == Failure::NotFound && tries < TRIES_MAX => {
                sleep(BACKOFF.delay(tries)).await;
            }
            // The bytes may have been corrupted in transit.
            Err(TierError::Damaged { .. }) if tries < TRIES_MAX => {}
            loaded => return loaded,
        }
    }
    unreachable!("the last try returns")
}

async fn load_to(store: &dyn ObjectStore, last: u64) -> Result<Loaded, TierError> {
    let newest = Stored::read(store, last).await?;
    let mut versions = read_all(store, newest.header.snapshot..last).await?;
    versions.push(newest);
    let mut root = Catalog::default();
    for stored in &versions {
        root.advance(stored.decode(store)?, stored.crc)?;
    }
    Ok(Loaded { root, versions, lost: None })
}
