//! Appends and trims that do not block, with a descriptor to poll for their completions.

use std::collections::VecDeque;
use std::ffi::c_int;
use std::mem::MaybeUninit;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use thalweg::{AppendResult, Partition, Ticket, TryAppendError};
use thalweg_io::fork::ProcessLocal;

use crate::append::{ThalwegBatch, start_atomic};
use crate::log::{ThalwegLog, ThalwegPartition};
use crate::operations;
use crate::pointers::{create, free, required};
use crate::record::{ThalwegRecord, copy_batch};
use crate::status::{Failure, Status, guard};
use crate::wait::Signal;

/// A request that has ended, with its `user_data`. Its result is read only when the program takes it, so that
/// a refusal which never gets there counts as a loss.
type Done = (u64, Box<dyn FnOnce() -> Result<u64, Failure> + Send>);

/// Requests in flight. One thread at a time may use it.
pub struct ThalwegQueue {
    in_flight: ProcessLocal<FuturesUnordered<BoxFuture<'static, Done>>>,
    done: ProcessLocal<VecDeque<Done>>,
    signal: Arc<Signal>,
}

/// The end of a request.
#[repr(C)]
pub struct ThalwegCompletion {
    /// As given to `thalweg_submit`.
    pub user_data: u64,
    /// If it succeeded, the offset of the first record, or that of the trim.
    pub offset: u64,
    /// If it is an error, `thalweg_error_message` describes it.
    pub status: Status,
}

impl ThalwegQueue {
    fn of(queue: Option<&mut ThalwegQueue>) -> Result<&mut ThalwegQueue, Failure> {
        let queue = required(queue, "queue")?;
        queue.signal.check_process()?;
        Ok(queue)
    }

    fn add<R>(&mut self, user_data: u64, ending: impl Future<Output = R> + Send + 'static)
    where
        R: FnOnce() -> Result<u64, Failure> + Send + 'static,
    {
        self.in_flight.push(Box::pin(ending.map(move |result| -> Done { (user_data, Box::new(result)) })));
        self.collect();
        if !self.done.is_empty() {
            self.signal.notify();
        }
    }

    fn add_append(&mut self, user_data: u64, partition: &Partition, ticket: Ticket<AppendResult>) {
        self.add(user_data, operations::appended(partition.clone(), ticket));
    }

    /// Takes the requests that have ended, and asks to be signalled for the others.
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
        let in_flight = ProcessLocal::new(FuturesUnordered::new());
        Ok(ThalwegQueue { in_flight, done: ProcessLocal::new(VecDeque::new()), signal: Signal::new()? })
    })
}

/// A descriptor that becomes readable when there may be completions; -1 for null. Only poll it: then call
/// `thalweg_queue_next` until that returns `THALWEG_STATUS_AGAIN`.
#[unsafe(no_mangle)]
pub extern "C" fn thalweg_queue_fd(queue: Option<&ThalwegQueue>) -> c_int {
    queue.map_or(-1, |queue| queue.signal.fd())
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
        let queue = ThalwegQueue::of(queue)?;
        let partition = required(partition, "partition")?.0.writer()?;
        // SAFETY: as the caller promises.
        let batch = unsafe { copy_batch(records, count) }?;
        let ticket = partition.prepare(batch).try_submit().map_err(|error| match error {
            TryAppendError::Append(error) => partition.named(error).into(),
            full => Failure::new(Status::Full, partition.named(full)),
        })?;
        queue.add_append(user_data, partition, ticket);
        Ok(Status::Ok)
    })
}

/// As `thalweg_submit`, if the records are likely to be durable within `deadline_us` from now. Otherwise
/// `THALWEG_STATUS_TOO_SLOW`. An accepted append is never cancelled.
///
/// # Safety
/// As for `thalweg_submit`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn thalweg_submit_within(
    queue: Option<&mut ThalwegQueue>,
    partition: Option<&ThalwegPartition>,
    deadline_us: u64,
    records: *const ThalwegRecord,
    count: usize,
    user_data: u64,
) -> Status {
    guard(|| {
        let queue = ThalwegQueue::of(queue)?;
        let partition = required(partition, "partition")?.0.writer()?;
        // SAFETY: as the caller promises.
        let batch = unsafe { copy_batch(records, count) }?;
        let append = partition.prepare(batch).within(Duration::from_micros(deadline_us))?;
        let ticket = append.try_submit().map_err(|error| match error {
            TryAppendError::Append(error) => partition.named(error).into(),
            full => Failure::new(Status::TooSlow, partition.named(full)),
        })?;
        queue.add_append(user_data, partition, ticket);
        Ok(Status::Ok)
    })
}

/// Starts what `thalweg_append_atomic` does; with one batch, that is a conditional append. The completion has
/// the first batch's offset. If a shard's queue is full the append waits in memory, so limit those in flight.
///
/// # Safety
/// `batches` points to `count` batches, whose pointers are valid during the call.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn thalweg_submit_atomic(
    queue: Option<&mut ThalwegQueue>,
    log: Option<&ThalwegLog>,
    batches: *const ThalwegBatch,
    count: usize,
    user_data: u64,
) -> Status {
    guard(|| {
        let queue = ThalwegQueue::of(queue)?;
        // SAFETY: as the caller promises.
        let ticket = unsafe { start_atomic(log, batches, count) }?;
        queue.add(user_data, async {
            let ticket = thalweg::internal::finished(ticket).await;
            || Ok(ticket.wait()?.first().map_or(0, |first| first.base_offset.0))
        });
        Ok(Status::Ok)
    })
}

/// Starts what `thalweg_trim` does.
#[unsafe(no_mangle)]
pub extern "C" fn thalweg_submit_trim(
    queue: Option<&mut ThalwegQueue>,
    partition: Option<&ThalwegPartition>,
    offset: u64,
    user_data: u64,
) -> Status {
    guard(|| {
        let queue = ThalwegQueue::of(queue)?;
        let trimming = operations::trim(required(partition, "partition")?.0.writer()?, offset);
        queue.add(user_data, trimming.map(move |result| move || result.map(|()| offset)));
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
        let (queue, completion) = (ThalwegQueue::of(queue)?, required(completion, "completion")?);
        if queue.done.is_empty() {
            queue.signal.reset()?;
            queue.collect();
        }
        let Some((user_data, result)) = queue.done.pop_front() else { return Ok(Status::Again) };
        let (offset, status) = match result() {
            Ok(offset) => (offset, Status::Ok),
            Err(failure) => (0, failure.report()),
        };
        completion.write(ThalwegCompletion { user_data, offset, status });
        Ok(Status::Ok)
    })
}

/// Frees the queue. Its requests go on. If one of its appends is refused, or was and the completion was not
/// taken, that partition reports `THALWEG_STATUS_LOST`. Null is ignored.
#[unsafe(no_mangle)]
pub extern "C" fn thalweg_queue_free(queue: Option<Box<ThalwegQueue>>) {
    free(queue);
}
