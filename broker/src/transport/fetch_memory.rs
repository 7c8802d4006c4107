//! The memory for fetched records, from before they are read until they are sent.
//!
//! A fetch takes what the *shared* pool has, and never waits for that: with less memory it returns fewer
//! batches. Only the first batch of a response is essential. If the shared pool cannot hold it, the fetch
//! queues at a pool for first batches. Large ones have their own, so that they delay no others.
//!
//! No deadlock is possible, because a fetch waits only while its response is empty, and a read from an object
//! store that holds memory meanwhile ends that wait. None starves, because the queues are in order of
//! arrival, and a connection keeps its position from one fetch to the next.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, MaybeDone, maybe_done};
use thalweg_io::mutex::lock;
use tokio::task::JoinSet;

use crate::config::Shares;
use crate::transport::pool::{Held, Pool};
use crate::transport::progress::STALL_TIMEOUT;

/// What each fetch may hold without a reservation. It is enough for any index entry of small batches.
pub(crate) const UNRESERVED_BYTES: usize = 128 << 10;
/// A first batch up to this size never waits, so stalled consumers cannot delay a topic with the default
/// `max.message.bytes`. Each connection holds at most one, and reads at most one from an object store.
const ORDINARY_BYTES: usize = (1 << 20) + 4096;
/// A batch above this size is large.
pub(crate) const LARGE_BYTES: usize = 2 << 20;
/// How long a claim waits for its connection's next fetch, without a memory limit.
const CLAIM_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) struct FetchPools {
    shared: Pool,
    first: Pool,
    large_first: Pool,
    /// [`ORDINARY_BYTES`], or 0 if the memory limit has no room for that.
    ordinary_bytes: usize,
    claim_timeout: Duration,
}

impl FetchPools {
    pub(crate) fn new(responses_bytes_max: u64, shares: Shares) -> FetchPools {
        FetchPools {
            shared: Pool::new(responses_bytes_max / 2),
            // However small the limit is, one batch is sent at a time.
            first: Pool::new((responses_bytes_max / 4).max(1)),
            large_first: Pool::new(responses_bytes_max.max(1)),
            ordinary_bytes: if shares.is_tight() { 0 } else { ORDINARY_BYTES },
            claim_timeout: if shares.is_limited() { STALL_TIMEOUT } else { CLAIM_TIMEOUT },
        }
    }

    /// Whether a fetch waits for memory that this reservation keeps from it.
    pub(crate) fn is_wanted(&self, held: &Held) -> bool {
        match self.large_first.owns(held) {
            true => self.large_first.is_wanted(),
            false => (self.shared.owns(held) || self.first.owns(held)) && self.first.is_wanted(),
        }
    }

    /// Waits for the memory of a lookup by time, in a topic with batches of up to this size. Its reader holds
    /// two of them. It shares the pool of large batches, so that it delays no ordinary consumer.
    pub(crate) async fn reserve_lookup(&self, batch_bytes: usize) -> Held {
        self.large_first.wait(2 * batch_bytes.max(UNRESERVED_BYTES)).await
    }

    pub(crate) fn reserved_bytes(&self) -> usize {
        [&self.shared, &self.first, &self.large_first].into_iter().map(Pool::reserved_bytes).sum()
    }
}

/// A position in a pool's queue. The pool grants the memory even while no task polls it.
struct Claim {
    bytes: usize,
    memory: MaybeDone<BoxFuture<'static, Held>>,
}

/// A connection's claim between two fetches.
pub(crate) struct SavedClaim {
    claim: Arc<Mutex<Option<Claim>>>,
    _expiry: JoinSet<()>,
}

/// The reservations of one fetch.
pub(crate) struct FetchMemory<'a> {
    pools: &'a FetchPools,
    shared: Held,
    /// The part of `shared`, and of the unreserved bytes, that the response's batches use.
    kept: usize,
    /// The part that reads in flight may use.
    reading: usize,
    /// For the batches that `kept` does not count: a first one, and those from an object store.
    own: Vec<Held>,
    claim: Option<Claim>,
    saved: &'a Mutex<Option<SavedClaim>>,
}

impl<'a> FetchMemory<'a> {
    pub(crate) fn new(pools: &'a FetchPools, saved: &'a Mutex<Option<SavedClaim>>) -> FetchMemory<'a> {
        let (shared, own) = Default::default();
        FetchMemory { pools, shared, kept: 0, reading: 0, own, claim: None, saved }
    }

    /// Extends the shared reservation, and returns how many of the `wanted` bytes further reads may use.
    pub(crate) fn reserve(&mut self, wanted: usize) -> usize {
        let used = self.kept + self.reading;
        let missing = (used + wanted).saturating_sub(UNRESERVED_BYTES + self.shared.bytes());
        self.shared.add(self.pools.shared.take(missing));
        wanted.min((UNRESERVED_BYTES + self.shared.bytes()).saturating_sub(used))
    }

    /// Reserves up to `wanted` bytes for reads from an object store. If that hangs, local reads still find
    /// memory.
    pub(crate) fn reserve_for_store(&self, wanted: usize) -> Held {
        self.pools.shared.take_spare(wanted)
    }

    /// Keeps a batch's own reservation until the response is sent.
    pub(crate) fn hold(&mut self, own: Held) {
        self.own.push(own);
    }

    pub(crate) fn begin_read(&mut self, reserved: usize) {
        self.reading += reserved;
    }

    pub(crate) fn end_read(&mut self, reserved: usize, kept: usize) {
        self.reading -= reserved;
        self.kept += kept;
    }

    /// Releases what the response does not use. All reads must have ended or been cancelled.
    pub(crate) fn release_unused(&mut self) {
        self.reading = 0;
        self.shared.shrink(self.kept.saturating_sub(UNRESERVED_BYTES));
    }

    /// Reserves the memory for a first batch, or else joins the queue for it.
    pub(crate) fn reserve_first(&mut self, bytes: usize) -> Option<Held> {
        if let Some(saved) = lock(self.saved).take() {
            self.claim = lock(&saved.claim).take();
        }
        let granted = self.claim.take_if(|claim| (&mut claim.memory).now_or_never().is_some());
        if let Some(MaybeDone::Done(held)) = granted.filter(|it| it.bytes >= bytes).map(|it| it.memory) {
            return Some(held);
        }
        let pool = if bytes > LARGE_BYTES { &self.pools.large_first } else { &self.pools.first };
        let is_ordinary = bytes <= self.pools.ordinary_bytes;
        let held = pool.fit(Held::default(), bytes).or_else(|| is_ordinary.then(Held::default));
        if held.is_none() && self.claim.is_none() {
            let pool = pool.clone();
            let mut memory = maybe_done(async move { pool.wait(bytes).await }.boxed());
            // The first poll joins the queue.
            (&mut memory).now_or_never();
            self.claim = Some(Claim { bytes, memory });
        }
        held
    }

    /// Resolves when a failed [`reserve_first`](Self::reserve_first) is worth repeating.
    pub(crate) async fn granted(&mut self) {
        if let Some(claim) = &mut self.claim {
            (&mut claim.memory).await;
        }
    }

    /// The reservations that the response holds until it is sent.
    pub(crate) fn finish(self) -> Vec<Held> {
        if self.claim.is_some() {
            let (claim, mut expiry) = (Arc::new(Mutex::new(self.claim)), JoinSet::new());
            let expiring = claim.clone();
            expiry.spawn(tokio::time::sleep(self.pools.claim_timeout).map(move |()| *lock(&expiring) = None));
            *lock(self.saved) = Some(SavedClaim { claim, _expiry: expiry });
        }
        self.own.into_iter().chain([self.shared]).filter(|held| held.bytes() > 0).collect()
    }
}
