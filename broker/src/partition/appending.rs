//! An append in flight.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};

use bytes::Bytes;
use kafka_protocol::ResponseError;
use thalweg::{Ack, AppendOptions, AppendResult, Batch, Offset, WriteResult};

use crate::errors;
use crate::partition::{Placed, TopicPartition};

impl TopicPartition {
    /// Hands a batch to the engine. The caller holds the lock of the producers.
    pub(super) fn submit(
        self: &Arc<Self>,
        place: crate::producers::Ticket,
        bytes: Bytes,
        (count, max_timestamp_ms): (u32, i64),
        ack: Ack,
    ) -> Guarded {
        let (len, batch) = (bytes.len() as u64, Batch::Opaque { count, max_timestamp_ms, bytes });
        let ticket = match (&self.commit, place.expected_offset().map(Offset)) {
            (Some(commit), at) => commit.append(batch, at).map_or_else(Ticket::Refused, Ticket::Replica),
            (None, expected_offset) => {
                Ticket::Plain(self.log().append_with(batch, AppendOptions { ack, expected_offset }))
            }
        };
        Guarded(Some(UnderWay { partition: self.clone(), ticket, place, bytes: len }))
    }
}

/// An append that was begun.
pub enum Appending {
    /// On its way to the disk.
    UnderWay(Guarded),
    /// Answered already.
    Done(Result<Placed, ResponseError>),
    /// It has to wait for others first: see [`TopicPartition::append_later`].
    Waiting,
}

/// An append on its way: a future. It is seen through even if nobody waits for it any more, because what
/// becomes of it decides about the producer's next ones.
#[must_use = "the batch is acknowledged when this resolves"]
pub struct Guarded(Option<UnderWay>);

struct UnderWay {
    partition: Arc<TopicPartition>,
    ticket: Ticket,
    place: crate::producers::Ticket,
    bytes: u64,
}

enum Ticket {
    Plain(thalweg::Ticket<AppendResult>),
    Replica(thalweg::Ticket<WriteResult>),
    Refused(ResponseError),
}

/// Resolves to the base offset.
impl Future for Ticket {
    type Output = Result<Offset, ResponseError>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let failed = |error: &dyn std::error::Error| tracing::debug!(%error, "an append failed");
        match self.get_mut() {
            Ticket::Plain(ticket) => Pin::new(ticket).poll(context).map(|result| {
                let result = result.inspect_err(|error| failed(error));
                result.map(|appended| appended.base_offset).map_err(|error| errors::of_append(&error))
            }),
            Ticket::Replica(ticket) => Pin::new(ticket).poll(context).map(|result| {
                let result = result.inspect_err(|error| failed(error));
                result.map(|offsets| offsets[0].start).map_err(|error| errors::of_replica(&error))
            }),
            Ticket::Refused(error) => Poll::Ready(Err(*error)),
        }
    }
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
    fn end(self, answer: Result<Offset, ResponseError>) -> Result<Placed, ResponseError> {
        let UnderWay { partition, place, bytes, .. } = self;
        let appended_ms = place.appended_ms();
        let placed = match answer {
            Ok(Offset(base_offset)) => {
                partition.producers().appended(place, base_offset);
                partition.unnoted_bytes.fetch_add(bytes, Ordering::Relaxed);
                Ok(Placed { base_offset, appended_ms })
            }
            Err(error) => {
                partition.producers().failed(place);
                Err(error)
            }
        };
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
