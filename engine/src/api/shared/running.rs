//! The thread of a view, which all of a process's readers of one log share.
//!
//! The thread ends with its last reader, and closes every file. What it has read stays in memory for the next
//! reader, because a program often opens one partition after the other.

use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError, Weak, mpsc};
use std::task::Waker;
use std::thread::JoinHandle;
use std::time::Duration;

use thalweg_io::fork::{ProcessLocal, ProcessMutex};
use thalweg_io::progress::Watcher;
use thalweg_io::{Nanos, Wake, priority, signals};

use super::directory::{DataDirectory, reactor};
use super::pace::Due;
use super::server::{Contents, Server};
use crate::api::archive::OpenArchive;
use crate::config::Config;
use crate::config::memory::resolved;
use crate::mailbox::append::AppendError;
use crate::recovery::host::Host;
use crate::recovery::live::LiveLog;
use crate::recovery::open::OpenError;

/// The most logs without a reader whose contents stay in memory.
const IDLE_VIEWS_MAX: usize = 2;
/// The view's key at its [`Watcher`].
const VIEW_KEY: u64 = 0;
/// The view has a shorter timer of its own, so this only ends a watch that it no longer needs.
const VIEW_WATCH: Duration = Duration::from_secs(1);

/// The views of this process, oldest first.
static VIEWS: ProcessMutex<Vec<Entry>> = ProcessMutex::new();

/// A view's cached contents. Its thread holds the lock while it runs, so the next thread waits for them.
type Cache = Arc<Mutex<Option<Contents>>>;
type Job = Box<dyn FnOnce(&mut Server, &Progress) + Send>;

struct Entry {
    root: PathBuf,
    /// That of the [`DataDirectory`] from which the cache was read.
    written_ns: Option<i64>,
    running: Weak<ProcessLocal<Running>>,
    cache: Cache,
}

/// The view's progress, which readers load without asking its thread.
#[derive(Default)]
struct Progress {
    revision: AtomicU64,
    news_at: AtomicU64,
    poll_at: AtomicU64,
}

impl Progress {
    fn show(&self, server: &Server) {
        self.revision.store(server.revision(), Ordering::Release);
        self.news_at.store(server.due().news_at.0, Ordering::Relaxed);
        self.poll_at.store(server.due().poll_at.0, Ordering::Relaxed);
    }
}

pub(super) struct Running {
    pub directory: Arc<DataDirectory>,
    pub watcher: Arc<Watcher>,
    /// What has opened the view's archive. A forked child opens its own with it.
    pub open_archive: Mutex<Option<OpenArchive>>,
    progress: Arc<Progress>,
    jobs: Option<mpsc::Sender<Job>>,
    wake: Arc<Wake>,
    thread: Option<JoinHandle<()>>,
}

impl Running {
    /// The process's view of the directory, which may not be up to date.
    pub(super) fn get(directory: DataDirectory) -> Result<Arc<ProcessLocal<Running>>, OpenError> {
        let mut views = VIEWS.lock();
        let at = views.iter().position(|entry| entry.root == directory.root);
        if let Some(running) = at.and_then(|at| views[at].running.upgrade()) {
            return Ok(running);
        }
        let (root, written_ns) = (directory.root.clone(), directory.written_ns);
        // The log may have been restored while no view was watching it.
        let is_same_log = |entry: &Entry| written_ns.is_some() && entry.written_ns == written_ns;
        let cache = at.map(|at| views.remove(at)).filter(is_same_log).map(|it| it.cache).unwrap_or_default();
        let running = Arc::new(ProcessLocal::new(Running::start(Arc::new(directory), cache.clone())?));
        views.push(Entry { root, written_ns, running: Arc::downgrade(&running), cache });
        Ok(running)
    }

    /// Lets later readers start with a new view.
    pub(super) fn forget(running: &Arc<ProcessLocal<Running>>) {
        VIEWS.lock().retain(|entry| entry.running.as_ptr() != Arc::as_ptr(running));
    }

    fn start(directory: Arc<DataDirectory>, cache: Cache) -> Result<Running, OpenError> {
        let ((jobs, queue), (report, reported)) = (mpsc::channel(), mpsc::channel());
        let progress = Arc::new(Progress::default());
        let failed = |source| OpenError::Io { path: directory.root.clone(), source };
        let watcher = Arc::new(Watcher::start().map_err(failed)?);
        let (own, shown, own_watcher) = (directory.clone(), progress.clone(), watcher.clone());
        let run = move || {
            // The writer wakes this thread, and should get its core back at once. A refusal is harmless.
            let _ = priority::yield_to_commits();
            let mut cache = cache.lock().unwrap_or_else(PoisonError::into_inner);
            match open(own.clone(), cache.take()) {
                Ok((mut server, wake)) => {
                    let waker = Waker::from(wake.clone());
                    let _ = report.send(Ok(wake));
                    serve(&mut server, &queue, &shown, || watch(&own, &own_watcher, &waker));
                    *cache = Some(server.close());
                }
                Err(error) => _ = report.send(Err(error)),
            }
        };
        let builder = std::thread::Builder::new().name("thalweg-reader".to_owned());
        let thread = signals::blocked(|| builder.spawn(run)).map_err(failed)?;
        let wake = reported.recv().map_err(|_| ended(&directory))??;
        let open_archive = Mutex::default();
        Ok(Running {
            directory,
            watcher,
            open_archive,
            progress,
            jobs: Some(jobs),
            wake,
            thread: Some(thread),
        })
    }

    /// Runs `job` on the view's thread.
    pub(super) fn ask<T: Send + 'static>(
        running: &ProcessLocal<Running>,
        job: impl FnOnce(&mut Server) -> T + Send + 'static,
    ) -> Result<T, OpenError> {
        if running.is_inherited() {
            let source = io::Error::other(AppendError::Forked);
            return Err(OpenError::Io { path: running.directory.root.clone(), source });
        }
        let (answer, answered) = mpsc::channel();
        let job: Job = Box::new(move |server, progress| {
            let result = job(server);
            progress.show(server);
            let _ = answer.send(result);
        });
        // A job that is not run is dropped, which ends the wait.
        let _ = running.jobs.as_ref().map(|jobs| jobs.send(job));
        running.wake.notify();
        answered.recv().map_err(|_| ended(&running.directory))
    }

    pub(super) fn is_current_thread(&self) -> bool {
        self.thread.as_ref().is_some_and(|it| it.thread().id() == std::thread::current().id())
    }

    /// Makes the view's thread check again whether it has to follow the writer.
    pub(super) fn wake(&self) {
        // The thread looks for a job, but not for a waiting feed, once it has decided to sleep.
        let _ = self.jobs.as_ref().map(|jobs| jobs.send(Box::new(|_, _| {})));
        self.wake.notify();
    }

    /// See [`LiveLog::revision`]. It grows before a fetch is served from the new state.
    pub(super) fn revision(&self) -> u64 {
        self.progress.revision.load(Ordering::Acquire)
    }

    /// From when on [`Server::poll`] would read the files.
    pub(super) fn poll_at(&self) -> Nanos {
        let load = |time: &AtomicU64| Nanos(time.load(Ordering::Relaxed));
        let due = Due { news_at: load(&self.progress.news_at), poll_at: load(&self.progress.poll_at) };
        due.at(self.directory.has_news())
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.jobs = None;
        self.wake.notify();
        // The waker of a fetch may own the last reader, which the view's own thread then drops.
        let thread = if self.is_current_thread() { None } else { self.thread.take() };
        // A panic there has been reported by its own thread.
        let _ = thread.map(JoinHandle::join);
        let mut views = VIEWS.lock();
        let is_idle = |entry: &Entry| entry.running.strong_count() == 0;
        let mut surplus = views.iter().filter(|it| is_idle(it)).count().saturating_sub(IDLE_VIEWS_MAX);
        views.retain(|entry| {
            let goes = surplus > 0 && is_idle(entry);
            surplus -= usize::from(goes);
            !goes
        });
    }
}

fn ended(directory: &DataDirectory) -> OpenError {
    OpenError::Io { path: directory.root.clone(), source: io::Error::other("the reader's thread has ended") }
}

fn open(directory: Arc<DataDirectory>, cache: Option<Contents>) -> Result<(Server, Arc<Wake>), OpenError> {
    let (root, superblock) = (&directory.root, directory.superblock);
    let new = || LiveLog::new(Arc::new(resolved(&Config::small(root))), superblock);
    let contents = cache.filter(|(live, _)| live.superblock == superblock).map_or_else(new, Ok);
    let contents = contents.map_err(|source| OpenError::Io { path: root.clone(), source })?;
    let reactor = reactor(root)?;
    let wake = reactor.wake();
    Ok((Server::new(reactor, Box::new(directory), contents)?, wake))
}

/// Has the view woken by the writer's next news. If there is news already, the view sleeps until its turn.
fn watch(directory: &DataDirectory, watcher: &Watcher, waker: &Waker) {
    if let Some(seen) = directory.seen().filter(|seen| !seen.has_changed()) {
        watcher.watch(VIEW_KEY, Some(seen), VIEW_WATCH, waker);
    }
}

/// Runs the view's loop until the last reader is gone.
fn serve(server: &mut Server, queue: &mpsc::Receiver<Job>, progress: &Progress, watch: impl Fn()) {
    loop {
        let busy = server.turn();
        progress.show(server);
        let mut next = queue.try_recv();
        let is_empty = |next: &Result<Job, _>| matches!(next, Err(mpsc::TryRecvError::Empty));
        if !busy && is_empty(&next) {
            let follows = server.has_waiting();
            server.park_unless(|| {
                if follows {
                    watch();
                }
                next = queue.try_recv();
                !is_empty(&next)
            });
        }
        match next {
            Ok(job) => job(server, progress),
            Err(mpsc::TryRecvError::Empty) => {}
            Err(mpsc::TryRecvError::Disconnected) => return,
        }
    }
}
