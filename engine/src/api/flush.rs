//! Waits for a partition's earlier appends, and goes on after some were lost.

use std::sync::PoisonError;

use crate::api::fetching::FetchOptions;
use crate::api::log::Log;
use crate::api::lookup::Lookup;
use crate::api::partition::Partition;
use crate::api::partition_ext::PartitionExt;
use crate::ids::Offset;
use crate::mailbox::fetch::FetchError;

impl Partition {
    /// Waits until the earlier appends are durable, also those with [`Ack::Accepted`], and returns the offset
    /// after them. For a replica it returns the high watermark.
    ///
    /// If an append is refused and nobody reads its ticket, `flush` and `close` fail until you call
    /// [`resume`], and a `resume` on another thread or through another handle does not count for your flush.
    /// Appends fail too, until a `resume` or until one of them has returned the error.
    ///
    /// ```
    /// # let dir = tempfile::tempdir().unwrap();
    /// # let engine = thalweg::Engine::open(thalweg::Config::small(dir.path()))?;
    /// # let events = engine.create("events", Default::default())?;
    /// drop(events.append("stored"));
    /// drop(events.append(vec![0; 100 << 20])); // too large
    /// drop(events.append("refused, so that there is no gap"));
    /// assert!(events.flush().wait().is_err());
    /// assert_eq!(events.resume().wait()?.0, 1); // append again from here
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// - A refusal in a ticket that is still held needs no `resume`, but fails flushes until it is read.
    /// - A partition loses nothing by its own empty batch, failed [`at`] condition or deletion.
    /// - Async tasks are told apart by their handles, so give each its own clone. A task that moves between
    ///   threads may have to resume once on each.
    /// - A flush may also fail for another caller's loss. Its own `resume` ends that too.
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
        let this = self.as_handle(&self.handle);
        Lookup::new(self.clone(), async move {
            let end = this.earlier_appends().await?;
            this.link.mailbox.losses().check_flush(&this.id, this.handle.caller())?;
            Ok(end)
        })
    }

    /// Accepts that earlier appends were [lost](Self::flush), so that appends and the flushes of this thread
    /// and handle succeed again. Like a flush, it waits for the earlier appends, and returns the offset after
    /// those that were stored. After atomic appends, use [`Log::resume`].
    ///
    /// # Errors
    /// [`FetchError`], if the partition was deleted or its shard has ended.
    pub fn resume(&self) -> Lookup<Offset> {
        let (this, caller) = (self.clone(), self.handle.caller());
        Lookup::new(self.clone(), async move {
            let end = this.earlier_appends().await?;
            this.link.mailbox.losses().resume(&this.id, caller);
            Ok(end)
        })
    }

    /// Waits until each earlier append is durable or refused. Returns the offset after them.
    pub(super) async fn earlier_appends(&self) -> Result<Offset, FetchError> {
        self.link.mailbox.check_process()?;
        if let Some(appender) = self.link.mailbox.appenders.writing(self.id) {
            let end = appender.end();
            appender.wait_for(self.link.mailbox.driver.get().copied(), || appender.has_stored(end)).await?;
        }
        let mut unflushed = self.latest().await?;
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
    /// It also counts for the handles that `partitions` were cloned from.
    ///
    /// # Errors
    /// [`FetchError`], if a partition was deleted or its shard has ended.
    pub fn resume(&self, partitions: &[Partition]) -> Lookup<Vec<Offset>> {
        let callers = partitions.iter().map(|it| [it.handle.caller(), it.handle.original().caller()]);
        let (log, partitions, callers) = (self.clone(), partitions.to_vec(), Vec::from_iter(callers));
        Lookup(Box::pin(async move {
            let mut ends = Vec::new();
            for partition in &partitions {
                ends.push(partition.earlier_appends().await.map_err(|error| partition.named(error))?);
            }
            let _between_atomics = log.inner.atomic_order.lock().unwrap_or_else(PoisonError::into_inner);
            for (partition, callers) in partitions.iter().zip(callers) {
                let losses = partition.link.mailbox.losses();
                callers.into_iter().for_each(|caller| losses.resume(&partition.id, caller));
            }
            Ok(ends)
        }))
    }
}
