//! The file `store.json`, in which a cluster's node records the object store that it last verified.

use std::io;
use std::path::Path;

use serde::{Deserialize, Serialize};
use thalweg_io::small_file;
use thalweg_remote::store::{ObjectStore, StoreError};

use crate::tiering::has_manifest;
use crate::tiering::ownership::STORE_URL;

const FILE: &str = "store.json";
/// `tier begin` creates this object in a store that it has prepared for a cluster.
pub(crate) const BEGUN: &str = "identity/begun";

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LastStore {
    /// The store's URL, without secrets.
    pub url: Option<String>,
    /// The name of the store's *mark*: an empty object with a random name, which identifies the store even if
    /// its URL changes.
    pub mark: Option<String>,
    /// Set by `tier begin`: the mark of the store that was given up. It is empty if that mark is unknown.
    pub replaces: Option<String>,
}

impl LastStore {
    pub(crate) fn read(data_dir: &Path) -> Option<LastStore> {
        serde_json::from_slice(&small_file::read(data_dir, FILE).ok()?).ok()
    }

    pub(crate) fn save(&self, data_dir: &Path) -> io::Result<()> {
        small_file::replace(data_dir, FILE, &serde_json::to_vec(self)?)
    }
}

/// The URL of the store that the local copy of the remote manifest came from. `None` if the copy is empty, or
/// records no URL.
pub(crate) async fn copied_store(copy: &dyn ObjectStore) -> Result<Option<String>, StoreError> {
    if !has_manifest(copy).await? || copy.info(STORE_URL).await?.is_none() {
        return Ok(None);
    }
    Ok(Some(String::from_utf8_lossy(&copy.get(STORE_URL).await?).into_owned()))
}

/// Empties the local copy of the remote manifest. It deletes the newest version first, so that a crash leaves
/// a readable copy.
pub(crate) async fn clear_copy(copy: &dyn ObjectStore) -> Result<(), StoreError> {
    for version in copy.list("catalog/", "", usize::MAX).await?.iter().rev() {
        copy.delete(&version.name).await?;
    }
    Ok(())
}
