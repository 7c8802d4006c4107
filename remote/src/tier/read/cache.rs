//! The cache of indexes and byte ranges of objects. Concurrent readers of an entry share its request.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::try_join_all;
use quick_cache::sync::{Cache, DefaultLifecycle};
use quick_cache::{DefaultHashBuilder, OptionsBuilder, Weighter};
use thalweg::FetchError;
use thalweg::detail::FileNumber;
use thalweg::internal::segment::{ENTRY_BYTES, IndexEntry, Run};

use super::limit::ReadLimit;
use super::ranges;
use crate::store::{ObjectStore, StoreError};
use crate::tier::manifest::catalog::Placed;

/// The share of the cache for entries that were used more than once. Read-ahead waits in the rest; with the
/// default of 3% it would be evicted before its reader arrived.
const HOT_PART: f64 = 0.5;
/// A compressed byte counts at most so many times against the rate limit.
const WEIGHT_MAX: u64 = 8;

/// Why a read failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum ReadError {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("the fetch was cancelled")]
    Cancelled,
    #[error(transparent)]
    TooLarge(FetchError),
}

/// The index entries of a run, grouped into pieces. One request reads a piece.
pub(super) type Index = Arc<[Vec<IndexEntry>]>;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Key {
    /// By its first entry and its number of entries.
    Index(FileNumber, u32, u32),
    Bytes(FileNumber, Range<u64>),
}

#[derive(Clone)]
enum Cached {
    Index(Index),
    /// Not verified: a range may end inside a batch.
    Bytes(Bytes),
}

#[derive(Clone)]
struct ByBytes {
    weight_max: u64,
}

impl Weighter<Key, Cached> for ByBytes {
    fn weight(&self, _: &Key, cached: &Cached) -> u64 {
        let bytes = match cached {
            Cached::Index(index) => index.iter().map(|entries| entries.capacity() * ENTRY_BYTES).sum(),
            Cached::Bytes(bytes) => bytes.len(),
        };
        (bytes as u64 + 128).min(self.weight_max)
    }
}

/// The fetch or the read-ahead on whose behalf an object is read.
#[derive(Clone, Copy)]
pub(super) struct Need<'a> {
    /// Checked just before a request, because a fetch may have been cancelled while it waited.
    pub is_wanted: &'a (dyn Fn() -> bool + Sync),
    /// Whether the request waits for the rate limit.
    pub is_limited: bool,
    /// How many times its bytes count against that limit.
    pub weight: u64,
}

impl Need<'_> {
    /// For a sequential reader of a run, which unpacks all that it receives. That takes cores as receiving
    /// does, but far less for each byte of records that shrink to very little.
    pub(super) fn unpacking(self, run: &Run) -> Self {
        Need { weight: (run.unpacked_bytes() / run.bytes.max(1)).clamp(1, WEIGHT_MAX), ..self }
    }
}

pub(super) struct ObjectCache {
    pub store: Arc<dyn ObjectStore>,
    pub limit: ReadLimit,
    entries: Cache<Key, Cached, ByBytes>,
}

impl ObjectCache {
    pub(super) fn new(store: Arc<dyn ObjectStore>, bytes: u64, limit: ReadLimit) -> ObjectCache {
        let (mut options, items) = (OptionsBuilder::new(), (bytes / (64 << 10)).max(64) as usize);
        // Use one shard: only two threads use the cache, and an entry may have several MiB.
        options.shards(1).hot_allocation(HOT_PART).estimated_items_capacity(items).weight_capacity(bytes);
        let options = options.build().expect("both capacities are given");
        // The cache drops a heavy entry at once. A large batch must stay, because its download may outlast
        // every fetch that asks for it.
        let weight_max = (bytes / 4).max(1 << 20);
        let entries = Cache::with_options(
            options,
            ByBytes { weight_max },
            DefaultHashBuilder::default(),
            DefaultLifecycle::default(),
        );
        ObjectCache { store, limit, entries }
    }

    pub(super) fn capacity(&self) -> u64 {
        self.entries.capacity()
    }

    pub(super) fn bytes(&self) -> u64 {
        self.entries.weight()
    }

    pub(super) async fn index(
        &self,
        placed: &Placed,
        read: impl Future<Output = Result<Index, ReadError>>,
    ) -> Result<Index, ReadError> {
        let key = Key::Index(placed.file, placed.run.first_entry, placed.run.entry_count);
        match self.entries.get_or_insert_async(&key, async { read.await.map(Cached::Index) }).await? {
            Cached::Index(index) => Ok(index),
            Cached::Bytes(_) => unreachable!("an index's key has an index"),
        }
    }

    /// Drops all that is cached of an object, when its parts contradict each other.
    pub(super) fn evict(&self, file: FileNumber) {
        self.entries.retain(|(Key::Index(of, ..) | Key::Bytes(of, _)), _| *of != file);
    }

    pub(super) fn has(&self, file: FileNumber, ranges: &[Range<u64>]) -> bool {
        ranges.iter().all(|range| self.entries.contains_key(&Key::Bytes(file, range.clone())))
    }

    /// The bytes of each range, with one request for each that is not cached.
    pub(super) async fn get(
        &self,
        file: FileNumber,
        ranges: &[Range<u64>],
        need: Need<'_>,
    ) -> Result<Vec<Bytes>, ReadError> {
        try_join_all(Vec::from_iter(ranges.iter().map(|range| self.get_one(file, range.clone(), need)))).await
    }

    async fn get_one(&self, file: FileNumber, range: Range<u64>, need: Need<'_>) -> Result<Bytes, ReadError> {
        let key = Key::Bytes(file, range.clone());
        let read = async {
            if !(need.is_wanted)() {
                return Err(ReadError::Cancelled);
            }
            // A read that has waited for the limit goes ahead even if its fetch was cancelled, so that the
            // retry finds it cached.
            if need.is_limited {
                self.limit.take((range.end - range.start) * need.weight).await;
            }
            Ok(Cached::Bytes(ranges::read(&*self.store, file, range, Ok).await?))
        };
        match self.entries.get_or_insert_async(&key, read).await? {
            Cached::Bytes(bytes) => Ok(bytes),
            Cached::Index(_) => unreachable!("a range's key has bytes"),
        }
    }

    /// Decodes the bytes `wanted` with `check`, from the consecutive ranges `within` that contain them. If
    /// those ranges are corrupt or truncated, only `wanted` is read again, because the fault may be outside
    /// it or in transit.
    pub(super) async fn decode<T>(
        &self,
        file: FileNumber,
        wanted: Range<u64>,
        within: &[Range<u64>],
        need: Need<'_>,
        check: impl Fn(Bytes) -> Result<T, String>,
    ) -> Result<T, ReadError> {
        let parts = match self.get(file, within, need).await {
            Err(ReadError::Store(error)) if ranges::is_corrupt(&error) => Vec::new(),
            parts => parts?,
        };
        let cut = Vec::from_iter(within.iter().zip(parts).map(|(range, bytes)| {
            let [from, to] =
                [wanted.start, wanted.end].map(|at| at.clamp(range.start, range.end) - range.start);
            bytes.slice(from as usize..to as usize)
        }));
        let bytes = if let [one] = &cut[..] { one.clone() } else { cut.concat().into() };
        if let Ok(decoded) = check(bytes) {
            return Ok(decoded);
        }
        within.iter().for_each(|range| drop(self.entries.remove(&Key::Bytes(file, range.clone()))));
        Ok(ranges::read(&*self.store, file, wanted, check).await?)
    }
}
