//! Queues the engine's warnings for `logging`, so that no engine thread runs Python.

use std::future::poll_fn;
use std::task::{Poll, Waker};

use pyo3::prelude::*;
use thalweg_c::events::Severity;
use thalweg_io::fork::ProcessMutex;

use crate::operation::Operation;

const MESSAGES_MAX: usize = 1024;
/// The levels of `logging`.
const WARNING: u8 = 30;
const ERROR: u8 = 40;

#[derive(Default)]
struct Queue {
    messages: Vec<(u8, String)>,
    dropped: u64,
    has_ended: bool,
    waker: Option<Waker>,
}

static QUEUE: ProcessMutex<Queue> = ProcessMutex::new();

pub(crate) fn enqueue(severity: Severity, message: String) {
    let level = match severity {
        Severity::Error => ERROR,
        _ => WARNING,
    };
    let mut queue = QUEUE.lock();
    match queue.messages.len() < MESSAGES_MAX {
        true => queue.messages.push((level, message)),
        false => queue.dropped += 1,
    }
    queue.waker.take().into_iter().for_each(Waker::wake);
}

/// Its result is true when there are messages, and false after `end_warnings`.
#[pyfunction]
pub(crate) fn has_warnings() -> Operation {
    Operation::start(poll_fn(|context| {
        let mut queue = QUEUE.lock();
        if queue.has_ended || !queue.messages.is_empty() {
            return Poll::Ready(Ok(!queue.has_ended));
        }
        queue.waker = Some(context.waker().clone());
        Poll::Pending
    }))
}

/// Ends the wait for messages. They are still queued.
#[pyfunction]
pub(crate) fn end_warnings() {
    let mut queue = QUEUE.lock();
    queue.has_ended = true;
    queue.waker.take().into_iter().for_each(Waker::wake);
}

/// The levels and messages since the last call.
#[pyfunction]
pub(crate) fn take_warnings() -> Vec<(u8, String)> {
    let mut queue = QUEUE.lock();
    let (mut messages, dropped) = (std::mem::take(&mut queue.messages), std::mem::take(&mut queue.dropped));
    if dropped > 0 {
        messages.push((WARNING, format!("dropped {dropped} more messages, because logging fell behind")));
    }
    messages
}
