//! The io_uring backend: turns operations into ring requests, and their results into completions.

use std::collections::VecDeque;
use std::io;
use std::marker::PhantomData;
use std::mem;
use std::ops::Range;
use std::os::fd::BorrowedFd;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use io_uring::squeue;
use slab::Slab;

use super::ops::{self, InFlight, Work};
use super::registered::{BufferTable, FileTable};
use super::ring::{Entered, Ring};
use super::setup::{self, Built, Level, SQ_ENTRIES, Supported};
use super::steps::{Fate, Step};
use crate::backend::{Backend, Buffer, CommitStrategy, Completion, Nanos, Op, Reply, Tag};
use crate::memory::{AlignedBuf, Region};
use crate::real_files::{self, RealFiles};
use crate::wake::Wake;

/// The backoff before retrying a request for which the kernel had no memory or queue slot, µs.
pub(super) const RETRY_PAUSE_US: u64 = 1000;

/// A backend on io_uring. It must be used and dropped on the thread that opened it.
///
/// Requests go to the kernel in [`poll`](Backend::poll) and in [`park`](Backend::park). A shard that
/// is not going to spin can park straight after `submit`: handing over the request and waiting for
/// its end are then one system call. While nothing is queued and no completion waits, `poll` makes
/// no system call.
pub struct UringBackend {
    /// Declared first, so that the ring is dropped before the memory that is registered with it.
    pub(super) ring: Ring,
    pub(super) buffers: BufferTable,
    pub(super) table: FileTable,
    pub(super) ops: Slab<InFlight>,
    /// Operations whose next request has not been made, in order.
    pub(super) queue: VecDeque<usize>,
    /// Operations to retry, each with the earliest time for its retry.
    pub(super) later: Vec<(Nanos, usize)>,
    pub(super) done: Vec<Completion>,
    pub(super) answers: Vec<(usize, i32)>,
    pub(super) files: RealFiles,
    pub(super) strategy: CommitStrategy,
    pub(super) supported: Supported,
    pub(super) wake: Arc<Wake>,
    /// Whether `wake` was notified since the last park.
    pub(super) woken: bool,
    /// Set once the ring is unusable. Every operation then fails with this message.
    pub(super) broken: Option<String>,
    /// The kernel takes requests only from the thread that made the ring.
    _one_thread: PhantomData<Rc<()>>,
}

impl UringBackend {
    /// Makes a ring and opens the data directory `root`, which must exist.
    ///
    /// # Errors
    /// io_uring is unavailable ([`boot::choose`](crate::boot::choose) says why), or the directory cannot be
    /// opened.
    pub fn open(root: &Path, strategy: CommitStrategy) -> io::Result<UringBackend> {
        UringBackend::start(setup::build(SQ_ENTRIES, &Level::ALL)?, root, strategy)
    }

    /// Opens `root` on a ring that has just been made.
    pub(super) fn start(built: Built, root: &Path, strategy: CommitStrategy) -> io::Result<UringBackend> {
        let supported = built.supported;
        let ring = Ring::new(built);
        let table = FileTable::register(&ring.submitter());
        Ok(UringBackend {
            ring,
            buffers: BufferTable::new(),
            table,
            ops: Slab::new(),
            queue: VecDeque::new(),
            later: Vec::new(),
            done: Vec::new(),
            answers: Vec::new(),
            files: RealFiles::open_root(root)?,
            strategy,
            supported,
            wake: Arc::new(Wake::new()?),
            woken: false,
            broken: None,
            _one_thread: PhantomData,
        })
    }

    /// The commit strategy in use: the requested one, or its fallback where `RWF_DSYNC` is not usable.
    #[must_use]
    pub fn strategy(&self) -> CommitStrategy {
        self.files.sync_support.strategy(self.strategy)
    }

    /// Keeps the kernel's worker threads of this ring on `cores`, away from threads that spin.
    ///
    /// # Errors
    /// The kernel is older than 5.14, or none of the cores can be used.
    pub fn set_worker_cores(&mut self, cores: &[usize]) -> io::Result<()> {
        // SAFETY: a set of no cores is all zeros.
        let mut set: libc::cpu_set_t = unsafe { mem::zeroed() };
        for core in cores {
            if *core >= 8 * size_of::<libc::cpu_set_t>() {
                return Err(io::Error::new(
                    io::ErrorKind::InvalidInput,
                    format!("core {core}: no such core"),
                ));
            }
            // SAFETY: `core` is inside the set.
            unsafe { libc::CPU_SET(*core, &mut set) };
        }
        self.ring.submitter().register_iowq_aff(&set)
    }

    /// Moves queued operations into the submission queue while it has space.
    fn fill(&mut self) {
        while self.broken.is_none() && !self.queue.is_empty() && self.ring.has_room() {
            let Some(key) = self.queue.pop_front() else { break };
            match self.step(key) {
                Step::Done(result) => self.finish(key, result),
                Step::Request(entry) => self.send(key, entry),
            }
        }
        if let Some(reason) = &self.broken {
            let reason = reason.clone();
            while let Some(key) = self.queue.pop_front() {
                self.finish(key, Err(io::Error::other(reason.clone())));
            }
        }
    }

    fn send(&mut self, key: usize, entry: squeue::Entry) {
        let op = &mut self.ops[key];
        let entry = if op.force_async { entry.flags(squeue::Flags::ASYNC) } else { entry };
        // SAFETY: the request refers to the buffer, paths or region of `ops[key]`. They are on the heap,
        // so they stay where they are when the slab grows; they are not touched while `in_flight` is
        // set, and are freed only after the completion (or never, if the ring breaks).
        op.in_flight = unsafe { self.ring.push(&entry, key) };
        if !op.in_flight {
            self.queue.push_front(key);
        }
    }

    /// Processes the entries of the completion queue.
    fn reap(&mut self) {
        if self.broken.is_some() {
            return; // `fail_all` has already failed the operations that these completions belong to
        }
        let mut answers = mem::take(&mut self.answers);
        if self.ring.take(&mut answers) {
            self.wake.drain();
            self.woken = true;
        }
        for (key, result) in answers.drain(..) {
            let result = ops::answer(result);
            self.ops[key].in_flight = false;
            match self.judge(key, result) {
                Fate::Again => self.queue.push_back(key),
                Fate::Later => self.later.push((self.now().plus_us(RETRY_PAUSE_US), key)),
                Fate::Done(result) => self.finish(key, result),
            }
        }
        self.answers = answers;
    }

    pub(super) fn finish(&mut self, key: usize, result: io::Result<Reply>) {
        let op = self.ops.remove(key);
        self.done.extend(op.tag.map(|tag| Completion { tag, buffer: op.buffer, result }));
    }

    /// Calls `io_uring_enter` once. Returns false if the kernel was busy or the ring broke.
    fn enter(&mut self, want: u32, nanos: Option<u64>) -> bool {
        match self.ring.enter(want, nanos) {
            Entered::Fine => true,
            Entered::Busy => false,
            Entered::Broken(error) => {
                self.reap(); // completions that arrived before the failure are still valid
                self.fail_all(&error);
                false
            }
        }
    }

    /// Fails every operation, because the kernel will deliver no more completions.
    ///
    /// The kernel may still write into the buffers in flight, so they are leaked, and the callers get
    /// substitutes of the same length.
    pub(super) fn fail_all(&mut self, error: &io::Error) {
        let reason = format!("the io_uring is no longer usable: io_uring_enter: {error}");
        tracing::error!(in_flight = self.ops.len(), "{reason}");
        self.queue.clear();
        self.later.clear();
        for mut op in mem::take(&mut self.ops) {
            let (op, result) = (&mut op.1, Err(io::Error::other(reason.clone())));
            let mut buffer = op.buffer.take();
            if op.in_flight {
                let substitute = buffer.as_ref().map(substitute);
                mem::forget(mem::replace(&mut buffer, substitute));
                mem::forget(mem::replace(&mut op.work, Work::Refused(None)));
            }
            self.done.extend(op.tag.map(|tag| Completion { tag, buffer, result }));
        }
        self.broken = Some(reason);
    }

    /// Requeues the operations whose backoff has ended.
    fn retry_due(&mut self) {
        if self.later.is_empty() {
            return;
        }
        let now = self.now();
        let queue = &mut self.queue;
        self.later.retain(|(at, key)| {
            let wait = *at > now;
            if !wait {
                queue.push_back(*key);
            }
            wait
        });
    }

    /// Submits requests and reaps completions, without waiting. Returns false if the kernel accepts no more
    /// requests for now.
    fn turn(&mut self) -> bool {
        self.retry_due();
        loop {
            self.fill();
            let call = self.ring.unsent() > 0 || self.ring.has_deferred();
            if call && self.broken.is_none() && !self.enter(0, None) {
                return self.broken.is_some();
            }
            self.reap();
            // Operations remain queued if the ring was full, or if a completion needs a follow-up request.
            if self.queue.is_empty() || self.ring.is_saturated() {
                return true;
            }
        }
    }

    /// How long the thread may sleep, ns: until `deadline` or the next retry. `None` means no limit.
    fn sleep_nanos(&self, deadline: Option<Nanos>) -> Option<u64> {
        let until = self.later.iter().map(|(at, _)| *at).chain(deadline).min()?;
        Some(until.since(self.now()))
    }
}

/// For a runtime that waits for the ring itself.
#[cfg(feature = "tokio-uring")]
impl UringBackend {
    /// Lets every completion signal the descriptor of [`Backend::wake`].
    pub(crate) fn wake_on_completion(&self) -> io::Result<()> {
        self.ring.submitter().register_eventfd(std::os::fd::AsRawFd::as_raw_fd(&self.wake.fd()))
    }

    /// Submits queued requests, and returns how long the thread may then sleep. `None` means no limit.
    pub(crate) fn idle_nanos(&mut self, deadline: Option<Nanos>) -> Option<u64> {
        let retry = (!self.turn()).then(|| self.now().plus_us(RETRY_PAUSE_US));
        if self.done.is_empty() { self.sleep_nanos(deadline.into_iter().chain(retry).min()) } else { Some(0) }
    }
}

fn substitute(buffer: &Buffer) -> Buffer {
    match buffer {
        Buffer::Aligned(buf) => Buffer::Aligned(AlignedBuf::zeroed(buf.len())),
        Buffer::View(view) => Buffer::View(view.clone()),
    }
}

impl Backend for UringBackend {
    const NAME: &'static str = "uring";

    fn submit(&mut self, op: Op, tag: Tag) {
        let key = self.ops.insert(InFlight::new(op, tag, self.strategy(), &self.supported));
        self.queue.push_back(key);
    }

    fn poll(&mut self, out: &mut Vec<Completion>) -> usize {
        self.turn();
        let count = self.done.len();
        out.append(&mut self.done);
        count
    }

    fn park(&mut self, deadline: Option<Nanos>) {
        let wake = self.wake.clone();
        loop {
            self.retry_due();
            self.fill();
            self.reap();
            if !self.done.is_empty() || mem::take(&mut self.woken) {
                return;
            }
            if self.broken.is_some() {
                return real_files::sleep(&wake, deadline.map(|at| at.since(self.now())));
            }
            let nanos = self.sleep_nanos(deadline);
            let watched = self.ring.watch(wake.fd());
            let starved = !self.queue.is_empty() && !self.ring.is_saturated();
            let entered = if nanos == Some(0) || !watched || starved {
                // Do not sleep: time is up, or a request waits only for space in the submission queue.
                self.turn()
            } else {
                self.enter(1, nanos)
            };
            if !entered {
                return std::thread::sleep(Duration::from_micros(RETRY_PAUSE_US));
            }
            self.reap();
            // A completion that only leads to its operation's next request does not end the park.
            let again = (!watched || !self.queue.is_empty()) && self.done.is_empty();
            if !again || nanos == Some(0) {
                self.woken = false;
                return;
            }
        }
    }

    fn yield_core(&self) -> bool {
        // Never spin without yielding: on a device without FUA the commit completes in a kernel
        // thread of this very core, which a spinning thread delays by whole ticks.
        std::thread::yield_now();
        true
    }

    fn truncates_aside(&self) -> bool {
        self.supported.truncate
    }

    fn writes_aside(&self) -> bool {
        true
    }

    fn may_overlap_commits(&self) -> bool {
        self.files.sync_support.may_overlap()
    }

    fn in_flight(&self) -> usize {
        self.ops.iter().filter(|(_, op)| op.tag.is_some()).count() + self.done.len()
    }

    /// The ring itself keeps `fd` open, so that it stays so even if this process is killed.
    fn hold(&mut self, fd: BorrowedFd<'_>) -> io::Result<()> {
        self.table.hold(&self.ring.submitter(), fd)
    }

    fn register(&mut self, region: &Arc<Region>) {
        if let Err(error) = self.buffers.register(&self.ring.submitter(), region) {
            self.buffers.report(&error, region);
        }
    }

    fn prefault_aside(&mut self, region: &Arc<Region>, bytes: Range<usize>) {
        if bytes.start < bytes.end
            && bytes.end <= region.span().1
            && region.make_accessible(bytes.end).is_ok()
        {
            let work = Work::Prefault { region: region.clone(), bytes };
            let op = InFlight { tag: None, buffer: None, work, force_async: false, in_flight: false };
            self.queue.push_back(self.ops.insert(op));
        }
    }

    fn register_on_use(&mut self, region: &Arc<Region>) {
        self.buffers.expect(region);
    }

    fn wake(&self) -> Arc<Wake> {
        self.wake.clone()
    }

    real_files::host_methods!();
}

impl Drop for UringBackend {
    fn drop(&mut self) {
        // Drop the queued operations, but wait for the requests that are already in the ring.
        while self.ring.in_flight() > 0 && self.broken.is_none() {
            if !self.enter(1, None) {
                std::thread::sleep(Duration::from_micros(RETRY_PAUSE_US));
            }
            self.reap();
        }
        // The kernel tears the ring down asynchronously, so release its files now. A broken ring may still be
        // writing, so it keeps them, and with them the directory lock, until its teardown ends.
        if self.broken.is_none() && self.table.slots() > 0 {
            let _ = self.ring.submitter().unregister_files();
        }
    }
}
