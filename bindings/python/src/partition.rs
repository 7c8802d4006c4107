//! Appending to a partition, and reading it.

use std::sync::Arc;

use pyo3::prelude::*;
use thalweg::internal::{block_on, burst_blocking};
use thalweg::{AppendOptions, Offset};
use thalweg_c::handles::PartitionHandle;
use thalweg_c::status::Failure;
use thalweg_c::{operations, settings};

use crate::appender::Appender;
use crate::background::spawn;
use crate::operation::Operation;
use crate::owner::Owner;
use crate::reader::{Place, Reader, read_from};
use crate::subscription::Subscription;
use crate::values::{Fields, Stored, raise, to_batch, to_json};

#[pyclass(frozen)]
pub(crate) struct Partition {
    pub(crate) handle: PartitionHandle,
    pub(crate) owner: Arc<Owner>,
}

/// The moment from which a flush covers appends. Get one from `Partition.mark` or `Partition.resume`.
#[pyclass(frozen, module = "thalweg")]
pub(crate) struct Mark(thalweg::detail::Mark);

impl Partition {
    pub(crate) fn writer(&self) -> PyResult<&thalweg::Partition> {
        self.handle.writer().map_err(raise)
    }

    /// The requests of a read-only log wait for files, so they get a thread.
    fn start<T>(&self, request: impl Future<Output = Result<T, Failure>> + Send + 'static) -> Operation
    where
        T: for<'py> IntoPyObject<'py> + Send + 'static,
    {
        match self.handle {
            PartitionHandle::Writer(_) => Operation::start(request),
            PartitionHandle::ReadOnly(..) => Operation::start(spawn(|| block_on(request))),
        }
    }
}

#[pymethods]
impl Partition {
    /// If the caller `blocks`, it may make the commit on its own thread.
    fn append(
        &self,
        py: Python<'_>,
        records: Vec<Fields<'_>>,
        expected: Option<u64>,
        blocks: bool,
    ) -> PyResult<Operation> {
        let partition = self.writer()?.clone();
        let batch = to_batch(records);
        let options = AppendOptions { expected_offset: expected.map(Offset), ..AppendOptions::default() };
        let append = || partition.prepare(batch).with_options(options).submit();
        let ticket = if blocks { py.detach(|| burst_blocking(append)) } else { append() };
        Ok(Operation::start_deferred(operations::appended(partition, ticket)))
    }

    fn appender(&self, py: Python<'_>, buffer_bytes: Option<usize>) -> PyResult<Operation> {
        let opening = Appender::open(self.writer()?.clone(), buffer_bytes, self.owner.clone());
        // The first poll faults in the buffer.
        Ok(py.detach(|| Operation::start(opening)))
    }

    fn flush(&self, since: Option<&Mark>) -> PyResult<Operation> {
        let flushing = self.writer()?.flush_since(since.map(|mark| mark.0).unwrap_or_default());
        Ok(Operation::start(async { Ok(flushing.await?.0) }))
    }

    fn mark(&self) -> PyResult<Mark> {
        Ok(Mark(self.writer()?.mark()))
    }

    fn resume(&self) -> PyResult<Operation> {
        let resuming = self.writer()?.resume();
        Ok(Operation::start(async { Ok(resuming.await.map(|it| (it.end.0, Mark(it.mark)))?) }))
    }

    fn read(&self, start: Place, until: Option<Place>, follow: bool, reverse: bool) -> PyResult<Operation> {
        let (from, until) = (read_from(start)?, until.map(read_from).transpose()?);
        let (partition, owner) = (self.handle.clone(), self.owner.clone());
        let open = move || if reverse { partition.read_backward(from) } else { partition.read(from, follow) };
        Ok(self.start(async move { Reader::opened_by(open, until, Some(owner)) }))
    }

    fn get(&self, offset: u64) -> Operation {
        let (partition, offset) = (self.handle.clone(), Offset(offset));
        Operation::start(async move {
            let record = match partition.get_without_refresh(offset).await {
                Some(record) => Some(record),
                None if partition.writer().is_ok() => partition.get(offset).await?,
                None => spawn(move || block_on(partition.get(offset))).await?,
            };
            Ok(record.map(|record| Stored(offset, record)))
        })
    }

    fn last(&self, count: usize) -> Operation {
        let partition = self.handle.clone();
        self.start(async move {
            let records = partition.last(count).await?;
            Ok(Vec::from_iter(records.into_iter().map(|(offset, record)| Stored(offset, record))))
        })
    }

    fn describe(&self) -> Operation {
        let partition = self.handle.clone();
        self.start(async move {
            let info = partition.describe().await?;
            Ok((info.log_start.0, info.flushed.0, info.bytes, to_json(settings::flatten(&info.config)?)))
        })
    }

    fn describe_size(&self) -> Operation {
        let partition = self.handle.clone();
        self.start(async move {
            let info = partition.describe().await?;
            Ok((info.bytes, info.unpacked_bytes, info.store_bytes, info.store_unpacked_bytes))
        })
    }

    fn describe_store(&self) -> Operation {
        let partition = self.handle.clone();
        self.start(async move {
            let info = partition.describe().await?;
            Ok((info.local_start.0, info.store_end.map_or(0, |end| end.0), info.store_bytes))
        })
    }

    fn configure(&self, settings: String) -> Operation {
        let partition = self.handle.clone();
        Operation::start(async move { operations::configure(partition.writer()?, &settings).await })
    }

    fn trim(&self, offset: u64) -> PyResult<Operation> {
        Ok(Operation::start(operations::trim(self.writer()?, offset)))
    }

    fn subscription(&self, name: String) -> Operation {
        let (owner, partition) = (self.owner.clone(), self.handle.clone());
        Operation::start(spawn(move || Subscription::open(owner, partition, &name)))
    }
}
