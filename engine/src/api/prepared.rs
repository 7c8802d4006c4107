//! A builder for an append with options.

use std::time::Duration;

use crate::api::deadline::DeadlineError;
use crate::api::partition::{AppendOptions, AppendResult, Partition, TryAppendError};
use crate::api::ticket::Ticket;
use crate::ids::Offset;
use crate::mailbox::append::Ack;
use crate::mailbox::burst::burst_blocking;
use crate::record::Batch;

/// An append that has not been sent yet. See [`Partition::prepare`].
///
/// ```
/// # use thalweg::*;
/// # let engine = Engine::open_in_memory(Config::small("unused"))?;
/// # let orders = engine.create("orders", Default::default())?;
/// let ticket = orders.prepare("buy 5").at(Offset(0)).ack(Ack::Accepted).submit();
/// assert_eq!(ticket.wait()?.base_offset, Offset(0));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
#[must_use = "nothing is appended before `submit` or `wait`"]
pub struct PreparedAppend<'a> {
    partition: &'a Partition,
    batch: Batch,
    options: AppendOptions,
}

impl Partition {
    /// Begins an append with any combination of an expected offset, an acknowledgement level and a deadline.
    ///
    /// ```
    /// # use {std::time::Duration, thalweg::Offset};
    /// # let dir = tempfile::tempdir().unwrap();
    /// # let engine = thalweg::Engine::open(thalweg::Config::small(dir.path()))?;
    /// # let orders = engine.create("orders", Default::default())?;
    /// orders.prepare("buy 5").at(Offset(0)).within(Duration::from_secs(60))?.wait()?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn prepare(&self, batch: impl Into<Batch>) -> PreparedAppend<'_> {
        PreparedAppend { partition: self, batch: batch.into(), options: AppendOptions::default() }
    }
}

impl PreparedAppend<'_> {
    /// Appends only if the batch gets this offset, for optimistic concurrency between writers.
    ///
    /// A conflict is reported once the end that it names is durable, so the record that took the offset can
    /// then be read. On a replica, readers see it only when the high watermark has passed it.
    pub fn at(mut self, expected: Offset) -> Self {
        self.options.expected_offset = Some(expected);
        self
    }

    /// Sets when the append is acknowledged. By default, that is when it is durable.
    pub fn ack(mut self, ack: Ack) -> Self {
        self.options.ack = ack;
        self
    }

    /// Sets [`at`](Self::at) and [`ack`](Self::ack) together, for code that passes a caller's options on.
    pub fn with_options(self, options: AppendOptions) -> Self {
        PreparedAppend { options, ..self }
    }

    /// Refuses the append, with the batch in the error, unless it is likely to be durable within `deadline`.
    ///
    /// The estimate comes from `group.linger_us`, the shard's queue, and the device's latency and bandwidth.
    /// An accepted append is never cancelled, so it can be late if the device stalls without warning. A
    /// refusal does not stop later appends.
    ///
    /// Full commit groups ahead count three times, so under overload the log accepts less than it could.
    /// After refusals the estimate falls until a commit confirms it, so that the shard notices a recovered
    /// device, at the price of an occasional late append. Once four commits had about the batch's size, it
    /// never falls below the fastest of them.
    ///
    /// # Errors
    /// [`DeadlineError`].
    pub fn within(self, deadline: Duration) -> Result<Self, DeadlineError> {
        let batch = self.partition.check_deadline(deadline, self.batch)?;
        Ok(PreparedAppend { batch, ..self })
    }

    /// Sends the append, as [`Partition::append`] does.
    pub fn submit(self) -> Ticket<AppendResult> {
        self.partition.append_with(self.batch, self.options)
    }

    /// As [`submit`](Self::submit), but gives the batch back if the shard's queue is full.
    ///
    /// # Errors
    /// [`TryAppendError`].
    pub fn try_submit(self) -> Result<Ticket<AppendResult>, TryAppendError> {
        self.partition.try_append(self.batch, self.options)
    }

    /// Sends the append and waits for the result, as [`Partition::append_blocking`] does.
    ///
    /// # Errors
    /// [`AppendError`](crate::AppendError).
    pub fn wait(self) -> AppendResult {
        burst_blocking(|| self.submit()).wait()
    }
}
