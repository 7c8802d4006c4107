//! One lane of a mailbox, with the requests that wait for space in it.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use crossbeam_queue::ArrayQueue;
use thalweg_io::mutex::lock;

use crate::mailbox::request::{AppendRequest, Request};
use crate::mailbox::write::WriteRequest;

/// The memory that a waiting request takes besides its records, bytes.
pub(super) const WAITING_BYTES: u64 = (size_of::<Waiting>() + 128) as u64;

/// A request that found the queue full, and waits in its lane's `waiters`.
pub(crate) struct Waiting {
    pub(super) request: Mutex<Option<Request>>,
    /// The mailbox's total for dropped tickets. `charged` is this request's share of it.
    pub(super) abandoned_bytes: Arc<AtomicU64>,
    pub(super) charged: AtomicU64,
}

impl Waiting {
    /// Called when the ticket is dropped. A read-only request is cancelled, and any other keeps waiting.
    pub(crate) fn abandon(&self) {
        let mut request = lock(&self.request);
        match &*request {
            Some(
                Request::Append(AppendRequest { budget, .. }) | Request::Write(WriteRequest { budget, .. }),
            ) => {
                let bytes = budget + WAITING_BYTES;
                self.charged.fetch_add(bytes, Ordering::Relaxed);
                self.abandoned_bytes.fetch_add(bytes, Ordering::Relaxed);
            }
            None | Some(Request::Control(_) | Request::Appender(_)) => {}
            Some(Request::Query(query)) if query.has_effect() => {}
            Some(Request::Fetch(_) | Request::Query(_)) => *request = None,
        }
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        self.abandoned_bytes.fetch_sub(*self.charged.get_mut(), Ordering::Relaxed);
    }
}

/// A bounded queue, and the requests that wait for space in it, in FIFO order.
pub(super) struct Lane {
    pub(super) queue: ArrayQueue<Request>,
    pub(super) waiters: Mutex<VecDeque<Arc<Waiting>>>,
    /// The length of `waiters`, readable without the lock.
    pub(super) waiter_count: AtomicUsize,
}

impl Lane {
    pub(super) fn new(requests_max: u32) -> Lane {
        Lane {
            queue: ArrayQueue::new(requests_max as usize),
            waiters: Mutex::new(VecDeque::new()),
            waiter_count: AtomicUsize::new(0),
        }
    }

    pub(super) fn has_waiters(&self) -> bool {
        self.waiter_count.load(Ordering::Acquire) > 0
    }

    pub(super) fn is_empty(&self) -> bool {
        // Check the waiters first, so that a request that is moving to the queue is not missed.
        !self.has_waiters() && self.queue.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::FileNumber;
    use crate::mailbox::query::QueryRequest;
    use crate::mailbox::slot::Slot;

    #[test]
    fn a_dropped_ticket_cancels_only_a_query_without_an_effect() {
        let survives = |query| {
            let request = Mutex::new(Some(Request::Query(query)));
            let waiting = Waiting { request, abandoned_bytes: Arc::default(), charged: AtomicU64::new(0) };
            waiting.abandon();
            lock(&waiting.request).is_some()
        };
        assert!(survives(QueryRequest::Check(FileNumber(1), Arc::new(Slot::new()))));
        assert!(!survives(QueryRequest::Stats(Arc::new(Slot::new()))));
    }
}
