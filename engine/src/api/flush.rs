//! Waits for a partition's earlier appends, and goes on after some were lost.

use thalweg_io::mutex::lock;

use crate::api::fetching::FetchOptions;
use crate::api::log::Log;
use crate::api::lookup::Lookup;
use crate::api::partition::Partition;
use crate::ids::Offset;
use crate::mailbox::fetch::FetchError;
use crate::mailbox::loss::Mark;

/// Where a partition goes on after a [`resume`](Partition::resume).
///
/// ```
/// # use thalweg::*;
/// # let engine = Engine::open_in_memory(Config::small("unused"))?;
/// # let orders = engine.create("orders", Default::default())?;
/// let detail::Resumed { end, mark } = orders.resume().wait()?;
/// assert_eq!(orders.flush_since(mark).wait()?, end);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use = "after a loss, `flush` fails permanently: pass this `mark` to `flush_since`"]
pub struct Resumed {
    /// The offset after the earlier appends that were stored.
    pub end: Offset,
    /// The mark to pass to later flushes.
    pub mark: Mark,
}

impl Partition {
    /// Waits until the earlier appends are durable, also those with [`Ack::Accepted`], and returns the offset
    /// after them. For a replica it returns the high watermark. It ends the wait of `group.linger_us`.
    ///
    /// It covers every append since the log was opened. If one is refused and its ticket is dropped unread,
    /// that is a *loss*, and `flush` fails permanently. To go on, call [`resume`], and pass the mark that it
    /// returns to [`flush_since`](Self::flush_since).
    ///
    /// ```
    /// # let dir = tempfile::tempdir().unwrap();
    /// # let engine = thalweg::Engine::open(thalweg::Config::small(dir.path()))?;
    /// # let events = engine.create("events", Default::default())?;
    /// drop(events.append("stored"));
    /// drop(events.append(vec![0; 100 << 20])); // too large
    /// drop(events.append("refused, so that there is no gap"));
    /// assert!(events.flush().wait().is_err());
    /// let resumed = events.resume().wait()?;
    /// assert_eq!(resumed.end.0, 1); // append again from here
    /// drop(events.append("smaller"));
    /// events.flush_since(resumed.mark).wait()?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// - After a loss, appends fail too, until a `resume` or until one of them has returned the error.
    /// - `close` fails for a loss that no caller has resumed.
    /// - A refusal in a ticket that is still held fails flushes until it is read, and is then no loss.
    /// - A partition loses nothing by its own empty batch, failed [`at`] condition or deletion.
    ///
    /// # Errors
    /// [`FetchError::Ended`] with [`EarlierAppendLost`], or with the reason why the shard has ended. Do not
    /// retry the flush: [`resume`], and append the missing records again.
    ///
    /// [`Ack::Accepted`]: crate::Ack::Accepted
    /// [`at`]: crate::PreparedAppend::at
    /// [`EarlierAppendLost`]: crate::AppendError::EarlierAppendLost
    /// [`resume`]: Self::resume
    pub fn flush(&self) -> Lookup<Offset> {
        self.flush_since(Mark::default())
    }

    /// As [`flush`](Self::flush), but it fails only for refusals after `mark`. Those may be of any caller's
    /// appends to this partition, and no `resume` hides them.
    ///
    /// # Errors
    /// As `flush`, and with [`StaleMark`](crate::AppendError::StaleMark) for a mark of an earlier opening.
    pub fn flush_since(&self, mark: Mark) -> Lookup<Offset> {
        let this = self.clone();
        Lookup::new(self.clone(), async move {
            let end = this.settled_end().await?;
            this.link.mailbox.losses().check_flush(&this.id, mark)?;
            Ok(end)
        })
    }

    /// A mark for the appends from now on, such as those of one request. It costs one atomic load, and unlike
    /// [`resume`](Self::resume) it accepts no loss.
    #[must_use]
    pub fn mark(&self) -> Mark {
        self.link.mailbox.losses().mark()
    }

    /// Accepts that earlier appends were [lost](Self::flush), so that appends and `close` succeed again. Like
    /// a flush, it waits for the earlier appends. It returns where they end, and a mark for the appends that
    /// are made after it has returned. After atomic appends, use [`Log::resume`].
    ///
    /// # Errors
    /// [`FetchError`], if the partition was deleted or its shard has ended.
    pub fn resume(&self) -> Lookup<Resumed> {
        let this = self.clone();
        Lookup::new(self.clone(), async move { Ok(this.resume_at(this.settled_end().await?)) })
    }

    fn resume_at(&self, end: Offset) -> Resumed {
        Resumed { end, mark: self.link.mailbox.losses().resume(&self.id) }
    }

    /// As [`earlier_appends`](Self::earlier_appends), unless the log has begun to close. It then still serves
    /// reads for its uploads, but no longer records the appends that it refuses.
    async fn settled_end(&self) -> Result<Offset, FetchError> {
        self.link.mailbox.refusal().map_or(Ok(()), Err)?;
        self.earlier_appends().await
    }

    /// Waits until each earlier append is durable or refused. Returns the offset after them.
    pub(super) async fn earlier_appends(&self) -> Result<Offset, FetchError> {
        self.link.mailbox.check_process()?;
        let _flushing = self.link.mailbox.begin_flush();
        self.await_appends(true).await
    }

    /// As [`earlier_appends`](Self::earlier_appends), but it ends no linger.
    pub(super) async fn lingering_appends(&self) -> Result<Offset, FetchError> {
        self.await_appends(false).await
    }

    async fn await_appends(&self, is_flush: bool) -> Result<Offset, FetchError> {
        if let Some(appender) = self.link.mailbox.appenders.writing(self.id) {
            let end = appender.end();
            appender.wait_for(self.link.mailbox.driver.get().copied(), || appender.has_stored(end)).await?;
        }
        let mut unflushed = self.ask_latest(is_flush).await?;
        while !unflushed.is_empty() {
            let options = FetchOptions { bytes_max: 1, wait: true, ..FetchOptions::default() };
            unflushed.start = match self.fetch(unflushed.start, options).await {
                Err(FetchError::BelowLogStart { log_start, .. }) => log_start,
                fetched => fetched?.end,
            };
        }
        Ok(unflushed.end)
    }
}

impl Log {
    /// As [`Partition::resume`], for several partitions at one moment. Resuming them one by one fails while
    /// another thread drops the tickets of atomic appends, because each is then lost in all its partitions.
    ///
    /// # Errors
    /// [`FetchError`], if a partition was deleted or its shard has ended.
    pub fn resume(&self, partitions: &[Partition]) -> Lookup<Vec<Resumed>> {
        let log = self.clone();
        let partitions = partitions.to_vec();
        Lookup(Box::pin(async move {
            let mut ends = Vec::new();
            for partition in &partitions {
                ends.push(partition.settled_end().await.map_err(|error| partition.named(error))?);
            }
            let _between_atomics = lock(&log.inner.atomic_order);
            Ok(partitions.iter().zip(ends).map(|(partition, end)| partition.resume_at(end)).collect())
        }))
    }
}
