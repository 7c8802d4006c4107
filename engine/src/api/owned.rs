//! A shard that runs in the caller's own loop, with no second thread and no handoff between threads.

use std::future::Future;
use std::os::fd::AsFd;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use thalweg_io::boot::{self, BackendKind};
use thalweg_io::fork::ProcessLocal;
use thalweg_io::{Backend, Bell, DirLock, Nanos, Reactor};

use crate::api::links::make_log;
use crate::api::log::Log;
use crate::api::log_ext::LogExt;
use crate::api::memory::Allotment;
use crate::api::together::Together;
use crate::append::progress::ProgressPage;
use crate::config::commit_choice::CommitChoice;
use crate::config::{BackendSetting, Config, ConfigError};
use crate::ids::ShardId;
use crate::mailbox::append::AppendError;
use crate::mailbox::closing::{EXIT_TIMEOUT, Phase};
use crate::mailbox::slot::block_on;
use crate::recovery::open::{OpenError, decide_atomics, fixed_config, next_atomic, superblock};
use crate::recovery::recover::{Recovering, RecoveryReport, ShardPlace};
use crate::scheduler::Device;
use crate::shard::thread::{finish_open, open_blocking, open_ring};
use crate::shard::turn::Shard;

/// How long closing inside an executor waits for an unresponsive device, µs.
const SETTLING_US_MAX: u64 = 5_000_000;

/// The operations of an `OwnedShard`, implemented for one shard and for several.
pub(super) trait Turn {
    fn turn(&mut self) -> bool;
    fn park_unless(&self, woken: &dyn Fn() -> bool);
    fn idle_unless<'a>(&'a self, woken: &'a dyn Fn() -> bool) -> Pin<Box<dyn Future<Output = ()> + 'a>>;
    fn wind_down(&mut self) -> bool;
    /// Waits for the I/O in flight, with a timeout. The future may outlive the shard.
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
    lock: Option<DirLock>,
    memory: Allotment,
    /// A drop cannot wait for a backend that the caller's executor or simulator drives.
    closes_on_drop: bool,
}

fn take_one_shard(config: &mut Config) -> Result<(), ConfigError> {
    if config.access != crate::config::Access::Exclusive {
        let rule = "an `OwnedShard` cannot be shared; open an `Engine`".to_owned();
        return Err(ConfigError { key: "access", value: format!("{:?}", config.access), rule });
    }
    let shards = *config.shards.get_or_insert(1);
    (shards == 1).ok_or_else(|| ConfigError {
        key: "shards",
        value: shards.to_string(),
        rule: "an `OwnedShard` has one shard; open an `Engine`, or a directory for each thread".to_owned(),
    })
}

impl OwnedShard {
    /// Opens a data directory of one shard on this thread, and creates it if it does not exist. A loop that
    /// never sleeps or yields its core may starve the threads that complete its commits.
    ///
    /// # Errors
    /// [`OpenError`]; [`OpenError::Config`] if `shards` asks for more than one shard, and
    /// [`OpenError::Shards`] if the directory has more.
    pub fn open(mut config: Config) -> Result<OwnedShard, OpenError> {
        take_one_shard(&mut config)?;
        config.validate()?;
        let root = config.data_dir.clone();
        let io = |source| OpenError::Io { path: root.clone(), source };
        boot::create_data_dir(&root).map_err(io)?;
        let lock = DirLock::acquire(&root, Duration::from_secs(5))?;
        let memory = Allotment::take(&mut config);
        let chosen = boot::choose(config.threads.backend.into())?;
        let commit = CommitChoice::new(&config, 1);
        let strategy = commit.strategy;
        if !commit.polls {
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
            None => {
                let mut backend = open_blocking(&root, strategy, &lock).map_err(io)?;
                backend.unpin_workers();
                Reactor::new(backend).erased()
            }
        };
        let mut opened = OwnedShard::start(reactor, config, Some(lock), device)?;
        opened.commit = Some(commit);
        opened.memory = memory;
        opened.closes_on_drop = true;
        Ok(opened)
    }

    /// Opens a shard on the caller's backend, such as the simulator. If `config.shards` asks for several
    /// shards, they share the backend and are turned one after the other.
    ///
    /// # Errors
    /// [`OpenError`].
    pub fn open_on(
        mut backend: impl Backend,
        config: Config,
        lock: Option<DirLock>,
    ) -> Result<OwnedShard, OpenError> {
        // A failed opening may leave writes in flight. This fails if the caller has made the same call.
        lock.iter().for_each(|lock| drop(backend.hold(lock.as_fd())));
        OwnedShard::start(Reactor::new(backend).erased(), config, lock, Device::new())
    }

    fn start(
        reactor: Reactor,
        config: Config,
        lock: Option<DirLock>,
        device: Arc<Device>,
    ) -> Result<OwnedShard, OpenError> {
        let (prefaults, prepares) = (config.prefault_cache, config.prepare_log);
        let mut opened = reactor.block_on(OwnedShard::open_async(&reactor, config, lock, device))?;
        opened.block_on(opened.log.clone().warm_up(prefaults, prepares));
        Ok(opened)
    }

    /// Opens a shard inside the caller's executor, whose thread must not block: glommio's or tokio-uring's.
    ///
    /// # Errors
    /// [`OpenError`].
    pub async fn open_within(mut backend: impl Backend, mut config: Config) -> Result<OwnedShard, OpenError> {
        take_one_shard(&mut config)?;
        let root = config.data_dir.clone();
        let io = |source| OpenError::Io { path: root.clone(), source };
        let lock = DirLock::acquire(&root, Duration::ZERO)?;
        backend.hold(lock.as_fd()).map_err(io)?;
        let memory = Allotment::take(&mut config);
        let reactor = Reactor::new(backend).erased();
        let device = boot::device_of(&root).map_err(io)?;
        let device = Device::of_host(device);
        let (prefaults, prepares) = (config.prefault_cache, config.prepare_log);
        let opened = reactor.drive(OwnedShard::open_async(&reactor, config, Some(lock), device)).await;
        if opened.is_err() {
            // A caller that fixes the cause can open the directory at once.
            reactor.shutdown();
            settled(reactor).await;
        }
        let mut opened = opened?;
        opened.memory = memory;
        opened.drive(opened.log.clone().warm_up(prefaults, prepares)).await;
        Ok(opened)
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
        let log = make_log(&config, &opened, next_atomic(&atomics))?;
        if let Some(lock) = &lock {
            let page = ProgressPage::create(superblock.shards);
            shards.iter_mut().for_each(|shard| shard.publish_progress_to(&page));
            page.announce(lock);
            log.owns_directory(&config);
        }
        let shard: Box<dyn Turn> = match shards.len() {
            1 => Box::new(shards.remove(0)),
            _ => Box::new(Together { reactor: reactor.clone(), shards }),
        };
        let reports = opened.into_iter().map(|opened| opened.report).collect();
        let (shard, memory) = (ProcessLocal::new(shard), Allotment::default());
        Ok(OwnedShard { shard, log, reports, commit: None, lock, memory, closes_on_drop: false })
    }

    /// The log of this shard.
    #[must_use]
    pub fn log(&self) -> &Log {
        &self.log
    }

    /// The recovery report of the first shard.
    #[must_use]
    pub fn recovery(&self) -> &RecoveryReport {
        &self.reports[0]
    }

    /// The recovery report of each shard.
    #[must_use]
    pub fn recoveries(&self) -> &[RecoveryReport] {
        &self.reports
    }

    /// The commit strategy in use, and why it was chosen. `None` on a backend that the caller supplied, which
    /// has its own strategy.
    #[must_use]
    pub fn commit(&self) -> Option<&CommitChoice> {
        self.commit.as_ref()
    }

    /// Collects completions and requests, advances commits and background tasks, and submits new I/O. Never
    /// blocks. Returns whether there was any work.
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

    /// As [`park`](Self::park), in an executor whose thread must not block. Await it between any two turns,
    /// because I/O progresses only while the executor runs. `busy` is what `turn` returned.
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

    /// As [`Engine::close`](crate::Engine::close).
    ///
    /// Dropping a shard from [`open`](Self::open) closes it with a timeout of 3 s. Any other shard then ends
    /// like a killed process, and appends that were not acknowledged may be lost. So does every shard at
    /// [`std::process::exit`], because nothing turns it.
    ///
    /// # Errors
    /// As [`Engine::close`](crate::Engine::close).
    pub fn close(mut self) -> Result<(), AppendError> {
        self.shut_down()
    }

    /// As [`Engine::close_timeout`](crate::Engine::close_timeout).
    ///
    /// # Errors
    /// As [`close`](Self::close).
    pub fn close_timeout(self, timeout: Duration) -> Result<(), AppendError> {
        self.log.limit_close(timeout);
        self.close()
    }

    fn begin_closing(&mut self) -> Result<(), AppendError> {
        self.closes_on_drop = false;
        self.log.check_process()?;
        self.log.advance_to(Phase::Closed);
        Ok(())
    }

    fn shut_down(&mut self) -> Result<(), AppendError> {
        self.begin_closing()?;
        while !self.shard.wind_down() {
            if !self.turn() {
                self.park();
            }
        }
        self.log.how_it_ended()
    }

    /// As [`close`](Self::close), in an executor whose thread must not block. Dropping a shard there leaves
    /// its I/O in flight, and the directory can be reopened only when that has completed.
    ///
    /// # Errors
    /// As [`close`](Self::close).
    pub async fn close_within(mut self) -> Result<(), AppendError> {
        self.begin_closing()?;
        while !self.shard.wind_down() {
            let busy = self.turn();
            self.shard.idle_unless(&|| busy).await;
        }
        // A halted shard may have writes in flight. Fail its callers now, but hold the lock until they end.
        let settled = self.shard.settled();
        let log = self.log.clone();
        let _lock = self.lock.take();
        drop(self);
        settled.await;
        log.how_it_ended()
    }

    /// As [`close_timeout`](Self::close_timeout), in an executor whose thread must not block.
    ///
    /// # Errors
    /// As [`close`](Self::close).
    pub async fn close_within_timeout(self, timeout: Duration) -> Result<(), AppendError> {
        self.log.limit_close(timeout);
        self.close_within().await
    }
}

impl Drop for OwnedShard {
    fn drop(&mut self) {
        // A panic may have come from the middle of a turn.
        if self.closes_on_drop && !std::thread::panicking() {
            self.log.limit_close(EXIT_TIMEOUT);
            drop(self.shut_down());
        }
    }
}

/// For tests: ends a shard as a kill would.
pub fn abandon(mut shard: OwnedShard) {
    shard.closes_on_drop = false;
}
