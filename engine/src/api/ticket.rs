//! The ticket that a request returns: a future that needs no runtime, and can also be waited for.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use thalweg_io::fork::Origin;

use crate::mailbox::append::AppendError;
use crate::mailbox::burst;
use crate::mailbox::query::QueryRequest;
use crate::mailbox::refusal::Refusal;
use crate::mailbox::slot::{Driver, Slot, SlotPool, block_on};
use crate::mailbox::{Mailbox, Request, Waiting};

/// The pending result of a request. Resolves once; dropping it does not cancel the request.
///
/// A request that finds the queue full waits in line, and is queued when its turn comes: requests keep the
/// order in which they were made. [`try_submit`](crate::PreparedAppend::try_submit) refuses instead.
///
/// An append whose ticket is dropped is stored all the same. If it is refused, so are later appends to its
/// partition, as [`Partition::flush`](crate::Partition::flush) describes. This starts with the drop: appends
/// made while the ticket is still held may be stored. Appends with dropped tickets may hold 1 GiB for each
/// shard while they wait ([`AppendError::Backlog`]).
///
/// ```
/// # use thalweg::*;
/// # let engine = Engine::open_in_memory(Config::small("unused"))?;
/// # let orders = engine.create("orders", Default::default())?;
/// // Appends that are in flight together share a sync.
/// let tickets: Vec<_> = (0..10).map(|n| orders.append(format!("order {n}"))).collect();
/// for ticket in tickets {
///     ticket.wait()?; // or `.await`
/// }
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[must_use = "await or wait for the ticket to learn whether the request succeeded"]
pub struct Ticket<T> {
    slot: Option<Arc<Slot<T>>>,
    pool: Option<Arc<SlotPool<T>>>,
    /// The parts of the request that found the queue full.
    waiting: Vec<Arc<Waiting>>,
    /// None if the result was known from the start.
    responder: Option<Responder<T>>,
    /// False in a blocking burst: a caller that spins sends its next request before the shard can go to
    /// sleep, and so would never commit on its own thread.
    may_spin: bool,
}

/// Where the shard runs, which tells whether its response can arrive.
struct Responder<T> {
    origin: Origin,
    /// The thread that drives an owned shard.
    driver: Option<Driver>,
    failure: fn(AppendError) -> T,
}

/// What a shard responds with.
pub(crate) trait Response: Sized {
    fn failure(error: AppendError) -> Self;
}

impl<T, E: From<AppendError>> Response for Result<T, E> {
    fn failure(error: AppendError) -> Self {
        Err(error.into())
    }
}

impl<T> Response for Option<T> {
    fn failure(error: AppendError) -> Self {
        // In a forked child, the logger may be locked forever.
        if !matches!(error, AppendError::Forked | AppendError::Closed) {
            tracing::error!("{error}");
        }
        None
    }
}

fn responder<T: Response>(mailbox: &Mailbox) -> Option<Responder<T>> {
    Some(Responder { origin: mailbox.origin, driver: mailbox.driver.get().copied(), failure: T::failure })
}

impl<T> Ticket<T> {
    fn new(
        slot: Arc<Slot<T>>,
        pool: Option<Arc<SlotPool<T>>>,
        waiting: Vec<Arc<Waiting>>,
        responder: Option<Responder<T>>,
    ) -> Ticket<T> {
        Ticket { slot: Some(slot), pool, waiting, responder, may_spin: !burst::is_blocking() }
    }

    /// Sends `request`. Its response arrives in `slot`, even if the shard has ended.
    pub(crate) fn send(
        mailbox: &Arc<Mailbox>,
        slot: Arc<Slot<T>>,
        pool: Option<Arc<SlotPool<T>>>,
        request: Request,
    ) -> Ticket<T>
    where
        T: Response,
    {
        Ticket::new(slot, pool, Vec::from_iter(mailbox.send_in_order(request)), responder(mailbox))
    }

    /// Sends the query that `build` makes from the slot for its response.
    pub(crate) fn query(mailbox: &Arc<Mailbox>, build: impl FnOnce(Arc<Slot<T>>) -> QueryRequest) -> Ticket<T>
    where
        T: Response,
    {
        let slot = Arc::new(Slot::new());
        Ticket::send(mailbox, slot.clone(), None, Request::Query(build(slot)))
    }

    /// A ticket for a request that is sent already.
    pub(crate) fn sent(mailbox: &Mailbox, slot: Arc<Slot<T>>, pool: Arc<SlotPool<T>>) -> Ticket<T>
    where
        T: Response,
    {
        Ticket::new(slot, Some(pool), Vec::new(), responder(mailbox))
    }

    /// A ticket for a request in several parts, of which `waiting` found the queue full.
    pub(crate) fn sent_in_parts(any: &Mailbox, slot: Arc<Slot<T>>, waiting: Vec<Arc<Waiting>>) -> Ticket<T>
    where
        T: Response,
    {
        Ticket::new(slot, None, waiting, responder(any))
    }

    /// A ticket whose result is already known.
    pub(crate) fn ready(value: T) -> Ticket<T> {
        let slot = Arc::new(Slot::new());
        slot.fill(value);
        Ticket::new(slot, None, Vec::new(), None)
    }

    /// The responder, if it is in the parent of this process.
    fn inherited(&self) -> Option<&Responder<T>> {
        self.responder.as_ref().filter(|responder| responder.origin.is_inherited())
    }

    /// Ready when [`wait`](Self::wait) would not block.
    pub(crate) fn poll_ready(&self, context: &mut Context<'_>) -> Poll<()> {
        match &self.slot {
            Some(slot) if self.inherited().is_none() => slot.poll_ready(context),
            _ => Poll::Ready(()),
        }
    }

    /// Whether the result is ready. It takes no lock.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.slot.as_ref().is_some_and(|slot| slot.is_ready() || self.inherited().is_some())
    }

    /// Blocks until the result is there. A caller that waits for one append after another spins first, if
    /// commits end within `threads.poll_us` and the machine has a core for it; otherwise it sleeps.
    ///
    /// On the thread that drives an [`OwnedShard`](crate::OwnedShard), a result that is not there yet is
    /// [`AppendError::WouldWaitForItself`], or none where the result is an `Option`.
    pub fn wait(mut self) -> T {
        let context = &mut Context::from_waker(std::task::Waker::noop());
        if self.is_ready()
            && let Poll::Ready(value) = Pin::new(&mut self).poll(context)
        {
            return value;
        }
        burst::flush();
        let pool = self.pool.clone().filter(|_| self.may_spin);
        let _waiter = pool.as_ref().map(|pool| pool.spin.spin(|| self.is_ready()));
        block_on(self)
    }

    /// Busy-waits for the result, yielding to other threads. This uses a core and saves a wake-up.
    pub fn spin(mut self) -> T {
        if self.responder.as_ref().and_then(|responder| responder.driver).is_some_and(Driver::is_here) {
            return block_on(self);
        }
        burst::flush();
        let mut context = Context::from_waker(std::task::Waker::noop());
        loop {
            if let Poll::Ready(value) = Pin::new(&mut self).poll(&mut context) {
                return value;
            }
            std::thread::yield_now();
            while !self.is_ready() {
                std::thread::yield_now();
            }
        }
    }
}

impl<T> Ticket<Result<T, AppendError>> {
    /// A ticket for an append that was refused before it was queued.
    pub(crate) fn refused(refusal: Refusal, error: AppendError) -> Self {
        let slot = Arc::new(Slot::new());
        slot.track(refusal);
        slot.fill(Err(error));
        Ticket::new(slot, None, Vec::new(), None)
    }
}

impl<T> Future for Ticket<T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<T> {
        if let Some(responder) = self.inherited() {
            return Poll::Ready((responder.failure)(AppendError::Forked));
        }
        let slot = self.slot.as_ref().expect("a ticket is polled until it resolves, and not after");
        let answer = slot.poll(context);
        if answer.is_pending()
            && let Some(Responder { driver: Some(driver), failure, .. }) = self.responder
            && driver.would_sleep(context.waker())
        {
            return Poll::Ready(failure(AppendError::WouldWaitForItself));
        }
        if answer.is_ready()
            && let (Some(pool), Some(slot)) = (self.pool.take(), self.slot.take())
        {
            pool.give_back(slot);
        }
        answer
    }
}

impl<T> Drop for Ticket<T> {
    fn drop(&mut self) {
        if self.inherited().is_some() {
            return std::mem::forget(self.slot.take());
        }
        self.waiting.iter().for_each(|waiting| waiting.abandon());
    }
}

impl<T> Unpin for Ticket<T> {}

/// Resolves when [`Ticket::wait`] would not block, and leaves the result unread. The bindings read it only
/// when they hand it to the program, so that a refusal which never gets there counts as a loss.
pub async fn finished<T>(ticket: Ticket<T>) -> Ticket<T> {
    std::future::poll_fn(|context| ticket.poll_ready(context)).await;
    ticket
}
