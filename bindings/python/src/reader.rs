//! Readers, which give records one by one, in batches, or as an Arrow stream.

use std::path::PathBuf;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use pyo3::IntoPyObjectExt;
use pyo3::prelude::*;
use pyo3::types::PyCapsule;
use thalweg::{AppendError, NamedReader, Offset, PositionError, ReadFrom, SharedReader};
use thalweg_c::status::{Failure, Status};
use thalweg_c::stream::RecordStream;
use thalweg_io::fork::ProcessLocal;

use crate::arrow::{array_capsule, stream_capsule};
use crate::columns::Columns;
use crate::operation::{Operation, Source};
use crate::owner::Owner;
use crate::read_ahead::ReadAhead;
use crate::values::raise;

pub(crate) fn read_from((kind, number): (String, i64)) -> PyResult<ReadFrom> {
    match (&*kind, number) {
        ("earliest", _) => Ok(ReadFrom::Earliest),
        ("latest", _) => Ok(ReadFrom::Latest),
        ("time", _) => Ok(ReadFrom::Timestamp(number)),
        ("offset", 0..) => Ok(ReadFrom::Offset(Offset(number.unsigned_abs()))),
        _ => Err(raise(Failure::new(Status::Invalid, format!("cannot start at {kind} {number}")))),
    }
}

#[pyfunction]
pub(crate) fn open_reader(
    py: Python<'_>,
    directory: PathBuf,
    name: &str,
    start: (String, i64),
    follow: bool,
    ends_with_writer: bool,
) -> PyResult<Reader> {
    let from = read_from(start)?;
    let reader = py.detach(|| match ends_with_writer {
        true => SharedReader::attach(directory, name, from),
        false => SharedReader::open(directory, name, from),
    });
    Ok(Reader::new(RecordStream::shared(reader.map_err(raise)?, follow), None))
}

/// `position` is the directory of the positions, and the reader's name.
#[pyfunction]
pub(crate) fn open_named_reader(
    py: Python<'_>,
    directory: PathBuf,
    partition: &str,
    position: (PathBuf, String),
    start: (String, i64),
    follow: bool,
    reset: bool,
) -> PyResult<Reader> {
    let ((positions, name), from) = (position, read_from(start)?);
    let reader = py.detach(|| match reset {
        true => NamedReader::reset(directory, partition, positions, &name, from),
        false => NamedReader::open(directory, partition, positions, &name, from),
    });
    Ok(Reader::new(RecordStream::named(reader.map_err(raise)?, follow), None))
}

#[pyclass(frozen)]
pub(crate) struct Reader {
    ahead: Arc<ProcessLocal<ReadAhead>>,
    follows: bool,
    /// Whether the writer is another process, which wakes nobody.
    #[pyo3(get)]
    is_shared: bool,
    owner: Option<Arc<Owner>>,
}

impl Reader {
    pub(crate) fn new(stream: RecordStream, owner: Option<Arc<Owner>>) -> Reader {
        let (follows, is_shared) = (stream.follows(), stream.is_shared());
        Reader { ahead: Arc::new(ProcessLocal::new(ReadAhead::new(stream))), follows, is_shared, owner }
    }

    fn with_named<T: Send>(
        &self,
        py: Python<'_>,
        call: impl FnOnce(&mut NamedReader) -> Result<T, PositionError> + Send,
    ) -> PyResult<T> {
        if self.ahead.is_inherited() {
            return Err(raise(AppendError::Forked));
        }
        py.detach(|| self.ahead.with_named(call)).map_err(raise)
    }
}

#[pymethods]
impl Reader {
    /// The operations that give records and batches. They share one position.
    fn operations(&self) -> (Operation, Operation) {
        let operation = |in_batches| Operation::new(Reading { ahead: self.ahead.clone(), in_batches });
        (operation(false), operation(true))
    }

    fn store(&self, py: Python<'_>, offset: u64) -> PyResult<()> {
        self.with_named(py, |reader| reader.store(Offset(offset)))
    }

    fn sync(&self, py: Python<'_>) -> PyResult<()> {
        self.with_named(py, NamedReader::sync)
    }

    fn stored(&self, py: Python<'_>) -> PyResult<u64> {
        self.with_named(py, |reader| Ok(reader.stored().0))
    }

    /// Does nothing in a forked child, which leaves its parent's `with` blocks when it exits.
    fn close(&self, py: Python<'_>) -> PyResult<()> {
        if self.ahead.is_inherited() { Ok(()) } else { py.detach(|| self.ahead.close()).map_err(raise) }
    }

    /// It takes no record before the consumer does: DuckDB asks for streams only to see their schema.
    fn stream_capsule<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyCapsule>> {
        if self.follows {
            let message =
                "a reader that follows the log has no end: use read(), follow=False or next_batch()";
            return Err(raise(Failure::new(Status::Invalid, message)));
        }
        let (ahead, owner) = (self.ahead.clone(), self.owner.clone());
        stream_capsule(py, move || {
            let _keeps_the_log_open = &owner;
            if ahead.is_inherited() { Err(AppendError::Forked.into()) } else { ahead.wait_for_batch() }
        })
    }
}

struct Reading {
    ahead: Arc<ProcessLocal<ReadAhead>>,
    in_batches: bool,
}

impl Source for Reading {
    fn poll(&self, context: &mut Context<'_>) -> (Poll<()>, Duration) {
        self.ahead.poll(context)
    }

    fn take(&self, py: Python<'_>) -> Poll<PyResult<Py<PyAny>>> {
        Poll::Ready(if self.in_batches {
            ready!(self.ahead.take_batch()).map_err(raise)?.map(Batch).into_py_any(py)
        } else {
            let next = ready!(self.ahead.take(1)).map_err(raise)?;
            next.as_ref().map(|(columns, index)| columns.row(*index)).into_py_any(py)
        })
    }
}

/// One or more records.
#[pyclass(frozen)]
pub(crate) struct Batch(Arc<Columns>);

#[pymethods]
impl Batch {
    fn __len__(&self) -> usize {
        self.0.len()
    }

    fn end_offset(&self) -> u64 {
        self.0.end_offset
    }

    fn array_capsule<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyCapsule>> {
        array_capsule(py, &self.0)
    }

    fn stream_capsule<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyCapsule>> {
        let mut columns = Some(self.0.clone());
        stream_capsule(py, move || Ok(columns.take()))
    }
}
