//! What a guest's callers share with its thread: the queue of tasks, and after a takeover the real log.

use std::sync::atomic::{AtomicU32, AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use thalweg_io::mutex::lock;
use thalweg_io::socket::Directory;
use thalweg_io::spin::SpinWait;

use crate::api::atomic::Sent;
use crate::api::guests::execute::execute;
use crate::api::guests::link::Link;
use crate::api::guests::member::Member;
use crate::api::guests::protocol::{Call, Reply};
use crate::api::guests::task::{Asked, Task};
pub(in crate::api) use crate::api::guests::task::{changed, reply};
use crate::api::log::Log;
use crate::api::ticket::{Response, Ticket};
use crate::ids::ShardId;
use crate::mailbox::append::AppendError;
use crate::mailbox::atomic::AtomicRequest;
use crate::mailbox::callers::CallerCommit;
use crate::mailbox::fetch::FetchRequest;
use crate::mailbox::relay::Relay;
use crate::mailbox::slot::Slot;
use crate::mailbox::{Mailbox, Request};

/// How long a blocking caller waits for its reply on the socket, before it leaves that to the thread.
const CALLER_WAIT: Duration = Duration::from_millis(20);

/// The appends that are not acknowledged yet.
#[derive(Default)]
pub(super) struct Backlog {
    count: AtomicUsize,
    bytes: AtomicU64,
}

impl Backlog {
    fn add(&self, task: &Task) {
        if !task.parts().is_empty() {
            self.count.fetch_add(1, Relaxed);
            self.bytes.fetch_add(task.bytes(), Relaxed);
        }
    }

    pub(super) fn remove(&self, tasks: &[Task]) {
        self.count.fetch_sub(tasks.iter().filter(|task| !task.parts().is_empty()).count(), Relaxed);
        self.bytes.fetch_sub(tasks.iter().map(Task::bytes).sum(), Relaxed);
    }
}

#[derive(Default)]
pub(super) struct Queue {
    pub tasks: Vec<Task>,
    /// Why the log takes no more tasks.
    pub ended: Option<AppendError>,
}

pub(in crate::api) struct Guest {
    pub(super) member: Arc<Member>,
    /// It is locked after `link`.
    pub(super) queue: Mutex<Queue>,
    /// None after a takeover or a close.
    pub(super) link: Mutex<Option<Link>>,
    pub(super) backlog: Backlog,
    /// The owners that have ended without a goodbye.
    pub(super) owners_lost: AtomicU32,
    /// The size that [`Log::share_tail`] has asked for, which each later owner is asked for too.
    pub tail_bytes: OnceLock<u64>,
    /// The log of this process's own engine. It is set while `queue` is locked.
    pub owner: OnceLock<Log>,
    spin: SpinWait,
}

impl Guest {
    pub(super) fn new(member: Arc<Member>, poll_us: u32) -> Guest {
        Guest {
            member,
            queue: Mutex::default(),
            link: Mutex::new(None),
            backlog: Backlog::default(),
            owners_lost: AtomicU32::new(0),
            tail_bytes: OnceLock::new(),
            owner: OnceLock::new(),
            spin: SpinWait::new(poll_us),
        }
    }

    /// Queues a task. The caller then wakes the thread.
    fn push(&self, task: Task) {
        let mut queue = lock(&self.queue);
        if let Some(log) = self.owner.get() {
            drop(queue);
            self.adopt(log, task);
        } else if let Some(error) = queue.ended.clone() {
            drop(queue);
            task.fail(error, None);
        } else {
            self.backlog.add(&task);
            queue.tasks.push(task);
        }
    }

    /// Hands a task to the engine that this process has opened.
    pub(super) fn adopt(&self, log: &Log, task: Task) {
        match task {
            Task::Append(request) => {
                log.link(request.parts[0].partition).mailbox.send_in_order(Request::Append(request));
            }
            Task::Atomic(request) => log.submit_late(*request, Log::submit_atomic),
            Task::Call(asked) => {
                let Asked { call, responder: Some(responder), .. } = *asked else { return };
                let replying = execute(log, call, None);
                self.member.spawn(Box::pin(async { responder.respond(Ok(replying.await)) }));
            }
        }
    }

    /// Sends a call, whose ticket resolves to what `take` finds in the reply.
    pub(in crate::api) fn ask<T: Response + Send + 'static>(
        &self,
        log: &Log,
        call: Call,
        take: fn(Reply) -> Option<T>,
    ) -> Ticket<T> {
        self.ask_in(log, call, None, take)
    }

    /// As [`ask`](Self::ask), and passes `directory` to the owner.
    pub(super) fn ask_in<T: Response + Send + 'static>(
        &self,
        log: &Log,
        call: Call,
        directory: Option<Directory>,
        take: fn(Reply) -> Option<T>,
    ) -> Ticket<T> {
        let (mailbox, slot) = (&log.links()[0].mailbox, Arc::new(Slot::new()));
        if let Some(error) = mailbox.refusal() {
            return Ticket::ready(T::failure(error));
        }
        self.push(Task::call(call, directory, slot.clone(), take));
        self.member.poller.wake.notify();
        Ticket::sent_in_parts(mailbox, slot, Vec::new())
    }

    /// Queues an atomic append whole. `mailbox` is any of the log's.
    pub(in crate::api) fn send_atomic(&self, request: AtomicRequest, mailbox: &Arc<Mailbox>) -> Sent {
        mailbox.refusal().map_or(Ok(()), Err)?;
        mailbox.check_backlog()?;
        self.push(Task::Atomic(Box::new(request)));
        mailbox.wake_after_burst();
        Ok(Vec::new())
    }

    /// Sends the queued appends from the calling thread, and receives their reply there too, unless another
    /// caller does that. This saves two wake-ups. Returns whether the link needs its thread.
    fn exchange_here(&self) -> Option<bool> {
        let (stream, last) = {
            let mut link = self.link.try_lock().ok()?;
            let link = link.as_mut()?;
            link.send(self);
            link.begin_reading(self)?
        };
        let waiter = self.spin.spin(|| stream.wait_readable(Duration::ZERO));
        loop {
            let mut guard = lock(&self.link);
            let link = guard.as_mut()?;
            link.receive(self);
            if link.awaits(last) {
                drop(guard);
                if stream.wait_readable(CALLER_WAIT) {
                    continue;
                }
                guard = lock(&self.link);
            }
            drop(waiter);
            return Some(guard.as_mut()?.end_reading());
        }
    }
}

impl Relay for Guest {
    fn send(&self, shard: ShardId, request: Request) {
        Task::of(shard, request).into_iter().for_each(|task| self.push(task));
    }

    fn backlog(&self) -> (usize, u64) {
        (self.backlog.count.load(Relaxed), self.backlog.bytes.load(Relaxed))
    }

    fn successor(&self, shard: ShardId) -> Option<&Arc<Mailbox>> {
        Some(&self.owner.get()?.links()[usize::from(shard.0)].mailbox)
    }

    fn owners_lost(&self) -> u32 {
        self.owners_lost.load(Relaxed)
    }
}

impl CallerCommit for Guest {
    fn commit_here(&self, mailbox: &Mailbox, may_write: bool) {
        if !may_write || self.exchange_here() != Some(false) {
            mailbox.wake();
        }
    }

    fn fetch_here(&self, _: &Mailbox, request: FetchRequest) -> Option<FetchRequest> {
        Some(request)
    }
}
