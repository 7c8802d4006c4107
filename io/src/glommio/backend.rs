//! Runs each I/O operation as a task of the glommio executor.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::ops::Range;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use glommio::timer::Timer;
use rustix::io::Errno;
use slab::Slab;

use crate::backend::{
    Backend, Buffer, Completion, Durability, FileId, Nanos, Op, OpenMode, Presence, Reply, Tag,
};
use crate::fork::CloseOnFork;
use crate::memory::Region;
use crate::real_files::{self, RealFiles};
use crate::wake::Wake;

use super::file::{File, direct_io_works};

/// A backend whose operations are tasks of the glommio executor it was opened in.
///
/// Operations make progress only while the shard's task awaits something. The shard therefore awaits
/// [`idle`](Backend::idle) between turns, with an expired deadline if it has more work.
/// [`park`](Backend::park) returns at once and makes no progress.
///
/// A durable write is a write followed by an `fdatasync`. Dropping the backend cannot wait for operations,
/// because that would block the executor that runs them. They continue, and keep alive their buffers, their
/// files and the descriptors given to [`hold`](Backend::hold). Use [`settled`](Self::settled) to wait for
/// them.
///
/// glommio's rings do not keep the lock file open. If the process is killed or the executor ends, a write may
/// therefore still complete after the directory's lock is released.
pub struct GlommioBackend {
    shared: Rc<Shared>,
    /// Operations submitted and not reaped.
    in_flight: usize,
    wake: Arc<Wake>,
}

/// State that the backend shares with its operations, which keep it alive after the backend is dropped.
struct Shared {
    root: PathBuf,
    /// Whether files are opened for direct I/O.
    direct: bool,
    /// Directory operations, which are blocking calls on glommio's blocking thread.
    names: Arc<RealFiles>,
    files: RefCell<Slab<Rc<File>>>,
    done: RefCell<VecDeque<Completion>>,
    /// Operations that have not ended.
    running: Cell<usize>,
    /// The tasks that wait for an operation to end.
    waiters: RefCell<Vec<Waker>>,
    /// The descriptors given to `hold`. They stay open until the backend and all its operations are gone.
    held: RefCell<Vec<CloseOnFork<OwnedFd>>>,
}

impl GlommioBackend {
    /// Opens the data directory `root`, which must exist.
    ///
    /// # Errors
    /// The directory cannot be opened, or the process has no descriptors left.
    ///
    /// # Panics
    /// Outside of a glommio executor.
    pub async fn open(root: &Path) -> io::Result<GlommioBackend> {
        let names = RealFiles::open_root(root)?;
        let direct = match direct_io_works(names.root()).await {
            Ok(()) => true,
            Err(error) => {
                tracing::warn!(
                    %error,
                    "glommio cannot use direct I/O here; using the page cache, which is as durable but \
                     slower"
                );
                false
            }
        };
        let shared = Shared {
            root: root.canonicalize()?,
            direct,
            names: Arc::new(names),
            files: RefCell::default(),
            done: RefCell::default(),
            running: Cell::new(0),
            waiters: RefCell::default(),
            held: RefCell::default(),
        };
        Ok(GlommioBackend { shared: Rc::new(shared), in_flight: 0, wake: Arc::new(Wake::new()?) })
    }

    /// Waits until every operation has ended, reaped or not. The future does not borrow the backend, so it
    /// can be awaited after the backend was dropped.
    pub fn settled(&self) -> impl Future<Output = ()> + use<> {
        let shared = self.shared.clone();
        poll_fn(move |context| {
            if shared.running.get() == 0 {
                return Poll::Ready(());
            }
            shared.wait(context);
            Poll::Pending
        })
    }
}

impl Shared {
    /// Wakes `context` when the next operation ends.
    fn wait(&self, context: &Context<'_>) {
        let mut waiters = self.waiters.borrow_mut();
        if !waiters.iter().any(|waiter| waiter.will_wake(context.waker())) {
            waiters.push(context.waker().clone());
        }
    }

    fn finish(&self, completion: Completion) {
        self.done.borrow_mut().push_back(completion);
        self.running.set(self.running.get() - 1);
        let waiters = self.waiters.take();
        waiters.into_iter().for_each(Waker::wake);
    }

    async fn run(&self, op: Op) -> (Option<Buffer>, io::Result<Reply>) {
        match op {
            Op::Read { file, position, mut buf } => {
                let result = match self.file(file) {
                    Ok(file) => file.read(position, &mut buf).await,
                    Err(error) => Err(error),
                };
                (Some(Buffer::Aligned(buf)), result.map(Reply::Read))
            }
            Op::Write { file, position, buf, durability } => {
                let result = self.write(file, position, buf.as_slice(), durability).await;
                (Some(buf), result.map(|()| Reply::Done))
            }
            Op::Open { path, mode } => (None, self.open(path, mode).await),
            Op::List { path } => (None, self.names(move |names| names.list(&path)).await.map(Reply::Listed)),
            Op::Allocate { file, len } => (None, self.allocate(file, len).await),
            op => (None, self.change(op).await.map(|()| Reply::Done)),
        }
    }

    async fn allocate(&self, file: FileId, len: u64) -> io::Result<Reply> {
        self.file(file)?.allocate(len).await
    }

    /// Runs an operation that has no buffer and no result value.
    async fn change(&self, op: Op) -> io::Result<()> {
        match op {
            Op::Close { file } => self.close(file).await,
            Op::Sync { file } => self.file(file)?.sync().await,
            Op::Truncate { file, len } => self.file(file)?.truncate(len).await,
            Op::Rename { from, to } => self.names(move |names| names.rename(&from, &to)).await,
            Op::Remove { path } => self.names(move |names| names.remove_path(&path)).await,
            Op::CreateDir { path } => self.names(move |names| names.create_dir(&path)).await,
            // glommio's directory sync is an `fdatasync`, which may skip a new name that does not change the
            // directory's size.
            Op::SyncDir { path } => self.names(move |names| names.sync_dir(&path)).await,
            Op::Open { .. } | Op::List { .. } | Op::Read { .. } | Op::Write { .. } | Op::Allocate { .. } => {
                unreachable!("answers something")
            }
        }
    }

    /// Runs `call` on glommio's blocking thread.
    async fn names<T: Send + 'static>(
        &self,
        call: impl FnOnce(&RealFiles) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let names = self.names.clone();
        glommio::executor().spawn_blocking(move || call(&names)).await
    }

    async fn open(&self, path: PathBuf, mode: OpenMode) -> io::Result<Reply> {
        real_files::file_path(&path)?;
        let path = self.root.join(path);
        if mode != OpenMode::CreateNew && path.is_dir() {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "not a regular file"));
        }
        let file = File::open(&path, mode, self.direct).await?;
        if mode == OpenMode::CreateNew {
            self.names.created(file.fd());
        }
        if mode != OpenMode::Read {
            self.names.sync_support.inspect(file.fd(), &rustix::fs::fstat(file.fd())?);
        }
        let len = file.len().await?;
        let mut files = self.files.borrow_mut();
        let id = u32::try_from(files.vacant_key()).map_err(|_| Errno::MFILE)?;
        files.insert(Rc::new(file));
        Ok(Reply::Opened { file: FileId(id), len })
    }

    fn file(&self, file: FileId) -> io::Result<Rc<File>> {
        Ok(self.files.borrow().get(file.0 as usize).ok_or(Errno::BADF)?.clone())
    }

    async fn close(&self, file: FileId) -> io::Result<()> {
        let file = self.files.borrow_mut().try_remove(file.0 as usize).ok_or(Errno::BADF)?;
        match Rc::try_unwrap(file) {
            Ok(file) => file.close().await,
            // An operation is in flight, which violates the contract. The file closes when that ends.
            Err(_) => Ok(()),
        }
    }

    async fn write(
        &self,
        file: FileId,
        position: u64,
        bytes: &[u8],
        durability: Durability,
    ) -> io::Result<()> {
        let file = self.file(file)?;
        file.write(position, bytes).await?;
        match durability {
            Durability::Volatile => Ok(()),
            Durability::Durable => file.sync().await,
        }
    }
}

/// Whether `wake` was notified since the last call.
fn has_rung(wake: &Wake) -> bool {
    let mut count = [0u8; 8];
    rustix::io::read(wake.fd(), &mut count).is_ok()
}

impl Backend for GlommioBackend {
    const NAME: &'static str = "glommio";

    fn submit(&mut self, op: Op, tag: Tag) {
        self.in_flight += 1;
        let shared = self.shared.clone();
        shared.running.set(shared.running.get() + 1);
        let task = async move {
            let (buffer, result) = shared.run(op).await;
            shared.finish(Completion { tag, buffer, result });
        };
        glommio::spawn_local(task).detach();
    }

    fn poll(&mut self, out: &mut Vec<Completion>) -> usize {
        let mut done = self.shared.done.borrow_mut();
        let count = done.len();
        out.extend(done.drain(..));
        self.in_flight -= count;
        count
    }

    /// Returns at once: the thread is the executor's.
    fn park(&mut self, _deadline: Option<Nanos>) {}

    fn idle(&mut self, deadline: Option<Nanos>) -> impl Future<Output = ()> + use<> {
        let (shared, wake) = (self.shared.clone(), self.wake.clone());
        let timeout = deadline.map(|at| Duration::from_nanos(at.since(self.now())));
        async move {
            if !shared.done.borrow().is_empty() {
                // A completion is ready, but yield once so that the operations in flight make progress.
                glommio::executor().yield_task_queue_now().await;
                return;
            }
            let mut timer = timeout.map(Timer::new);
            let mut asleep = false;
            poll_fn(|context| {
                // Return after any wake-up, because `idle` is allowed to return early.
                if std::mem::replace(&mut asleep, true) {
                    return Poll::Ready(());
                }
                // Register before checking, so that an event between the check and the sleep is not lost.
                shared.wait(context);
                wake.register(context.waker());
                if !shared.done.borrow().is_empty() || has_rung(&wake) {
                    return Poll::Ready(());
                }
                match &mut timer {
                    Some(timer) => Pin::new(timer).poll(context).map(drop),
                    None => Poll::Pending,
                }
            })
            .await;
        }
    }

    fn may_overlap_commits(&self) -> bool {
        self.shared.names.sync_support.may_overlap()
    }

    fn in_flight(&self) -> usize {
        self.in_flight
    }

    fn hold(&mut self, fd: BorrowedFd<'_>) -> io::Result<()> {
        self.shared.held.borrow_mut().push(CloseOnFork::open(|| fd.try_clone_to_owned())?);
        Ok(())
    }

    fn register(&mut self, _region: &Arc<Region>) {}

    fn wake(&self) -> Arc<Wake> {
        self.wake.clone()
    }

    fn now(&self) -> Nanos {
        real_files::monotonic()
    }

    fn wall_ms(&self) -> i64 {
        real_files::wall_ms()
    }

    fn random(&mut self) -> u64 {
        real_files::random()
    }

    fn free_bytes(&self) -> Option<u64> {
        self.shared.names.free_bytes()
    }

    fn has_other_links(&self, path: &Path) -> bool {
        self.shared.names.has_other_links(path)
    }

    fn punch_hole(&self, path: &Path, range: Range<u64>) -> io::Result<()> {
        self.shared.names.punch_hole(path, range)
    }

    fn presence(&self, path: &Path, file: Option<FileId>) -> Option<Presence> {
        let file = file.and_then(|file| self.shared.file(file).ok());
        Some(self.shared.names.presence(path, file.as_deref().map(File::fd)))
    }

    fn written_bytes(&self, file: FileId) -> Option<u64> {
        crate::stat::written_bytes(self.shared.file(file).ok()?.fd())
    }

    fn holes(&self, file: FileId) -> Vec<Range<u64>> {
        self.shared.file(file).map(|file| crate::stat::holes(file.fd())).unwrap_or_default()
    }
}
