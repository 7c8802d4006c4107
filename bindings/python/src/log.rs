//! An open data directory.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use pyo3::prelude::*;
use thalweg::detail::EraseOptions;
use thalweg::internal::{block_on, burst_blocking, finished};
use thalweg::{AppendError, Offset};
use thalweg_c::handles::{LogHandle, OpenLog};
use thalweg_c::operations;
use thalweg_c::status::Failure;

use crate::background::{Transfer, spawn};
use crate::operation::Operation;
use crate::owner::Owner;
use crate::partition::Partition;
use crate::values::{Fields, raise, to_batch, to_json, to_ranges};

#[pyfunction]
pub(crate) fn open(directory: PathBuf, flags: u32, settings: String) -> Operation {
    Operation::start(spawn(move || {
        let (owner, handle) = Owner::open(&directory, flags, &settings)?;
        Ok(Log { handle, owner })
    }))
}

#[pyfunction]
pub(crate) fn open_archive(url: String) -> Operation {
    Operation::start(spawn(move || {
        let (owner, handle) = Owner::new(OpenLog::archive(&url)?, None);
        Ok(Log { handle, owner })
    }))
}

#[pyfunction]
pub(crate) fn restore(backup: PathBuf, directory: PathBuf) -> (Transfer, Operation) {
    Transfer::start(move |report| operations::restore(&backup, &directory, report))
}

#[pyfunction]
pub(crate) fn positions(directory: PathBuf, positions: PathBuf) -> Operation {
    Operation::start(spawn(move || {
        let all = operations::positions(&directory, &positions)?;
        Ok(Vec::from_iter(all.into_iter().map(|it| (it.reader, it.partition, it.offset.0, it.lag))))
    }))
}

#[pyclass(frozen)]
pub(crate) struct Log {
    handle: LogHandle,
    owner: Arc<Owner>,
}

/// Adds the name of the partition that has refused an atomic append.
fn named(partitions: &[thalweg::Partition], error: AppendError) -> Failure {
    let (AppendError::UnexpectedOffset { partition: id, .. }
    | AppendError::BatchTooLarge { partition: id, .. }
    | AppendError::NoSuchPartition(id)
    | AppendError::EmptyBatch(id)
    | AppendError::KeyRequired(id)
    | AppendError::HasAppender(id)) = error
    else {
        return error.into();
    };
    match partitions.iter().find(|partition| partition.id() == id) {
        Some(partition) => partition.named(error).into(),
        None => error.into(),
    }
}

#[pymethods]
impl Log {
    /// None in a forked child, which leaves its parent's `with` blocks when it exits.
    fn close(&self, timeout_s: Option<f64>) -> Option<Operation> {
        if let Some(seconds) = timeout_s {
            self.handle.limit_close(Duration::try_from_secs_f64(seconds).unwrap_or(Duration::MAX));
        }
        self.owner.start_close()
    }

    fn partition(&self, name: String, create: bool) -> Operation {
        let (log, owner) = (self.handle.clone(), self.owner.clone());
        // A writer has its partitions in memory, unless it is a guest.
        let blocks = log.is_guest() || !log.writer().is_ok_and(|log| !create || log.partition(&name).is_ok());
        let find = move || Ok(Partition { handle: log.partition(&name, create)?, owner });
        if blocks { Operation::start(spawn(find)) } else { Operation::start(async { find() }) }
    }

    fn create(&self, name: String, settings: String) -> Operation {
        let (log, owner) = (self.handle.clone(), self.owner.clone());
        Operation::start(spawn(move || Ok(Partition { handle: log.create(&name, &settings)?, owner })))
    }

    fn partitions(&self) -> Operation {
        let log = self.handle.clone();
        match log.writer().is_ok_and(|log| !log.is_guest()) {
            true => Operation::start(async move { log.partition_names() }),
            false => Operation::start(spawn(move || log.partition_names())),
        }
    }

    /// If the caller `blocks`, it may make the commit on its own thread.
    fn append_atomic(
        &self,
        py: Python<'_>,
        batches: Vec<(Bound<'_, Partition>, Option<u64>, Vec<Fields<'_>>)>,
        blocks: bool,
    ) -> PyResult<Operation> {
        let log = self.handle.writer().map_err(raise)?;
        let (mut partitions, mut parts) = (Vec::new(), Vec::new());
        for (partition, expected, records) in batches {
            let partition = partition.get().writer()?.clone();
            parts.push((partition.clone(), expected.map(Offset), to_batch(records)));
            partitions.push(partition);
        }
        let append = || log.append_atomic_if(parts);
        let ticket = if blocks { py.detach(|| burst_blocking(append)) } else { append() };
        Ok(Operation::start_deferred(async move {
            let ticket = finished(ticket).await;
            move || {
                let appended = ticket.wait().map_err(|error| named(&partitions, error))?;
                Ok(Vec::from_iter(appended.iter().map(|it| it.base_offset.0)))
            }
        }))
    }

    fn delete(&self, name: &str) -> PyResult<Operation> {
        let ticket = self.handle.writer().map_err(raise)?.start_delete(name).map_err(raise)?;
        Ok(Operation::start(async { Ok(ticket.await.map(drop)?) }))
    }

    fn backup(&self, directory: PathBuf) -> PyResult<(Transfer, Operation)> {
        let log = self.handle.writer().map_err(raise)?.clone();
        Ok(Transfer::start(move |report| operations::backup(&log, &directory, report)))
    }

    fn prepare(&self) -> Operation {
        let log = self.handle.clone();
        Operation::start(async move { log.prepare().await })
    }

    /// On a thread of its own, so that it goes on after the wait for it is cancelled.
    fn erase(&self, compact: bool, keep_tombstones: bool) -> PyResult<Operation> {
        let log = self.handle.writer().map_err(raise)?.clone();
        Ok(Operation::start(spawn(move || {
            let erased = operations::erase(&log, EraseOptions { compact, keep_tombstones })?;
            Ok((erased.rewritten_bytes, Vec::from_iter(erased.remains.iter().map(|kind| kind.name()))))
        })))
    }

    fn upload(&self) -> Operation {
        let log = self.handle.clone();
        Operation::start(spawn(move || operations::upload(log.writer()?)))
    }

    fn maintain_store(&self) -> Operation {
        let log = self.handle.clone();
        Operation::start(spawn(move || operations::maintain_store(log.writer()?)))
    }

    fn take_over_store(&self, accept_loss: bool) -> Operation {
        let log = self.handle.clone();
        let take_over = if accept_loss {
            operations::take_over_store_accepting_loss
        } else {
            operations::take_over_store
        };
        Operation::start(spawn(move || take_over(log.writer()?).map(to_ranges)))
    }

    fn give_up_store(&self) -> Operation {
        let log = self.handle.clone();
        Operation::start(spawn(move || operations::give_up_store(log.writer()?).map(to_ranges)))
    }

    fn store_status(&self) -> Operation {
        let log = self.handle.clone();
        Operation::start(spawn(move || operations::store_status(log.writer()?).map(to_json)))
    }

    fn is_guest(&self) -> bool {
        self.handle.is_guest()
    }

    fn cores(&self) -> Vec<usize> {
        self.handle.cores().to_vec()
    }

    fn metrics(&self, shard: usize) -> Operation {
        let log = self.handle.clone();
        let request = async move { log.metrics(shard).await.map(to_json) };
        match self.handle {
            LogHandle::Writer(_) => Operation::start(request),
            LogHandle::ReadOnly(_) => Operation::start(spawn(|| block_on(request))),
        }
    }
}
