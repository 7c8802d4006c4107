//! Reads the manifest's versions from a store.

use futures_util::future::try_join_all;

use super::catalog::Catalog;
use super::edit::{Edit, edit_name};
use crate::store::{CONCURRENT_REQUESTS, Failure, ObjectStore, StoreError};
use crate::tier::error::TierError;

/// The prefix of the versions' objects.
pub(crate) const VERSIONS: &str = "catalog/";

/// Decodes a version, and returns it with its checksum.
///
/// # Errors
/// [`TierError::Damaged`].
pub(crate) fn decode_version(
    store: &dyn ObjectStore,
    name: &str,
    bytes: &[u8],
) -> Result<(Edit, u32), TierError> {
    Edit::decode(bytes).map_err(|error| TierError::Damaged {
        store: store.url().to_owned(),
        name: name.to_owned(),
        reason: error.to_string(),
    })
}

/// The last version in a store.
///
/// # Errors
/// [`StoreError`].
pub(crate) async fn last_number(store: &dyn ObjectStore) -> Result<Option<u64>, StoreError> {
    let steps = store.list(VERSIONS, "", usize::MAX).await?;
    Ok(steps.iter().filter_map(|step| step.name.strip_prefix(VERSIONS)?.parse().ok()).max())
}

/// Loads the catalog that a store has. An empty store has an empty one.
///
/// # Errors
/// [`TierError`].
pub(crate) async fn load(store: &dyn ObjectStore) -> Result<Catalog, TierError> {
    const TRIES_MAX: u32 = 5;
    for last_try in (0..TRIES_MAX).map(|at| at + 1 == TRIES_MAX) {
        let Some(last) = last_number(store).await? else { return Ok(Catalog::default()) };
        match load_to(store, last).await {
            // The owner committed a new snapshot and deleted the versions that were being read.
            Err(TierError::Store(error)) if error.failure == Failure::NotFound && !last_try => {}
            // The bytes may have been corrupted in transit.
            Err(TierError::Damaged { .. }) if !last_try => {}
            loaded => return loaded,
        }
    }
    unreachable!("the last try returns")
}

async fn load_to(store: &dyn ObjectStore, last: u64) -> Result<Catalog, TierError> {
    let read = |number| async move {
        let name = edit_name(number);
        decode_version(store, &name, &store.get(&name).await?)
    };
    let (newest, crc) = read(last).await?;
    let mut catalog = Catalog::default();
    // There may be hundreds, and each takes a round trip.
    for first in (newest.snapshot..last).step_by(CONCURRENT_REQUESTS) {
        for (edit, crc) in try_join_all((first..last).take(CONCURRENT_REQUESTS).map(read)).await? {
            catalog.apply(&edit, crc)?;
        }
    }
    catalog.apply(&newest, crc)?;
    Ok(catalog)
}
