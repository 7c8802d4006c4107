//! Object stores, reduced to the operations that tiered storage needs.
//!
//! Objects are immutable. Only [`create`](ObjectStore::create) must be atomic: of several concurrent writers
//! of one name exactly one succeeds, and readers never see a partial object.

pub(crate) mod conditional;
pub(crate) mod confirmed;
mod deleter;
mod error;
mod fs;
pub(crate) mod hooked;
mod listing;
mod memory;
mod multipart;
mod name;
#[cfg(not(feature = "remote"))]
pub(crate) mod no_http;
pub(crate) mod prefixed;
mod progress;
pub(crate) mod race;
#[cfg(feature = "remote")]
pub(crate) mod remote;
mod retrying;
#[cfg(feature = "sim")]
pub(crate) mod simulated;
mod trial;
pub(crate) mod url;

use std::future::Future;
use std::ops::Range;
use std::pin::Pin;

use bytes::Bytes;

pub(crate) use self::conditional::{PutOutcome, put_if_absent};
pub(crate) use self::deleter::{Deleter, Deletion, delete_all, delete_each};
pub use self::error::{Failure, Operation, StoreError};
pub use self::fs::Folder;
#[cfg(test)]
pub(crate) use self::hooked::{Hook, Hooked, Request};
pub use self::listing::Page;
pub(crate) use self::listing::{CONCURRENT_REQUESTS, for_each_listed, for_each_page};
pub use self::memory::Memory;
pub(crate) use self::multipart::parts_of;
pub use self::multipart::{Multipart, PART_BYTES, UPLOADS};
pub use self::name::{NAME_BYTES_MAX, OBJECT_BYTES_MAX};
pub(crate) use self::prefixed::Prefixed;
pub(crate) use self::progress::Progress;
pub use self::progress::report_progress;
#[cfg(feature = "etcd")]
pub(crate) use self::retrying::StatsRecorder;
pub use self::retrying::{OperationStats, RetryConfig, RetryConfigError, RetryingStore, StoreStats};
pub(crate) use self::trial::{not_conditional, require_conditional_create};
pub use self::url::{Keys, OpenError, StoreOptions, open};
use crate::stretches::checksum;

/// The pending result of a request to an object store.
pub type StoreFuture<'a, T> = Pin<Box<dyn Future<Output = Result<T, StoreError>> + Send + 'a>>;

/// An object, as a store lists it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObjectInfo {
    /// Its name below the store's root, with `/` between parts.
    pub name: String,
    /// Its length.
    pub bytes: u64,
    /// When it was written, ms since the Unix epoch by the store's clock.
    pub modified_ms: i64,
}

/// The outcome of creating an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Created {
    /// The object was created.
    Yes,
    /// The object already exists. Another writer created it, or an earlier attempt whose response was lost.
    Exists,
}

/// A store of immutable objects. Names are relative to the root that the store was opened with.
///
/// A name has up to [`NAME_BYTES_MAX`] bytes of letters, digits and `-_.=`, in parts separated by `/`. No
/// part begins with a dot, and no name is the directory of another: `a` and `a/b` cannot both exist.
///
/// A request that may take seconds must [report its progress](report_progress), or it times out.
pub trait ObjectStore: Send + Sync + 'static {
    /// Where it is, for messages: without secrets.
    fn url(&self) -> &str;

    /// Creates an object atomically, unless it exists. It is durable when this returns.
    ///
    /// The object has at most [`OBJECT_BYTES_MAX`] bytes and is sent in one request, so there is no partial
    /// upload to resume or clean up.
    ///
    /// # Errors
    /// [`StoreError`]. The object may still have been created, or appear later.
    fn create<'a>(&'a self, name: &'a str, bytes: Bytes) -> StoreFuture<'a, Created>;

    /// Whether [`create`](Self::create) succeeds only once for a name. Fencing relies on it, and some
    /// S3-compatible stores overwrite the object instead. The default implementation races a few writers
    /// below `trial/`.
    ///
    /// # Errors
    /// [`StoreError`].
    fn enforces_conditional_create(&self) -> StoreFuture<'_, bool> {
        Box::pin(trial::creates_once(self))
    }

    /// Fails within seconds if the store is down. Only a store with longer timeouts implements it.
    fn probe(&self) -> StoreFuture<'_, ()> {
        Box::pin(async { Ok(()) })
    }

    /// Removes the bytes that deleted objects have left in a journal. Only a store with one implements it.
    fn erase_deleted(&self) -> StoreFuture<'_, ()> {
        Box::pin(async { Ok(()) })
    }

    /// Performs one step of a multipart upload. The result is empty unless [`Multipart`] says otherwise.
    ///
    /// # Errors
    /// [`StoreError`]; [`Failure::NotFound`] if the store has forgotten the upload, or a part of it.
    fn multipart<'a>(&'a self, name: &'a str, step: Multipart<'a>) -> StoreFuture<'a, String>;

    /// All of an object.
    ///
    /// # Errors
    /// [`Failure::NotFound`], and others.
    fn get<'a>(&'a self, name: &'a str) -> StoreFuture<'a, Bytes>;

    /// Length and CRC-32C of an object, found by reading all of it: a store may do so without keeping it.
    ///
    /// # Errors
    /// As [`get`](Self::get).
    fn read_back<'a>(&'a self, name: &'a str) -> StoreFuture<'a, (u64, u32)> {
        Box::pin(async { self.get(name).await.map(|bytes| (bytes.len() as u64, checksum(&bytes))) })
    }

    /// The length and CRC-32C that the store verified on upload, without reading the object. `None` if the
    /// store is not known to verify checksums: use [`read_back`](Self::read_back) then.
    ///
    /// # Errors
    /// As [`get`](Self::get), from a store that is asked.
    fn attest<'a>(&'a self, _name: &'a str) -> StoreFuture<'a, Option<(u64, u32)>> {
        Box::pin(async { Ok(None) })
    }

    /// Exactly these bytes of an object.
    ///
    /// # Errors
    /// [`Failure::NotFound`]; [`Failure::Short`] if the object ends before.
    fn get_range<'a>(&'a self, name: &'a str, range: Range<u64>) -> StoreFuture<'a, Bytes>;

    /// Length and age of an object, none if it is not there.
    ///
    /// # Errors
    /// [`StoreError`].
    fn info<'a>(&'a self, name: &'a str) -> StoreFuture<'a, Option<ObjectInfo>>;

    /// The objects whose names begin with `prefix` and come after `after`, in order of name, at most `max`
    /// of them. Fewer than `max` are all there are.
    ///
    /// A remote store reads every such name, whatever `max` is, and Azure also those up to `after`. To get
    /// all objects, call this once with `usize::MAX` instead of paging through them.
    ///
    /// # Errors
    /// [`StoreError`].
    fn list<'a>(&'a self, prefix: &'a str, after: &'a str, max: usize) -> StoreFuture<'a, Vec<ObjectInfo>>;

    /// One request of [`list`](Self::list): its first page, or the page that `token` continues with.
    ///
    /// All pages together contain what `list` returns, in any order and possibly with other objects.
    /// [`RetryingStore`] applies its timeout and retries to each page. The default implementation calls
    /// `list`.
    ///
    /// # Errors
    /// [`StoreError`]. The same page may be requested again.
    fn list_page<'a>(
        &'a self,
        prefix: &'a str,
        after: &'a str,
        max: usize,
        token: Option<&'a str>,
    ) -> StoreFuture<'a, Page> {
        listing::page_of_list(self, prefix, token.unwrap_or(after), max)
    }

    /// Removes an object; one that is not there is no error.
    ///
    /// # Errors
    /// [`StoreError`].
    fn delete<'a>(&'a self, name: &'a str) -> StoreFuture<'a, ()>;
}
