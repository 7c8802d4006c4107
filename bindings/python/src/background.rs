//! Runs the engine's blocking calls on threads of their own, so that Python can wait for them as for others.

use std::sync::{Mutex, mpsc};

use pyo3::prelude::*;
use thalweg::BackupProgress;
use thalweg_c::status::{Failure, Status, catch_panic};
use thalweg_io::fork::ProcessLocal;
use thalweg_io::mutex::lock;
use thalweg_io::signals;
use tokio::sync::oneshot;

use crate::operation::{Operation, own};

pub(crate) fn start_thread(work: impl FnOnce() + Send + 'static) -> Result<(), Failure> {
    let builder = std::thread::Builder::new().name("thalweg-call".to_owned());
    let started = signals::blocked(|| builder.spawn(work));
    started
        .map(drop)
        .map_err(|error| Failure::new(Status::Storage, format!("cannot start a thread: {error}")))
}

/// Starts `work` at once. If the future is dropped, the work still finishes, and its result is dropped.
pub(crate) fn spawn<T, W>(work: W) -> impl Future<Output = Result<T, Failure>> + Send + use<T, W>
where
    T: Send + 'static,
    W: FnOnce() -> Result<T, Failure> + Send + 'static,
{
    let (sender, receiver) = oneshot::channel();
    let started = start_thread(move || drop(sender.send(catch_panic(work))));
    async move {
        started?;
        receiver.await.map_err(|error| Failure::new(Status::Internal, error))?
    }
}

/// The fields of `thalweg.BackupProgress`.
type Progress = [u64; 4];

fn to_fields(progress: BackupProgress) -> Progress {
    [progress.total_bytes, progress.copied_bytes, progress.linked_bytes, progress.reused_bytes]
}

/// The progress of a backup or a restore. After each report, its thread waits until Python asks for the next.
/// So an exception from the program's callback always cancels it in time.
#[pyclass(frozen)]
pub(crate) struct Transfer(ProcessLocal<Mutex<Option<mpsc::Sender<oneshot::Sender<Progress>>>>>);

impl Transfer {
    /// Also returns the operation that gives the totals.
    pub(crate) fn start<W>(work: W) -> (Transfer, Operation)
    where
        W: FnOnce(&mut dyn FnMut(BackupProgress) -> bool) -> Result<BackupProgress, Failure> + Send + 'static,
    {
        let (sender, requests) = mpsc::channel::<oneshot::Sender<Progress>>();
        let totals = spawn(move || {
            let mut request = requests.recv().ok();
            let mut report = |progress| {
                let _ = request.take().map(|request| request.send(to_fields(progress)));
                request = requests.recv().ok();
                request.is_some()
            };
            work(&mut report).map(to_fields)
        });
        (Transfer(ProcessLocal::new(Mutex::new(Some(sender)))), Operation::start(totals))
    }
}

#[pymethods]
impl Transfer {
    /// Its result is None once the transfer has ended.
    fn next_report(&self) -> PyResult<Operation> {
        let (request, report) = oneshot::channel();
        let _ = lock(own(&self.0)?).as_ref().map(|sender| sender.send(request));
        Ok(Operation::start(async { Ok(report.await.ok()) }))
    }

    /// Does nothing once the transfer has ended.
    fn cancel(&self) {
        if !self.0.is_inherited() {
            *lock(&self.0) = None;
        }
    }
}
