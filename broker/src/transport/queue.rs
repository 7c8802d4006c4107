//! The requests in flight on one connection. Responses leave in request order.
//!
//! Kafka handles a connection's requests one at a time. Here consecutive Produce requests are pipelined, so
//! that they share a commit group. Any other request starts when all earlier ones have their responses.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::task::Poll;
use std::time::Instant;

use bytes::Bytes;
use futures_util::future::BoxFuture;

use crate::config::LimitsConfig;
use crate::transport::client_memory::Reserved;
use crate::transport::pool::Held;
use crate::transport::unsent::Unsent;

/// The memory that a pipelined request is charged on top of its size, for its future, its response and its
/// ticket. Without this, tiny requests would take many times the memory that the limits allow.
pub(crate) const OVERHEAD_BYTES: usize = 2 << 10;

/// Slots that an empty queue keeps, so that one burst does not make an idle connection large.
const IDLE_SLOTS: usize = 16;

/// Requests in flight that a connection may have while memory is short. Idempotent clients send 5.
const FEW_REQUESTS: u32 = 16;

/// How many requests a connection may have in flight. Long queues get only half of the memory for all
/// requests, or the producers of a stalled partition would keep all others out.
pub(crate) fn requests_max(limits: &LimitsConfig, is_short: bool) -> usize {
    limits.produce_in_flight_max.min(if is_short { FEW_REQUESTS } else { u32::MAX }) as usize
}

/// An encoded response, and what the connection does after sending it.
#[derive(Debug, Default)]
pub(crate) struct Response {
    /// The response, length and header included. Nothing for a produce request with acks=0.
    pub pieces: Vec<Bytes>,
    /// If set, the connection closes after this response, for this reason.
    pub close: Option<String>,
    /// The reservation of response memory, held until the whole response is written.
    pub memory: Held,
    /// A quota pauses the connection after it, until this time (KIP-219).
    pub paused_until: Option<Instant>,
    /// The working memory of a Fetch response's fields. Such a response is never merged with another.
    pub working: Held,
    /// Its fetched records.
    pub records: Unsent,
}

/// A request whose response is pending.
pub(crate) struct InFlight {
    /// Handles the request when it is polled.
    pub response: BoxFuture<'static, Response>,
    /// Whether the request can be pipelined or cancelled.
    pub kind: Kind,
    /// Bytes of the request, or of its batches if they grew when they were compressed again.
    pub bytes: usize,
    #[expect(dead_code, reason = "held until the request ends")]
    pub reserved: Reserved,
}

/// A produce request with batches that are not submitted yet. A later request could overtake them,
/// and therefore waits.
pub(crate) struct Submitting {
    pub work: BoxFuture<'static, Started>,
    /// Whether `work` must wait until the requests before it have ended.
    pub needs_turn: bool,
}

/// A request that has started.
pub(crate) enum Started {
    Submitting(Submitting),
    InFlight(InFlight),
}

/// Whether a request can be pipelined, and what a disconnect does to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Pipelined with other Produce requests. It finishes even if the client disconnects.
    Produce,
    /// May change state, so it finishes even if the client disconnects.
    Change,
    /// Dropped if the client disconnects.
    Cancellable,
}

/// Whether a connection's next request can start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Turn {
    /// No request is in flight.
    First,
    /// Only Produce requests are in flight, and another one may join them.
    Pipelined,
    /// The next request must wait for those in flight.
    Blocked,
}

/// A connection's requests in flight, oldest first.
#[derive(Default)]
pub(crate) struct Queue {
    in_flight: VecDeque<InFlight>,
    /// The newest request, while it still submits batches.
    submitting: Option<Submitting>,
    bytes: usize,
}

impl Queue {
    /// Whether the next request can start.
    pub(crate) fn turn(&self) -> Turn {
        // Only the last request can be of another kind than `Produce`, because such a request blocks later
        // ones.
        match self.in_flight.back() {
            _ if self.submitting.is_some() => Turn::Blocked,
            None => Turn::First,
            Some(last) if last.kind == Kind::Produce => Turn::Pipelined,
            Some(_) => Turn::Blocked,
        }
    }

    /// Whether a request of this kind and size may begin.
    pub(crate) fn can_start(&self, kind: Kind, bytes: usize, requests_max: usize, bytes_max: usize) -> bool {
        let requests = self.in_flight.len();
        let is_within_limits =
            requests < requests_max && self.bytes + bytes + requests * OVERHEAD_BYTES <= bytes_max;
        match self.turn() {
            Turn::First => true,
            Turn::Pipelined => kind == Kind::Produce && is_within_limits,
            Turn::Blocked => false,
        }
    }

    pub(crate) fn push(&mut self, started: Started) {
        match started {
            Started::Submitting(submitting) => self.submitting = Some(submitting),
            Started::InFlight(in_flight) => {
                self.bytes += in_flight.bytes;
                self.in_flight.push_back(in_flight);
            }
        }
    }

    /// Waits for the oldest response, and merges the ready ones that follow it, so that they share one write.
    /// The result is empty if only a submission has advanced. Never resolves on an empty queue. Cancel safe.
    pub(crate) async fn next(&mut self) -> Response {
        poll_fn(|context| {
            let mut merged: Option<Response> = None;
            while let Some(first) = self.in_flight.front_mut()
                && let Poll::Ready(response) = first.response.as_mut().poll(context)
            {
                self.bytes -= first.bytes;
                self.in_flight.pop_front();
                let is_last = response.close.is_some();
                match &mut merged {
                    None => merged = Some(response),
                    Some(merged) => {
                        merged.pieces.extend(response.pieces);
                        merged.close = response.close;
                        merged.paused_until = merged.paused_until.max(response.paused_until);
                        merged.memory.add(response.memory);
                    }
                }
                if is_last {
                    break;
                }
            }
            if self.in_flight.is_empty() {
                self.in_flight.shrink_to(IDLE_SLOTS);
            }
            if merged.is_none()
                && let Some(Submitting { work, needs_turn }) = &mut self.submitting
                && (!*needs_turn || self.in_flight.is_empty())
                && let Poll::Ready(started) = work.as_mut().poll(context)
            {
                self.submitting = None;
                self.push(started);
                return Poll::Ready(Response::default());
            }
            merged.map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }

    /// After a disconnect, drops the cancellable requests and finishes the others.
    pub(crate) async fn abandon(mut self) {
        self.in_flight.retain(|one| one.kind != Kind::Cancellable);
        while self.turn() != Turn::First {
            self.next().await;
        }
    }
}

/// A future that resolves to `response` at once.
pub(crate) fn ready(response: Response) -> BoxFuture<'static, Response> {
    let mut response = Some(response);
    Box::pin(poll_fn(move |_| Poll::Ready(response.take().unwrap_or_default())))
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    fn started(kind: Kind, response: BoxFuture<'static, Response>) -> Started {
        Started::InFlight(InFlight { response, kind, bytes: 10, reserved: Reserved::default() })
    }

    fn produced(response: BoxFuture<'static, Response>) -> Started {
        started(Kind::Produce, response)
    }

    fn completed(text: &'static str, close: Option<&str>) -> Started {
        let close = close.map(str::to_owned);
        produced(ready(Response { pieces: vec![text.into()], close, ..Response::default() }))
    }

    #[test]
    fn ready_responses_are_merged_in_request_order() {
        let mut queue = Queue::default();
        assert!(queue.next().now_or_never().is_none());
        let (send, late) = tokio::sync::oneshot::channel();
        [completed("a", None), completed("b", None)].into_iter().for_each(|one| queue.push(one));
        queue.push(produced(late.map(Result::unwrap).boxed()));
        queue.push(completed("d", Some("enough")));
        queue.push(completed("e", None));
        assert_eq!(queue.next().now_or_never().unwrap().pieces, ["a", "b"]);
        assert!(queue.next().now_or_never().is_none());
        send.send(Response { pieces: vec!["c".into()], ..Response::default() }).unwrap();
        let last = queue.next().now_or_never().unwrap();
        assert_eq!((last.pieces, last.close.as_deref()), (vec!["c".into(), "d".into()], Some("enough")));
        assert_eq!((queue.in_flight.len(), queue.bytes), (1, 10));
    }

    #[test]
    fn a_request_holds_others_back_only_until_it_is_submitted() {
        for needs_turn in [false, true] {
            let (mut queue, (commit, committed)) = (Queue::default(), tokio::sync::oneshot::channel());
            queue.push(produced(committed.map(Result::unwrap).boxed()));
            queue.push(Started::Submitting(Submitting {
                work: async { completed("b", None) }.boxed(),
                needs_turn,
            }));
            assert_eq!(queue.turn(), Turn::Blocked);
            assert_eq!(queue.next().now_or_never().is_none(), needs_turn);
            assert_eq!(queue.turn(), if needs_turn { Turn::Blocked } else { Turn::Pipelined });
            commit.send(Response { pieces: vec!["a".into()], ..Response::default() }).unwrap();
            let responses = Vec::from_iter(std::iter::from_fn(|| queue.next().now_or_never()));
            assert_eq!(Vec::from_iter(responses.into_iter().flat_map(|it| it.pieces)), ["a", "b"]);
        }
    }

    #[test]
    fn small_requests_are_bounded_by_the_memory_that_they_take() {
        let admitted = |requests_max, bytes_max| {
            let mut queue = Queue::default();
            while queue.can_start(Kind::Produce, 10, requests_max, bytes_max) {
                queue.push(completed("a", None));
            }
            let responses = queue.next().now_or_never().unwrap().pieces.len();
            assert!(queue.in_flight.capacity() <= IDLE_SLOTS);
            responses
        };
        assert_eq!(admitted(usize::MAX, 1000 * (10 + OVERHEAD_BYTES)), 1000);
        assert_eq!([admitted(5, usize::MAX), admitted(usize::MAX, 0)], [5, 1]);
        let (limits, pool) = (LimitsConfig::default(), crate::transport::pool::Pool::new(512 << 20));
        let with_free = |bytes: usize| {
            let _others = pool.take((512 << 20) - bytes);
            admitted(requests_max(&limits, pool.is_short()), limits.connection_bytes_max as usize)
        };
        assert!(with_free(300 << 20) > 15_000);
        assert_eq!(with_free(200 << 20), 16);
    }

    #[test]
    fn changes_finish_after_their_client_disconnects() {
        let mut queue = Queue::default();
        let (made, change) = tokio::sync::oneshot::channel();
        queue.push(started(Kind::Change, change.map(Result::unwrap).boxed()));
        queue.push(started(Kind::Cancellable, std::future::pending().boxed()));
        let mut leaving = Box::pin(queue.abandon());
        assert!((&mut leaving).now_or_never().is_none());
        made.send(Response::default()).unwrap();
        assert!(leaving.now_or_never().is_some());
    }
}
