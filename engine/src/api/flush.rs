//! Waits for a partition's earlier appends, and goes on after some were lost.

use crate::api::fetching::FetchOptions;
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
    /// 4. Without [`resume`], it also fails the next flush, and the next of the thread that made the append.
    /// 5. A partition loses nothing by its own empty batch, failed [`at`] condition or deletion.
    ///
    /// Tasks that share a thread count as one caller, and a task that moves between threads may be told of a
    /// loss twice. Each partition remembers the last 1,024 threads that have lost an append.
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

    /// Accepts that earlier appends were [lost](Self::flush), so that appends and this thread's flushes
    /// succeed again. Like a flush, it waits for the earlier appends, and returns the offset after those that
    /// were stored. After atomic appends, call it on each of their partitions.
    ///
    /// # Errors
    /// [`FetchError`], if the partition was deleted or its shard has ended.
    pub fn resume(&self) -> Lookup<Offset> {
        let (this, thread) = (self.clone(), CallerThread::current());
        Lookup::new(self.clone(), async move {
            this.link.mailbox.check_process()?;
            let end = this.earlier_appends().await?;
            this.link.mailbox.losses().resume(this.id, thread);
            Ok(end)
        })
    }

    /// Waits until each earlier append is durable or refused. Returns the offset after them.
    async fn earlier_appends(&self) -> Result<Offset, FetchError> {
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
