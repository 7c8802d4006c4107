//! A backend whose worker threads make blocking system calls, for hosts that forbid io_uring.
//!
//! To its shard it behaves as a ring does: [`poll`](Backend::poll) hands the queued operations over and
//! collects those that have ended, in any order. The shard's thread stays free to overlap commits, to serve
//! reads from memory and to notice a hung disk.
//!
//! Commits, reads and all other operations each have a *lane*: a queue with threads of its own. A commit
//! therefore never waits for a thread behind background I/O, and lagging readers do not delay the preparation
//! of the next WAL file. Threads start on demand and end when they are idle.
//!
//! The threads of the commit lane inherit the shard's cores and scheduling policy. The shard of a pinned core
//! yields or sleeps during a commit, and a switch on that core is cheaper than waking another. The threads of
//! the other lanes move off that core, as a ring's workers do.

mod job;
mod lane;

use std::io;
use std::ops::Range;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::path::Path;
use std::sync::Arc;

use rustix::fs::{AtFlags, RenameFlags};

use self::job::{Finished, Job, Outbox};
use self::lane::{Lane, Placement};
use crate::backend::{Backend, CommitStrategy, Completion, Durability, Nanos, Op, Tag};
use crate::fork::CloseOnFork;
use crate::memory::Region;
use crate::real_files::{self, RealFiles};
use crate::staging::StagingBackend;
use crate::wake::Wake;

/// A backend of blocking system calls, which a few threads of its own make. Dropping it waits for the calls
/// that it has handed to them.
pub struct BlockingBackend {
    commits: Lane,
    reads: Lane,
    others: Lane,
    /// Declared after the lanes, so that a lock is released only when their threads have ended.
    held: Vec<CloseOnFork<OwnedFd>>,
    /// The operations of a backend [without threads](Self::without_threads), in order.
    own_jobs: Option<Vec<Job>>,
    outbox: Arc<Outbox>,
    in_flight: usize,
    files: RealFiles,
    strategy: CommitStrategy,
}

impl BlockingBackend {
    /// Opens the data directory `root`, which must exist.
    ///
    /// # Errors
    /// The directory cannot be opened, or the process has no descriptors left.
    pub fn open(root: &Path, strategy: CommitStrategy) -> io::Result<BlockingBackend> {
        let (files, outbox) = (RealFiles::open_root(root)?, Arc::new(Outbox::new()?));
        Ok(BlockingBackend {
            commits: Lane::new("thalweg-commit", Placement::Inherited, &outbox),
            reads: Lane::new("thalweg-read", Placement::Inherited, &outbox),
            others: Lane::new("thalweg-io", Placement::Inherited, &outbox),
            held: Vec::new(),
            own_jobs: None,
            outbox,
            in_flight: 0,
            files,
            strategy,
        })
    }

    /// As [`open`](Self::open), for work that commits nothing and would only wait for each call, such as a
    /// backup. [`poll`](Backend::poll) itself makes the calls, in order.
    ///
    /// # Errors
    /// As [`open`](Self::open).
    pub fn without_threads(root: &Path) -> io::Result<BlockingBackend> {
        let backend = BlockingBackend::open(root, CommitStrategy::Dsync)?;
        Ok(BlockingBackend { own_jobs: Some(Vec::new()), ..backend })
    }

    /// The commit strategy in use: the requested one, or its fallback where `RWF_DSYNC` is not usable.
    #[must_use]
    pub fn strategy(&self) -> CommitStrategy {
        self.files.sync_support.strategy(self.strategy)
    }

    /// For a pinned shard: keeps the threads for background I/O that start from now on on `cores`, unless
    /// that is empty. Those for commits share the shard's core, and so preempt it.
    pub fn set_worker_cores(&mut self, cores: &[usize]) {
        self.commits.placement = Placement::Urgent;
        if !cores.is_empty() {
            self.reads.placement = Placement::On(cores.into());
            self.others.placement = Placement::On(cores.into());
        }
    }

    /// For a shard in a program's own loop, which may never give its core up: threads that start from now on
    /// do not inherit its pinning.
    pub fn unpin_workers(&mut self) {
        for lane in [&mut self.commits, &mut self.reads, &mut self.others] {
            lane.placement = Placement::Unpinned;
        }
    }

    /// Starts the queued operations, commits first.
    fn start(&mut self) {
        for job in self.own_jobs.iter_mut().flat_map(|jobs| jobs.drain(..)) {
            self.outbox.deliver(job.run());
        }
        [&mut self.commits, &mut self.reads, &mut self.others].into_iter().for_each(Lane::hand_over);
    }

    fn complete(&mut self, Finished { tag, buffer, result, dsync_refusal }: Finished) -> Completion {
        if let Some(refused) = dsync_refusal
            && self.strategy == CommitStrategy::Dsync
        {
            self.strategy = CommitStrategy::WriteThenSync;
            real_files::say_dsync_is_refused(refused);
        }
        self.in_flight -= 1;
        Completion { tag, buffer, result: result.and_then(|outcome| self.files.reply(outcome)) }
    }
}

impl Backend for BlockingBackend {
    const NAME: &'static str = "blocking";

    fn submit(&mut self, op: Op, tag: Tag) {
        let strategy = self.strategy();
        let queue = match (&mut self.own_jobs, &op) {
            (Some(jobs), _) => jobs,
            (None, Op::Write { durability: Durability::Durable, .. }) => &mut self.commits.queued,
            (None, Op::Read { .. }) => &mut self.reads.queued,
            (None, _) => &mut self.others.queued,
        };
        let (file, dir) = (self.files.file_for(&op), Arc::clone(&self.files));
        queue.push(Job::Op { tag, op, file, dir, strategy });
        self.in_flight += 1;
    }

    fn poll(&mut self, out: &mut Vec<Completion>) -> usize {
        self.start();
        // A real-time thread that only polls would keep the workers off its core for ever.
        if self.in_flight > 0 && [&self.commits, &self.reads, &self.others].iter().any(|it| it.is_real_time) {
            std::thread::yield_now();
        }
        let before = out.len();
        while let Some(finished) = self.outbox.finished.pop() {
            out.push(self.complete(finished));
        }
        out.len() - before
    }

    fn park(&mut self, deadline: Option<Nanos>) {
        self.start();
        // A completion must end the sleep even if the caller expects no other wake-up, and has not prepared.
        self.outbox.wake.prepare();
        if self.outbox.finished.is_empty() {
            real_files::sleep(&self.outbox.wake, deadline.map(|at| at.since(self.now())));
        }
    }

    fn yield_core(&self) -> bool {
        // The thread that makes the commit may be waiting for this core.
        std::thread::yield_now();
        true
    }

    fn writes_aside(&self) -> bool {
        self.own_jobs.is_none()
    }

    fn prefault_aside(&mut self, region: &Arc<Region>, bytes: Range<usize>) {
        if self.own_jobs.is_none() {
            self.others.queued.push(Job::Prefault { region: region.clone(), bytes });
        }
    }

    fn keep_commit_threads(&mut self, count: usize) {
        if self.own_jobs.is_none() {
            self.commits.keep(count);
        }
    }

    fn may_overlap_commits(&self) -> bool {
        self.files.sync_support.may_overlap()
    }

    fn in_flight(&self) -> usize {
        self.in_flight
    }

    /// A killed process keeps its descriptors until its last thread has left the kernel.
    fn hold(&mut self, fd: BorrowedFd<'_>) -> io::Result<()> {
        self.held.push(CloseOnFork::open(|| fd.try_clone_to_owned())?);
        Ok(())
    }

    fn register(&mut self, _region: &Arc<Region>) {}

    fn wake(&self) -> Arc<Wake> {
        self.outbox.wake.clone()
    }

    real_files::host_methods!();
}

impl StagingBackend for BlockingBackend {
    fn link(&self, source: Option<&Self>, from: &Path, to: &Path) -> io::Result<()> {
        let source = source.unwrap_or(self).files.root();
        Ok(rustix::fs::linkat(source, from, self.files.root(), to, AtFlags::SYMLINK_FOLLOW)?)
    }

    fn exchange(&self, first: &Path, second: &Path) -> io::Result<()> {
        let root = self.files.root();
        Ok(rustix::fs::renameat_with(root, first, root, second, RenameFlags::EXCHANGE)?)
    }

    fn remove_dir(&self, path: &Path) -> io::Result<()> {
        Ok(rustix::fs::unlinkat(self.files.root(), path, AtFlags::REMOVEDIR)?)
    }
}
