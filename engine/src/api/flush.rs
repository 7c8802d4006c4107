//! Waits for a partition's earlier appends, and goes on after some were lost.

use std::sync::PoisonError;

use crate::api::fetching::FetchOptions;
use crate::api::log::Log;
use crate::api::lookup::Lookup;
use crate::api::partition::Partition;
use crate::ids::Offset;
use crate::mailbox::fetch::FetchError;
use crate::mailbox::unreported::CallerThread;

impl Partition {
    /// Waits until the earlier appends are durable, also those with [`Ack::Accepted`], and returns the offset
    /// after them. For a replica it returns the high watermark.
    ///
    /// 1. A flush succeeds only if each earlier append is durable, or its refusal has been reported.
    /// 2. Reading a ticket reports its refusal. Dropping it unread is a *loss* in each of its partitions.
    /// 3. A loss fails appends, flushes and `close`, until an append has returned it, or until [`resume`].
    /// 4. It also fails the next flush, and the next of the thread that made it, unless that thread resumes.
    /// 5. A partition loses nothing by its own empty batch, failed [`at`] condition or deletion.
    ///
    /// Rule 3 ends for all appends that the loss has failed, even if their tickets are dropped later. Rule 4
    /// knows the last 1,024 threads of a partition, and no tasks: of several async tasks that flush it, only
    /// one may be told, or one may be told twice. Such tasks should keep their tickets.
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
        let (this, thread) = (self.clone(), CallerThread::current());
        Lookup::new(self.clone(), async move {
            this.link.mailbox.check_process()?;
            let losses = this.link.mailbox.losses();
            let since = losses.begin_flush(this.id, thread);
            let end = this.earlier_appends().await?;
            losses.end_flush(this.id, thread, since)?;
            Ok(end)
        })
    }

    /// Accepts that earlier appends were [lost](Self::flush), so that the partition takes appends again. Like
    /// a flush, it waits for the earlier appends, and returns the offset after those that were stored. After
    /// atomic appends, use [`Log::resume`].
    ///
    /// # Errors
    /// [`FetchError`], if the partition was deleted or its shard has ended.
    pub fn resume(&self) -> Lookup<Offset> {
        let (this, thread) = (self.clone(), CallerThread::current());
        Lookup::new(self.clone(), async move {
            let end = this.earlier_appends().await?;
            this.link.mailbox.losses().resume(this.id, thread);
            Ok(end)
        })
    }

    /// Waits until each earlier append is durable or refused. Returns the offset after them.
    async fn earlier_appends(&self) -> Result<Offset, FetchError> {
        self.link.mailbox.check_process()?;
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
    ///
    /// # Errors
    /// [`FetchError`], if a partition was deleted or its shard has ended.
    pub fn resume(&self, partitions: &[Partition]) -> Lookup<Vec<Offset>> {
        let (log, partitions, thread) = (self.clone(), partitions.to_vec(), CallerThread::current());
        Lookup(Box::pin(async move {
            let mut ends = Vec::new();
            for partition in &partitions {
                ends.push(partition.earlier_appends().await.map_err(|error| partition.named(error))?);
            }
            let _between_atomics = log.inner.atomic_order.lock().unwrap_or_else(PoisonError::into_inner);
            partitions
                .iter()
                .for_each(|partition| partition.link.mailbox.losses().resume(partition.id, thread));
            Ok(ends)
        }))
    }
}
