//! Whether other processes can write to a log.

use std::sync::Arc;

use thalweg_io::DirLock;

use crate::config::Config;

/// Whether other processes can write to the log while this one has it open.
///
/// One process of a shared log is its *owner*: it runs the engine, and serves the others, its *guests*. All
/// have the same [`Log`](crate::Log), and share the syncs. A guest has no appenders, replicas or
/// [`watermarks`](crate::Partition::watermarks). When the owner ends, a guest takes over with its own
/// settings. After a close or a normal exit, no call fails. After a kill, calls in flight fail with
/// [`OwnerLost`](crate::AppendError::OwnerLost).
///
/// A guest that is stopped with unread replies while the owner closes sees a kill. While the owner holds a
/// guest's appends for uploads, that guest's appends to other partitions can wait too.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Access {
    /// No other process can open the log for writing.
    #[default]
    Exclusive,
    /// The process becomes the owner if the log has none, now or later.
    Shared,
    /// The process never becomes the owner. Its opening and its calls wait for one, for at most
    /// `commit.io_timeout_ms`.
    Guest,
}

impl Config {
    /// These settings with [`Access::Shared`].
    ///
    /// ```
    /// # let dir = tempfile::tempdir()?;
    /// use thalweg::{Config, Engine};
    ///
    /// let owner = Engine::open(Config::small(dir.path()).shared())?;
    /// let guest = Engine::open(Config::small(dir.path()).shared())?; // usually in another process
    /// guest.open_or_create("orders", Default::default())?.append_blocking("buy 5")?;
    /// assert_eq!(owner.partition("orders")?.last(1).wait()?.len(), 1);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn shared(self) -> Config {
        Config { access: Access::Shared, ..self }
    }
}

/// The directory's lock, which a member of a shared log takes before it opens the engine.
#[derive(Clone, Debug)]
pub(crate) struct MemberLock(pub Arc<DirLock>);

impl PartialEq for MemberLock {
    fn eq(&self, other: &MemberLock) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for MemberLock {}
