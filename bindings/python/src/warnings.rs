//! Queues the engine's warnings for `logging`, so that no engine thread runs Python.

use pyo3::prelude::*;
use thalweg_c::events::Severity;
use thalweg_io::fork::ProcessMutex;

const MESSAGES_MAX: usize = 1024;
/// The levels of `logging`.
const WARNING: u8 = 30;
const ERROR: u8 = 40;

#[derive(Default)]
struct Queue {
    messages: Vec<(u8, String)>,
    dropped: u64,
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
}

/// The levels and messages since the last call.
#[pyfunction]
pub(crate) fn take_warnings() -> Vec<(u8, String)> {
    let Queue { mut messages, dropped } = std::mem::take(&mut *QUEUE.lock());
    if dropped > 0 {
        messages.push((WARNING, format!("dropped {dropped} more messages, because logging fell behind")));
    }
    messages
}
