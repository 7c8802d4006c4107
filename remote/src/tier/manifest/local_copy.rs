//! A copy of the remote manifest's root in the data directory. It lets the log open during a store outage,
//! and detect a store that has lost versions.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt;

use super::catalog::Catalog;
use super::edit::edit_name;
use super::versions::{Stored, VERSIONS, last_number, load, read_all};
use crate::store::{Folder, Memory, ObjectStore, PutOutcome, StoreError, put_if_absent};
use crate::tier::error::TierError;

/// The folder in a data directory that has the local copy of the remote manifest.
pub const MANIFEST_COPY: &str = "history";
/// The object that holds the URL of the copied store.
const PLACE: &str = "store";
/// With a number, the name of an empty object: the log had no space to copy that version.
const UNCOPIED: &str = "uncopied-";

/// The last version in the copy that another process keeps in `folder`, or 0.
pub(crate) fn last_copied(folder: &Path) -> io::Result<u64> {
    let names = Folder::names_in_journaled(folder, VERSIONS)?;
    Ok(names.iter().filter_map(|name| name.strip_prefix(VERSIONS)?.parse().ok()).max().unwrap_or(0))
}

/// The root in the copy that another process keeps in `folder`. It may fail while that process writes.
pub(crate) fn read_copied(folder: &Path) -> Result<Catalog, Box<dyn std::error::Error>> {
    let (versions, copy) = (Folder::read_journaled(folder, VERSIONS)?, Memory::default());
    let loading = async {
        for (name, bytes) in versions {
            copy.create(&name, bytes).await?;
        }
        load(&copy).await
    };
    // `load` waits only before a retry, which would find the same.
    Ok(loading.now_or_never().ok_or("a version is missing")??)
}

pub(crate) struct CatalogCopy {
    pub(super) folder: Arc<dyn ObjectStore>,
    /// The last version in the copy, or 0.
    last: u64,
    /// Recent versions that the copy may lack. They are kept so that they need not be read from the store
    /// again.
    noted: BTreeMap<u64, Bytes>,
}

impl CatalogCopy {
    /// Opens the copy, and finds its last version.
    pub(crate) async fn open(folder: Arc<dyn ObjectStore>) -> Result<CatalogCopy, StoreError> {
        let last = last_number(&*folder).await?.unwrap_or(0);
        Ok(CatalogCopy { folder, last, noted: BTreeMap::new() })
    }

    pub(crate) fn last(&self) -> u64 {
        self.last
    }

    /// The last version that the log has committed but could not copy, or 0.
    pub(super) async fn last_uncopied(&self) -> Result<u64, StoreError> {
        let markers = self.folder.list(UNCOPIED, "", usize::MAX).await?;
        Ok(markers.iter().filter_map(|it| it.name.strip_prefix(UNCOPIED)?.parse().ok()).max().unwrap_or(0))
    }

    /// Records that a full disk has kept a version from the copy. The next opening would otherwise take the
    /// directory for an older copy of itself.
    pub(super) async fn mark_uncopied(&self, number: u64) -> Result<(), StoreError> {
        let name = format!("{UNCOPIED}{number}");
        self.folder.create(&name, Bytes::new()).await?;
        self.delete_markers(Some(&name)).await
    }

    async fn delete_markers(&self, except: Option<&str>) -> Result<(), StoreError> {
        for marker in self.folder.list(UNCOPIED, "", usize::MAX).await? {
            if Some(&*marker.name) != except {
                self.folder.delete(&marker.name).await?;
            }
        }
        Ok(())
    }

    /// Loads the root, if the copy belongs to the store at `url`.
    pub(crate) async fn load(&self, url: &str) -> Result<Option<Catalog>, TierError> {
        if self.last == 0 || !self.is_of(url).await? {
            return Ok(None);
        }
        load(&*self.folder).await.map(Some)
    }

    pub(crate) async fn is_of(&self, url: &str) -> Result<bool, StoreError> {
        Ok(self.folder.info(PLACE).await?.is_some() && self.folder.get(PLACE).await? == url.as_bytes())
    }

    /// Records that the copy belongs to the store at `url`.
    pub(crate) async fn belongs_to(&self, url: &str) -> Result<(), StoreError> {
        if !self.is_of(url).await? {
            self.folder.delete(PLACE).await?;
            self.folder.create(PLACE, Bytes::copy_from_slice(url.as_bytes())).await?;
        }
        Ok(())
    }

    /// Deletes all versions, to start on another manifest.
    pub(crate) async fn clear(&mut self) -> Result<(), StoreError> {
        self.delete_markers(None).await?;
        for version in self.folder.list(VERSIONS, "", usize::MAX).await? {
            self.folder.delete(&version.name).await?;
        }
        self.last = 0;
        Ok(())
    }

    /// Keeps a version for [`follow`](Self::follow).
    pub(super) fn note(&mut self, Stored { header, bytes, .. }: Stored) {
        self.noted = self.noted.split_off(&header.snapshot);
        self.noted.insert(header.number, bytes);
    }

    /// Forgets the noted versions that the copy already has.
    pub(super) fn forget_copied(&mut self) {
        self.noted = self.noted.split_off(&(self.last + 1));
    }

    /// Copies the missing versions up to `number`. Returns whether the copy has moved to a new snapshot, so
    /// that the versions before it can be deleted.
    pub(crate) async fn follow(
        &mut self,
        store: &dyn ObjectStore,
        (number, snapshot): (u64, u64),
    ) -> Result<bool, TierError> {
        let is_new = self.last < snapshot;
        let from = if is_new { snapshot } else { self.last + 1 };
        let unnoted = (from..=number).rev().find(|at| !self.noted.contains_key(at)).map_or(from, |at| at + 1);
        let read = read_all(store, from..unnoted).await?;
        self.noted.extend((from..).zip(read.into_iter().map(|stored| stored.bytes)));
        for at in from..=number {
            let (name, bytes) = (edit_name(at), self.noted[&at].clone());
            if let PutOutcome::Theirs(_) = put_if_absent(&*self.folder, &name, bytes.clone()).await? {
                // The existing version belongs to another manifest, or is corrupt.
                self.folder.delete(&name).await?;
                put_if_absent(&*self.folder, &name, bytes).await?;
            }
            self.last = at;
        }
        self.forget_copied();
        Ok(is_new)
    }
}
