//! One reader for all partitions whose names begin with a prefix.

use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker, ready};

use pyo3::IntoPyObjectExt;
use pyo3::prelude::*;
use thalweg::BatchView;
use thalweg::prefix::{self, Event, PrefixError};
use thalweg_c::prefix::{THALWEG_PREFIX_RESET, THALWEG_PREFIX_TO_END};
use thalweg_c::status::{Failure, Status};
use thalweg_io::fork::ProcessLocal;
use thalweg_io::mutex::lock;

use crate::background::spawn;
use crate::operation::{Operation, Source, own};
use crate::reader::{Place, read_from};
use crate::values::raise;

/// `position` is the directory of the positions, and the reader's name.
#[pyfunction]
pub(crate) fn open_prefix_reader(
    directory: PathBuf,
    prefix: String,
    position: (Option<PathBuf>, Option<String>),
    start: Place,
    follow: bool,
    reset: bool,
) -> PyResult<Operation> {
    let flags = (u32::from(!follow) * THALWEG_PREFIX_TO_END) | (u32::from(reset) * THALWEG_PREFIX_RESET);
    let from = read_from(start)?;
    Ok(Operation::start(spawn(move || {
        let position = (position.0.as_deref(), position.1.as_deref());
        let reader = thalweg_c::prefix::open_prefix_reader(&directory, &prefix, position, from, flags)?;
        Ok(PrefixReader(Arc::new(ProcessLocal::new(Mutex::new(State { reader: Some(reader), waker: None })))))
    })))
}

struct State {
    /// None once it is closed.
    reader: Option<prefix::PrefixReader>,
    /// The last waiter, which a `close` or a `seek` has to wake.
    waker: Option<Waker>,
}

impl State {
    fn reader(&mut self) -> Result<&mut prefix::PrefixReader, Failure> {
        self.reader.as_mut().ok_or_else(|| Failure::new(Status::Closed, "the reader is closed"))
    }
}

#[pyclass(frozen)]
pub(crate) struct PrefixReader(Arc<ProcessLocal<Mutex<State>>>);

impl PrefixReader {
    /// Runs `call` on a thread of its own, and then wakes the waiter.
    fn start(
        &self,
        call: impl FnOnce(&mut State) -> Result<(), Failure> + Send + 'static,
    ) -> PyResult<Operation> {
        let state = own(&self.0).map(|_| self.0.clone())?;
        Ok(Operation::start(spawn(move || {
            let mut state = lock(&state);
            state.waker.take().into_iter().for_each(Waker::wake);
            call(&mut state)
        })))
    }
}

#[pymethods]
impl PrefixReader {
    /// The operation that gives a partition's name and its records, which are none after its deletion.
    fn reading(&self) -> Operation {
        Operation::new(PrefixReader(self.0.clone()))
    }

    fn seek(&self, partition: String, start: Place) -> PyResult<Operation> {
        let from = read_from(start)?;
        self.start(move |state| Ok(state.reader()?.seek(&partition, from)?))
    }

    fn store(&self, py: Python<'_>) -> PyResult<()> {
        let state = own(&self.0)?;
        py.detach(|| lock(state).reader()?.store().map_err(Failure::from)).map_err(raise)
    }

    fn sync(&self) -> PyResult<Operation> {
        self.start(|state| Ok(state.reader()?.sync()?))
    }

    /// None in a forked child, which leaves its parent's `with` blocks when it exits.
    fn close(&self) -> Option<Operation> {
        let close = |state: &mut State| match state.reader.take().map(|mut reader| reader.sync()) {
            None | Some(Ok(()) | Err(PrefixError::Unnamed)) => Ok(()),
            Some(Err(error)) => Err(error.into()),
        };
        self.start(close).ok()
    }
}

/// An event stays in the reader until Python takes it, so a `store` covers none that a wait has left behind.
impl Source for PrefixReader {
    fn poll(&self, context: &mut Context<'_>) -> Poll<()> {
        let mut state = lock(&self.0);
        state.waker = Some(context.waker().clone());
        state.reader.as_mut().map_or(Poll::Ready(()), |reader| reader.poll_ready(context))
    }

    fn take(&self, py: Python<'_>) -> Poll<PyResult<Py<PyAny>>> {
        let next = lock(&self.0).reader().map(prefix::PrefixReader::take_ready);
        let (partition, batch) = match ready!(next.map_err(raise)?).transpose().map_err(raise)? {
            Some(Event::Batch { partition, batch }) => (partition, Some(batch)),
            Some(Event::Deleted { partition }) => (partition, None),
            None => return Poll::Ready(Ok(py.None())),
        };
        let rows = (batch.iter().flat_map(BatchView::records).flatten())
            .map(|it| (it.offset.0, it.timestamp_ms, it.key(), it.value(), Vec::from_iter(it.headers())));
        Poll::Ready((&*partition, Vec::from_iter(rows)).into_py_any(py))
    }
}
