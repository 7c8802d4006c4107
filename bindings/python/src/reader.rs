//! Readers, which give records one by one, in batches, or as an Arrow stream.

use std::path::PathBuf;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use pyo3::IntoPyObjectExt;
use pyo3::prelude::*;
use pyo3::types::PyCapsule;
use thalweg::internal::poll_for;
use thalweg::{AppendError, NamedReader, Offset, PositionError, ReadFrom, SharedReader};
use thalweg_c::columns::Columns;
use thalweg_c::status::{Failure, Status};
use thalweg_c::stream::RecordStream;
use thalweg_io::fork::ProcessLocal;

use crate::arrow::signals::{CHECK_INTERVAL, Signals};
use crate::arrow::{array_capsule, stream_capsule};
use crate::background::spawn;
use crate::operation::{Operation, Source, own};
use crate::owner::Owner;
use crate::read_ahead::{ReadAhead, Reopen};
use crate::values::raise;

/// The kind of a start or an end, and its offset or time. `to_place` in `_reader.py` makes it.
pub(crate) type Place = (String, i64);

pub(crate) fn read_from((kind, number): Place) -> PyResult<ReadFrom> {
    match (&*kind, number) {
        ("earliest", _) => Ok(ReadFrom::Earliest),
        ("latest", _) => Ok(ReadFrom::Latest),
        ("time", _) => Ok(ReadFrom::Timestamp(number)),
        ("offset", 0..) => Ok(ReadFrom::Offset(Offset(number.unsigned_abs()))),
        _ => Err(raise(Failure::new(Status::Invalid, format!("{number} is not an offset")))),
    }
}

#[pyfunction]
pub(crate) fn open_reader(
    directory: PathBuf,
    name: String,
    start: Place,
    until: Option<Place>,
    follow: bool,
    ends_with_writer: bool,
) -> PyResult<Operation> {
    let (from, until) = (read_from(start)?, until.map(read_from).transpose()?);
    // The program may change its working directory before a later scan. A store's URL stays as it is, so that
    // the error can explain it.
    let is_url = directory.to_string_lossy().contains("://");
    let directory = if is_url { directory } else { std::path::absolute(&directory).unwrap_or(directory) };
    let open = move || {
        let reader = match ends_with_writer {
            true => SharedReader::attach(&directory, &name, from),
            false => SharedReader::open(&directory, &name, from),
        };
        Ok(RecordStream::shared(reader?, follow))
    };
    Ok(Operation::start(spawn(move || Reader::opened_by(open, until, None))))
}

/// `position` is the directory of the positions, and the reader's name.
#[pyfunction]
pub(crate) fn open_named_reader(
    directory: PathBuf,
    partition: String,
    position: (PathBuf, String),
    start: Place,
    until: Option<Place>,
    follow: bool,
    reset: bool,
) -> PyResult<Operation> {
    let ((positions, name), from) = (position, read_from(start)?);
    let until = until.map(read_from).transpose()?;
    Ok(Operation::start(spawn(move || {
        let reader = match reset {
            true => NamedReader::reset(directory, &partition, positions, &name, from),
            false => NamedReader::open(directory, &partition, positions, &name, from),
        };
        Reader::new(RecordStream::named(reader?, follow), until, None)
    })))
}

#[pyclass(frozen)]
pub(crate) struct Reader {
    ahead: Arc<ProcessLocal<ReadAhead>>,
    follows: bool,
    /// Whether it reads the files of another process, so that its calls may block.
    is_shared: bool,
    owner: Option<Arc<Owner>>,
    reopen: Option<Reopen>,
}

impl Reader {
    pub(crate) fn new(
        mut stream: RecordStream,
        until: Option<ReadFrom>,
        owner: Option<Arc<Owner>>,
    ) -> Result<Reader, Failure> {
        until.map_or(Ok(()), |end| stream.end_at(end))?;
        let (follows, is_shared) = (stream.follows(), stream.is_shared());
        let ahead = Arc::new(ProcessLocal::new(ReadAhead::new(stream)));
        Ok(Reader { ahead, follows, is_shared, owner, reopen: None })
    }

    /// A reader that can be scanned several times.
    pub(crate) fn opened_by(
        open: impl Fn() -> Result<RecordStream, Failure> + Send + Sync + 'static,
        until: Option<ReadFrom>,
        owner: Option<Arc<Owner>>,
    ) -> Result<Reader, Failure> {
        let reopen: Reopen = Arc::new(move || {
            let mut stream = open()?;
            until.map_or(Ok(()), |end| stream.end_at(end)).map(|()| stream)
        });
        let reader = Reader::new(reopen()?, None, owner)?;
        Ok(Reader { reopen: Some(reopen), ..reader })
    }

    fn with_named<T: Send>(
        &self,
        py: Python<'_>,
        call: impl FnOnce(&mut NamedReader) -> Result<T, PositionError> + Send,
    ) -> PyResult<T> {
        let ahead = own(&self.ahead)?;
        py.detach(|| ahead.with_named(call)).map_err(raise)
    }
}

#[pymethods]
impl Reader {
    /// The operation that gives records, or batches. All share one position.
    fn reading(&self, in_batches: bool) -> PyResult<Operation> {
        let ahead = own(&self.ahead).map(|_| self.ahead.clone())?;
        Ok(Operation::new(Reading { ahead, in_batches, is_shared: self.is_shared }))
    }

    fn has_next(&self) -> PyResult<Operation> {
        let ahead = own(&self.ahead).map(|_| self.ahead.clone())?;
        Ok(match ahead.is_ready() || !self.follows {
            true => Operation::start(std::future::ready(Ok(true))),
            false => Operation::start(spawn(move || Ok(ahead.has_next()))),
        })
    }

    fn seek(&self, start: Place) -> PyResult<Operation> {
        let (ahead, from) = (own(&self.ahead).map(|_| self.ahead.clone())?, read_from(start)?);
        Ok(Operation::start(spawn(move || ahead.seek(from))))
    }

    fn store(&self, py: Python<'_>, offset: u64) -> PyResult<()> {
        self.with_named(py, |reader| reader.store(Offset(offset)))
    }

    fn sync(&self) -> PyResult<Operation> {
        let ahead = own(&self.ahead).map(|_| self.ahead.clone())?;
        Ok(Operation::start(spawn(move || ahead.with_named(NamedReader::sync))))
    }

    fn stored(&self, py: Python<'_>) -> PyResult<u64> {
        self.with_named(py, |reader| Ok(reader.stored().0))
    }

    /// None in a forked child, which leaves its parent's `with` blocks when it exits.
    fn close(&self, py: Python<'_>) -> Option<Operation> {
        let ahead = Some(self.ahead.clone()).filter(|ahead| !ahead.is_inherited())?;
        Some(match self.is_shared {
            true => Operation::start(spawn(move || ahead.close())),
            false => Operation::start(std::future::ready(py.detach(|| ahead.close()))),
        })
    }

    /// It takes no record before the consumer does: DuckDB asks for streams only to see their schema.
    fn stream_capsule<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyCapsule>> {
        if self.follows {
            let message =
                "a reader that follows the log has no end: use read(), follow=False or next_batch()";
            return Err(raise(Failure::new(Status::Invalid, message)));
        }
        let (mut ahead, owner, reopen) = (self.ahead.clone(), self.owner.clone(), self.reopen.clone());
        let (mut signals, mut has_begun) = (Signals::new(), false);
        stream_capsule(py, move || {
            let _keeps_the_log_open = &owner;
            loop {
                signals.check()?;
                if ahead.is_inherited() {
                    return Err(AppendError::Forked.into());
                }
                if !has_begun && let Some(stream) = ahead.begin_scan(reopen.as_ref())? {
                    ahead = Arc::new(ProcessLocal::new(ReadAhead::new(stream)));
                }
                has_begun = true;
                if poll_for(CHECK_INTERVAL, |context| ahead.poll(context, true)).is_ready()
                    && let Poll::Ready(next) = ahead.take_batch()
                {
                    return next;
                }
            }
        })
    }
}

struct Reading {
    ahead: Arc<ProcessLocal<ReadAhead>>,
    in_batches: bool,
    is_shared: bool,
}

impl Source for Reading {
    fn poll(&self, context: &mut Context<'_>) -> Poll<()> {
        self.ahead.poll(context, self.in_batches)
    }

    fn poll_in_loop(&self, context: &mut Context<'_>) -> Poll<()> {
        match self.is_shared {
            true => ReadAhead::poll_in_background(&self.ahead, context, self.in_batches),
            false => self.poll(context),
        }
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
