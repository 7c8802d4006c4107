//! Appending to a partition, and reading it.

use std::path::PathBuf;

use pyo3::prelude::*;
use thalweg::{AppendOptions, Batch, Offset, ReadFrom, SharedReader, burst_blocking};
use thalweg_c::status::{Failure, Status};
use thalweg_c::stream::RecordStream;
use thalweg_c::{operations, settings};

use crate::operation::Operation;
use crate::values::{Fields, raise, to_record, to_texts};

fn read_from((kind, number): (String, i64)) -> PyResult<ReadFrom> {
    match (&*kind, number) {
        ("earliest", _) => Ok(ReadFrom::Earliest),
        ("latest", _) => Ok(ReadFrom::Latest),
        ("time", _) => Ok(ReadFrom::Timestamp(number)),
        ("offset", 0..) => Ok(ReadFrom::Offset(Offset(number.unsigned_abs()))),
        _ => Err(raise(Failure::new(Status::Invalid, format!("cannot start at {kind} {number}")))),
    }
}

#[pyfunction]
pub(crate) fn attach(
    py: Python<'_>,
    directory: PathBuf,
    name: &str,
    start: (String, i64),
    follow: bool,
) -> PyResult<Operation> {
    let from = read_from(start)?;
    let reader = py.detach(|| SharedReader::attach(directory, name, from)).map_err(raise)?;
    Ok(Operation::reading(RecordStream::shared(reader, follow)))
}

#[pyclass(frozen)]
pub(crate) struct Partition(pub(crate) thalweg::Partition);

#[pymethods]
impl Partition {
    /// If the caller `blocks`, it may make the commit on its own thread.
    fn append(
        &self,
        py: Python<'_>,
        records: Vec<Fields<'_>>,
        expected: Option<u64>,
        blocks: bool,
    ) -> Operation {
        let (partition, batch) = (self.0.clone(), Batch::Many(records.into_iter().map(to_record).collect()));
        let options = AppendOptions { expected_offset: expected.map(Offset), ..AppendOptions::default() };
        let append = || partition.append_with(batch, options);
        let ticket = if blocks { py.detach(|| burst_blocking(append)) } else { append() };
        Operation::start(
            async move { Ok(ticket.await.map_err(|error| partition.named(error))?.base_offset.0) },
        )
    }

    fn read(&self, start: (String, i64), follow: bool) -> PyResult<Operation> {
        Ok(Operation::reading(RecordStream::own(&self.0, self.0.read(read_from(start)?), follow)))
    }

    fn describe(&self) -> Operation {
        let partition = self.0.clone();
        Operation::start(async move {
            let info = operations::describe(&partition).await?;
            Ok((info.log_start.0, info.flushed.0, info.bytes, to_texts(settings::flatten(&info.config)?)))
        })
    }

    fn configure(&self, settings: String) -> Operation {
        let partition = self.0.clone();
        Operation::start(async move { operations::configure(&partition, &settings).await })
    }

    fn trim(&self, offset: u64) -> Operation {
        Operation::start(operations::trim(&self.0, offset))
    }
}
