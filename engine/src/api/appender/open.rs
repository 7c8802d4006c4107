//! Gives a partition to an appender, and takes it back.

use std::ops::RangeInclusive;
use std::sync::Arc;

use thalweg_io::spsc;

use super::{Appender, Durability};
use crate::api::memory::BufferAllotment;
use crate::api::partition::Partition;
use crate::api::ticket::Ticket;
use crate::mailbox::Request;
use crate::mailbox::append::AppendError;
use crate::mailbox::appender::{AppenderRequest, AppenderStatus, OpenRequest};
use crate::mailbox::fetch::FetchError;
use crate::mailbox::slot::{Receipt, Slot, block_on};

const BUFFER_BYTES: RangeInclusive<usize> = 4 << 10..=1 << 30;

/// A partition's exclusive use by an appender. Dropping it ends that, after the appended records.
pub(super) struct Registration {
    pub durability: Durability,
}

impl Drop for Registration {
    fn drop(&mut self) {
        let Durability { status, link } = &self.durability;
        if link.mailbox.check_process().is_ok() {
            status.abandon();
            // Send it first: the next appender or atomic append must come after it.
            drop(link.mailbox.send_in_order(Request::Appender(AppenderRequest::Close(status.partition))));
            link.mailbox.appenders.remove(status.partition);
        }
    }
}

impl Partition {
    /// Makes the caller the partition's only writer, once the earlier appends are durable. Until the appender
    /// is dropped, other appends fail with [`AppendError::HasAppender`]. Its buffer is resident from the
    /// start. It has 4 MiB, 512 KiB in a [small](crate::Config::small) log, or less under a memory limit.
    ///
    /// # Errors
    /// `HasAppender` if there is one already, [`AppendError::AppenderRefused`] if the buffer does not fit
    /// into memory, and the errors of an append.
    pub fn appender(&self) -> Result<Appender, AppendError> {
        block_on(self.start_appender(None))
    }

    /// As [`appender`](Self::appender), with a buffer of `bytes`: from 4 KiB to 1 GiB, rounded up to a power
    /// of two. A record may take half of it. Size it for what you append during the disk's longest pause.
    ///
    /// # Errors
    /// As [`appender`](Self::appender).
    pub fn appender_with_buffer(&self, bytes: usize) -> Result<Appender, AppendError> {
        block_on(self.start_appender(Some(bytes)))
    }

    /// Opens an appender in a task, or through [`OwnedShard::block_on`](crate::OwnedShard::block_on).
    ///
    /// # Errors
    /// As [`appender`](Self::appender).
    pub fn start_appender(
        &self,
        buffer_bytes: Option<usize>,
    ) -> impl Future<Output = Result<Appender, AppendError>> + Send + use<> {
        let this = self.clone();
        async move {
            let opened = this.open_appender(buffer_bytes).await;
            // As for an append, a caller that has learnt of a loss may go on.
            if let Err(error @ AppendError::EarlierAppendLost { .. }) = &opened {
                this.refusal(error).received();
            }
            opened
        }
    }

    async fn open_appender(&self, wanted_bytes: Option<usize>) -> Result<Appender, AppendError> {
        let mailbox: &Arc<_> = &self.link.mailbox;
        mailbox.refusal().map_or(Ok(()), Err)?;
        mailbox.relay.is_none().ok_or_else(|| AppendError::OwnerOnly("appenders".into()))?;
        let refused =
            |reason: String| AppendError::AppenderRefused { partition: self.id, reason: reason.into() };
        if let Some(bytes) = wanted_bytes.filter(|bytes| !BUFFER_BYTES.contains(bytes)) {
            return Err(refused(format!("its buffer must have from 4 KiB to 1 GiB, not {bytes} B")));
        }
        if self.waits_for_uploads() {
            // An earlier atomic append that waits would be refused for this appender. Errors recur below.
            drop(self.latest().await);
        }
        let destination = self.destination();
        destination.losses.check_new(&self.id)?;
        let status = Arc::new(AppenderStatus::new(destination.clone()));
        let registration = self.register(&status)?;
        let config = mailbox.appenders.config.get().expect("a log sets it before it gives out partitions");
        let memory = BufferAllotment::take(config, wanted_bytes.map(|bytes| bytes as u64)).map_err(|left| {
            refused(format!(
                "the log's half of the memory limit leaves only {left} B for its buffer; raise the limit, or \
                 use fewer or smaller buffers"
            ))
        })?;
        let buffer_bytes = memory.bytes;
        let (producer, buffer) = spsc::ring(buffer_bytes as usize)
            .map_err(|error| refused(format!("cannot map a buffer of {buffer_bytes} B: {error}")))?;
        let slot = Arc::new(Slot::new());
        let request =
            Box::new(OpenRequest { status: status.clone(), buffer, destination, slot: slot.clone() });
        let end =
            Ticket::send(mailbox, slot, None, Request::Appender(AppenderRequest::Open(request))).await?;
        self.earlier_appends().await.map_err(|error| match error {
            FetchError::Ended(error) => error,
            FetchError::NoSuchPartition(id) => AppendError::NoSuchPartition(id),
            error => refused(error.to_string()),
        })?;
        status.open(end);
        mailbox.active_gate().inspect(|gate| gate.hold_appenders(mailbox));
        Ok(Appender {
            len_max: producer.len_max().min(self.link.limits.batch_bytes_max as usize),
            buffer: producer,
            end,
            claim: None,
            status,
            mailbox: mailbox.clone(),
            origin: mailbox.origin,
            parker: Arc::default(),
            registration,
            _memory: memory,
        })
    }

    fn register(&self, status: &Arc<AppenderStatus>) -> Result<Registration, AppendError> {
        self.link.mailbox.appenders.insert(status)?;
        let durability = Durability { status: status.clone(), link: self.link.clone() };
        Ok(Registration { durability })
    }
}
