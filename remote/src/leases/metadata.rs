//! The interface of a metadata store.
//!
//! Every write can be conditional. The store evaluates the conditions, so safety does not depend on clocks;
//! `owner` and `progress` build on that. Two stores implement [`Metadata`]: `Embedded` uses the engine's own
//! log and needs no server, and `Etcd` (feature `etcd`) is shared by many machines. `keys` has the layout.

use std::future::Future;
use std::pin::Pin;
use std::time::Duration;

use super::entry::{Condition, Entry, Lease, LeaseId, Listing, Put, Revision, WatchEvent};
use super::error::MetadataError;

/// The pending result of a request to a metadata store.
pub type MetadataFuture<'a, T> = Pin<Box<dyn Future<Output = Result<T, MetadataError>> + Send + 'a>>;

/// A metadata store. An acknowledged write is durable and visible to all clients.
pub trait Metadata: Send + Sync + 'static {
    /// What is there under a key.
    ///
    /// # Errors
    /// [`MetadataError::Unavailable`].
    fn get<'a>(&'a self, key: &'a str) -> MetadataFuture<'a, Option<Entry>>;

    /// Everything whose key begins with `prefix`, in order of keys, at one moment.
    ///
    /// # Errors
    /// [`MetadataError::Unavailable`].
    fn list<'a>(&'a self, prefix: &'a str) -> MetadataFuture<'a, Listing>;

    /// Gives a key a value if all `conditions` hold, and says at which revision. They may be about other
    /// keys too.
    ///
    /// # Errors
    /// [`MetadataError::Conflict`] with what is there instead; [`MetadataError::NoSuchLease`],
    /// [`MetadataError::TooLarge`]; after [`MetadataError::Unavailable`] the value may be there or not.
    fn put_if<'a>(&'a self, put: Put, conditions: &'a [Condition]) -> MetadataFuture<'a, Revision>;

    /// Removes a key if all `conditions` hold. One that is not there is no error by itself.
    ///
    /// # Errors
    /// As [`put_if`](Self::put_if).
    fn delete_if<'a>(&'a self, key: &'a str, conditions: &'a [Condition]) -> MetadataFuture<'a, Revision>;

    /// Follows the keys that begin with `prefix`: every change later than the revision `after`, none left
    /// out; without one it begins with a listing.
    fn watch(&self, prefix: &str, after: Option<Revision>) -> Box<dyn Watch>;

    /// Grants a lease for at least `ttl`. Keys are bound to it when they are put, and go when it ends.
    ///
    /// # Errors
    /// [`MetadataError::Unavailable`].
    fn grant(&self, ttl: Duration) -> MetadataFuture<'_, Lease>;

    /// Gives a lease its whole time again.
    ///
    /// # Errors
    /// [`MetadataError::NoSuchLease`] if it has ended.
    fn keep_alive(&self, lease: LeaseId) -> MetadataFuture<'_, ()>;

    /// Ends a lease now. One that has ended is no error.
    ///
    /// # Errors
    /// [`MetadataError::Unavailable`].
    fn revoke(&self, lease: LeaseId) -> MetadataFuture<'_, ()>;
}

/// A stream of the changes under a prefix. Dropping a pending `next` loses no event.
pub trait Watch: Send {
    /// What is new; waits until there is something, also while the store can't be reached.
    ///
    /// # Errors
    /// [`MetadataError`] if the store is closed, or refuses.
    fn next(&mut self) -> MetadataFuture<'_, WatchEvent>;
}
