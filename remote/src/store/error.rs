//! Errors of an object store.

/// The kinds of failure that callers treat differently.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Failure {
    /// There is no such object. Some stores say the same of a bucket that is missing.
    NotFound,
    /// The object is shorter than what was asked for.
    Short,
    /// Access is denied: wrong credentials, a missing permission or bucket, or an invalid name.
    Refused,
    /// The object is in an archive class, from which it must be restored before it can be read.
    Archived,
    /// The store asks for fewer requests.
    Throttled,
    /// A timeout, or no connection.
    Unreachable,
    /// The data is corrupt.
    Damaged,
    /// Anything else.
    Other,
}

impl Failure {
    /// One word, for metrics.
    #[must_use]
    pub fn label(self) -> &'static str {
        match self {
            Self::NotFound => "not_found",
            Self::Short => "short",
            Self::Refused => "refused",
            Self::Archived => "archived",
            Self::Throttled => "throttled",
            Self::Unreachable => "unreachable",
            Self::Damaged => "damaged",
            Self::Other => "other",
        }
    }
}

/// A request to an object store failed.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{store}: {operation} {name:?}: {reason}")]
pub struct StoreError {
    /// Where the store is.
    pub store: String,
    /// What was asked.
    pub operation: Operation,
    /// The object, or the prefix.
    pub name: String,
    /// What kind of failure it is.
    pub failure: Failure,
    /// What the store said.
    pub reason: String,
}

impl StoreError {
    pub(crate) fn new(store: &str, operation: Operation, name: &str, failure: Failure, reason: &str) -> Self {
        Self { store: store.into(), operation, name: name.into(), failure, reason: reason.into() }
    }

    /// Whether the failure is transient, so that a retry may succeed.
    #[must_use]
    pub fn is_retryable(&self) -> bool {
        matches!(self.failure, Failure::Throttled | Failure::Unreachable | Failure::Damaged | Failure::Other)
    }

    /// Whether the store is a directory, and its disk or its quota is full.
    pub(crate) fn is_disk_full(&self) -> bool {
        self.store.starts_with("file:")
            && ["(os error 28)", "(os error 122)"].iter().any(|it| self.reason.contains(it))
    }

    /// Whether the object is missing, truncated or corrupt. The corruption may have happened in transit.
    #[must_use]
    pub fn is_loss(&self) -> bool {
        matches!(self.failure, Failure::NotFound | Failure::Short | Failure::Damaged)
    }

    /// Whether the object is [lost](Self::is_loss) or [archived](Failure::Archived), which says nothing about
    /// the other objects.
    #[must_use]
    pub fn is_unreadable(&self) -> bool {
        self.is_loss() || self.failure == Failure::Archived
    }
}

/// What can be asked of a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Operation {
    /// [`create`](super::ObjectStore::create)
    Create,
    /// [`multipart`](super::ObjectStore::multipart)
    Multipart,
    /// [`get`](super::ObjectStore::get)
    Get,
    /// [`get_range`](super::ObjectStore::get_range)
    GetRange,
    /// [`info`](super::ObjectStore::info)
    Info,
    /// [`list`](super::ObjectStore::list)
    List,
    /// [`delete`](super::ObjectStore::delete)
    Delete,
}

impl Operation {
    /// One word, for messages and metrics.
    #[must_use]
    pub fn label(self) -> &'static str {
        match self {
            Self::Create => "create",
            Self::Multipart => "multipart",
            Self::Get => "get",
            Self::GetRange => "get_range",
            Self::Info => "info",
            Self::List => "list",
            Self::Delete => "delete",
        }
    }
}

impl std::fmt::Display for Operation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.label())
    }
}
