//! Keeps a log that comes from a backup off the original's store. Both have the same identity, so the
//! manifest's fencing cannot tell them apart. A program's directory records whether it owns its store, so
//! only other directories, such as a broker's, need the marker of this module.

use thalweg::Log;
use thalweg::internal::{LogExt, RestoreExt, STORE_NAME};
use thalweg_io::small_file;

use super::manifest::versions::{VERSIONS, last_number};
use crate::store::{Failure, ObjectStore, Operation, StoreError};

/// Holds the URL of the store that a restored directory has been given. No backup has this file.
const OWN_STORE_NAME: &str = "BACKUP-STORE";

/// Allows a log from a backup only to take over an empty store, and to return to that store later. The check
/// writes nothing to the store. A program's directory must own its store, unless it `takes_over`.
///
/// # Errors
/// [`StoreError`].
pub async fn check_restored(log: &Log, store: &dyn ObjectStore, takes_over: bool) -> Result<(), StoreError> {
    if !takes_over && log.data_dir().is_some_and(|it| small_file::exists(it, STORE_NAME)) {
        return log.tiered_refusal().map_or(Ok(()), |reason| Err(refusal(store.url(), &reason)));
    }
    let (Some(directory), url) = (log.restored_directory(), store.url()) else { return Ok(()) };
    if takes_over && last_number(store).await?.is_none() {
        return allow_store(log, url);
    }
    if small_file::read(directory, OWN_STORE_NAME).is_ok_and(|own| own == url.as_bytes()) {
        return Ok(());
    }
    let reason = "the data directory comes from a backup, and this may be the original's store. To \
                  replace the original and keep the store's records, run `thalweg tier accept`. To run \
                  without them, give this directory an empty store with `thalweg tier begin`";
    Err(refusal(url, reason))
}

/// Lets a log from a backup use the store at `url`.
pub(crate) fn allow_store(log: &Log, url: &str) -> Result<(), StoreError> {
    let Some(directory) = log.restored_directory() else { return Ok(()) };
    small_file::replace(directory, OWN_STORE_NAME, url.as_bytes())
        .map_err(|error| refusal(url, &format!("{}: {error}", directory.join(OWN_STORE_NAME).display())))
}

fn refusal(url: &str, reason: &str) -> StoreError {
    StoreError::new(url, Operation::Create, VERSIONS, Failure::Refused, reason)
}
