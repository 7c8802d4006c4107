//! The engine: a data directory with a pinned thread per shard.

use std::ops::Deref;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread::JoinHandle;
use std::time::Duration;

use thalweg_io::boot::{self, BackendKind, Chosen};
use thalweg_io::fork::ProcessLocal;
use thalweg_io::sim::Process;
use thalweg_io::{BlockingBackend, DirLock, OpenMode, Reactor, pin, signals};

use crate::api::archive::{attach_archive, default_archive};
use crate::api::cores::claim_cores;
use crate::api::guests::member::{self, Member};
use crate::api::guests::opening::open_shared;
use crate::api::links::make_log;
use crate::api::log::Log;
use crate::api::log_ext::LogExt;
use crate::api::memory::Allotment;
use crate::api::tiering::{NoUploads, OwnedTier, add_gate};
use crate::api::{exit, in_memory};
use crate::append::progress::ProgressPage;
use crate::config::access::MemberLock;
use crate::config::commit_choice::CommitChoice;
use crate::config::memory::resolved;
use crate::config::{Access, Config, ConfigError};
use crate::ids::{GroupNumber, ShardId};
use crate::mailbox::append::AppendError;
use crate::mailbox::closing::{EXIT_TIMEOUT, Phase};
use crate::mailbox::slot::block_on;
use crate::recovery::open::{
    AtomicsOfShard, OpenError, decide_atomics, existing_superblock, fixed_config, next_atomic, superblock,
};
use crate::recovery::recover::{RecoverError, RecoveryReport};
use crate::scheduler::Device;
use crate::shard::thread::{Channels, Opened, ThreadStart, run};
use crate::superblock::Superblock;

/// How long to wait for the previous owner's writes to complete before reporting the directory as locked.
pub(super) const LOCK_TIMEOUT: Duration = Duration::from_secs(5);

/// An open data directory, with a pinned thread for each shard.
///
/// It dereferences to a [`Log`], so it has all of the log's methods. Dropping it closes it with a timeout of
/// 3 s, but only [`close`](Self::close) reports errors. If the process exits while it is open, the exit waits
/// as long for the appends to become durable.
///
/// ```
/// # let dir = tempfile::tempdir().unwrap();
/// # let mut config = thalweg::Config::new(dir.path());
/// # config.wal.file_bytes = 4 << 20;
/// # config.cache.bytes = 16 << 20;
/// use thalweg::{Engine, PartitionConfig, ReadFrom};
///
/// let engine = Engine::open(config)?;
/// let events = engine.create("events", PartitionConfig::default())?;
/// let at = events.append("hello").wait()?; // on the disk, at an offset
/// let (offset, record) = events.read(ReadFrom::Earliest).records().next().unwrap()?;
/// assert_eq!((offset, record.value.unwrap()), (at.base_offset, "hello".into()));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct Engine {
    log: Log,
    threads: ProcessLocal<Vec<JoinHandle<()>>>,
    reports: Vec<RecoveryReport>,
    chosen: Chosen,
    commit: CommitChoice,
    tier: ProcessLocal<Option<Box<dyn OwnedTier>>>,
    /// The thread of a shared log, which owns the real engine, if this process has one.
    member: ProcessLocal<Option<(Arc<Member>, MemberThread)>>,
    // Declared last, so that the lock and the cores are released after the threads have ended.
    _held: Option<(Arc<DirLock>, pin::Claim, Allotment)>,
}

/// It ends with the result of the close.
type MemberThread = JoinHandle<Result<(), AppendError>>;

struct Starting {
    thread: JoinHandle<()>,
    read: Receiver<Result<AtomicsOfShard, RecoverError>>,
    decide: Sender<Option<GroupNumber>>,
    opened: Receiver<Result<Opened, RecoverError>>,
}

impl Engine {
    /// Opens a data directory, and creates it if it does not exist. This locks the directory, starts a thread
    /// for each shard, and runs recovery. A [shared log](Access) that has an owner is joined instead.
    ///
    /// It opens no object store. For `tiered` partitions, call `thalweg_remote::open` instead.
    /// If the directory has a store, [`close`](Self::close) fails once such a partition has got new records.
    /// A directory that does not own its store refuses them with [`AppendError::NotOwner`].
    ///
    /// # Errors
    /// [`OpenError`]. If acknowledged records are corrupt, the error says where.
    pub fn open(config: Config) -> Result<Engine, OpenError> {
        #[cfg(feature = "planted")]
        if let Some(process) = Process::current() {
            let (log, reports) = super::simulated::open(&process, process.disk().clone(), config)?;
            return Ok(Engine::without_device(log, Vec::new(), reports));
        }
        Engine::open_as(config, OpenMode::ReadWrite, None)
    }

    /// As [`open`](Self::open), but pins the shards to `cores` in turn, whatever `threads.pin` says.
    ///
    /// # Errors
    /// As [`open`](Self::open); [`OpenError::Config`] if there is no core, or one that the process cannot
    /// use.
    pub fn open_on_cores(config: Config, cores: &[usize]) -> Result<Engine, OpenError> {
        // The calling thread's own affinity does not count: isolated cores are never in it.
        let usable = || !cores.is_empty() && cores.iter().all(|core| pin::pin_to(*core).is_ok());
        if !std::thread::scope(|scope| signals::blocked(|| scope.spawn(usable)).join().unwrap_or(false)) {
            let rule = "must be one or more cores that this process may use".to_owned();
            return Err(ConfigError { key: "cores", value: format!("{cores:?}"), rule }.into());
        }
        Engine::open_as(config, OpenMode::ReadWrite, Some(cores))
    }

    /// Opens an existing data directory for reading, and writes nothing to it: it may be a read-only copy, or
    /// another user's. Readers see what [`open`](Self::open) would recover, also after a crash. Appends and
    /// changes are refused with [`AppendError::ReadOnly`], and neither retention nor compaction runs.
    /// Reading a [`Replica`](crate::Replica) fails until its high watermark is set.
    ///
    /// Any number of processes can have a directory open this way, but none while a writer has it open.
    ///
    /// # Errors
    /// As [`open`](Self::open); [`OpenError::Io`] if there is no data directory.
    pub fn open_read_only(config: Config) -> Result<Engine, OpenError> {
        Engine::open_as(config, OpenMode::Read, None)
    }

    /// Opens an empty log of one shard in memory, and touches no file. **Nothing in it survives the
    /// process**, whatever its tickets say. It is the buffer of the diskless mode in `thalweg-remote`.
    ///
    /// # Errors
    /// [`OpenError`].
    pub fn open_in_memory(mut config: Config) -> Result<Engine, OpenError> {
        // There is no device to poll.
        (config.shards, config.threads.poll_us) = (Some(1), 0);
        config.validate()?;
        #[cfg(feature = "planted")]
        if let Some(process) = Process::current() {
            let (log, reports) = super::simulated::open(&process, Process::memory(), config)?;
            log.inner.in_memory.get_or_init(|| ());
            return Ok(Engine::without_device(log, Vec::new(), reports));
        }
        let config = Arc::new(resolved(&config));
        let ((report, reported), own) = (mpsc::channel(), config.clone());
        let builder = std::thread::Builder::new().name("thalweg-memory".to_owned());
        let spawned = signals::blocked(|| builder.spawn(move || in_memory::run(&own, &report)));
        let thread = spawned.map_err(|source| OpenError::Io { path: config.data_dir.clone(), source })?;
        let opened = reported.recv().map_err(|_| OpenError::Thread { shard: ShardId(0) })??;
        let log = make_log(&config, std::slice::from_ref(&opened), next_atomic(&[]))?;
        log.inner.in_memory.get_or_init(|| ());
        block_on(log.warm_up(config.prefault_cache || config.prepare_log, false));
        Ok(Engine::without_device(log, vec![thread], vec![opened.report]))
    }

    pub(super) fn without_device(
        log: Log,
        threads: Vec<JoinHandle<()>>,
        reports: Vec<RecoveryReport>,
    ) -> Engine {
        if log.inner.in_memory.get().is_some() {
            // Maintenance would not outlast the log.
            log.limit_close(Duration::ZERO);
        }
        let chosen = Chosen { kind: BackendKind::Blocking, reason: Some("in memory".to_owned()) };
        Engine::of(log, threads, reports, chosen, CommitChoice::unused("the log is in memory", false))
    }

    fn of(
        log: Log,
        threads: Vec<JoinHandle<()>>,
        reports: Vec<RecoveryReport>,
        chosen: Chosen,
        commit: CommitChoice,
    ) -> Engine {
        let (threads, tier, member) =
            (ProcessLocal::new(threads), ProcessLocal::new(None), ProcessLocal::new(None));
        Engine { log, threads, reports, chosen, commit, tier, member, _held: None }
    }

    /// The program's handle for this engine, which the thread of a shared log will own.
    pub(super) fn facade(&self) -> Engine {
        Engine::of(
            self.log.clone(),
            Vec::new(),
            self.reports.clone(),
            self.chosen.clone(),
            self.commit.clone(),
        )
    }

    pub(super) fn of_guest(log: Log) -> Engine {
        const REASON: &str = "the log was opened as a guest";
        let chosen = Chosen { kind: BackendKind::Blocking, reason: Some(REASON.to_owned()) };
        Engine::of(log, Vec::new(), Vec::new(), chosen, CommitChoice::unused(REASON, true))
    }

    pub(super) fn join_member(&mut self, member: Arc<Member>, thread: MemberThread) {
        exit::register(&self.log, Some(member.clone()));
        *self.member = Some((member, thread));
    }

    fn open_as(mut config: Config, mode: OpenMode, cores: Option<&[usize]>) -> Result<Engine, OpenError> {
        if mode != OpenMode::Read && config.access != Access::Exclusive {
            let cores = cores.map(<[usize]>::to_vec);
            return open_shared(config, None, move |config| Engine::open_as(config, mode, cores.as_deref()));
        }
        config.validate()?;
        let (root, member_lock) = (config.data_dir.clone(), config.member_lock.take());
        let io = |source| OpenError::Io { path: root.clone(), source };
        let writes = mode != OpenMode::Read;
        let lock = match &member_lock {
            Some(MemberLock(lock)) => lock.clone(),
            None => Arc::new(lock_directory(&root, writes)?),
        };
        let memory = if writes { Allotment::take(&mut config) } else { Allotment::take_to_read(&mut config) };
        let chosen = boot::choose(config.threads.backend.into())?;
        if let Some(reason) = &chosen.reason {
            tracing::warn!(reason, "io_uring is unavailable; shards fall back to blocking I/O");
        }
        let superblock = read_superblock(&config, writes)?;
        let claim = claim_cores(&config, cores, superblock.shards.into());
        let core = |shard: u16| claim.cores().get(usize::from(shard)).copied();
        let commit = match writes {
            true => CommitChoice::new(&config, superblock.shards),
            false => CommitChoice::unused("the log is open read-only", true),
        };
        if !commit.polls {
            config.threads.poll_us = 0;
        }
        let config = fixed_config(&config, &superblock)?;
        let device = Device::of_host(boot::device_of(&root).map_err(io)?);
        let page = if writes { ProgressPage::create(superblock.shards) } else { ProgressPage::default() };
        let mut starting = Vec::new();
        for shard in 0..superblock.shards {
            let (read_to, read) = mpsc::channel();
            let (decide, decide_from) = mpsc::channel();
            let (opened_to, opened) = mpsc::channel();
            let start = ThreadStart {
                shard: ShardId(shard),
                superblock,
                config: config.clone(),
                mode,
                kind: chosen.kind,
                strategy: commit.strategy,
                lock: lock.clone(),
                page: page.clone(),
                core: core(shard),
                device: device.clone(),
                channels: Channels { read: read_to, decide: decide_from, opened: opened_to },
            };
            let builder = std::thread::Builder::new().name(format!("thalweg-{shard}"));
            let thread = signals::blocked(|| builder.spawn(move || run(start))).map_err(io)?;
            starting.push(Starting { thread, read, decide, opened });
        }
        let held = (lock.clone(), claim, memory);
        let mut engine = Engine::finish_open(&config, starting, chosen, commit, held)?;
        if member_lock.is_some() {
            engine.log.inner.is_shared.get_or_init(|| ());
        }
        if writes {
            page.announce(&lock);
            engine.begin_writing(&config);
        } else if let Some(open) = default_archive() {
            attach_archive(&engine, &root, open);
        }
        Ok(engine)
    }

    fn begin_writing(&mut self, config: &Arc<Config>) {
        self.owns_directory(config);
        *self.tier = NoUploads::of(&self.log);
        exit::register(self, None);
        block_on(self.warm_up(config.prefault_cache, config.prepare_log));
    }

    fn finish_open(
        config: &Arc<Config>,
        starting: Vec<Starting>,
        chosen: Chosen,
        commit: CommitChoice,
        held: (Arc<DirLock>, pin::Claim, Allotment),
    ) -> Result<Engine, OpenError> {
        let mut opened = Vec::new();
        let atomics = open_shards(&starting, &mut opened);
        let made = atomics.and_then(|atomics| make_log(config, &opened, next_atomic(&atomics)));
        let threads = starting.into_iter().map(|each| each.thread);
        match made {
            Ok(log) => {
                log.runs_on(held.1.cores().to_vec());
                let reports = opened.into_iter().map(|opened| opened.report).collect();
                let mut engine = Engine::of(log, threads.collect(), reports, chosen, commit);
                engine._held = Some(held);
                Ok(engine)
            }
            Err(error) => {
                // Close the shards that did open, because they hold the directory's lock.
                for Opened { mailbox, .. } in &opened {
                    mailbox.limit_close(Duration::ZERO);
                    mailbox.advance_to(Phase::Closed);
                }
                threads.for_each(|thread| drop(thread.join()));
                Err(error)
            }
        }
    }

    /// The log's handle, which can be cloned and shared.
    #[must_use]
    pub fn log(&self) -> &Log {
        &self.log
    }

    /// The recovery report of each shard.
    #[must_use]
    pub fn recovery(&self) -> &[RecoveryReport] {
        &self.reports
    }

    /// The backend in use, and the reason if it is not io_uring. With the `auto` backend, a shard that cannot
    /// create its ring still falls back to blocking I/O, and logs a warning.
    #[must_use]
    pub fn backend(&self) -> &Chosen {
        &self.chosen
    }

    /// The commit strategy in use, and why it was chosen.
    #[must_use]
    pub fn commit(&self) -> &CommitChoice {
        &self.commit
    }

    /// Refuses further appends, stores the earlier ones, finishes the maintenance that is due, and stops the
    /// shards' threads. A log that was opened with an object store also uploads all its records.
    ///
    /// Maintenance gets 10 s. A rewrite that began within a minute of the opening is completed even if it
    /// takes longer, so that short runs catch up. Uploads go on until none has made progress for 10 s.
    ///
    /// If another process of a [shared log](Access) waits to take over, maintenance is left to that, and
    /// uploads get 1 s. A guest's close only waits until its own appends are durable.
    ///
    /// # Errors
    /// [`AppendError::Halted`] if a shard had stopped: appends that it had accepted may not be stored.
    /// [`AppendError::EarlierAppendLost`] if a refusal is unread, or was lost without a `resume`: see
    /// [`Partition::flush`](crate::Partition::flush). [`AppendError::BackgroundFailed`] if a background job
    /// is failing. [`AppendError::NotUploaded`] if the object store lacks records, which stay on disk.
    pub fn close(mut self) -> Result<(), AppendError> {
        let uploaded = self.shut_down();
        self.log.how_it_ended().and(uploaded)
    }

    /// As [`close`](Self::close), but maintenance and uploads get `timeout`, and the next opening goes on
    /// with what is left. Queued appends are stored on disk in any case, so a zero timeout loses nothing.
    ///
    /// # Errors
    /// As [`close`](Self::close). Maintenance that is left is no error.
    pub fn close_timeout(self, timeout: Duration) -> Result<(), AppendError> {
        self.log.limit_close(timeout);
        self.close()
    }

    /// Returns why the object store is not up to date. A second call does nothing.
    fn shut_down(&mut self) -> Result<(), AppendError> {
        if self.threads.is_inherited() {
            return Ok(());
        }
        let mut closed = Ok(());
        if let Some((member, thread)) = self.member.take() {
            member.advance_to(member::Phase::Closing);
            closed = thread.join().unwrap_or(Err(AppendError::OwnerLost("a thread has panicked".into())));
        }
        let uploaded = self.tier.take().map_or(Ok(()), |tier| {
            self.log.release_held_appends();
            self.log.advance_to(Phase::Uploading);
            self.log.links().iter().for_each(|link| block_on(link.mailbox.closing.drained()));
            tier.close()
        });
        self.log.advance_to(Phase::Closed);
        if let Some(process) = Process::current() {
            process.join_shards(self.log.identity());
        }
        for thread in self.threads.drain(..) {
            // A shard that panicked has already reported the panic and failed its callers.
            let _ = thread.join();
        }
        exit::unregister(&self.log);
        closed.and(uploaded.map_err(AppendError::NotUploaded))
    }
}

/// Makes the engine end `tier` before its shards, and lets [`hold_appends`](super::log_ext::LogExt) work.
pub fn own_tier(engine: &mut Engine, tier: Box<dyn OwnedTier>) {
    add_gate(&engine.log);
    *engine.tier = Some(tier);
}

/// Whether this is a program's handle of a shared log, whose real engine another thread or process has.
#[must_use]
pub fn is_shared_handle(engine: &Engine) -> bool {
    engine.member.is_some()
}

impl Deref for Engine {
    type Target = Log;

    fn deref(&self) -> &Log {
        &self.log
    }
}

impl Drop for Engine {
    fn drop(&mut self) {
        self.log.limit_close(EXIT_TIMEOUT);
        if let Err(AppendError::NotUploaded(reason)) = self.shut_down() {
            tracing::warn!(%reason, "dropped without `close`: the next opening brings the store up to date");
        }
    }
}

fn lock_directory(root: &Path, writes: bool) -> Result<DirLock, OpenError> {
    let io = |source| OpenError::Io { path: root.to_owned(), source };
    if writes {
        boot::create_data_dir(root).map_err(io)?;
        Ok(DirLock::acquire(root, LOCK_TIMEOUT)?)
    } else {
        boot::device_of(root).map_err(io)?; // reports a missing directory, not its lock file
        Ok(DirLock::acquire_shared(root, LOCK_TIMEOUT)?)
    }
}

/// A process that `writes` formats a directory that has no superblock.
fn read_superblock(config: &Config, writes: bool) -> Result<Superblock, OpenError> {
    let io = |source| OpenError::Io { path: config.data_dir.clone(), source };
    let reactor = Reactor::new(BlockingBackend::without_threads(&config.data_dir).map_err(io)?).erased();
    match writes {
        true => reactor.block_on(superblock(&reactor, config)),
        false => reactor.block_on(existing_superblock(&reactor, config)),
    }
}

/// Waits until every shard has read its WAL, decides the cross-shard atomic appends, and finishes opening.
/// Shards that open are added to `opened` even if another fails.
fn open_shards(starting: &[Starting], opened: &mut Vec<Opened>) -> Result<Vec<AtomicsOfShard>, OpenError> {
    let at = |index: usize| ShardId(index as u16);
    let ended = |index: usize| OpenError::Thread { shard: at(index) };
    let failed = |index: usize| move |source| OpenError::Shard { shard: at(index), source };
    let mut atomics = Vec::new();
    for (index, each) in starting.iter().enumerate() {
        atomics.push(each.read.recv().map_err(|_| ended(index))?.map_err(failed(index))?);
    }
    let cuts = decide_atomics(&atomics);
    for (index, each) in starting.iter().enumerate() {
        each.decide.send(cuts.get(&at(index)).copied()).map_err(|_| ended(index))?;
    }
    let mut first_error = None;
    for (index, each) in starting.iter().enumerate() {
        match each.opened.recv().map_err(|_| ended(index)).and_then(|answer| answer.map_err(failed(index))) {
            Ok(shard) => opened.push(shard),
            Err(error) => drop(first_error.get_or_insert(error)),
        }
    }
    first_error.map_or(Ok(atomics), Err)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_thread_that_steps_back_has_all_cores_but_the_shards() {
        let dir = tempfile::tempdir().unwrap();
        let mut config = Config::new(dir.path());
        config.wal.file_bytes = 4 << 20;
        config.cache.bytes = 8 << 20;
        let engine = Engine::open(config).unwrap();
        let cores = pin::allowed_cores().unwrap();
        let log = engine.log().clone();
        let left = std::thread::spawn(move || {
            log.deprioritize_current_thread();
            pin::allowed_cores().unwrap()
        });
        // With only one core, the thread shares it with the shard.
        let others = cores.iter().copied().filter(|core| cores.len() == 1 || engine.cores() != [*core]);
        let others = Vec::from_iter(others);
        assert_eq!(left.join().unwrap(), others);
        engine.close().unwrap();
    }
}
