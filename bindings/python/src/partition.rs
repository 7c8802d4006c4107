//! Appending to a partition, and reading it.

use std::sync::Arc;

use pyo3::prelude::*;
use thalweg::{AppendOptions, Batch, HandleId, Offset, burst_blocking};
use thalweg_c::handles::PartitionHandle;
use thalweg_c::{operations, settings};

use crate::operation::Operation;
use crate::owner::Owner;
use crate::reader::{Reader, read_from};
use crate::subscription::Subscription;
use crate::values::{Fields, raise, to_record, to_texts};

#[pyclass(frozen)]
pub(crate) struct Partition {
    pub(crate) handle: PartitionHandle,
    pub(crate) owner: Arc<Owner>,
}

/// Identifies an asyncio task or a thread, which has to resume after its own lost appends.
#[pyclass(frozen)]
pub(crate) struct Caller(HandleId);

#[pymethods]
impl Caller {
    #[new]
    fn new() -> Caller {
        Caller(HandleId::default())
    }
}

impl Partition {
    fn writer(&self, caller: &Caller) -> PyResult<thalweg::Partition> {
        Ok(self.handle.writer().map_err(raise)?.as_handle(&caller.0))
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
        caller: &Caller,
    ) -> PyResult<Operation> {
        let partition = self.writer(caller)?;
        let batch = Batch::Many(records.into_iter().map(to_record).collect());
        let options = AppendOptions { expected_offset: expected.map(Offset), ..AppendOptions::default() };
        let append = || partition.append_with(batch, options);
        let ticket = if blocks { py.detach(|| burst_blocking(append)) } else { append() };
        Ok(Operation::start_deferred(operations::appended(partition, ticket)))
    }

    fn flush(&self, caller: &Caller) -> PyResult<Operation> {
        let flushing = self.writer(caller)?.flush();
        Ok(Operation::start(async { Ok(flushing.await?.0) }))
    }

    fn resume(&self, caller: &Caller) -> PyResult<Operation> {
        let resuming = self.writer(caller)?.resume();
        Ok(Operation::start(async { Ok(resuming.await?.0) }))
    }

    fn read(&self, py: Python<'_>, start: (String, i64), follow: bool) -> PyResult<Reader> {
        let from = read_from(start)?;
        let stream = py.detach(|| self.handle.read(from, follow)).map_err(raise)?;
        Ok(Reader::new(stream, Some(self.owner.clone())))
    }

    fn describe(&self, py: Python<'_>) -> Operation {
        let partition = self.handle.clone();
        let request = async move {
            let info = partition.describe().await?;
            Ok((info.log_start.0, info.flushed.0, info.bytes, to_texts(settings::flatten(&info.config)?)))
        };
        // A read-only log reads its files in the first poll.
        py.detach(|| Operation::start(request))
    }

    fn configure(&self, settings: String) -> Operation {
        let partition = self.handle.clone();
        Operation::start(async move { operations::configure(partition.writer()?, &settings).await })
    }

    fn trim(&self, offset: u64) -> PyResult<Operation> {
        Ok(Operation::start(operations::trim(self.handle.writer().map_err(raise)?, offset)))
    }

    fn subscription(&self, py: Python<'_>, name: &str) -> PyResult<Subscription> {
        py.detach(|| Subscription::open(&self.owner, &self.handle, name)).map_err(raise)
    }
}
