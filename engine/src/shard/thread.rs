//! The pinned thread of a shard: a loop around `turn()`.

use std::io;
use std::os::fd::AsFd;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender};

use thalweg_io::boot::BackendKind;
use thalweg_io::{Backend, BlockingBackend, CommitStrategy, DirLock, OpenMode, Reactor, UringBackend, pin};

use crate::append::progress::ProgressPage;
use crate::config::{BackendSetting, Config};
use crate::ids::{GroupNumber, PartitionId, ShardId};
use crate::mailbox::Mailbox;
use crate::mailbox::ahead::AheadBudget;
use crate::mailbox::closing::Phase;
use crate::mailbox::forecast::Forecast;
use crate::mailbox::linger::Linger;
use crate::recovery::open::AtomicsOfShard;
use crate::recovery::recover::{RecoverError, Recovering, RecoveryReport, ShardPlace};
use crate::scheduler::Device;
use crate::shard::turn::Shard;
use crate::superblock::Superblock;

/// What a shard reports once it is open.
pub(crate) struct Opened {
    pub mailbox: Arc<Mailbox>,
    pub ahead: Arc<AheadBudget>,
    pub report: RecoveryReport,
    /// Identity of the data directory.
    pub directory: u128,
    /// The directory's WAL file length, which overrides the configuration.
    pub wal_file_bytes: u64,
    pub partitions: Vec<(Arc<str>, PartitionId)>,
}

/// The channels between the opening thread and a shard's thread.
pub(crate) struct Channels {
    pub read: Sender<Result<AtomicsOfShard, RecoverError>>,
    /// The first group to truncate, if any. The channel closes if opening fails.
    pub decide: Receiver<Option<GroupNumber>>,
    pub opened: Sender<Result<Opened, RecoverError>>,
}

/// What a shard's thread needs to start.
pub(crate) struct ThreadStart {
    pub shard: ShardId,
    pub superblock: Superblock,
    pub config: Arc<Config>,
    /// [`OpenMode::Read`] for a log that is opened read-only.
    pub mode: OpenMode,
    pub kind: BackendKind,
    pub strategy: CommitStrategy,
    pub lock: Arc<DirLock>,
    pub page: ProgressPage,
    pub core: Option<usize>,
    pub device: Arc<Device>,
    pub channels: Channels,
}

/// The main function of a shard's thread.
pub(crate) fn run(start: ThreadStart) {
    let others: Vec<usize> = match start.core {
        Some(core) => {
            pin::allowed_cores().unwrap_or_default().into_iter().filter(|each| *each != core).collect()
        }
        None => Vec::new(),
    };
    if let Some(core) = start.core
        && let Err(error) = pin::pin_to(core)
    {
        tracing::warn!(shard = start.shard.0, core, %error, "could not pin the shard to its core");
    }
    let root = &start.config.data_dir;
    let strategy = start.strategy;
    let failed = |source| RecoverError::Io { path: root.clone(), source };
    match start.kind {
        BackendKind::Uring => match open_ring(root, strategy, &start.lock) {
            Ok(mut backend) => {
                keep_workers_off(&mut backend, &others);
                return run_on(Reactor::new(backend).erased(), start);
            }
            Err(error) if start.config.threads.backend == BackendSetting::Auto => {
                tracing::warn!(
                    shard = start.shard.0,
                    %error,
                    "could not create an io_uring; the shard falls back to blocking I/O"
                );
            }
            Err(error) => return drop(start.channels.read.send(Err(failed(error)))),
        },
        BackendKind::Blocking => {}
    }
    match open_blocking(root, strategy, &start.lock) {
        Ok(mut backend) => {
            if start.core.is_some() {
                backend.set_worker_cores(&others);
            }
            run_on(Reactor::new(backend).erased(), start);
        }
        Err(error) => drop(start.channels.read.send(Err(failed(error)))),
    }
}

/// Moves the io_uring workers to the cores in `others`, so that they do not wait for the shard's thread.
pub(crate) fn keep_workers_off(backend: &mut UringBackend, others: &[usize]) {
    if !others.is_empty()
        && let Err(error) = backend.set_worker_cores(others)
    {
        tracing::debug!(%error, "could not move the io_uring workers off the shard's core");
    }
}

/// Opens an io_uring that holds the directory's lock. A killed process's write may still reach the disk, and
/// the ring keeps the lock until that write has completed.
pub(crate) fn open_ring(root: &Path, strategy: CommitStrategy, lock: &DirLock) -> io::Result<UringBackend> {
    let mut backend = UringBackend::open(root, strategy)?;
    backend.hold(lock.as_fd())?;
    Ok(backend)
}

/// Opens a blocking backend that holds the directory's lock until its threads have ended.
pub(crate) fn open_blocking(
    root: &Path,
    strategy: CommitStrategy,
    lock: &DirLock,
) -> io::Result<BlockingBackend> {
    let mut backend = BlockingBackend::open(root, strategy)?;
    backend.hold(lock.as_fd())?;
    Ok(backend)
}

fn run_on(reactor: Reactor, start: ThreadStart) {
    let place = ShardPlace::new(start.shard, start.superblock);
    let read = reactor.block_on(Recovering::read_as(&reactor, place, start.config.clone(), start.mode));
    let recovering = match read {
        Ok(recovering) => recovering,
        Err(error) => return drop(start.channels.read.send(Err(error))),
    };
    if start.channels.read.send(Ok(recovering.atomics())).is_err() {
        return;
    }
    let Ok(cut) = start.channels.decide.recv() else { return };
    let opened = reactor.block_on(finish_open(&reactor, recovering, cut, start.device, &start.config));
    drop(reactor);
    match opened {
        Ok((mut shard, opened)) => {
            shard.publish_progress_to(&start.page);
            if start.channels.opened.send(Ok(opened)).is_ok() {
                live(shard);
            }
        }
        Err(error) => drop(start.channels.opened.send(Err(error))),
    }
}

/// Creates the mailbox, finishes recovery, and starts the shard.
pub(crate) async fn finish_open(
    reactor: &Reactor,
    recovering: Recovering,
    cut: Option<GroupNumber>,
    device: Arc<Device>,
    config: &Config,
) -> Result<(Shard, Opened), RecoverError> {
    let limits = &config.limits;
    let shard = recovering.shard();
    let mut mailbox = Mailbox::new(shard, limits.queue_requests_max, limits.queue_bytes_max, reactor.wake());
    mailbox.forecast = Forecast::new(config);
    mailbox.linger = Linger::new(config.group.linger_us);
    mailbox.io_policy.set(config.io_policy);
    mailbox.set_maintenance(config.maintenance);
    let mailbox = Arc::new(mailbox);
    let recovered = recovering.finish(cut, device, mailbox.clone()).await?;
    let (shard, report) = Shard::start(recovered).await?;
    let partitions = {
        let state = shard.core.state();
        state.partitions.iter().map(|(id, partition)| (partition.name.clone(), id)).collect()
    };
    let (directory, wal_file_bytes) = (shard.core.directory, shard.core.state().wal.file_bytes);
    let ahead = shard.core.ahead.clone();
    Ok((shard, Opened { mailbox, ahead, report, directory, wal_file_bytes, partitions }))
}

/// Runs the shard's loop until the engine is closed.
pub(crate) fn live(mut shard: Shard) {
    let mailbox = shard.mailbox().clone();
    loop {
        // Wind down before the turn, so that the turn runs the tasks that winding down has woken. Otherwise a
        // shard that does not poll would sleep until its next timer.
        let phase = mailbox.closing.phase();
        if phase != Phase::Open && shard.wind_down() {
            return;
        }
        if !shard.turn() {
            // `close` wakes the shard only once, and the shard may have been awake at that moment.
            shard.lend_unless(|| mailbox.closing.phase() != phase);
        }
    }
}
