//! The handle of a partition in an object store: append to it, flush it, read from it.

use std::ops::Range;
use std::sync::{Arc, RwLock};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use thalweg::detail::{Mark, Resumed};
use thalweg::{Batch, Offset, ReadFrom, Reader};
use thalweg_io::mutex::unpoisoned;

use super::object_cursors::ObjectCursors;
use super::object_log::within;
use super::outcomes::Outcomes;
use super::pending::Spawner;
use super::{Components, Durability, Pending, Table};
use crate::subscriptions::{DurableLog, Operation, Subscription};
use crate::wal::WalError;

type Appending = BoxFuture<'static, Result<Range<Offset>, WalError>>;

/// A partition of an [`ObjectLog`](super::ObjectLog). Cheap to clone. It works until its log is closed.
#[derive(Clone)]
pub struct ObjectPartition {
    pub(super) components: Components,
    pub(super) table: Table,
    pub(super) runtime: Spawner,
    pub(super) timeout: Duration,
    pub(super) is_closing: Arc<RwLock<bool>>,
    pub(super) outcomes: Outcomes,
}

impl std::fmt::Debug for ObjectPartition {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("ObjectPartition").field(&self.components.wal.partition().name()).finish()
    }
}

impl ObjectPartition {
    fn run<T: Send + 'static>(
        &self,
        work: impl Future<Output = Result<T, WalError>> + Send + 'static,
    ) -> Pending<T> {
        Pending::spawn(&self.runtime, within(self.timeout, work))
    }

    /// Appends a record or a batch, in the order of the calls. It resolves to the offsets when they are
    /// committed. Keep many in flight: they share an object.
    ///
    /// # Errors
    /// [`WalError::Full`] if too many are in flight: wait until the partition is [`ready`](Self::ready).
    /// After [`WalError::Timeout`] or [`WalError::Fenced`], the records may or may not be committed.
    pub fn append(&self, batch: impl Into<Batch>) -> Pending<Range<Offset>> {
        self.append_until(batch, Durability::Committed)
    }

    /// As [`append`](Self::append), with a choice of what to wait for.
    pub fn append_until(&self, batch: impl Into<Batch>, until: Durability) -> Pending<Range<Offset>> {
        if self.runtime.origin.is_inherited() {
            return Pending::forked();
        }
        let is_closing = unpoisoned(self.is_closing.read());
        if *is_closing {
            return Pending::refused(WalError::Closed.into());
        }
        let outcomes = &self.outcomes;
        let timeout = self.timeout;
        let appending = match self.start_append(batch.into(), until) {
            Ok(appending) => outcomes.track(appending),
            Err(error) => return Pending::refused(outcomes.refuse(error)),
        };
        Pending::spawn_tracked(&self.runtime, async move {
            let mut appending = Box::pin(appending);
            if let Ok(appended) = tokio::time::timeout(timeout, &mut appending).await {
                return appended;
            }
            // A timeout is no refusal. The append goes on as one whose result was dropped.
            drop(tokio::spawn(appending));
            Err(WalError::Timeout.into())
        })
    }

    /// Begins an append, or returns the error if that is known at once.
    fn start_append(&self, batch: Batch, until: Durability) -> Result<Appending, WalError> {
        self.outcomes.losses.check_new(&self.outcomes.name)?;
        // A program's own backend may spawn tasks.
        let started = crate::threads::in_context(&self.runtime.handle, || {
            let mut appending = self.components.wal.append(batch, until);
            match (&mut appending).now_or_never() {
                Some(result) => result.map(|offsets| std::future::ready(Ok(offsets)).boxed()),
                None => Ok(appending),
            }
        });
        started.map_err(|error| {
            WalError::Invalid(format!("cannot start a thread to append for one that is exiting: {error}"))
        })?
    }

    /// Resolves when the buffer has room, or when the store has stalled and appends fail at once.
    pub fn ready(&self) -> Pending<()> {
        let wal = self.components.wal.clone();
        self.run(async move {
            wal.ready().await;
            Ok(())
        })
    }

    /// Commits the earlier appends without waiting for their batch timeout.
    ///
    /// It follows the [engine's rule](thalweg::Partition::flush), with a [`Pending`] for a ticket: after a
    /// refusal that no caller has read, it fails permanently. [`resume`](Self::resume), and use its mark.
    ///
    /// # Errors
    /// [`WalError::EarlierAppendLost`], which a retry does not end. After [`WalError::Timeout`], retry.
    pub fn flush(&self) -> Pending<()> {
        self.flush_since(Mark::default())
    }

    /// As [`flush`](Self::flush), but it fails only for refusals after `mark`.
    ///
    /// # Errors
    /// As `flush`, and [`WalError::Invalid`] for a mark from before the partition was opened.
    pub fn flush_since(&self, mark: Mark) -> Pending<()> {
        let Outcomes { name, losses, .. } = self.outcomes.clone();
        self.after_earlier_appends(async { Ok(()) }).finish_with(move |()| losses.check_flush(&name, mark))
    }

    /// A mark for the appends from now on. Unlike [`resume`](Self::resume), it accepts no loss.
    #[must_use]
    pub fn mark(&self) -> Mark {
        self.outcomes.losses.mark()
    }

    /// Accepts that earlier appends were [lost](Self::flush), so that appends and `close` succeed again. It
    /// commits the earlier appends, and resolves to the offset after those that were stored, and to a mark
    /// for [`flush_since`](Self::flush_since). Wait for it: a dropped `resume` does not count.
    ///
    /// A full buffer or a batch that is too large leaves no gap before that offset. After another refusal,
    /// such as a full disk, appends that were already in flight may have been stored.
    pub fn resume(&self) -> Pending<Resumed> {
        let Outcomes { name, losses, .. } = self.outcomes.clone();
        let Components { wal, segments, .. } = self.components.clone();
        let resuming = async move {
            Ok(Resumed { end: segments.offsets(wal.partition()).await?.end, mark: Mark::default() })
        };
        self.after_earlier_appends(resuming).finish_with(move |resumed| {
            resumed.mark = losses.resume(&name);
            Ok(())
        })
    }

    /// Runs `work` once each earlier append is committed or refused.
    fn after_earlier_appends<T: Send + 'static>(
        &self,
        work: impl Future<Output = Result<T, WalError>> + Send + 'static,
    ) -> Pending<T> {
        if self.runtime.origin.is_inherited() {
            return Pending::forked();
        }
        // A closing log no longer records the appends that it refuses.
        if *thalweg_io::mutex::unpoisoned(self.is_closing.read()) {
            return Pending::refused(WalError::Closed.into());
        }
        let (wal, earlier) = (self.components.wal.clone(), self.outcomes.earlier_appends());
        self.run(async move {
            wal.flush().await?;
            earlier.await;
            work.await
        })
    }

    /// Reads committed records, from the engine or from the store.
    #[must_use]
    pub fn read(&self, from: ReadFrom) -> Reader {
        self.components.segments.read(self.components.wal.partition(), from)
    }

    /// The offsets of its committed records.
    pub fn offsets(&self) -> Pending<Range<Offset>> {
        let Components { wal, segments, .. } = self.components.clone();
        self.run(async move { segments.offsets(wal.partition()).await })
    }

    /// Permanently removes the records below `to`.
    pub fn trim(&self, to: Offset) -> Pending<()> {
        let Components { wal, segments, .. } = self.components.clone();
        self.run(async move { segments.trim(wal.partition(), to).await })
    }
}

/// Its cursors are in the object store too.
impl DurableLog for ObjectPartition {
    fn append(&self, batch: Batch) -> Operation<Range<Offset>> {
        let appending = ObjectPartition::append(self, batch);
        Operation::new(async move { Ok(appending.await?) })
    }

    fn flush(&self) -> Operation<()> {
        DurableLog::flush_since(self, Mark::default())
    }

    fn flush_since(&self, mark: Mark) -> Operation<()> {
        let flushing = ObjectPartition::flush_since(self, mark);
        Operation::new(async move { Ok(flushing.await?) })
    }

    fn mark(&self) -> Mark {
        ObjectPartition::mark(self)
    }

    fn resume(&self) -> Operation<Mark> {
        let resuming = ObjectPartition::resume(self);
        Operation::new(async move { Ok(resuming.await?.mark) })
    }

    fn subscription(&self, name: &str) -> Subscription {
        let ObjectPartition { components, table, runtime, timeout, .. } = self.clone();
        let cursors = Arc::new(ObjectCursors { table, runtime, timeout });
        Subscription::new(cursors, name, components.wal.partition().clone())
    }
}
