//! Serves fetches for offsets that are no longer on disk, with a cache and read-ahead.
//!
//! A fetch costs at most two requests: the run's index, and one piece of the run. Both are cached, and
//! concurrent readers share a request. A very long index costs more, because it is first narrowed by binary
//! search.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Mutex, PoisonError};

use quick_cache::sync::{Cache, DefaultLifecycle};
use quick_cache::{DefaultHashBuilder, OptionsBuilder, Weighter};
use thalweg::segment::{ENTRY_BYTES, IndexEntry, Run};
use thalweg::{BatchView, FileNumber, Offset, PartitionId, RemoteFetch, RemoteFrom, RemoteLog};
use tokio::runtime::Handle;

use super::limit::ReadLimit;
use super::ranges;
use crate::store::{ObjectStore, StoreError};
use crate::throttle::LogThrottle;
use crate::tier::manifest::catalog::Placed;
use crate::tier::manifest::log::SharedCatalog;

/// Bytes that are read as one piece, unless a single entry of the index has more: four entries of small
/// batches, each a little over 64 KiB.
const PIECE_BYTES_MAX: u64 = 320 << 10;
/// Bytes of an index that are read and cached as one: with a piece, less than 1 MiB. They tell of 768 MiB.
const INDEX_BYTES_MAX: u64 = 576 << 10;
/// Nor are they more than one part in so many of the cache: what does not stay is read for each fetch.
const INDEX_ONE_IN: u64 = 8;
/// Pieces that are asked for ahead of a reader that goes on where it was: 2 MiB of small batches.
const AHEAD_PIECES: usize = 8;
/// The share of the cache for entries that were used more than once. Read-ahead waits in the rest; with the
/// default of 3% it would be evicted before its reader arrived.
const HOT_PART: f64 = 0.5;
/// One reader is ahead by one part in so many of the cache at most.
const AHEAD_ONE_IN: u64 = 4;
/// How many reader positions are remembered, to detect sequential reads.
const PLACES_MAX: usize = 4096;

/// What is cached, by object and first entry of the run; an index also by its entries, a piece by its place.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Key {
    Index(FileNumber, u32, u32),
    Piece(FileNumber, u32, usize),
}

/// The entries of a run, piece by piece.
type Index = Arc<[Vec<IndexEntry>]>;

#[derive(Clone)]
enum Cached {
    Index(Index),
    Piece(Arc<[BatchView]>),
}

#[derive(Clone)]
struct ByBytes;

impl Weighter<Key, Cached> for ByBytes {
    fn weight(&self, _: &Key, cached: &Cached) -> u64 {
        let bytes: usize = match cached {
            Cached::Index(index) => index.iter().map(|entries| entries.capacity() * ENTRY_BYTES).sum(),
            Cached::Piece(batches) => batches.iter().map(|batch| batch.bytes().len() + 64).sum(),
        };
        bytes as u64 + 128
    }
}

/// Reads from the store on behalf of the shards. Clones share their state.
#[derive(Clone)]
pub(crate) struct Reader(Arc<Inner>);

struct Inner {
    runtime: Handle,
    store: Arc<dyn ObjectStore>,
    catalog: SharedCatalog,
    cache: Cache<Key, Cached, ByBytes>,
    limit: ReadLimit,
    /// Where fetches would go on, and the first piece of that run which was not asked for ahead.
    places: Mutex<BTreeMap<(PartitionId, Offset), usize>>,
    warnings: LogThrottle,
}

/// Why a read failed.
#[derive(Debug, thiserror::Error)]
enum ReadError {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("the fetch was cancelled")]
    Cancelled,
    #[error("object {0} is no longer in the remote manifest")]
    Deleted(FileNumber),
    #[error("internal error: the cache entry has the wrong type")]
    WrongType,
}

fn bytes_of(entries: &[IndexEntry]) -> u64 {
    entries.iter().map(|entry| u64::from(entry.bytes)).sum()
}

/// Whether a fetch begins in this entry or before it. Offsets and times only grow within a run.
fn reaches(entry: &IndexEntry, from: RemoteFrom) -> bool {
    match from {
        RemoteFrom::Offset(offset) => entry.end_offset > offset,
        RemoteFrom::Timestamp(ms) => entry.max_timestamp_ms >= ms,
    }
}

fn in_pieces(entries: Vec<IndexEntry>) -> Index {
    let mut pieces: Vec<Vec<IndexEntry>> = Vec::new();
    for entry in entries {
        match pieces.last_mut() {
            Some(last) if bytes_of(last) + u64::from(entry.bytes) <= PIECE_BYTES_MAX => last.push(entry),
            _ => pieces.push(vec![entry]),
        }
    }
    pieces.into()
}

impl RemoteLog for Reader {
    fn fetch(&self, fetch: RemoteFetch) {
        self.0.limit.set_guaranteed(fetch.bytes_per_s_min());
        let reader = self.clone();
        self.0.runtime.spawn(async move { reader.answer(fetch).await });
    }
}

impl Reader {
    pub(crate) fn new(
        runtime: Handle,
        store: Arc<dyn ObjectStore>,
        catalog: SharedCatalog,
        cache_bytes: u64,
        limit: ReadLimit,
    ) -> Reader {
        let items = (cache_bytes / (64 << 10)).max(64) as usize;
        let mut options = OptionsBuilder::new();
        // Undivided: two threads use it, and a piece may have some MiB.
        options
            .shards(1)
            .hot_allocation(HOT_PART)
            .estimated_items_capacity(items)
            .weight_capacity(cache_bytes);
        let options = options.build().expect("both capacities are given");
        let cache =
            Cache::with_options(options, ByBytes, DefaultHashBuilder::default(), DefaultLifecycle::default());
        let (places, warnings) = Default::default();
        Reader(Arc::new(Inner { runtime, store, catalog, cache, limit, places, warnings }))
    }

    pub(crate) fn runtime(&self) -> &Handle {
        &self.0.runtime
    }

    async fn answer(&self, fetch: RemoteFetch) {
        if !fetch.is_wanted() {
            return;
        }
        let Some((mut fetch, placed)) = self.locate(fetch) else { return };
        let mut read = self.read(&placed, &fetch).await;
        if read.is_err() {
            // The object may have been merged into another, or trimmed, and deleted meanwhile.
            let Some((again, now)) = self.locate(fetch) else { return };
            fetch = again;
            if now != placed {
                read = self.read(&now, &fetch).await;
            }
        }
        match read {
            Ok((batches, next)) => fetch.answer(batches, next),
            Err(ReadError::Store(error)) => self.report(fetch, &error),
            Err(error) => fetch.fail(error),
        }
    }

    /// The run in which a fetch begins. If there is none, the fetch has been answered.
    fn locate(&self, fetch: RemoteFetch) -> Option<(RemoteFetch, Placed)> {
        let catalog = self.0.catalog.read();
        // The log learns of a trim after the manifest. The first run that is left must not pass for the next.
        let start = catalog.of_id(fetch.partition()).map_or(Offset(0), |entry| entry.meta.start);
        let fetch = fetch.trimmed_to(start)?;
        match (catalog.locate(fetch.partition(), fetch.from()), fetch.from()) {
            (Some(placed), _) => return Some((fetch, placed)),
            (None, RemoteFrom::Timestamp(_)) => fetch.pass_on(),
            (None, RemoteFrom::Offset(_)) => fetch.fail("the offset is not in the remote manifest"),
        }
        None
    }

    /// Fails a fetch. Kafka clients get only an error code, so the log must name the object. The store logs
    /// outages itself.
    fn report(&self, fetch: RemoteFetch, error: &StoreError) {
        let is_corrupt = ranges::is_corrupt(error);
        if (is_corrupt || !error.is_retryable()) && self.0.warnings.allows() {
            tracing::warn!(
                %error,
                "cannot read records from an object in tiered storage; run `thalweg tier verify`"
            );
        }
        if is_corrupt { fetch.fail_corrupt(error) } else { fetch.fail(error) }
    }

    /// The batches from the fetch's start on that lie in one piece, and where to go on.
    async fn read(
        &self,
        placed: &Placed,
        fetch: &RemoteFetch,
    ) -> Result<(Vec<BatchView>, Offset), ReadError> {
        let from = match fetch.from() {
            // The index is no guide to time if it lacks the timestamps of some batches.
            RemoteFrom::Timestamp(_) if placed.run.has_untimed() => {
                let start = self.0.catalog.read().of_id(fetch.partition()).map(|kept| kept.meta.start);
                RemoteFrom::Offset(start.unwrap_or(placed.run.base_offset))
            }
            from => from,
        };
        let (ref placed, index) = self.index_around(*placed, from, || fetch.is_wanted()).await?;
        let piece = index.partition_point(|entries| !entries.iter().any(|each| reaches(each, from)));
        if piece == index.len() {
            return Ok((Vec::new(), placed.run.end_offset));
        }
        let mut asked_to = 0;
        if let RemoteFrom::Offset(offset) = fetch.from()
            && let Some(before) = self.went_on(fetch.partition(), offset)
        {
            asked_to = if self.0.limit.is_crowded() { before } else { self.reach(&index, piece + 1) };
            // Read each piece ahead only once: when readers evict each other's pieces, repeating makes it
            // worse.
            self.read_ahead(fetch.partition(), placed, &index, before.max(piece + 1)..asked_to);
        }
        let found = self.piece(placed, &index, piece, Some(fetch)).await?;
        let begins = |batch: &&BatchView| match from {
            RemoteFrom::Offset(offset) => batch.end_offset() > offset,
            RemoteFrom::Timestamp(ms) => batch.header().max_timestamp_ms >= ms,
        };
        let (mut batches, mut left) = (Vec::new(), u64::from(fetch.bytes_max()));
        for batch in found.iter().skip_while(|batch| !begins(batch)) {
            let len = batch.bytes().len() as u64;
            if !batches.is_empty() && len > left {
                break;
            }
            left = left.saturating_sub(len);
            batches.push(batch.clone());
        }
        let last = batches.last().map_or(placed.run.end_offset, BatchView::end_offset);
        // Behind the last batch a run may cover offsets without records.
        let ends = index.iter().flatten().next_back().is_none_or(|entry| entry.end_offset <= last);
        let next = if ends { placed.run.end_offset.max(last) } else { last };
        self.remember(fetch.partition(), next, if ends { 0 } else { asked_to });
        Ok((batches, next))
    }

    /// The part of a run in which a fetch begins, and its index. All fetches find the same parts.
    async fn index_around(
        &self,
        Placed { file, mut run }: Placed,
        from: RemoteFrom,
        wanted: impl Fn() -> bool + Copy,
    ) -> Result<(Placed, Index), ReadError> {
        let bytes_max = INDEX_BYTES_MAX.min(self.0.cache.capacity() / INDEX_ONE_IN);
        while u64::from(run.entry_count) * ENTRY_BYTES as u64 > bytes_max {
            let half = run.entry_count / 2;
            let first_entry = run.first_entry.saturating_add(half);
            let middle = Run { first_entry: first_entry - 1, entry_count: 1, ..run };
            let middle = self.index(&Placed { file, run: middle }, wanted).await?[0][0];
            run = if reaches(&middle, from) {
                Run { entry_count: half, end_offset: middle.end_offset, ..run }
            } else {
                Run {
                    first_entry,
                    entry_count: run.entry_count - half,
                    base_offset: middle.end_offset,
                    ..run
                }
            };
        }
        let part = Placed { file, run };
        Ok((part, self.index(&part, wanted).await?))
    }

    /// The index of a run. `wanted` is checked just before the request, because the fetch may have been
    /// cancelled while it waited.
    async fn index(&self, placed: &Placed, wanted: impl Fn() -> bool) -> Result<Index, ReadError> {
        let key = Key::Index(placed.file, placed.run.first_entry, placed.run.entry_count);
        let read = async { if wanted() { self.read_index(placed).await } else { Err(ReadError::Cancelled) } };
        let cached = self.0.cache.get_or_insert_async(&key, read).await?;
        if let Cached::Index(index) = cached { Ok(index) } else { Err(ReadError::WrongType) }
    }

    async fn read_index(&self, placed: &Placed) -> Result<Cached, ReadError> {
        let object = self.0.catalog.read().objects.get(&placed.file).copied();
        let Some(object) = object else {
            return Err(ReadError::Deleted(placed.file));
        };
        let entries = ranges::index(&*self.0.store, &object.meta, &placed.run).await;
        Ok(Cached::Index(in_pieces(entries?)))
    }

    /// A piece of a run: whole batches, checked. Without a `fetch` it is read ahead.
    async fn piece(
        &self,
        placed: &Placed,
        index: &Index,
        piece: usize,
        fetch: Option<&RemoteFetch>,
    ) -> Result<Arc<[BatchView]>, ReadError> {
        let key = Key::Piece(placed.file, placed.run.first_entry, piece);
        let read = async {
            if fetch.is_some_and(|fetch| !fetch.is_wanted()) {
                return Err(ReadError::Cancelled);
            }
            // Timestamp lookups are exempt from the rate limit: a client makes one per partition, in
            // sequence. A read that has waited for the limit goes ahead even if its fetch was cancelled, so
            // that the retry finds it cached.
            if !fetch.is_some_and(|fetch| matches!(fetch.from(), RemoteFrom::Timestamp(_))) {
                self.0.limit.take(bytes_of(&index[piece])).await;
            }
            self.read_piece(placed, &index[piece]).await
        };
        let cached = self.0.cache.get_or_insert_async(&key, read).await?;
        if let Cached::Piece(batches) = cached { Ok(batches) } else { Err(ReadError::WrongType) }
    }

    async fn read_piece(&self, placed: &Placed, entries: &[IndexEntry]) -> Result<Cached, ReadError> {
        let batches = ranges::batches(&*self.0.store, placed.file, placed.run.partition, entries).await;
        Ok(Cached::Piece(batches?.into()))
    }

    /// If this fetch continues an earlier one, the end of that one's read-ahead.
    fn went_on(&self, partition: PartitionId, from: Offset) -> Option<usize> {
        let mut places = self.0.places.lock().unwrap_or_else(PoisonError::into_inner);
        places.remove(&(partition, from))
    }

    fn remember(&self, partition: PartitionId, next: Offset, asked_to: usize) {
        let mut places = self.0.places.lock().unwrap_or_else(PoisonError::into_inner);
        if places.len() >= PLACES_MAX {
            places.clear(); // they are back with the next fetch
        }
        places.insert((partition, next), asked_to);
    }

    /// The end of the pieces that are read ahead, `from` being the first.
    fn reach(&self, index: &Index, from: usize) -> usize {
        let mut bytes = 0;
        let fits = |piece: &&Vec<IndexEntry>| {
            bytes += bytes_of(piece);
            bytes <= self.0.cache.capacity() / AHEAD_ONE_IN
        };
        from + index.iter().skip(from).take(AHEAD_PIECES).take_while(fits).count()
    }

    /// Asks for some pieces, and for the index of the run behind this one when its end is near.
    fn read_ahead(&self, id: PartitionId, placed: &Placed, index: &Index, pieces: Range<usize>) {
        for piece in pieces.clone() {
            let key = Key::Piece(placed.file, placed.run.first_entry, piece);
            if self.0.cache.peek(&key).is_none() {
                let (reader, placed, index) = (self.clone(), *placed, index.clone());
                // If this fails, the fetch that needs the piece requests it again.
                self.0.runtime.spawn(async move { drop(reader.piece(&placed, &index, piece, None).await) });
            }
        }
        if index.len() <= pieces.end {
            let end = RemoteFrom::Offset(placed.run.end_offset);
            let next = self.0.catalog.read().locate(id, end);
            if let Some(next) = next {
                let reader = self.clone();
                self.0.runtime.spawn(async move { drop(reader.index_around(next, end, || true).await) });
            }
        }
    }
}
