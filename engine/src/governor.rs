//! Keeps background I/O out of the way of commits.
//!
//! Everything that is not a commit asks here before it reads or writes: [`Governor`] is a shard's
//! way to ask, [`Pace`] what all shards on one device share. While commits are under way requests
//! are small, few are in flight, and their rate follows what they do to the commits. Without commits the
//! device is theirs, nor is sealing held back when the WAL has no spare file left: it is then what the
//! appends wait for. What is read to be kept elsewhere can always keep up with them ([`Allowance`]).

use std::cell::Cell;
use std::future::Future as _;
use std::sync::Arc;
use std::task::Poll;

use event_listener::Event;
use thalweg_io::{BLOCK, Backend, Nanos, Reactor, priority};

use crate::allowance::Allowance;
use crate::pace::Waiting;
pub(crate) use crate::pace::{Pace, Work};
use crate::share;

/// Largest request of background I/O, bytes: where devices stop gaining.
pub(crate) const REQUEST_BYTES_MAX: usize = 1 << 20;
/// Largest read and write while commits are under way: nobody waits long behind one.
const BUSY_READ_BYTES_MAX: usize = 8 << 10;
const BUSY_UPKEEP_BYTES_MAX: usize = 16 << 10;
/// The same for what is read to be kept elsewhere, which is much at a time. What hurts a commit is a request
/// in front of it, and into a huge page 64 KiB come as fast as 8 KiB: reads of 100 MB/s made the commits' p99
/// 1.05 times as long in requests of 64 KiB, 1.3 times in those of 8 KiB and 1.6 times in those of 256 KiB.
const BUSY_HISTORY_BYTES_MAX: usize = 64 << 10;
/// Largest request of upkeep that has to keep up with the appends.
const URGENT_REQUEST_BYTES_MAX: usize = 128 << 10;
/// Requests in flight on the device while commits are under way.
const BUSY_DEPTH_MAX: u32 = 1;
/// Requests in flight on the device without commits.
const QUIET_DEPTH_MAX: u32 = 8;
/// Longest wait for somebody else's request to end before looking again, µs.
const LOOK_AGAIN_US: u64 = 100;
/// So many looks a shard leaves a free place to others that wait.
const POLITE_LOOKS_MAX: u32 = 10;

/// A shard's way to ask for background I/O.
pub(crate) struct Governor<B: Backend> {
    reactor: Reactor<B>,
    pace: Arc<Pace>,
    rate_max: f64,
    upload_percent_min: u32,
    /// Told from other shards on the device by this.
    shard: u32,
    /// Requests of it that wait for their turn.
    waiting: Cell<u32>,
    bytes: Cell<u64>,
    urgent: Cell<bool>,
    /// Rings when a request of this shard has ended.
    ended: Event,
    /// Held while a file comes to its name.
    naming: async_lock::Mutex<()>,
}

/// Leave for one request; given back when dropped.
pub(crate) struct Permit<'a, B: Backend> {
    governor: &'a Governor<B>,
    work: Work,
    bytes: usize,
    given: Nanos,
}

impl<B: Backend> Permit<'_, B> {
    /// Bytes the request may have.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }
}

impl<B: Backend> Drop for Permit<'_, B> {
    fn drop(&mut self) {
        let Governor { pace, reactor, upload_percent_min, .. } = self.governor;
        let now = reactor.now();
        if self.work == Work::History {
            pace.allowance.share.used(self.given, now, self.bytes as u64, *upload_percent_min);
        }
        pace.leave(self.work, now);
        self.governor.ended.notify(1);
    }
}

impl<B: Backend> Governor<B> {
    /// Asks at `pace`, for at most `bytes_per_s` while commits are under way.
    pub(crate) fn new(reactor: Reactor<B>, pace: Arc<Pace>, bytes_per_s: u64) -> Governor<B> {
        let shard = pace.join();
        Governor {
            reactor,
            pace,
            shard,
            waiting: Cell::new(0),
            rate_max: bytes_per_s as f64,
            upload_percent_min: share::PERCENT_MIN,
            bytes: Cell::new(0),
            urgent: Cell::new(false),
            ended: Event::new(),
            naming: async_lock::Mutex::new(()),
        }
    }

    /// The same, whose uploads have so much of the device's time at least: see [`share`].
    pub(crate) fn with_upload_percent_min(self, upload_percent_min: u32) -> Governor<B> {
        Governor { upload_percent_min, ..self }
    }

    /// Held while a file of the shard comes to its name, see [`names`](crate::names).
    pub(crate) fn naming(&self) -> &async_lock::Mutex<()> {
        &self.naming
    }

    /// For work on a log that is not open: there are no commits.
    pub(crate) fn alone(reactor: Reactor<B>) -> Governor<B> {
        Governor::new(reactor, Pace::new(), u64::MAX)
    }

    /// A commit is in flight from `start` on.
    pub(crate) fn committing(&self, start: Nanos) {
        self.pace.committing(start);
        priority::ask_for_way();
    }

    /// A commit of `bytes` was in flight from `start` to `end`.
    pub(crate) fn committed(&self, start: Nanos, end: Nanos, bytes: u64) {
        self.pace.committed(start, end, bytes);
        self.pace.allowance.share.committed(start, end, bytes);
    }

    /// What may be read for [`Work::History`] whatever commits take.
    pub(crate) fn allowance(&self) -> &Allowance {
        &self.pace.allowance
    }

    /// Appends would soon stop for want of a WAL file: no more holding back.
    pub(crate) fn set_urgent(&self, urgent: bool) {
        self.urgent.set(urgent);
    }

    /// Whether no commits are under way on the device.
    pub(crate) fn is_quiet(&self) -> bool {
        self.pace.is_quiet(self.reactor.now())
    }

    /// Waits until there may be a request of `want` bytes, or of fewer: a multiple of [`BLOCK`],
    /// unless it is `want` itself.
    pub(crate) async fn permit(&self, work: Work, want: usize) -> Permit<'_, B> {
        self.permit_if(work, want, false).await
    }

    /// Leave for upkeep that appends would wait for: at once, but in requests that they get past.
    pub(crate) async fn permit_urgent(&self, want: usize) -> Permit<'_, B> {
        self.permit_if(Work::Upkeep, want.min(URGENT_REQUEST_BYTES_MAX), true).await
    }

    /// Whether a request need not be held back just now: commits are not under way, or about to stop
    /// for want of what it does.
    fn is_free(&self, work: Work) -> bool {
        (work == Work::Upkeep && self.urgent.get()) || self.is_quiet()
    }

    async fn permit_if(&self, work: Work, want: usize, awaited: bool) -> Permit<'_, B> {
        let now = self.reactor.now();
        let free = awaited || self.is_free(work);
        let bytes = match work {
            _ if free => want.min(REQUEST_BYTES_MAX),
            Work::Read => want.min(BUSY_READ_BYTES_MAX),
            Work::Upkeep => want.min(BUSY_UPKEEP_BYTES_MAX),
            Work::History => {
                let sizes = (want.min(REQUEST_BYTES_MAX), BUSY_HISTORY_BYTES_MAX);
                let rate = || self.pace.rate(work, self.rate_max);
                self.pace.allowance.wait(&self.reactor, sizes, rate).await
            }
        };
        debug_assert!(bytes == want || bytes.is_multiple_of(BLOCK));
        let goes = free || work == Work::History; // which has waited
        let wait_us =
            if goes { 0 } else { self.pace.reserve(work, bytes, now, self.rate_max).since(now) / 1000 };
        if wait_us > 0 {
            self.reactor.sleep_us(wait_us).await;
        } else {
            // Let the shard turn between two requests all the same.
            self.reactor.yield_now().await;
        }
        // Looked at anew each time: commits may have stopped meanwhile, for want of this very request.
        let depth_max = || if awaited || self.is_free(work) { QUIET_DEPTH_MAX } else { BUSY_DEPTH_MAX };
        let ready = self.reactor.now();
        let enter =
            |own| !self.lets_commit_end(work, ready) && self.pace.enter(work, depth_max(), self.shard, own);
        if !enter(self.waiting.get()) {
            let _waiting = Waiting::begin(&self.pace, &self.waiting);
            let mut looks = 0;
            // Whoever waits may be a shard that nobody turns: others are let go first for a while only.
            while !enter(if looks < POLITE_LOOKS_MAX { self.waiting.get() } else { u32::MAX }) {
                self.wait_for_end().await;
                looks += 1;
            }
        }
        self.bytes.set(self.bytes.get() + bytes as u64);
        Permit { governor: self, work, bytes, given: self.reactor.now() }
    }

    /// Whether a request that is `ready` waits for the commit in flight. What is kept elsewhere has the time
    /// for one; and a request that began during every stall of the device would be blamed for all of them.
    fn lets_commit_end(&self, work: Work, ready: Nanos) -> bool {
        let has_time = work == Work::History && !self.pace.allowance.is_behind();
        has_time && self.pace.is_committing(ready) && !self.is_quiet()
    }

    /// Waits for a request to end: our own rings, another shard's is looked for.
    async fn wait_for_end(&self) {
        let mut ended = Box::pin(self.ended.listen());
        let mut sleep = Box::pin(self.reactor.sleep_us(LOOK_AGAIN_US));
        std::future::poll_fn(|context| {
            if ended.as_mut().poll(context).is_ready() || sleep.as_mut().poll(context).is_ready() {
                return Poll::Ready(());
            }
            Poll::Pending
        })
        .await;
    }

    /// What the requests are made with.
    pub(crate) fn reactor(&self) -> &Reactor<B> {
        &self.reactor
    }

    /// Bytes permitted so far.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes.get()
    }
}
