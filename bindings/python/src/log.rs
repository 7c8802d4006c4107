//! An open data directory.

use std::path::PathBuf;
use std::sync::Arc;

use pyo3::prelude::*;
use thalweg::BackupProgress;
use thalweg_c::handles::LogHandle;
use thalweg_c::open::OpenLog;
use thalweg_c::operations;
use thalweg_c::status::Failure;

use crate::operation::Operation;
use crate::owner::Owner;
use crate::partition::Partition;
use crate::values::{raise, to_texts};

/// The fields of `thalweg.BackupProgress`.
fn to_fields(progress: BackupProgress) -> [u64; 4] {
    [progress.total_bytes, progress.copied_bytes, progress.linked_bytes, progress.reused_bytes]
}

/// Runs a backup or a restore without the GIL. An exception from `report` or a signal handler cancels it.
fn with_reports(
    py: Python<'_>,
    report: &Py<PyAny>,
    work: impl FnOnce(&mut dyn FnMut(BackupProgress) -> bool) -> Result<BackupProgress, Failure> + Send,
) -> PyResult<[u64; 4]> {
    let mut reported = Ok(());
    let mut goes_on = |progress| {
        // An interpreter that is finalizing gets no reports.
        Python::try_attach(|py| {
            reported = py.check_signals().and_then(|()| report.call1(py, (to_fields(progress),))).map(drop);
        });
        reported.is_ok()
    };
    let totals = py.detach(|| work(&mut goes_on));
    reported?;
    totals.map(to_fields).map_err(raise)
}

#[pyfunction]
pub(crate) fn restore(
    py: Python<'_>,
    backup: PathBuf,
    directory: PathBuf,
    report: Py<PyAny>,
) -> PyResult<[u64; 4]> {
    with_reports(py, &report, |goes_on| operations::restore(&backup, &directory, goes_on))
}

#[pyclass(frozen)]
pub(crate) struct Log {
    handle: LogHandle,
    owner: Arc<Owner>,
}

#[pymethods]
impl Log {
    #[new]
    fn new(py: Python<'_>, directory: PathBuf, flags: u32, settings: &str) -> PyResult<Log> {
        let log = py.detach(|| OpenLog::open(&directory, flags, settings)).map_err(raise)?;
        Ok(Log { handle: log.handle.clone(), owner: Owner::new(log) })
    }

    fn close(&self, py: Python<'_>) -> PyResult<()> {
        py.detach(|| self.owner.close()).map_err(raise)
    }

    fn partition(&self, py: Python<'_>, name: &str, create: bool) -> PyResult<Partition> {
        let handle = py.detach(|| self.handle.partition(name, create)).map_err(raise)?;
        Ok(Partition { handle, owner: self.owner.clone() })
    }

    fn partitions(&self, py: Python<'_>) -> PyResult<Vec<String>> {
        py.detach(|| self.handle.partition_names()).map_err(raise)
    }

    fn delete(&self, name: &str) -> PyResult<Operation> {
        let ticket = self.handle.writer().map_err(raise)?.start_delete(name).map_err(raise)?;
        Ok(Operation::start(async { Ok(ticket.await.map(drop)?) }))
    }

    fn backup(&self, py: Python<'_>, directory: PathBuf, report: Py<PyAny>) -> PyResult<[u64; 4]> {
        let log = self.handle.writer().map_err(raise)?;
        with_reports(py, &report, |goes_on| operations::backup(log, &directory, goes_on))
    }

    fn prepare(&self) -> Operation {
        let log = self.handle.clone();
        Operation::start(async move { log.prepare().await })
    }

    fn cores(&self) -> Vec<usize> {
        self.handle.cores().to_vec()
    }

    fn metrics(&self, shard: usize) -> Operation {
        let log = self.handle.clone();
        Operation::start(async move { log.metrics(shard).await.map(to_texts) })
    }
}
