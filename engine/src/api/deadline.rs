//! Appends with a deadline.

use std::time::Duration;

use crate::api::partition::Partition;
use crate::append::admit::check_batch_shape;
use crate::mailbox::append::AppendError;
use crate::mailbox::burst;
use crate::record::Batch;

/// Why [`within`](crate::PreparedAppend::within) refused a batch. Nothing was written.
///
/// ```
/// # use thalweg::*;
/// # let engine = Engine::open_in_memory(Config::small("unused"))?;
/// # let orders = engine.create("orders", Default::default())?;
/// match orders.prepare("buy 5").within(std::time::Duration::from_millis(5)) {
///     Ok(append) => println!("durable at {}", append.wait()?.base_offset),
///     Err(DeadlineError::TooSlow { expected, .. }) => println!("refused: it may take {expected:?}"),
///     Err(error) => return Err(error.into()),
/// }
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum DeadlineError {
    /// The append would probably be late.
    #[error("partition {partition:?}: the append would miss its deadline: it may take {expected:?}")]
    #[non_exhaustive]
    TooSlow {
        /// The partition's name.
        partition: std::sync::Arc<str>,
        /// The batch, for a retry.
        batch: Box<Batch>,
        /// How long the append might have taken. If the queue or the upload backlog is full, it may be less
        /// than the deadline.
        expected: Duration,
    },
    /// The append would be refused with any deadline.
    #[error(transparent)]
    Append(#[from] AppendError),
}

impl Partition {
    /// Refuses a batch that would miss `deadline`.
    pub(super) fn check_deadline(&self, deadline: Duration, batch: Batch) -> Result<Batch, DeadlineError> {
        let mailbox = &self.link.mailbox;
        let (bytes, now) = (check_batch_shape(&self.link.limits, self.id, &batch)?, thalweg_io::monotonic());
        let expected = Duration::from_nanos(mailbox.forecast.expect(mailbox.queued_bytes(), bytes, now));
        if expected >= deadline {
            mailbox.forecast.refused(bytes, now);
        } else if !mailbox.is_queue_full() && !self.waits_for_uploads() {
            return Ok(batch);
        }
        let too_slow =
            || DeadlineError::TooSlow { partition: self.name.clone(), batch: Box::new(batch), expected };
        // The requests of this thread's burst may be what the batch would wait for.
        burst::flush();
        Err(mailbox.refusal().map_or_else(too_slow, DeadlineError::Append))
    }
}
