//! The entries, conditions and events of a metadata store.

use bytes::Bytes;

use super::MetadataError;

/// Most bytes of a value: these are small things, and a group of changes is one batch of the log.
pub const VALUE_BYTES_MAX: usize = 256 << 10;

/// A moment in a store's history. It grows with every change, and no two changes of a key share one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Revision(pub u64);

/// A lease's number, never given out twice by a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LeaseId(pub u64);

/// A lease as granted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lease {
    /// Its number.
    pub id: LeaseId,
    /// How long it lives without being kept alive: what was asked for, or a little more.
    pub ttl: std::time::Duration,
}

/// A key with its value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The key.
    pub key: String,
    /// The value.
    pub value: Bytes,
    /// When the key was last put.
    pub revision: Revision,
    /// The lease it ends with.
    pub lease: Option<LeaseId>,
}

/// Everything under a prefix.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listing {
    /// The moment it shows. A watch from here on continues it without a gap.
    pub revision: Revision,
    /// What was there, in order of keys.
    pub entries: Vec<Entry>,
}

/// A value to be put.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Put {
    /// The key; it begins with `/`.
    pub key: String,
    /// The value, at most [`VALUE_BYTES_MAX`].
    pub value: Bytes,
    /// The lease with which the key goes.
    pub lease: Option<LeaseId>,
}

impl Put {
    /// A value that stays.
    pub fn new(key: impl Into<String>, value: impl Into<Bytes>) -> Put {
        Put { key: key.into(), value: value.into(), lease: None }
    }

    /// The same, to go when `lease` ends.
    #[must_use]
    pub fn with_lease(self, lease: LeaseId) -> Put {
        Put { lease: Some(lease), ..self }
    }

    /// Refuses what no store takes.
    pub(super) fn check(&self) -> Result<(), MetadataError> {
        if self.value.len() <= VALUE_BYTES_MAX {
            return Ok(());
        }
        let (key, size) = (self.key.clone(), self.value.len());
        Err(MetadataError::TooLarge { key, size, limit: VALUE_BYTES_MAX })
    }
}

/// What has to be so for a write to happen.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Condition {
    /// The key it is about.
    pub key: String,
    /// The revision at which it was last put; none: it must not be there.
    pub revision: Option<Revision>,
}

impl Condition {
    /// The key is not there.
    pub fn absent(key: impl Into<String>) -> Condition {
        Condition { key: key.into(), revision: None }
    }

    /// The key is as it was put at `revision`.
    pub fn at(key: impl Into<String>, revision: Revision) -> Condition {
        Condition { key: key.into(), revision: Some(revision) }
    }

    /// The key is as the caller found it.
    pub fn unchanged(key: impl Into<String>, found: Option<&Entry>) -> Condition {
        Condition { key: key.into(), revision: found.map(|entry| entry.revision) }
    }

    /// Whether it holds, the key being as `there` says.
    #[must_use]
    pub fn holds(&self, there: Option<&Entry>) -> bool {
        self.revision == there.map(|entry| entry.revision)
    }
}

/// One change of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// It has this value now.
    Put(Entry),
    /// It is gone.
    Deleted {
        /// The key.
        key: String,
        /// When it went.
        revision: Revision,
    },
}

impl Change {
    /// The key that changed.
    #[must_use]
    pub fn key(&self) -> &str {
        match self {
            Change::Put(entry) => &entry.key,
            Change::Deleted { key, .. } => key,
        }
    }

    /// When it changed.
    #[must_use]
    pub fn revision(&self) -> Revision {
        match self {
            Change::Put(entry) => entry.revision,
            Change::Deleted { revision, .. } => *revision,
        }
    }
}

/// An event from a watch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WatchEvent {
    /// The next changes, in order. Those of one revision arrive together.
    Changes(Vec<Change>),
    /// A full resync: the watch fell too far behind, and this listing replaces all earlier events.
    Anew(Listing),
}
