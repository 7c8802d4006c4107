//! An open data directory.

use std::path::PathBuf;
use std::sync::Mutex;

use pyo3::prelude::*;
use thalweg::{AppendError, Engine, PartitionConfig};
use thalweg_c::operations;
use thalweg_c::status::{Failure, Status};
use thalweg_io::fork::ProcessLocal;
use thalweg_remote::leases::OpenError;
use thalweg_remote::subscriptions::Cursors;

use crate::operation::{Operation, lock, own};
use crate::partition::Partition;
use crate::subscription::Subscription;
use crate::values::{raise, to_texts};

struct Open {
    /// Opened for the first subscription, because they take a thread and a partition.
    cursors: Option<Cursors>,
    engine: Engine,
}

impl Open {
    fn cursors(&mut self) -> Result<Cursors, Failure> {
        let cursors = self.cursors.take().map_or_else(|| Cursors::in_log(&self.engine), Ok);
        let cursors = cursors.map_err(|error| match error {
            OpenError::Create(error) => error.into(),
            error => Failure::new(Status::Storage, error),
        })?;
        Ok(self.cursors.insert(cursors).clone())
    }
}

#[pyclass(frozen)]
pub(crate) struct Log {
    log: thalweg::Log,
    open: ProcessLocal<Mutex<Option<Open>>>,
}

#[pymethods]
impl Log {
    #[new]
    fn new(py: Python<'_>, directory: PathBuf, flags: u32, settings: &str) -> PyResult<Log> {
        let engine = py.detach(|| operations::open(&directory, flags, settings)).map_err(raise)?;
        let log = engine.log().clone();
        Ok(Log { log, open: ProcessLocal::new(Mutex::new(Some(Open { cursors: None, engine }))) })
    }

    /// Does nothing in a forked child, which leaves its parent's `with` blocks when it exits.
    fn close(&self, py: Python<'_>) -> PyResult<()> {
        if self.open.is_inherited() {
            return Ok(());
        }
        py.detach(|| lock(&self.open).take().map_or(Ok(()), |open| open.engine.close())).map_err(raise)
    }

    fn partition(&self, py: Python<'_>, name: &str, create: bool) -> PyResult<Partition> {
        let found = match create {
            true => py.detach(|| self.log.open_or_create(name, PartitionConfig::default())),
            false => self.log.partition(name),
        };
        found.map(Partition).map_err(raise)
    }

    fn partitions(&self) -> PyResult<Vec<String>> {
        Ok(operations::partitions(&self.log).map_err(raise)?.iter().map(|it| it.name().to_owned()).collect())
    }

    fn delete(&self, name: &str) -> PyResult<Operation> {
        let ticket = self.log.start_delete(name).map_err(raise)?;
        Ok(Operation::start(async { Ok(ticket.await.map(drop)?) }))
    }

    fn metrics(&self, shard: usize) -> Operation {
        let log = self.log.clone();
        Operation::start(async move { operations::metrics(&log, shard).await.map(to_texts) })
    }

    fn subscription(&self, py: Python<'_>, partition: &Partition, name: &str) -> PyResult<Subscription> {
        let open = own(&self.open)?;
        let cursors =
            py.detach(|| lock(open).as_mut().ok_or(AppendError::Closed)?.cursors()).map_err(raise)?;
        let cursor = ProcessLocal::new(cursors.subscription(name, &partition.0));
        Ok(Subscription { cursor, log: self.log.clone() })
    }
}
