//! Keeps a log that comes from a backup off the original's store. Both have the same identity, so the
//! manifest's fencing cannot tell them apart.

use std::sync::Arc;

use thalweg::Log;

use super::manifest::local_copy::CatalogCopy;
use super::manifest::versions::{VERSIONS, last_number};
use crate::store::{Failure, ObjectStore, Operation, StoreError};

/// Lets such a log only take over an empty store, and return to that store. It writes nothing.
pub(crate) async fn check_restored(
    log: &Log,
    store: &dyn ObjectStore,
    copy: Option<&Arc<dyn ObjectStore>>,
    takes_over: bool,
) -> Result<(), StoreError> {
    if !log.is_from_backup() || takes_over && last_number(store).await?.is_none() {
        return Ok(());
    }
    // A backup has no copy of the manifest, so this one is from after the restore.
    if let Some(copy) = copy
        && CatalogCopy::open(copy.clone()).await?.is_of(store.url()).await?
    {
        return Ok(());
    }
    Err(StoreError {
        store: store.url().to_owned(),
        operation: Operation::Create,
        name: VERSIONS.to_owned(),
        failure: Failure::Refused,
        reason: "the data directory comes from a backup, and this may be the original's store. Give it an \
                 empty store with `thalweg tier begin`, or rebuild a directory from this one with `thalweg \
                 recover`"
            .to_owned(),
    })
}
