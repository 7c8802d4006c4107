//! Threads besides the caller's. A simulated process has none, and does their work on its one runtime.

use std::io;
use std::time::Duration;

use thalweg_io::descriptors::reserve_stdio;
use thalweg_io::fork::ProcessLocal;
use thalweg_io::signals;
use thalweg_io::sim::Process;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::task::JoinHandle;

/// As [`tokio::task::spawn_blocking`]. `work` may block on the local disk, but not on another task.
pub fn spawn_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    if Process::current().is_some() {
        return tokio::spawn(tokio::task::unconstrained(async { work() }));
    }
    tokio::task::spawn_blocking(work)
}

/// Sleeps on any executor, with or without a timer. It takes a thread, so it suits only rare delays.
pub(crate) async fn sleep_without_timer(delay: Duration) {
    if Process::current().is_some() {
        return tokio::time::sleep(delay).await;
    }
    let (sender, slept) = tokio::sync::oneshot::channel::<()>();
    let sleep = move || {
        std::thread::sleep(delay);
        drop(sender);
    };
    // If no thread can start, the sender is dropped at once.
    drop(signals::blocked(|| std::thread::Builder::new().spawn(sleep)));
    let _ = slept.await;
}

/// Runs a future on this thread.
pub(crate) fn block_on<F: Future>(future: F) -> F::Output {
    // Inside a tokio task, an exhausted budget would keep the result from ever being seen.
    thalweg::internal::block_on(tokio::task::unconstrained(future))
}

/// Runs `work` in the context of `runtime`. A thread that is exiting has lost tokio's thread-local state, so
/// it has another thread do that.
pub(crate) fn in_context<T: Send>(runtime: &Handle, work: impl FnOnce() -> T + Send) -> io::Result<T> {
    let entered = || {
        let _context = runtime.enter();
        work()
    };
    if !Handle::try_current().is_err_and(|error| error.is_thread_local_destroyed()) {
        return Ok(entered());
    }
    std::thread::scope(|scope| {
        let thread = signals::blocked(|| std::thread::Builder::new().spawn_scoped(scope, entered))?;
        Ok(thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
    })
}

/// A runtime that may be dropped anywhere. An interrupted upload leaves an unreferenced object.
pub struct Threads(ProcessLocal<Option<Runtime>>);

impl Threads {
    /// A runtime with one thread of this name.
    ///
    /// # Errors
    /// The host has no thread or descriptor left.
    pub fn single(name: &str) -> io::Result<(Handle, Threads)> {
        Threads::start(Builder::new_multi_thread().worker_threads(1).thread_name(name))
    }

    pub(crate) fn start(builder: &mut Builder) -> io::Result<(Handle, Threads)> {
        reserve_stdio();
        if Process::current().is_some() {
            return Ok((Handle::current(), Threads(ProcessLocal::new(None))));
        }
        // The workers pass their mask on to the blocking threads that they start.
        let runtime = signals::blocked(|| builder.enable_all().build())?;
        Ok((runtime.handle().clone(), Threads(ProcessLocal::new(Some(runtime)))))
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        if self.0.is_inherited() {
            return;
        }
        match self.0.take() {
            // Blocking is not allowed inside the caller's runtime.
            Some(runtime) if Handle::try_current().is_ok() => runtime.shutdown_background(),
            Some(runtime) => runtime.shutdown_timeout(Duration::from_secs(1)),
            None => {}
        }
    }
}
