//! Bursts: requests that one thread sends together, and that share a wake-up and a commit group.
//!
//! Each request enters the mailbox at once, so a burst does not reorder requests. Only the wake-up is
//! deferred, and a shard that is already awake waits briefly for the end of the burst.

use std::cell::RefCell;
use std::sync::Arc;

use smallvec::SmallVec;

use crate::mailbox::Mailbox;

type Mailboxes = SmallVec<Arc<Mailbox>, 2>;

struct Open {
    is_blocking: bool,
    /// The mailboxes that hold requests of the burst.
    mailboxes: Mailboxes,
}

thread_local! {
    static OPEN: RefCell<Option<Open>> = const { RefCell::new(None) };
}

/// Runs `work`, and hands the appends and replica writes that it makes to their shards together: with one
/// wake-up for each shard, and one sync as far as they fit in `group.bytes_max`. Each keeps its own ticket,
/// and succeeds or fails by itself. It never blocks.
///
/// Keep `work` short, because idle shards do not start before it returns, or before it calls
/// [`Ticket::wait`](crate::Ticket::wait). Do not poll or await a ticket in it. A burst within a burst is part
/// of the outer one.
///
/// ```
/// # let dir = tempfile::tempdir().unwrap();
/// # let engine = thalweg::Engine::open(thalweg::Config::small(dir.path()))?;
/// # let [orders, fills] = ["orders", "fills"].map(|name| engine.create(name, Default::default()).unwrap());
/// let (order, fill) = thalweg::internal::burst(|| (orders.append("buy 5"), fills.append("bought 5")));
/// order.wait()?;
/// fill.wait()?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub fn burst<T>(work: impl FnOnce() -> T) -> T {
    let _scope = Scope::enter(false);
    work()
}

/// As [`burst`], for a thread that will wait for the tickets: if the shard is idle, this thread writes the
/// burst itself, as [`Partition::append_blocking`](crate::Partition::append_blocking) does. It may block for
/// that one write, and may return before the tickets have resolved.
pub fn burst_blocking<T>(work: impl FnOnce() -> T) -> T {
    burst_here(true, work)
}

/// Runs a burst. If the shard sleeps, this thread admits the requests, and writes them too if `may_write`.
pub(crate) fn burst_here<T>(may_write: bool, work: impl FnOnce() -> T) -> T {
    let Some(scope) = Scope::enter(may_write) else { return work() };
    let value = work();
    let mut mailboxes = take_mailboxes();
    drop(scope);
    // Wake the other shards first, so that they write while this thread commits on the last one.
    let own = mailboxes.pop();
    submit(mailboxes);
    if let Some(mailbox) = own {
        mailbox.end_burst();
        mailbox.callers.commit_here(&mailbox, may_write);
    }
    value
}

/// Ends the thread's burst when it is dropped, also after a panic.
struct Scope;

impl Scope {
    /// None if a burst is open already, or the thread is ending.
    fn enter(is_blocking: bool) -> Option<Scope> {
        let enter = |open: &RefCell<Option<Open>>| {
            let mut open = open.borrow_mut();
            open.is_none().then(|| *open = Some(Open { is_blocking, mailboxes: Mailboxes::new() }))
        };
        OPEN.try_with(enter).ok().flatten().map(|()| Scope)
    }
}

impl Drop for Scope {
    fn drop(&mut self) {
        flush();
        OPEN.set(None);
    }
}

fn with_open<T>(step: impl FnOnce(&mut Open) -> T) -> Option<T> {
    OPEN.try_with(|open| open.borrow_mut().as_mut().map(step)).ok().flatten()
}

fn take_mailboxes() -> Mailboxes {
    with_open(|open| std::mem::take(&mut open.mailboxes)).unwrap_or_default()
}

fn submit(mailboxes: Mailboxes) {
    for mailbox in mailboxes {
        mailbox.end_burst();
        mailbox.wake();
    }
}

/// Adds a mailbox to the thread's burst, before a request enters it. False if no burst is open.
pub(super) fn join(mailbox: &Arc<Mailbox>) -> bool {
    let join = |open: &mut Open| {
        if !open.mailboxes.iter().any(|known| Arc::ptr_eq(known, mailbox)) {
            mailbox.begin_burst();
            open.mailboxes.push(mailbox.clone());
        }
    };
    with_open(join).is_some()
}

/// Submits what the thread's burst has so far, because the thread is about to wait.
pub(crate) fn flush() {
    submit(take_mailboxes());
}

pub(crate) fn is_blocking() -> bool {
    with_open(|open| open.is_blocking) == Some(true)
}
