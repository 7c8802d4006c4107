//! The one writer of a partition.
//!
//! A thread locks the appender only while it holds the GIL and runs no Python. So threads are serialised
//! without contention, and a fork never finds the lock held.

use std::sync::{Arc, Mutex};

use pyo3::prelude::*;
use thalweg::appender::{BorrowedRecord, Durability};
use thalweg::{AppendError, Offset};
use thalweg_c::status::{Failure, Status};
use thalweg_io::fork::ProcessLocal;
use thalweg_io::mutex::lock;

use crate::arguments::built_in_fields;
use crate::operation::{Operation, own};
use crate::owner::Owner;
use crate::values::{Fields, raise};

enum State {
    Open(Box<thalweg::appender::Appender>),
    Closed { end: Offset },
}

impl State {
    fn end(&self) -> Offset {
        match self {
            State::Open(appender) => appender.end(),
            State::Closed { end } => *end,
        }
    }
}

/// Waits for the appender's records, also after it is closed.
#[derive(Clone)]
struct Waiter {
    durability: Durability,
    /// Gives errors the partition's name.
    partition: Arc<thalweg::Partition>,
}

impl Waiter {
    /// Waits until the record at `offset` is durable, and returns the durable end.
    async fn reached(self, offset: Offset) -> Result<u64, Failure> {
        Ok(self.durability.reached(offset).await.map_err(|error| self.partition.named(error))?.0)
    }

    /// Commits the records that were appended before this call, and returns the durable end.
    fn flush(&self) -> impl Future<Output = Result<u64, Failure>> + use<> {
        let (flushing, partition) = (self.durability.flush(), self.partition.clone());
        async move { Ok(flushing.await.map_err(|error| partition.named(error))?.0) }
    }
}

#[pyclass(frozen)]
pub(crate) struct Appender {
    state: ProcessLocal<Mutex<State>>,
    waiter: Waiter,
    /// Keeps the log open. It comes last, so that the appender is dropped before the log is closed.
    _owner: Arc<Owner>,
}

impl Appender {
    pub(crate) async fn open(
        partition: thalweg::Partition,
        buffer_bytes: Option<usize>,
        owner: Arc<Owner>,
    ) -> Result<Appender, Failure> {
        let appender =
            partition.start_appender(buffer_bytes).await.map_err(|error| partition.named(error))?;
        let waiter = Waiter { durability: appender.durability(), partition: Arc::new(partition) };
        let state = ProcessLocal::new(Mutex::new(State::Open(Box::new(appender))));
        Ok(Appender { state, waiter, _owner: owner })
    }
}

#[pymethods]
impl Appender {
    /// Copies a record into the buffer, and returns its offset. If the buffer is full, a caller that `waits`
    /// gets None.
    #[inline]
    fn write(&self, fields: Fields<'_>, waits: bool) -> PyResult<Option<u64>> {
        let (value, key, headers, timestamp_ms) = fields;
        let headers = Vec::from_iter(
            headers.iter().map(|(name, value)| (name.as_bytes(), value.as_ref().map(|it| it.as_bytes()))),
        );
        let mut record = BorrowedRecord::default().with_headers(&headers);
        record.value = value.as_ref().map(|it| it.as_bytes());
        record.key = key.as_ref().map(|it| it.as_bytes());
        record.timestamp_ms = timestamp_ms;
        let written = match &mut *lock(own(&self.state)?) {
            State::Open(appender) => Some(appender.try_append(record)),
            State::Closed { .. } => None,
        };
        let partition = &self.waiter.partition;
        match written {
            Some(Ok(offset)) => Ok(Some(offset.0)),
            Some(Err(AppendError::BufferFull(_))) if waits => Ok(None),
            Some(Err(error)) => Err(raise(partition.named(error))),
            None => {
                let message = format!("the appender of partition {:?} is closed", partition.name());
                Err(raise(Failure::new(Status::Closed, message)))
            }
        }
    }

    /// As `write`, for the arguments of `append`. It also returns None if Python has to convert them.
    #[pyo3(signature = (value, key, headers, timestamp_ms, /))]
    fn offer<'py>(
        &self,
        value: &Bound<'py, PyAny>,
        key: &Bound<'py, PyAny>,
        headers: &Bound<'py, PyAny>,
        timestamp_ms: &Bound<'py, PyAny>,
    ) -> PyResult<Option<u64>> {
        built_in_fields(value, key, headers, timestamp_ms).map_or(Ok(None), |fields| self.write(fields, true))
    }

    fn end(&self) -> PyResult<u64> {
        Ok(lock(own(&self.state)?).end().0)
    }

    fn durable_end(&self) -> PyResult<u64> {
        own(&self.state).map(|_| self.waiter.durability.end().0)
    }

    fn reached(&self, offset: u64) -> Operation {
        Operation::start(self.waiter.clone().reached(Offset(offset)))
    }

    fn flush(&self) -> PyResult<Operation> {
        own(&self.state).map(|_| Operation::start(self.waiter.flush()))
    }

    /// None in a forked child, which leaves its parent's `with` blocks on exit.
    fn close(&self) -> Option<Operation> {
        if self.state.is_inherited() {
            return None;
        }
        let mut state = lock(&self.state);
        let end = state.end();
        let open = std::mem::replace(&mut *state, State::Closed { end });
        let flushing = self.waiter.flush();
        Some(Operation::start(async move {
            let flushed = flushing.await;
            // Not before the flush: a refusal of a dropped appender counts as a loss.
            drop(open);
            flushed
        }))
    }
}
