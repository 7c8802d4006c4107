//! Appends that do not block, with a descriptor to poll for their completions.

use std::collections::VecDeque;
use std::ffi::c_int;
use std::mem::MaybeUninit;
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use thalweg::{AppendError, AppendOptions, Appended, PartitionError, TryAppendError};
use thalweg_io::Wake;

use crate::log::ThalwegPartition;
use crate::pointers::{create, free, required};
use crate::record::{ThalwegRecord, copy_batch};
use crate::status::{Failure, Status, guard};

type Done = (u64, Result<Appended, PartitionError<AppendError>>);

/// Appends in flight. One thread at a time may use it.
pub struct ThalwegQueue {
    in_flight: FuturesUnordered<BoxFuture<'static, Done>>,
    done: VecDeque<Done>,
    signal: Arc<Signal>,
}

/// The end of an append.
#[repr(C)]
pub struct ThalwegCompletion {
    /// As given to `thalweg_submit`.
    pub user_data: u64,
    /// The offset of the first record, if it succeeded.
    pub offset: u64,
    /// If it is an error, `thalweg_error_message` describes it.
    pub status: Status,
}

/// Makes the descriptor readable, once after each `prepare`.
struct Signal(Wake);

impl std::task::Wake for Signal {
    fn wake(self: Arc<Self>) {
        self.0.notify();
    }
}

impl ThalwegQueue {
    /// Takes the appends that have ended, and asks to be signalled for the others.
    fn collect(&mut self) {
        let waker = Waker::from(self.signal.clone());
        while let Poll::Ready(Some(done)) = self.in_flight.poll_next_unpin(&mut Context::from_waker(&waker)) {
            self.done.push_back(done);
        }
    }
}

/// Creates a queue. It can take appends to any partitions.
#[unsafe(no_mangle)]
pub extern "C" fn thalweg_queue_new(queue: Option<&mut MaybeUninit<*mut ThalwegQueue>>) -> Status {
    create(queue, || {
        let wake = Wake::new().map_err(|error| Failure::new(Status::Storage, format!("eventfd: {error}")))?;
        wake.prepare();
        let (in_flight, done) = Default::default();
        Ok(ThalwegQueue { in_flight, done, signal: Arc::new(Signal(wake)) })
    })
}

/// A descriptor that becomes readable when there may be completions; -1 for null. Only poll it: then call
/// `thalweg_queue_next` until that returns `THALWEG_STATUS_AGAIN`.
#[unsafe(no_mangle)]
pub extern "C" fn thalweg_queue_fd(queue: Option<&ThalwegQueue>) -> c_int {
    queue.map_or(-1, |queue| queue.signal.0.fd().as_raw_fd())
}

/// Copies the records and starts their append. Appends to one partition keep their order. After an error,
/// such as `THALWEG_STATUS_FULL`, there is no completion.
///
/// # Safety
/// `records` points to `count` records, whose pointers are valid during the call.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn thalweg_submit(
    queue: Option<&mut ThalwegQueue>,
    partition: Option<&ThalwegPartition>,
    records: *const ThalwegRecord,
    count: usize,
    user_data: u64,
) -> Status {
    guard(|| {
        let (queue, partition) = (required(queue, "queue")?, required(partition, "partition")?.0.clone());
        // SAFETY: as the caller promises.
        let batch = unsafe { copy_batch(records, count) }?;
        let ticket = partition.try_append(batch, AppendOptions::default()).map_err(|error| match error {
            TryAppendError::Append(error) => partition.named(error).into(),
            full => Failure::new(Status::Full, partition.named(full)),
        })?;
        let ending = async move { (user_data, ticket.await.map_err(|error| partition.named(error))) };
        queue.in_flight.push(Box::pin(ending));
        queue.collect();
        if !queue.done.is_empty() {
            queue.signal.0.notify();
        }
        Ok(Status::Ok)
    })
}

/// Takes a completion, or returns `THALWEG_STATUS_AGAIN` if there is none. It does not block.
#[unsafe(no_mangle)]
pub extern "C" fn thalweg_queue_next(
    queue: Option<&mut ThalwegQueue>,
    completion: Option<&mut MaybeUninit<ThalwegCompletion>>,
) -> Status {
    guard(|| {
        let (queue, completion) = (required(queue, "queue")?, required(completion, "completion")?);
        if queue.done.is_empty() {
            // In this order, a completion either is collected or signals the descriptor again.
            queue.signal.0.drain();
            queue.signal.0.prepare();
            queue.collect();
        }
        let Some((user_data, result)) = queue.done.pop_front() else { return Ok(Status::Again) };
        let (offset, status) = match result {
            Ok(appended) => (appended.base_offset.0, Status::Ok),
            Err(error) => (0, Failure::from(error).report()),
        };
        completion.write(ThalwegCompletion { user_data, offset, status });
        Ok(Status::Ok)
    })
}

/// Frees the queue. Its appends go on, and their results are lost. Null is ignored.
#[unsafe(no_mangle)]
pub extern "C" fn thalweg_queue_free(queue: Option<Box<ThalwegQueue>>) {
    free(queue);
}
