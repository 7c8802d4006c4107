//! The backends that the probe measures, whose commit strategy can be changed while they run.

use std::io;
use std::path::Path;

use thalweg_io::boot::BackendKind;
use thalweg_io::{BlockingBackend, CommitStrategy, Reactor, UringBackend};

use crate::probe::measure::keep_workers_off;

pub(super) enum Switch {
    Uring(Reactor<UringBackend>),
    Blocking(Reactor<BlockingBackend>),
}

impl Switch {
    /// Opens a backend. Its workers are restricted to `worker_cores`, unless that is empty.
    pub(super) fn open(
        kind: BackendKind,
        root: &Path,
        strategy: CommitStrategy,
        worker_cores: &[usize],
    ) -> io::Result<Switch> {
        Ok(match kind {
            BackendKind::Uring => {
                let mut backend = UringBackend::open(root, strategy)?;
                keep_workers_off(&mut backend, worker_cores);
                Switch::Uring(Reactor::new(backend))
            }
            BackendKind::Blocking => {
                let mut backend = BlockingBackend::open(root, strategy)?;
                backend.set_worker_cores(worker_cores);
                Switch::Blocking(Reactor::new(backend))
            }
        })
    }

    pub(super) fn reactor(&self) -> Reactor {
        match self {
            Switch::Uring(reactor) => reactor.erased(),
            Switch::Blocking(reactor) => reactor.erased(),
        }
    }

    /// The strategies that differ on this backend.
    pub(super) fn strategies(&self) -> &'static [CommitStrategy] {
        match self {
            Switch::Uring(_) => &CommitStrategy::ALL,
            Switch::Blocking(_) => &[CommitStrategy::Dsync, CommitStrategy::WriteThenSync],
        }
    }

    pub(super) fn set(&self, strategy: CommitStrategy) {
        match self {
            Switch::Uring(reactor) => reactor.with_backend(|backend| backend.set_strategy(strategy)),
            Switch::Blocking(reactor) => reactor.with_backend(|backend| backend.set_strategy(strategy)),
        }
    }

    /// Differs from the strategy that was set if that one is not usable here.
    pub(super) fn in_use(&self) -> CommitStrategy {
        match self {
            Switch::Uring(reactor) => reactor.with_backend(|backend| backend.strategy()),
            Switch::Blocking(reactor) => reactor.with_backend(|backend| backend.strategy()),
        }
    }
}
