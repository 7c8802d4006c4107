//! A copy of the remote manifest in the data directory. It lets the log open during a store outage, and
//! detect a store that has lost versions.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::try_join_all;

use super::catalog::Catalog;
use super::edit::edit_name;
use super::versions::{VERSIONS, decode_version, last_number, load};
use crate::store::{CONCURRENT_REQUESTS, ObjectStore, PutOutcome, StoreError, delete_all, put_if_absent};
use crate::tier::error::TierError;

/// The object that holds the URL of the copied store.
const PLACE: &str = "store";

pub(crate) struct CatalogCopy {
    folder: Arc<dyn ObjectStore>,
    /// The last step in it, 0 if there is none.
    last: u64,
}

impl CatalogCopy {
    /// Looks at what is there.
    ///
    /// # Errors
    /// [`StoreError`].
    pub(crate) async fn open(folder: Arc<dyn ObjectStore>) -> Result<CatalogCopy, StoreError> {
        let last = last_number(&*folder).await?.unwrap_or(0);
        Ok(CatalogCopy { folder, last })
    }

    pub(crate) fn last(&self) -> u64 {
        self.last
    }

    /// The catalog, if it is that of the store at `url`.
    ///
    /// # Errors
    /// [`TierError`].
    pub(crate) async fn load(&self, url: &str) -> Result<Option<Catalog>, TierError> {
        if self.last == 0 || !self.is_of(url).await? {
            return Ok(None);
        }
        load(&*self.folder).await.map(Some)
    }

    pub(crate) async fn is_of(&self, url: &str) -> Result<bool, StoreError> {
        Ok(self.folder.info(PLACE).await?.is_some() && self.folder.get(PLACE).await? == url.as_bytes())
    }

    /// Remembers where the store is from now on.
    ///
    /// # Errors
    /// [`StoreError`].
    pub(crate) async fn belongs_to(&self, url: &str) -> Result<(), StoreError> {
        if !self.is_of(url).await? {
            self.folder.delete(PLACE).await?;
            self.folder.create(PLACE, Bytes::copy_from_slice(url.as_bytes())).await?;
        }
        Ok(())
    }

    /// Deletes all versions, to start on another manifest.
    ///
    /// # Errors
    /// [`StoreError`].
    pub(crate) async fn clear(&mut self) -> Result<(), StoreError> {
        for step in self.folder.list(VERSIONS, "", usize::MAX).await? {
            self.folder.delete(&step.name).await?;
        }
        self.last = 0;
        Ok(())
    }

    /// Copies the missing versions up to `number`; `newest` saves a read. Returns whether the copy moved to a
    /// new snapshot and deleted the versions before it.
    ///
    /// # Errors
    /// [`TierError`].
    pub(crate) async fn follow(
        &mut self,
        store: &dyn ObjectStore,
        (number, snapshot): (u64, u64),
        newest: &(u64, Bytes),
    ) -> Result<bool, TierError> {
        if self.last == number {
            return Ok(false);
        }
        let anew = self.last < snapshot;
        let from = if anew { snapshot } else { self.last + 1 };
        let read = |step| async move {
            let name = edit_name(step);
            let bytes = if newest.0 == step { newest.1.clone() } else { store.get(&name).await? };
            decode_version(store, &name, &bytes)?;
            Ok::<_, TierError>((step, name, bytes))
        };
        for first in (from..=number).step_by(CONCURRENT_REQUESTS) {
            let steps = try_join_all((first..=number).take(CONCURRENT_REQUESTS).map(read)).await?;
            for (step, name, bytes) in steps {
                if let PutOutcome::Theirs(_) = put_if_absent(&*self.folder, &name, bytes.clone()).await? {
                    // Of another history, or damaged.
                    self.folder.delete(&name).await?;
                    put_if_absent(&*self.folder, &name, bytes).await?;
                }
                self.last = step;
            }
        }
        if anew {
            delete_versions(&*self.folder, snapshot).await?;
        }
        Ok(anew)
    }
}

/// Deletes the versions before `first`.
///
/// # Errors
/// [`StoreError`].
pub(crate) async fn delete_versions(store: &dyn ObjectStore, first: u64) -> Result<(), StoreError> {
    let (mut old, first) = (store.list(VERSIONS, "", usize::MAX).await?, edit_name(first));
    old.retain(|step| step.name < first);
    delete_all(store, &old).await
}
