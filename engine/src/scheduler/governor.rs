//! Keeps background I/O out of the way of commits.
//!
//! Everything that is not a commit asks here before it reads or writes: [`Governor`] is a shard's
//! way to ask, [`Pace`] what all shards on one device share. While commits are under way requests
//! are small, few are in flight, and their rate follows what they do to the commits; those that no reader
//! waits for go into the gaps between them. Without commits the device is theirs, nor is sealing held back
//! when the WAL has no spare file left: it is then what the appends wait for. What is read to be kept
//! elsewhere can always keep up with them ([`Allowance`]).

use std::cell::Cell;
use std::future::Future as _;
use std::sync::Arc;
use std::task::Poll;

use event_listener::Event;
use thalweg_io::{BLOCK, Backend, Nanos, Reactor, priority};

use crate::scheduler::allowance::Allowance;
use crate::scheduler::pace::Waiting;
pub(crate) use crate::scheduler::pace::{Pace, Work};
use crate::scheduler::share;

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
/// How long a request waits for a gap between commits, ns: one of an upload that has the least share, and
/// one of upkeep, which has 40 MB/s even if all wait in vain.
const HISTORY_PATIENCE_NS: u64 = 2_000_000;
const UPKEEP_PATIENCE_NS: u64 = 400_000;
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
    /// Rings when a request or a commit of this shard has ended.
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
            pace.allowance.share.used(
                self.given,
                now,
                self.bytes as u64,
                *upload_percent_min,
                pace.idle_part(),
            );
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

    /// Held while a file of the shard comes to its name, see [`names`](crate::scheduler::names).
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
        self.pace.allowance.share.committed(start, end, bytes, self.pace.idle_part());
        if self.waiting.get() > 0 {
            self.ended.notify(usize::MAX);
        }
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
        let has_place = || awaited || !self.waits_for_gap(work, ready);
        let enter = |own| has_place() && self.pace.enter(work, depth_max(), self.shard, own);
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

    /// Whether a request that is `ready` waits for a gap between two commits. Else it gets in front of one,
    /// or between its write and its flush.
    fn waits_for_gap(&self, work: Work, ready: Nanos) -> bool {
        let patience_ns = match work {
            _ if self.is_free(work) => return false,
            // Also where there are no gaps: the appends are behind then.
            Work::History if !self.pace.allowance.is_behind() => {
                HISTORY_PATIENCE_NS * u64::from(share::PERCENT_MIN) / u64::from(self.upload_percent_min)
            }
            Work::Upkeep if self.pace.has_gaps() => UPKEEP_PATIENCE_NS,
            _ => return false,
        };
        let (now, until) = (self.reactor.now(), Nanos(ready.0 + patience_ns));
        if now < until {
            return self.pace.is_committing(now) || self.pace.is_commit_due(now);
        }
        // A request that began during every stall of the device would be blamed for all of them.
        work == Work::History && self.pace.is_committing(until)
    }

    /// Waits for a request or a commit to end: our own rings, another shard's is looked for.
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

#[cfg(test)]
mod tests {
    use futures_lite::future::zip;
    use thalweg_io::sim::{SimDisk, SimOptions};

    use super::*;

    const COMMITS: u64 = 5000;

    /// A second of commits, one every 200 µs, each of which takes `commit_us`. Beside them requests of 50 µs
    /// are wanted at odd times. Returns how many were made, and how many of them met a commit.
    fn requests_beside(commit_us: u64, work: Work, percent_min: u32) -> (u64, u64) {
        let reactor = Reactor::new(SimDisk::with_options(1, SimOptions::kind()).backend());
        let governor = Governor::new(reactor.clone(), Pace::new(), u64::MAX);
        let governor = governor.with_upload_percent_min(percent_min);
        let (begun, ended) = (Cell::new(0), Cell::new(0));
        let commits = async {
            for nth in 1..=COMMITS {
                let start = reactor.now();
                governor.committing(start);
                begun.set(nth);
                reactor.sleep_us(commit_us).await;
                governor.committed(start, reactor.now(), BLOCK as u64);
                ended.set(nth);
                reactor.sleep_us(200 - commit_us).await;
            }
        };
        let requests = async {
            let (mut made, mut met) = (0, 0);
            reactor.sleep_us(20_000).await;
            while ended.get() < COMMITS {
                let permit = governor.permit(work, BLOCK).await;
                let before = ended.get();
                reactor.sleep_us(50).await;
                (made, met) = (made + 1, met + u64::from(begun.get() > before));
                drop(permit);
                reactor.sleep_us(made * 37 % 200).await;
            }
            (made, met)
        };
        reactor.block_on(zip(commits, requests)).1
    }

    #[test]
    fn uploads_and_upkeep_go_into_the_gaps_between_commits_and_readers_do_not_wait_for_one() {
        // Of 980 ms, in requests of 50 µs and with a pause in ten, 2 % are 350 requests.
        for (work, percent_min, made_min) in
            [(Work::History, share::PERCENT_MIN, 300), (Work::History, 5, 500), (Work::Upkeep, 5, 500)]
        {
            let (made, met) = requests_beside(110, work, percent_min);
            assert!(
                made > made_min && met < made / 100,
                "{work:?}, {percent_min} %: {met} of {made} met one"
            );
        }
        let (made, met) = requests_beside(110, Work::Read, share::PERCENT_MIN);
        assert!(met > made / 2, "{met} of {made}");
    }

    #[test]
    fn an_upload_has_less_of_a_device_that_commits_keep_busy() {
        let made = |commit_us| requests_beside(commit_us, Work::History, share::PERCENT_MIN).0;
        let (idle, busy) = (made(20), made(120));
        assert!(busy > 300 && idle > 2 * busy, "{idle} and {busy}");
    }

    #[test]
    fn without_gaps_upkeep_does_not_wait_and_an_upload_for_less_the_more_it_may_have() {
        let made = |work, percent_min| requests_beside(190, work, percent_min).0;
        let (reads, upkeep) = (made(Work::Read, 5), made(Work::Upkeep, 5));
        assert!(upkeep >= reads * 9 / 10, "{upkeep} and {reads}");
        let (least, most) = (made(Work::History, 5), made(Work::History, 100));
        assert!((250..500).contains(&least) && most > 5 * least, "{least} and {most}");
    }
}
