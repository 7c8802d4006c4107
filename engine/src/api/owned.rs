//! A shard in the caller's own loop: no second thread, no hand-over.

use std::future::Future;
use std::os::fd::AsFd;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use thalweg_io::boot::{self, BackendKind};
use thalweg_io::fork::ProcessLocal;
use thalweg_io::{Backend, Bell, BlockingBackend, DirLock, Nanos, Reactor};

use crate::api::engine::make_log;
use crate::api::log::Log;
use crate::api::together::Together;
use crate::config::{BackendSetting, Config};
use crate::ids::ShardId;
use crate::mailbox::append::AppendError;
use crate::mailbox::slot::block_on;
use crate::probe::{CommitChoice, settle};
use crate::recovery::open::{OpenError, decide_atomics, fixed_config, next_joint, superblock};
use crate::recovery::recover::{Recovering, RecoveryReport, ShardPlace};
use crate::scheduler::Device;
use crate::shard::thread::{finish_open, open_ring};
use crate::shard::turn::Shard;

/// Longest that closing in an executor waits for a device that does not answer, µs.
const SETTLING_US_MAX: u64 = 5_000_000;

/// What an owned shard can do, whether it is one shard or several.
pub(super) trait Turn {
    fn turn(&mut self) -> bool;
    fn park_unless(&self, woken: &dyn Fn() -> bool);
    fn idle_unless<'a>(&'a self, woken: &'a dyn Fn() -> bool) -> Pin<Box<dyn Future<Output = ()> + 'a>>;
    fn wind_down(&mut self) -> bool;
    /// Waits for what is in flight, not for ever, and needs no shard for it.
    fn settled(&self) -> Pin<Box<dyn Future<Output = ()>>>;
    fn now(&self) -> Nanos;
    fn bell(&self) -> Arc<Bell>;
}

impl Turn for Shard {
    fn turn(&mut self) -> bool {
        Shard::turn(self)
    }

    fn park_unless(&self, woken: &dyn Fn() -> bool) {
        Shard::park_unless(self, woken);
    }

    fn idle_unless<'a>(&'a self, woken: &'a dyn Fn() -> bool) -> Pin<Box<dyn Future<Output = ()> + 'a>> {
        Box::pin(Shard::idle_unless(self, woken))
    }

    fn wind_down(&mut self) -> bool {
        Shard::wind_down(self)
    }

    fn settled(&self) -> Pin<Box<dyn Future<Output = ()>>> {
        settled(self.core.reactor.clone())
    }

    fn now(&self) -> Nanos {
        self.core.reactor.now()
    }

    fn bell(&self) -> Arc<Bell> {
        Bell::new(self.core.reactor.wake())
    }
}

pub(super) fn settled(reactor: Reactor) -> Pin<Box<dyn Future<Output = ()>>> {
    Box::pin(async move {
        if !reactor.settled_within(SETTLING_US_MAX).await {
            let waited_s = SETTLING_US_MAX / 1_000_000;
            tracing::warn!(
                waited_s,
                "the device is not responding; the directory stays locked until its I/O completes"
            );
        }
    })
}

/// A data directory of one shard, driven by the caller: the fastest way to embed the log.
///
/// Call [`turn`](Self::turn) in your loop; it never blocks. Appends and reads go through [`log`](Self::log)
/// as with an [`Engine`](crate::Engine), but their tickets resolve only while your loop turns the shard:
/// check [`Ticket::is_ready`](crate::Ticket::is_ready), or let [`block_on`](Self::block_on) turn for you. A
/// `wait` on this thread fails instead.
///
/// ```
/// # let dir = tempfile::tempdir().unwrap();
/// # let mut config = thalweg::Config::new(dir.path());
/// # config.wal.file_bytes = 4 << 20;
/// # config.cache.bytes = 16 << 20;
/// use thalweg::{OwnedShard, PartitionConfig};
///
/// let mut shard = OwnedShard::open(config)?;
/// let creating = shard.log().start_create("ticks", PartitionConfig::default());
/// let ticks = shard.block_on(creating)?;
/// let ticket = ticks.append("101.25");
/// while !ticket.is_ready() {
///     if !shard.turn() {
///         shard.park(); // or do something else
///     }
/// }
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct OwnedShard {
    /// A forked child must not turn it: it would write to the parent's files.
    pub(super) shard: ProcessLocal<Box<dyn Turn>>,
    log: Log,
    reports: Vec<RecoveryReport>,
    commit: Option<CommitChoice>,
    _lock: Option<DirLock>,
}

impl OwnedShard {
    /// Opens a data directory of one shard on this thread, making it if there is none. How this
    /// device commits best is measured here too, by a loop that polls for `threads.poll_us` and then
    /// sleeps: one that never sleeps nor yields its core may starve the kernel's own threads.
    ///
    /// # Errors
    /// [`OpenError`]; [`OpenError::Shards`] if the directory has more than one shard.
    pub fn open(mut config: Config) -> Result<OwnedShard, OpenError> {
        config.shards = Some(1);
        config.validate()?;
        let root = config.data_dir.clone();
        let io = |source| OpenError::Io { path: root.clone(), source };
        boot::create_data_dir(&root).map_err(io)?;
        let lock = DirLock::acquire(&root, Duration::from_secs(5))?;
        let chosen = boot::choose(config.threads.backend.into())?;
        let settled = settle(&config, chosen.kind, None);
        let strategy = settled.choice.strategy;
        if !settled.choice.polls {
            config.threads.poll_us = 0;
        }
        let device = Device::of_host(boot::device_of(&root).map_err(io)?);
        let ring = match chosen.kind {
            BackendKind::Uring => match open_ring(&root, strategy, &lock) {
                Ok(backend) => Some(backend),
                Err(error) if config.threads.backend == BackendSetting::Auto => {
                    tracing::warn!(
                        %error,
                        "could not create an io_uring; the shard falls back to blocking I/O"
                    );
                    None
                }
                Err(error) => return Err(io(error)),
            },
            BackendKind::Blocking => None,
        };
        let reactor = match ring {
            Some(backend) => Reactor::new(backend).erased(),
            None => Reactor::new(BlockingBackend::open(&root, strategy).map_err(io)?).erased(),
        };
        let mut opened = OwnedShard::start(reactor, config, Some(lock), device)?;
        settled.store(&root);
        opened.log.use_profile(&settled.choice);
        opened.commit = Some(settled.choice);
        Ok(opened)
    }

    /// Opens a shard on a backend of the caller's, such as the simulator; where `config.shards` asks for
    /// more, all of them, which share it and are turned one after the other.
    ///
    /// # Errors
    /// [`OpenError`].
    pub fn open_on(
        backend: impl Backend,
        config: Config,
        lock: Option<DirLock>,
    ) -> Result<OwnedShard, OpenError> {
        OwnedShard::start(Reactor::new(backend).erased(), config, lock, Device::new())
    }

    fn start(
        reactor: Reactor,
        config: Config,
        lock: Option<DirLock>,
        device: Arc<Device>,
    ) -> Result<OwnedShard, OpenError> {
        reactor.block_on(OwnedShard::open_async(&reactor, config, lock, device))
    }

    /// Opens a shard inside the caller's executor, whose thread must not block: glommio's or tokio-uring's.
    ///
    /// # Errors
    /// [`OpenError`].
    pub async fn open_within(mut backend: impl Backend, mut config: Config) -> Result<OwnedShard, OpenError> {
        config.shards = Some(1);
        let root = config.data_dir.clone();
        let io = |source| OpenError::Io { path: root.clone(), source };
        let lock = DirLock::acquire(&root, Duration::ZERO)?;
        backend.hold(lock.as_fd()).map_err(io)?;
        let reactor = Reactor::new(backend).erased();
        let device = boot::device_of(&root).map_err(io)?;
        let device = Device::of_host(device);
        let opened = reactor.drive(OwnedShard::open_async(&reactor, config, Some(lock), device)).await;
        if opened.is_err() {
            // A caller that fixes the cause can open the directory at once.
            reactor.shutdown();
            settled(reactor).await;
        }
        opened
    }

    fn open_async(
        reactor: &Reactor,
        config: Config,
        lock: Option<DirLock>,
        device: Arc<Device>,
    ) -> LocalBoxFuture<'_, Result<OwnedShard, OpenError>> {
        Box::pin(async move {
            OwnedShard::recover(reactor, config, lock, device).await.inspect(|it| it.log.turned_here())
        })
    }

    pub(super) async fn recover(
        reactor: &Reactor,
        mut config: Config,
        lock: Option<DirLock>,
        device: Arc<Device>,
    ) -> Result<OwnedShard, OpenError> {
        config.shards.get_or_insert(1);
        config.validate()?;
        let superblock = superblock(reactor, &config).await?;
        let config = fixed_config(&config, &superblock)?;
        let failed = |shard| move |source| OpenError::Shard { shard, source };
        let mut read = Vec::new();
        for id in (0..superblock.shards).map(ShardId) {
            let place = ShardPlace::new(id, superblock);
            read.push(Recovering::read(reactor, place, config.clone()).await.map_err(failed(id))?);
        }
        let atomics: Vec<_> = read.iter().map(Recovering::atomics).collect();
        let cuts = decide_atomics(&atomics);
        let (mut shards, mut opened) = (Vec::new(), Vec::new());
        for recovering in read {
            let id = recovering.shard();
            let finishing =
                finish_open(reactor, recovering, cuts.get(&id).copied(), device.clone(), &config).await;
            let (shard, of_shard) = finishing.map_err(failed(id))?;
            shards.push(shard);
            opened.push(of_shard);
        }
        let log = make_log(&config, &opened, next_joint(&atomics))?;
        if lock.is_some() {
            log.owns_directory(&config);
        }
        let shard: Box<dyn Turn> = match shards.len() {
            1 => Box::new(shards.remove(0)),
            _ => Box::new(Together { reactor: reactor.clone(), shards }),
        };
        let reports = opened.into_iter().map(|opened| opened.report).collect();
        Ok(OwnedShard { shard: ProcessLocal::new(shard), log, reports, commit: None, _lock: lock })
    }

    /// The log of this shard.
    #[must_use]
    pub fn log(&self) -> &Log {
        &self.log
    }

    /// What opening found.
    #[must_use]
    pub fn recovery(&self) -> &RecoveryReport {
        &self.reports[0]
    }

    /// What opening found, shard by shard, where there are several.
    #[must_use]
    pub fn recoveries(&self) -> &[RecoveryReport] {
        &self.reports
    }

    /// How groups are made durable, why, and what was measured of this device. `None` on a backend
    /// of the caller's, which does it in its own way.
    #[must_use]
    pub fn commit(&self) -> Option<&CommitChoice> {
        self.commit.as_ref()
    }

    /// Takes what has arrived, moves everything a step on, hands the kernel what is new. Never
    /// blocks. Returns whether there was anything to do.
    pub fn turn(&mut self) -> bool {
        !self.shard.is_inherited() && self.shard.turn()
    }

    /// Sleeps until there may be something to do: a completion, a request from another thread, or
    /// a timer of the shard's own.
    pub fn park(&self) {
        if !self.shard.is_inherited() {
            self.shard.park_unless(&|| false);
        }
    }

    /// As [`park`](Self::park), in an executor whose thread must not block. Await it between any
    /// two turns: operations move only while the executor does. `busy` is what `turn` returned.
    pub async fn idle(&self, busy: bool) {
        if !self.shard.is_inherited() {
            self.shard.idle_unless(&|| busy).await;
        }
    }

    /// The clock of the shard's backend.
    #[must_use]
    pub fn now(&self) -> Nanos {
        self.shard.now()
    }

    /// Turns and sleeps until `future` resolves.
    pub fn block_on<F: Future>(&mut self, future: F) -> F::Output {
        if self.shard.is_inherited() {
            return block_on(future);
        }
        let mut future = std::pin::pin!(future);
        let bell = self.shard.bell();
        let waker = Waker::from(bell.clone());
        let mut context = Context::from_waker(&waker);
        loop {
            if let Poll::Ready(value) = future.as_mut().poll(&mut context) {
                return value;
            }
            if !self.turn() {
                self.shard.park_unless(&|| bell.take());
            }
        }
    }

    /// Turns until `future` resolves, in an executor whose thread must not block.
    pub async fn drive<F: Future>(&mut self, future: F) -> F::Output {
        if self.shard.is_inherited() {
            return future.await;
        }
        let mut future = std::pin::pin!(future);
        let bell = self.shard.bell();
        let waker = Waker::from(bell.clone());
        loop {
            if let Poll::Ready(value) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
                return value;
            }
            let busy = self.turn();
            self.shard.idle_unless(&|| bell.take() || busy).await;
        }
    }

    /// Finishes what is queued and proves it durable. Dropping the shard does neither: it ends like a killed
    /// process, and appends that were not acknowledged may be lost.
    ///
    /// # Errors
    /// As [`Engine::close`](crate::Engine::close).
    pub fn close(mut self) -> Result<(), AppendError> {
        self.log.check_process()?;
        self.log.links().iter().for_each(|link| link.mailbox.close());
        while !self.shard.wind_down() {
            if !self.turn() {
                self.park();
            }
        }
        self.log.how_it_ended()
    }

    /// As [`close`](Self::close), in an executor whose thread must not block. Dropping a shard there lets its
    /// operations go on, and the directory can be opened again when they have ended.
    ///
    /// # Errors
    /// As [`close`](Self::close).
    pub async fn close_within(mut self) -> Result<(), AppendError> {
        self.log.check_process()?;
        self.log.links().iter().for_each(|link| link.mailbox.close());
        while !self.shard.wind_down() {
            let busy = self.turn();
            self.shard.idle_unless(&|| busy).await;
        }
        // A shard that has stopped may have writes on their way: the lock waits for them, and no caller.
        let settled = self.shard.settled();
        drop(self.shard);
        settled.await;
        self.log.how_it_ended()
    }
}
