//! An append in flight.

use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use kafka_protocol::ResponseError;
use thalweg::{Ack, AppendOptions, Batch, Offset, ReplicaError};
use thalweg_remote::modes::{WalError, Written};

use crate::errors;
use crate::partition::Leader;

/// Where a batch went.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Placed {
    /// Offset of its first record.
    pub base_offset: u64,
    /// When it was appended, ms since the Unix epoch.
    pub appended_ms: i64,
}

impl Leader {
    /// Hands a batch to the engine. The caller holds the lock of the producers.
    pub(super) fn submit(
        self: &Arc<Self>,
        place: crate::producers::Ticket,
        bytes: Bytes,
        (count, max_timestamp_ms): (u32, i64),
        ack: Ack,
    ) -> Guarded {
        let batch = Batch::Opaque { count, max_timestamp_ms, bytes };
        let ticket = self
            .wal()
            .write(batch, AppendOptions { ack, expected_offset: place.expected_offset().map(Offset) });
        Guarded(Some(UnderWay { partition: self.clone(), ticket, place }))
    }

    /// What a client is told when a write has failed.
    #[cold]
    fn write_failed(&self, error: &WalError) -> ResponseError {
        tracing::debug!(%error, "an append failed");
        match error {
            WalError::Engine(ReplicaError::Append(error)) if self.commits_locally() => {
                errors::of_append(error)
            }
            WalError::Engine(error) => errors::of_replica(error),
            error => errors::of_wal(error),
        }
    }
}

/// An append on its way: a future. It is seen through even if nobody waits for it any more, because what
/// becomes of it decides about the producer's next ones.
#[must_use = "the batch is acknowledged when this resolves"]
pub(crate) struct Guarded(Option<UnderWay>);

struct UnderWay {
    partition: Arc<Leader>,
    ticket: Written,
    place: crate::producers::Ticket,
}

impl Future for Guarded {
    type Output = Result<Placed, ResponseError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let under_way = self.0.as_mut().expect("the append is not polled after it completes");
        let Poll::Ready(answer) = Pin::new(&mut under_way.ticket).poll(context) else { return Poll::Pending };
        let under_way = self.0.take().expect("the append was in flight above");
        Poll::Ready(under_way.end(answer))
    }
}

impl UnderWay {
    fn end(self, answer: Result<Range<Offset>, WalError>) -> Result<Placed, ResponseError> {
        let UnderWay { partition, place, .. } = self;
        let appended_ms = place.appended_ms();
        let mut producers = partition.producers()?;
        let placed = match answer {
            Ok(Range { start: Offset(base_offset), .. }) => {
                producers.appended(place, base_offset);
                Ok(Placed { base_offset, appended_ms })
            }
            Err(error) => {
                producers.failed(place);
                Err(partition.write_failed(&error))
            }
        };
        drop(producers);
        partition.ended.notify_waiters();
        placed
    }
}

impl Drop for Guarded {
    fn drop(&mut self) {
        let Some(mut under_way) = self.0.take() else { return };
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(async move {
                let answer = (&mut under_way.ticket).await;
                under_way.end(answer)
            });
        }
    }
}
