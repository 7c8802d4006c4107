//! What an object store may answer instead.

/// The kinds of failure that make a difference to whoever asked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Failure {
    /// There is no such object. Some stores say the same of a bucket that is missing.
    NotFound,
    /// The object is shorter than what was asked for.
    Short,
    /// The store does not let us: a wrong key, a missing right or bucket, a name that no object may have.
    Refused,
    /// The store asks for fewer requests.
    Throttled,
    /// No answer in time, or none at all.
    Unreachable,
    /// What came is not what the store says it has.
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
            Self::Throttled => "throttled",
            Self::Unreachable => "unreachable",
            Self::Damaged => "damaged",
            Self::Other => "other",
        }
    }
}

/// An object store did not do what it was asked to.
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
    /// Whether the same request may succeed a little later.
    #[must_use]
    pub fn is_retryable(&self) -> bool {
        matches!(self.failure, Failure::Throttled | Failure::Unreachable | Failure::Damaged | Failure::Other)
    }

    /// The former name of [`is_retryable`](Self::is_retryable).
    #[must_use]
    #[deprecated(note = "use `is_retryable`")]
    pub fn is_passing(&self) -> bool {
        self.is_retryable()
    }

    /// Whether the object is not there, or not as it was written: or it was damaged on its way.
    #[must_use]
    pub fn is_loss(&self) -> bool {
        matches!(self.failure, Failure::NotFound | Failure::Short | Failure::Damaged)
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
