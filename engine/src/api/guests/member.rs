//! The thread that a shared log has in each process. It drives a guest's link, and then an owner's server.

use std::cell::RefCell;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::Duration;

use event_listener::{Event, listener};
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use thalweg_io::mutex::lock;
use thalweg_io::socket::{Listener, Poller, Ready};
use thalweg_io::spin::SpinWait;
use thalweg_io::{Nanos, monotonic};

use crate::api::engine::Engine;
use crate::api::erase::Erasers;
use crate::api::guests::guest::Guest;
use crate::api::guests::link::Link;
use crate::api::guests::opening::{Role, Search, elapsed};
use crate::api::guests::protocol::Call;
use crate::api::guests::server::{Server, bid_farewell};
use crate::api::guests::task::Task;
use crate::api::log::Log;
use crate::api::log_ext::LogExt;
use crate::config::Config;
use crate::mailbox::append::AppendError;
use crate::mailbox::closing;
use crate::mailbox::slot::block_on;

/// The pause after a takeover has failed.
const FAILURE_PAUSE: Duration = Duration::from_secs(1);
/// How long a closing owner uploads while an heir waits. An exiting guest must still have time to take over.
const HANDOVER_UPLOADS: Duration = Duration::from_secs(1);

/// How far the process has got with leaving the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::api) enum Phase {
    Open,
    /// The process is exiting, and its other threads may still use the log.
    Exiting,
    Closing,
}

/// What other threads share with the member's thread.
pub(crate) struct Member {
    pub(super) poller: Poller,
    is_woken: AtomicBool,
    phase: AtomicU8,
    /// Set once an exit would lose nothing.
    is_settled: AtomicBool,
    settled: Event,
    /// This process's calls from before its takeover: those that are new, and those that are being polled.
    spawned: Mutex<Vec<BoxFuture<'static, ()>>>,
    running: Mutex<FuturesUnordered<BoxFuture<'static, ()>>>,
}

impl std::task::Wake for Member {
    fn wake(self: Arc<Self>) {
        self.ring();
    }
}

impl Member {
    pub(super) fn new() -> std::io::Result<Arc<Member>> {
        Ok(Arc::new(Member {
            poller: Poller::new()?,
            is_woken: AtomicBool::new(false),
            phase: AtomicU8::new(Phase::Open as u8),
            is_settled: AtomicBool::new(false),
            settled: Event::new(),
            spawned: Mutex::default(),
            running: Mutex::default(),
        }))
    }

    fn ring(&self) {
        self.is_woken.store(true, SeqCst);
        self.poller.wake.notify();
    }

    pub(super) fn phase(&self) -> Phase {
        [Phase::Open, Phase::Exiting, Phase::Closing][usize::from(self.phase.load(SeqCst))]
    }

    pub(in crate::api) fn advance_to(&self, phase: Phase) {
        self.phase.fetch_max(phase as u8, SeqCst);
        self.ring();
    }

    /// Waits until a guest's appends are durable, or an owner has said goodbye.
    pub(in crate::api) async fn prepare_exit(&self) {
        listener!(self.settled => settled);
        self.advance_to(Phase::Exiting);
        if !self.is_settled.load(SeqCst) {
            settled.await;
        }
    }

    fn settle(&self) {
        self.is_settled.store(true, SeqCst);
        self.settled.notify(usize::MAX);
    }

    pub(super) fn spawn(&self, work: BoxFuture<'static, ()>) {
        lock(&self.spawned).push(work);
        self.ring();
    }

    /// Returns whether all spawned work is done.
    pub(super) fn poll_spawned(&self, context: &mut Context<'_>) -> bool {
        let mut running = lock(&self.running);
        running.extend(std::mem::take(&mut *lock(&self.spawned)));
        while let Poll::Ready(Some(())) = running.poll_next_unpin(context) {}
        running.is_empty()
    }

    /// Waits for an event of a socket, or until this member is woken. It spins first if that pays.
    pub(super) fn wait(&self, ready: &mut Ready, spin: &SpinWait, timeout: Option<Duration>) {
        ready.clear();
        let ready = RefCell::new(ready);
        let _waiter = spin.spin(|| {
            self.poller.wait(&mut ready.borrow_mut(), Some(Duration::ZERO));
            ready.borrow().keys().len() > 0 || self.is_woken.load(SeqCst)
        });
        let ready = ready.into_inner();
        if ready.keys().len() == 0 {
            self.poller.wake.prepare();
            self.poller.wait(ready, if self.is_woken.load(SeqCst) { Some(Duration::ZERO) } else { timeout });
            self.poller.wake.finish();
        }
        self.is_woken.store(false, SeqCst);
    }
}

/// Opens the engine for a takeover.
pub(super) type Open = Box<dyn FnMut(Config) -> Result<Engine, String> + Send>;

/// A guest's thread.
pub(super) struct Guesting {
    pub guest: Arc<Guest>,
    pub log: Log,
    pub search: Search,
    pub open: Open,
    pub failing_since: Option<Nanos>,
}

impl Guesting {
    /// Runs until the log is closed. Returns the result of that.
    pub(super) fn run(mut self) -> Result<(), AppendError> {
        match self.follow() {
            Some((engine, listener)) => serve(&self.guest.member, engine, listener, &self.search.config),
            None => Ok(()),
        }
    }

    /// Drives the link until this process has taken over, or has closed the log.
    fn follow(&mut self) -> Option<(Engine, Listener)> {
        let (guest, mut ready, mut closing_since) = (self.guest.clone(), Ready::default(), None);
        let (member, timeout_ms) = (&guest.member, self.search.config.commit.io_timeout_ms);
        loop {
            let (phase, mut guard) = (member.phase(), lock(&guest.link));
            let link = guard.as_mut().expect("only this thread removes the link");
            if phase == Phase::Closing {
                self.log.advance_to(closing::Phase::Closed);
            }
            if !link.has_reader() || ready.keys().len() > 0 {
                link.receive(&guest);
            }
            link.send(&guest);
            let mut timeout = link.check_owner(&guest);
            if phase != Phase::Open && link.has_changes() {
                link.tell(&Call::EndLinger);
                // The owner may hold appends until its uploads go on.
                if elapsed(*closing_since.get_or_insert_with(monotonic)).as_millis() > timeout_ms.into() {
                    let error = AppendError::OwnerLost("it has not stored all before the close".into());
                    link.fail_all(&guest, &error);
                }
            }
            let is_leaving = phase != Phase::Open && !link.has_changes();
            if is_leaving {
                member.settle();
                if phase == Phase::Closing {
                    return None;
                }
            } else if !link.is_connected() {
                let failure = match self.search.look(&member.poller).map_err(|error| error.to_string()) {
                    Ok(Some(Role::Guest(channel))) => {
                        self.failing_since = None;
                        link.connect(&guest, channel);
                        continue;
                    }
                    Ok(Some(Role::Owner(config, listener))) => match (self.open)(*config) {
                        Ok(engine) => {
                            self.take_over(&engine, link.take_unsent());
                            *guard = None;
                            return Some((engine, listener));
                        }
                        Err(reason) => Some(reason),
                    },
                    looked => looked.err(),
                };
                failure.inspect(|reason| self.note_failure(link, reason));
                timeout = Some(self.search.pause());
            }
            link.watch(&guest);
            member.poller.wake.prepare();
            let has_work = !lock(&guest.queue).tasks.is_empty() || member.phase() != phase;
            drop(guard);
            member.poller.wait(&mut ready, if has_work { Some(Duration::ZERO) } else { timeout });
            member.poller.wake.finish();
        }
    }

    /// Pauses the attempts to take over. Calls fail only if the failure lasts, since another guest may
    /// succeed.
    fn note_failure(&mut self, link: &mut Link, reason: &str) {
        let since = *self.failing_since.get_or_insert_with(|| {
            tracing::error!(reason, "cannot go on with the shared log");
            monotonic()
        });
        if elapsed(since) >= FAILURE_PAUSE {
            link.fail_all(&self.guest, &AppendError::OwnerLost(format!("it cannot go on: {reason}").into()));
        }
        self.search.pause_locking(FAILURE_PAUSE);
    }

    /// Leads the guest's handles to `owner`, after the tasks that are still queued.
    fn take_over(&self, owner: &Log, unsent: Vec<Task>) {
        tracing::info!("this process has taken the shared log over");
        let (guest, mailbox) = (&self.guest, &self.log.links()[0].mailbox);
        for (old, new) in self.log.links().iter().zip(owner.links()) {
            new.mailbox.inherited_losses.get_or_init(|| old.mailbox.losses().clone());
        }
        owner.set_io_policy(mailbox.io_policy.get());
        drop(owner.configure_maintenance(mailbox.maintenance()));
        self.log.close_limit().inspect(|limit| owner.limit_close(*limit));
        self.log
            .extension::<Erasers>()
            .cursors
            .get()
            .inspect(|it| _ = owner.extension::<Erasers>().cursors.set(**it));
        if let Some(Err(error)) = guest.tail_bytes.get().map(|bytes| owner.share_tail(*bytes)) {
            tracing::warn!(%error, "the new owner cannot share its tail");
        }
        let mut queue = lock(&guest.queue);
        unsent.into_iter().chain(queue.tasks.drain(..)).for_each(|task| guest.adopt(owner, task));
        guest.owner.get_or_init(|| owner.clone());
    }
}

impl Drop for Guesting {
    /// Fails what is left after a close or a panic.
    fn drop(&mut self) {
        if let Some(link) = lock(&self.guest.link).take() {
            self.log.links().iter().for_each(|link| link.mailbox.end(AppendError::Closed));
            lock(&self.guest.queue).ended = Some(AppendError::Closed);
            link.close(&self.guest);
        }
        self.guest.member.settle();
    }
}

/// Serves the guests until the log is closed, or has halted. Returns the result of the engine's close.
pub(super) fn serve(
    member: &Arc<Member>,
    engine: Engine,
    listener: Listener,
    config: &Config,
) -> Result<(), AppendError> {
    let log = engine.log().clone();
    let mut server = Server::new(&log, member);
    server.run(&listener, config.threads.poll_us);
    // A process that takes over only to close the log has accepted nobody.
    let has_heirs = server.has_heirs() || listener.accept().is_ok_and(|waiting| waiting.is_some());
    let mut slow = server.leave(Duration::from_millis(config.commit.io_timeout_ms.into()));
    if member.phase() == Phase::Exiting {
        bid_farewell(std::mem::take(&mut slow));
        member.settle();
        let (spin, mut ready, waker) = (SpinWait::new(0), Ready::default(), member.clone().into());
        while member.phase() == Phase::Exiting {
            member.poll_spawned(&mut Context::from_waker(&waker));
            member.wait(&mut ready, &spin, None);
        }
    }
    if has_heirs {
        // The guests wait meanwhile, and the next owner goes on with the maintenance and the uploads.
        let has_store = log.links()[0].mailbox.gate.get().is_some();
        log.limit_close(if has_store { HANDOVER_UPLOADS } else { Duration::ZERO });
    }
    let closed = engine.close();
    drop(listener);
    block_on(std::future::poll_fn(|context| {
        if member.poll_spawned(context) { Poll::Ready(()) } else { Poll::Pending }
    }));
    bid_farewell(slow);
    member.settle();
    closed
}
