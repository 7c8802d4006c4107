//! The file in which a node of a cluster remembers the store that it was last admitted with.

use std::io;
use std::path::Path;

use serde::{Deserialize, Serialize};
use thalweg_io::small_file;
use thalweg_remote::store::{ObjectStore, StoreError};

use crate::tiering::has_manifest;
use crate::tiering::ownership::STORE_URL;

const FILE: &str = "store.json";
/// The object that says that `tier begin` has prepared a store for a cluster.
pub(crate) const BEGUN: &str = "identity/begun";

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LastStore {
    /// Without secrets.
    pub url: Option<String>,
    /// An object that the store has at any URL.
    pub mark: Option<String>,
    /// After `tier begin`, the mark of the store that was given up, or an empty string.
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

/// The URL of the store whose manifest the local copy has, if it has one.
pub(crate) async fn copied_store(copy: &dyn ObjectStore) -> Result<Option<String>, StoreError> {
    if !has_manifest(copy).await? || copy.info(STORE_URL).await?.is_none() {
        return Ok(None);
    }
    Ok(Some(String::from_utf8_lossy(&copy.get(STORE_URL).await?).into_owned()))
}

/// Deletes the newest version first, so that a crash leaves a copy that can be read.
pub(crate) async fn clear_copy(copy: &dyn ObjectStore) -> Result<(), StoreError> {
    for version in copy.list("catalog/", "", usize::MAX).await?.iter().rev() {
        copy.delete(&version.name).await?;
    }
    Ok(())
}
