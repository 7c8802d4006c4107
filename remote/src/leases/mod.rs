//! The errors of the small key-value store that keeps subscriptions' cursors and upload leases.

pub(crate) mod embedded;
pub(crate) mod entry;
mod error;
#[cfg(feature = "etcd")]
pub(crate) mod etcd;
pub(crate) mod keys;
pub(crate) mod metadata;
pub(crate) mod owner;
pub(crate) mod progress;
pub(crate) mod race;

pub(crate) use embedded::Embedded;
pub use embedded::OpenError;
pub(crate) use entry::{Change, Condition, Entry, Lease, LeaseId, Listing, Put, Revision, WatchEvent};
pub use error::MetadataError;
pub(crate) use metadata::{Metadata, MetadataFuture, Watch};
