//! A backend inside a tokio-uring runtime.
//!
//! The shard has a ring of its own on the runtime's thread, and the runtime waits for that ring's eventfd.
//! So commits need no copy, and the ring holds the directory's lock as it does on a shard's own thread.

use std::io;
use std::ops::Range;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

/// The runtime's own crate, at the version that this backend is tested with.
pub use ::tokio_uring as runtime;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use crate::backend::{Backend, CommitStrategy, Completion, FileId, Nanos, Op, Presence, Tag};
use crate::memory::Region;
use crate::uring::UringBackend;
use crate::wake::Wake;

/// A backend whose shard is a task of a tokio-uring runtime.
///
/// The shard's timers have tokio's resolution of 1 ms. Dropping the backend blocks until the kernel has
/// finished its operations, so close the shard first.
pub struct TokioUringBackend {
    ring: UringBackend,
    /// Signalled by completions and by [`Wake::notify`].
    events: Rc<AsyncFd<OwnedFd>>,
}

impl TokioUringBackend {
    /// Opens the data directory `root`, which must exist.
    ///
    /// # Errors
    /// The caller is not inside a runtime, the host has no io_uring, or the directory cannot be opened.
    pub fn open(root: &Path, strategy: CommitStrategy) -> io::Result<TokioUringBackend> {
        tokio::runtime::Handle::try_current().map_err(io::Error::other)?;
        let ring = UringBackend::open(root, strategy)?;
        ring.wake_on_completion()?;
        let fd = ring.wake().fd().try_clone_to_owned()?;
        // SAFETY: an `OwnedFd` keeps its one descriptor open for as long as the `AsyncFd` owns it.
        let events = unsafe { AsyncFd::register_with_interest(fd, Interest::READABLE) }?;
        Ok(TokioUringBackend { ring, events: Rc::new(events) })
    }
}

impl Backend for TokioUringBackend {
    const NAME: &'static str = "tokio-uring";

    fn submit(&mut self, op: Op, tag: Tag) {
        self.ring.submit(op, tag);
    }

    fn poll(&mut self, out: &mut Vec<Completion>) -> usize {
        self.ring.poll(out)
    }

    /// Returns at once: the thread is the runtime's.
    fn park(&mut self, _deadline: Option<Nanos>) {}

    fn idle(&mut self, deadline: Option<Nanos>) -> impl Future<Output = ()> + use<> {
        let (nanos, events) = (self.ring.idle_nanos(deadline), self.events.clone());
        async move {
            // Readiness is edge-triggered, so the counter needs no read. The next call checks the ring again.
            let signalled = async { events.readable().await.map_or((), |mut ready| ready.clear_ready()) };
            match nanos {
                Some(0) => tokio::task::yield_now().await,
                Some(nanos) => _ = tokio::time::timeout(Duration::from_nanos(nanos), signalled).await,
                None => signalled.await,
            }
        }
    }

    fn truncates_aside(&self) -> bool {
        self.ring.truncates_aside()
    }

    fn may_overlap_commits(&self) -> bool {
        self.ring.may_overlap_commits()
    }

    fn in_flight(&self) -> usize {
        self.ring.in_flight()
    }

    fn hold(&mut self, fd: BorrowedFd<'_>) -> io::Result<()> {
        self.ring.hold(fd)
    }

    fn register(&mut self, region: &Arc<Region>) {
        self.ring.register(region);
    }

    fn prefault_aside(&mut self, region: &Arc<Region>, bytes: Range<usize>) {
        self.ring.prefault_aside(region, bytes);
    }

    fn register_on_use(&mut self, region: &Arc<Region>) {
        self.ring.register_on_use(region);
    }

    fn wake(&self) -> Arc<Wake> {
        self.ring.wake()
    }

    fn now(&self) -> Nanos {
        self.ring.now()
    }

    fn wall_ms(&self) -> i64 {
        self.ring.wall_ms()
    }

    fn random(&mut self) -> u64 {
        self.ring.random()
    }

    fn free_bytes(&self) -> Option<u64> {
        self.ring.free_bytes()
    }

    fn has_other_links(&self, path: &Path) -> bool {
        self.ring.has_other_links(path)
    }

    fn punch_hole(&self, path: &Path, range: Range<u64>) -> io::Result<()> {
        self.ring.punch_hole(path, range)
    }

    fn presence(&self, path: &Path, file: Option<FileId>) -> Option<Presence> {
        self.ring.presence(path, file)
    }

    fn written_bytes(&self, file: FileId) -> Option<u64> {
        self.ring.written_bytes(file)
    }

    fn holes(&self, file: FileId) -> Vec<Range<u64>> {
        self.ring.holes(file)
    }
}
