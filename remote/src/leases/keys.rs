//! The layout of the keys. No other module builds them. See `docs/internals/format.md`, "Shared metadata".
//!
//! Parts of a key that come from users are [`escaped`], except the last, which may contain a `/`.

use std::fmt;

use super::{Condition, Metadata, MetadataError, Put};

/// The prefix of all of Thalweg's keys.
pub const ROOT: &str = "/thalweg/";
/// The prefix of the keys about tiered storage.
pub const STORAGE: &str = "/thalweg/storage/";
/// The prefix of the cursors of subscriptions.
pub const SUBSCRIPTIONS: &str = "/thalweg/subscriptions/";
/// The prefix of the keys that say which partition a cursor in the log belongs to.
pub(crate) const SUBSCRIBED: &str = "/thalweg/subscribed/";
/// The prefix of the embedded store's leases, which it keeps as ordinary entries.
pub const LEASES: &str = "/thalweg/leases/";
/// The prefix of the marks by which a client of etcd recognizes its own writes.
pub const ATTEMPTS: &str = "/thalweg/attempts/";
/// The prefix of the keys that the test of conditional writes races for.
pub const RACES: &str = "/thalweg/races/";
/// The key that has the layout's version.
pub const LAYOUT: &str = "/thalweg/layout";
/// The layout of this version.
pub const LAYOUT_VERSION: &str = "1";

/// A resource that has one owner at a time.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Resource {
    /// What a shard uploads.
    Shard {
        /// The data directory's name: where it keeps its tiered data, which the next owner may take over.
        directory: String,
        /// The shard's number in it.
        shard: u16,
    },
    /// A topic's tiered data.
    Topic(String),
}

impl fmt::Display for Resource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Resource::Shard { directory, shard } => write!(f, "shard/{}/{shard}", escaped(directory)),
            Resource::Topic(name) => write!(f, "topic/{name}"),
        }
    }
}

/// The key of a resource's owner. It is never deleted, because the epoch must not restart.
#[must_use]
pub fn owner(thing: &Resource) -> String {
    format!("{STORAGE}owners/{thing}")
}

/// The key that records the version of a remote manifest.
#[must_use]
pub fn manifest(store: &str) -> String {
    format!("{STORAGE}manifests/{store}")
}

/// The key of a live writer. It expires with the writer's lease.
#[must_use]
pub fn writer(name: &str) -> String {
    format!("{STORAGE}writers/{name}")
}

/// How far a subscription has come in a partition.
#[must_use]
pub fn progress(subscription: &str, partition: &str) -> String {
    format!("{SUBSCRIPTIONS}{}/{partition}", escaped(subscription))
}

/// The id of the partition that a cursor in the log belongs to.
pub(crate) fn subscribed(subscription: &str, partition: &str) -> String {
    format!("{SUBSCRIBED}{}/{partition}", escaped(subscription))
}

/// A name as one part of a key: `%` and `/` as in a URL.
#[must_use]
pub fn escaped(name: &str) -> String {
    name.replace('%', "%25").replace('/', "%2F")
}

/// The subscription and the partition that a key of [`progress`] names.
pub(crate) fn split_progress(key: &str) -> Option<(String, &str)> {
    let (subscription, partition) = key.strip_prefix(SUBSCRIPTIONS)?.split_once('/')?;
    Some((subscription.replace("%2F", "/").replace("%25", "%"), partition))
}

/// Checks that the metadata has this layout, and records the layout if none is stored yet.
///
/// # Errors
/// [`MetadataError::Malformed`] if it has another one.
pub async fn check_layout(metadata: &dyn Metadata) -> Result<(), MetadataError> {
    let first = metadata.put_if(Put::new(LAYOUT, LAYOUT_VERSION), &[Condition::absent(LAYOUT)]).await;
    match first {
        Ok(_) => Ok(()),
        Err(MetadataError::Conflict { found: Some(entry), .. }) if entry.value == LAYOUT_VERSION => Ok(()),
        Err(MetadataError::Conflict { found: Some(entry), .. }) => {
            let found = String::from_utf8_lossy(&entry.value);
            let reason = format!(
                "the key layout has version {found}, but this build supports version {LAYOUT_VERSION}"
            );
            Err(MetadataError::Malformed { key: LAYOUT.to_owned(), reason })
        }
        Err(other) => Err(other),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_two_things_share_a_key() {
        assert_eq!(progress("a/b", "topics/c/0"), "/thalweg/subscriptions/a%2Fb/topics/c/0");
        assert_ne!(progress("a/b", "c"), progress("a", "b/c"));
        assert_ne!(escaped("a/b"), escaped("a%2Fb"));
        assert_eq!(split_progress(&progress("a/%2F%25", "b/%2F")), Some(("a/%2F%25".to_owned(), "b/%2F")));
        let shard = Resource::Shard { directory: "d".to_owned(), shard: 3 };
        assert_eq!(owner(&shard), "/thalweg/storage/owners/shard/d/3");
        assert_eq!(owner(&Resource::Topic("orders".to_owned())), "/thalweg/storage/owners/topic/orders");
    }
}
