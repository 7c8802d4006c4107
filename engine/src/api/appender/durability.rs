//! Waits until an appender's records are durable.

use std::sync::Arc;

use crate::api::partition::ShardLink;
use crate::ids::Offset;
use crate::mailbox::append::AppendError;
use crate::mailbox::appender::AppenderStatus;
use crate::mailbox::slot::block_on;

/// Tells any thread or task how far an [`Appender`](super::Appender)'s records are durable. It is cheap to
/// clone, and may outlive the appender.
///
/// ```
/// # let dir = tempfile::tempdir().unwrap();
/// # let engine = thalweg::Engine::open(thalweg::Config::small(dir.path()))?;
/// # let mut appender = engine.create("orders", Default::default())?.appender()?;
/// let durability = appender.durability();
/// let offset = appender.append("buy 5")?;
/// let confirming = std::thread::spawn(move || durability.wait(offset));
/// assert!(confirming.join().unwrap()? > offset);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone)]
pub struct Durability {
    pub(super) status: Arc<AppenderStatus>,
    pub(super) link: ShardLink,
}

impl Durability {
    /// The offset after the last durable record. It costs one atomic load.
    #[must_use]
    pub fn end(&self) -> Offset {
        self.status.durable_end()
    }

    /// Blocks until the record at `offset` is durable, even if it has yet to be appended. Returns the offset
    /// after the last durable record, which may cover many more. It reports a refusal only once the records
    /// before the refused one are durable.
    ///
    /// # Errors
    /// [`AppendError::AppenderStopped`] if the record was refused, [`AppendError::AppenderClosed`] if it was
    /// never appended, or the reason why the partition or its shard has ended. On the thread that drives an
    /// [`OwnedShard`](crate::OwnedShard), [`AppendError::WouldWaitForItself`].
    pub fn wait(&self, offset: Offset) -> Result<Offset, AppendError> {
        self.wait_before(Offset(offset.0.saturating_add(1)))
    }

    /// As [`wait`](Self::wait), in any async runtime.
    ///
    /// # Errors
    /// As [`wait`](Self::wait).
    pub async fn reached(&self, offset: Offset) -> Result<Offset, AppendError> {
        self.stored_before(Offset(offset.0.saturating_add(1))).await
    }

    /// As [`Appender::flush`](super::Appender::flush), in any async runtime, for the records that were
    /// appended before this call. Unlike [`reached`](Self::reached), it ends the wait of `group.linger_us`.
    ///
    /// # Errors
    /// As [`wait`](Self::wait).
    pub fn flush(&self) -> impl Future<Output = Result<Offset, AppendError>> + Send + use<> {
        let (this, end) = (self.clone(), self.status.end());
        async move {
            this.link.mailbox.check_process()?;
            let _flushing = this.link.mailbox.begin_flush();
            this.stored_before(end).await
        }
    }

    pub(super) fn wait_before(&self, end: Offset) -> Result<Offset, AppendError> {
        self.link.mailbox.check_process()?;
        let is_decided = || self.status.has_stored(end).is_some();
        let may_spin = !is_decided() && end <= self.status.end() && !self.link.mailbox.is_driven_here();
        let _waiter = may_spin.then(|| self.link.pool.spin.spin(is_decided));
        block_on(self.stored_before(end))
    }

    async fn stored_before(&self, end: Offset) -> Result<Offset, AppendError> {
        let (status, mailbox) = (&self.status, &self.link.mailbox);
        mailbox.check_process()?;
        match status.wait_for(mailbox.driver.get().copied(), || status.has_stored(end)).await? {
            true => Ok(status.durable_end()),
            false => Err(status.receive_error()),
        }
    }
}

impl std::fmt::Debug for Durability {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Durability({}, end {})", self.status.partition, self.end())
    }
}
