//! The memory for fetched records, from before they are read until they are sent.
//!
//! A fetch reserves memory before it reads. It waits, in order of arrival, only for what its first batch
//! needs, and otherwise takes what is spare. Such a wait is short, because memory that a fetch waits for is
//! not kept for a client: a fetch that waits for more records responds, and a response that waits for its
//! socket [drops its records](super::unsent).
//!
//! No deadlock is possible, because a fetch holds none of a pool for which it waits.

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use thalweg_io::BLOCK;

use crate::config::BrokerConfig;
use crate::transport::pool::{Held, Pool};

/// What a fetch waits for if less is spare, so that a response can always have several small batches.
pub(crate) const ASSURED_BYTES: usize = 256 << 10;
/// A read from disk takes whole blocks, and so may exceed its limit at both ends.
pub(crate) const ALIGNMENT_BYTES: usize = 2 * BLOCK;
/// A batch above this size is large.
pub(crate) const LARGE_BYTES: usize = 2 << 20;

/// The reads that take long have pools of their own, so that they delay no others.
pub(crate) struct FetchPools {
    local: Pool,
    /// For large batches on disk, and for lookups by time.
    pub large: Pool,
    pub store: Pool,
}

impl FetchPools {
    pub(crate) fn new(config: &BrokerConfig) -> FetchPools {
        let bytes_max = config.limits.responses_bytes_max;
        // Other responses have one quarter.
        let quarter = bytes_max / 4;
        let store = if config.store.url.is_some() { quarter } else { 0 };
        let (local, large) = match config.shares().is_limited() {
            true => (2 * quarter - store, quarter),
            false => (3 * quarter - store, bytes_max),
        };
        // However small a pool is, one batch is read at a time.
        let [local, large, store] = [local, large, store].map(|bytes| Pool::new(bytes.max(1)));
        FetchPools { local, large, store }
    }

    /// Waits for the memory of one read of so many bytes.
    pub(crate) async fn reserve(&self, bytes: usize, is_cold: bool) -> Held {
        match (is_cold, bytes > LARGE_BYTES) {
            (true, _) => self.store.reserve(download_bytes(bytes)).await,
            (false, true) => self.large.reserve(bytes + ALIGNMENT_BYTES).await,
            (false, false) => self.local.reserve(bytes + ALIGNMENT_BYTES).await,
        }
    }

    /// Resolves when a read waits for the pool of one of these reservations.
    pub(crate) async fn wanted(&self, held: &[Held]) {
        let used = self.all().filter(|pool| held.iter().any(|it| pool.owns(it)));
        if FuturesUnordered::from_iter(used.map(Pool::wanted)).next().await.is_none() {
            std::future::pending().await
        }
    }

    pub(crate) fn reserved_bytes(&self) -> usize {
        self.all().map(Pool::reserved_bytes).sum()
    }

    fn all(&self) -> impl Iterator<Item = &Pool> {
        [&self.local, &self.large, &self.store].into_iter()
    }
}

/// The memory for reading a batch from an object store. The download is a second copy, which the bounds of
/// tiered storage cover only if it is small.
pub(crate) fn download_bytes(batch_bytes: usize) -> usize {
    if batch_bytes > LARGE_BYTES { 2 * batch_bytes } else { batch_bytes }
}

/// The reservations of one fetch.
pub(crate) struct FetchMemory<'a> {
    pub pools: &'a FetchPools,
    /// The first is shared by the local reads. The others are each for one read.
    held: Vec<Held>,
    /// The part of the shared reservation that the response's batches use.
    kept: usize,
    /// The part that reads in flight may use.
    reading: usize,
}

impl<'a> FetchMemory<'a> {
    pub(crate) fn new(pools: &'a FetchPools) -> FetchMemory<'a> {
        FetchMemory { pools, held: vec![Held::default()], kept: 0, reading: 0 }
    }

    /// Extends the shared reservation by what is spare, and returns how many of the `wanted` bytes further
    /// reads may use.
    pub(crate) fn reserve(&mut self, wanted: usize) -> usize {
        let (shared, used) = (&mut self.held[0], self.kept + self.reading);
        shared.add(self.pools.local.take_spare((used + wanted).saturating_sub(shared.bytes())));
        wanted.min(shared.bytes().saturating_sub(used))
    }

    /// As [`reserve`](Self::reserve), but it waits for [`ASSURED_BYTES`]. The response must be empty.
    pub(crate) async fn reserve_assured(&mut self, wanted: usize) -> usize {
        let assured = wanted.min(ASSURED_BYTES);
        if self.reserve(wanted) < assured {
            self.release_unused();
            self.held[0] = self.pools.local.reserve(assured).await;
        }
        wanted.min(self.held[0].bytes())
    }

    /// Keeps a read's own reservation until the response is sent.
    pub(crate) fn hold(&mut self, own: Held) {
        self.held.push(own);
    }

    pub(crate) fn begin_read(&mut self, reserved: usize) {
        self.reading += reserved;
    }

    pub(crate) fn end_read(&mut self, reserved: usize, kept: usize) {
        self.reading -= reserved;
        self.kept += kept;
    }

    /// Releases what the response does not use. All reads must have ended.
    pub(crate) fn release_unused(&mut self) {
        self.reading = 0;
        self.held[0].shrink(self.kept);
    }

    /// Resolves when a read waits for memory that this fetch holds.
    pub(crate) async fn wanted(&self) {
        self.pools.wanted(&self.held).await;
    }

    /// The reservations that the response holds.
    pub(crate) fn finish(mut self) -> Vec<Held> {
        self.held.retain(|held| held.bytes() > 0);
        self.held
    }
}
