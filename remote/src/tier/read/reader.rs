//! Serves fetches for offsets that are no longer on disk.
//!
//! A lone fetch costs at most two requests: the run's index, and one piece of the run. An old run costs
//! a third, for its index page. A very long index costs more, because it is first narrowed by binary search.
//! While many partitions of an object are read, requests take whole blocks of it instead, so that it is read
//! once for all of them.

mod ahead;

use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use thalweg::internal::record::{Size, TimeRange};
use thalweg::internal::segment::{ENTRY_BYTES, IndexEntry, Run};
use thalweg::internal::{RemoteFetch, RemoteFrom, RemoteLog};
use thalweg::{BatchView, Offset, PartitionId};
use thalweg_io::mutex::lock;
use tokio::runtime::Handle;

use self::ahead::ends_read;
use super::cache::{Index, Need, ObjectCache, ReadError};
use super::demand::Demand;
use super::limit::ReadLimit;
use super::ranges;
use crate::store::{ObjectStore, StoreError};
use crate::throttle::LogThrottle;
use crate::tier::error::corrupt;
use crate::tier::manifest::catalog::{Object, PartitionEntry, Placed};
use crate::tier::manifest::edit::object_name;
use crate::tier::manifest::index::{self, Located};

/// The size of a block, and of a piece unless a single index entry has more. A consumer's fetch takes 1 MiB.
const PIECE_BYTES_MAX: u64 = 960 << 10;
/// A block or a piece is also at most the cache's size divided by this number.
const PIECE_ONE_IN: u64 = 16;
/// What is read of a piece for a fetch that may need no more: four entries of small batches.
const SMALL_BYTES_MAX: u64 = 320 << 10;
/// Bytes of an index that are read and cached as one; with a small piece, under 1 MiB. They cover 768 MiB.
const INDEX_BYTES_MAX: u64 = 576 << 10;
/// Those bytes are also at most the cache's size divided by this number, because an index that does not stay
/// in the cache is read for each fetch.
const INDEX_ONE_IN: u64 = 8;

/// Reads from the store on behalf of the shards. Clones share their state.
#[derive(Clone)]
pub(crate) struct Reader(Arc<Inner>);

struct Inner {
    runtime: Handle,
    runs: Arc<index::Index>,
    cache: ObjectCache,
    demand: Mutex<Demand>,
    warnings: LogThrottle,
    /// Whether a program's log writes to the store through this tier.
    is_embedded: Box<dyn Fn() -> bool + Send + Sync>,
}

/// Whether a fetch begins in this entry or before it. Offsets and times only grow within a run.
fn reaches(entry: &IndexEntry, from: RemoteFrom) -> bool {
    match from {
        RemoteFrom::Offset(offset) => entry.end_offset > offset,
        RemoteFrom::Timestamp(ms) => entry.max_timestamp_ms >= ms,
    }
}

/// Where consecutive entries, at least one, are in their object.
fn range_of(entries: &[IndexEntry]) -> Range<u64> {
    let last = &entries[entries.len() - 1];
    entries[0].position..last.position.saturating_add(last.bytes.into())
}

fn in_pieces(entries: &[IndexEntry], bytes_max: u64) -> impl Iterator<Item = &[IndexEntry]> {
    let mut bytes = 0;
    entries.chunk_by(move |before, entry| {
        bytes += u64::from(before.bytes);
        let fits = bytes + u64::from(entry.bytes) <= bytes_max;
        bytes *= u64::from(fits);
        fits
    })
}

/// The part of each piece that may have records of these times, without the pieces that have none.
fn overlapping(index: Index, times: TimeRange) -> Index {
    if times.limits().is_none() {
        return index;
    }
    let part = |piece: &Vec<IndexEntry>| {
        let first = piece.iter().position(|entry| entry.may_overlap(times))?;
        Some(piece[first..=piece.iter().rposition(|entry| entry.may_overlap(times))?].to_vec())
    };
    index.iter().filter_map(part).collect()
}

/// The first batches from `from` on that fit into `bytes_max`, and at least one.
fn take_batches(batches: Vec<BatchView>, from: RemoteFrom, bytes_max: u32) -> Vec<BatchView> {
    let begins = |batch: &BatchView| match from {
        RemoteFrom::Offset(offset) => batch.end_offset() > offset,
        RemoteFrom::Timestamp(ms) => batch.header().max_timestamp_ms >= ms,
    };
    let mut bytes = 0;
    let fits = |batch: &BatchView| {
        let is_first = bytes == 0;
        bytes += batch.bytes().len();
        is_first || bytes <= bytes_max as usize
    };
    batches.into_iter().skip_while(|batch| !begins(batch)).take_while(fits).collect()
}

impl RemoteLog for Reader {
    fn fetch(&self, fetch: RemoteFetch) {
        self.0.cache.limit.set_guaranteed(fetch.bytes_per_s_min());
        let reader = self.clone();
        self.0.runtime.spawn(async move {
            if let Some((fetch, error)) = reader.answer(fetch).await {
                reader.report(fetch, &error);
            }
        });
    }

    fn stored_size(&self, partition: PartitionId) -> Size {
        self.0.runs.catalog.read().of_id(partition).map(PartitionEntry::size).unwrap_or_default()
    }

    fn newest_ms(&self, partition: PartitionId) -> i64 {
        let catalog = self.0.runs.catalog.read();
        let runs = catalog.of_id(partition).into_iter().flat_map(|it| &it.runs);
        runs.map(|placed| catalog.newest_ms(placed)).fold(i64::MIN, i64::max)
    }

    fn clean_end(&self, partition: PartitionId) -> Offset {
        // A broker's consumers are not told of dropped tombstones, so its disk need not wait for the store.
        if (self.0.is_embedded)() { self.stored_clean_end(partition) } else { Offset(u64::MAX) }
    }

    fn follows_trims(&self) -> bool {
        !self.0.runs.catalog.is_shared()
    }
}

impl Reader {
    /// It works on the current runtime.
    pub(crate) fn new(
        store: Arc<dyn ObjectStore>,
        runs: Arc<index::Index>,
        cache_bytes: u64,
        limit: ReadLimit,
        is_embedded: impl Fn() -> bool + Send + Sync + 'static,
    ) -> Reader {
        let (cache, demand) = (ObjectCache::new(store, cache_bytes, limit), Mutex::new(Demand::new()));
        Reader(Arc::new(Inner {
            runtime: Handle::current(),
            runs,
            cache,
            demand,
            warnings: LogThrottle::default(),
            is_embedded: Box::new(is_embedded),
        }))
    }

    pub(crate) fn cached_bytes(&self) -> u64 {
        self.0.cache.bytes() + self.0.runs.cached_bytes()
    }

    fn demand(&self) -> MutexGuard<'_, Demand> {
        lock(&self.0.demand)
    }

    fn piece_bytes(&self) -> u64 {
        PIECE_BYTES_MAX.min(self.0.cache.capacity() / PIECE_ONE_IN)
    }

    fn index_bytes(&self) -> u64 {
        INDEX_BYTES_MAX.min(self.0.cache.capacity() / INDEX_ONE_IN)
    }

    fn start_of(&self, id: PartitionId) -> Option<Offset> {
        self.0.runs.catalog.read().of_id(id).map(|kept| kept.meta.start)
    }

    fn stored_clean_end(&self, id: PartitionId) -> Offset {
        self.0.runs.catalog.read().of_id(id).map_or(Offset(0), |kept| kept.meta.known_clean_end())
    }

    /// Answers a fetch, or returns it with the store's error.
    pub(crate) async fn answer(&self, mut fetch: RemoteFetch) -> Option<(RemoteFetch, StoreError)> {
        if !fetch.is_wanted() {
            return None;
        }
        fetch.note_clean_end(self.stored_clean_end(fetch.partition()));
        let (mut fetch, found) = match self.locate(fetch).await? {
            (fetch, Ok(found)) => (fetch, found),
            (fetch, Err(error)) => return Some((fetch, error)),
        };
        let mut read = self.read(&found, &fetch).await;
        if matches!(read, Err(ReadError::Store(_) | ReadError::Cancelled)) {
            // The object may have been merged into another, or trimmed, and deleted meanwhile.
            let (again, now) = self.locate(fetch).await?;
            fetch = again;
            match now {
                Ok(now) if now.placed == found.placed => {}
                Ok(now) => read = self.read(&now, &fetch).await,
                Err(error) => read = Err(error.into()),
            }
        }
        // After the read, because compaction may have replaced the records meanwhile.
        if let Some(end) = self.0.runs.catalog.tombstones_end(fetch.partition()) {
            fetch.note_dropped_tombstones(end);
        }
        match read {
            Ok((batches, next)) => fetch.answer(batches, next),
            Err(ReadError::Store(error)) => return Some((fetch, error)),
            Err(ReadError::TooLarge(error)) => fetch.fail_with(error),
            Err(error @ ReadError::Cancelled) => fetch.fail(error),
        }
        None
    }

    /// The run in which a fetch begins. If there is none, the fetch has been answered.
    async fn locate(&self, mut fetch: RemoteFetch) -> Option<(RemoteFetch, Result<Located, StoreError>)> {
        let (id, mut start) = (fetch.partition(), self.start_of(fetch.partition()));
        let stored_end = self.0.runs.catalog.read().of_id(id).map_or(Offset(0), PartitionEntry::end);
        let found = loop {
            // The log learns of retention after the manifest. A fetch of trimmed offsets must fail instead of
            // getting the first remaining run.
            fetch = fetch.trimmed_to(start.unwrap_or(Offset(0)))?;
            let found = self.0.runs.locate_after(id, fetch.start(), fetch.from(), fetch.times()).await;
            if std::mem::replace(&mut start, self.start_of(id)) == start {
                break found;
            }
        };
        let end = stored_end.min(fetch.until());
        let is_ranged = fetch.times().limits().is_some();
        // Whether no run before `end` may have a record of the wanted times.
        let is_skipped = |found: &Option<Result<Located, StoreError>>| match found {
            Some(found) => is_ranged && found.as_ref().is_ok_and(|it| it.placed.run.base_offset >= end),
            None => is_ranged,
        };
        match (found.transpose(), fetch.from()) {
            (_, RemoteFrom::Offset(offset)) if fetch.is_left_to_disk(offset) => fetch.pass_on(),
            (found, RemoteFrom::Offset(offset)) if is_skipped(&found) && offset < end => {
                fetch.answer(Vec::new(), end);
            }
            (found, RemoteFrom::Timestamp(_)) if is_skipped(&found) => fetch.pass_on(),
            (Some(Ok(found)), RemoteFrom::Timestamp(_))
                if fetch.is_left_to_disk(found.placed.run.base_offset) =>
            {
                fetch.pass_on();
            }
            (Some(found), _) => return Some((fetch, found)),
            (None, RemoteFrom::Timestamp(_)) => fetch.pass_on(),
            (None, RemoteFrom::Offset(_)) => fetch.fail("the offset is not in the remote manifest"),
        }
        None
    }

    /// Fails a fetch. Kafka clients get only an error code, so the log must name the object. The store logs
    /// outages itself.
    pub(crate) fn report(&self, fetch: RemoteFetch, error: &StoreError) {
        let is_corrupt = ranges::is_corrupt(error);
        if (is_corrupt || !error.is_retryable()) && self.0.warnings.allows() {
            tracing::warn!(
                %error,
                "cannot read records from an object in tiered storage; run `thalweg tier verify`"
            );
        }
        if is_corrupt { fetch.fail_corrupt(error) } else { fetch.fail(error) }
    }

    /// The batches from the fetch's start on that lie in one piece, and the offset of the next fetch.
    async fn read(
        &self,
        &Located { placed, object }: &Located,
        fetch: &RemoteFetch,
    ) -> Result<(Vec<BatchView>, Offset), ReadError> {
        let start = || RemoteFrom::Offset(fetch.start());
        let from = match fetch.from() {
            // The index is no guide to time if it lacks the timestamps of some batches.
            RemoteFrom::Timestamp(_) if placed.run.has_untimed() => start(),
            // The entries that overlap a range may lack the first record from its start on.
            RemoteFrom::Timestamp(_) if fetch.times().limits().is_some() => start(),
            from => from,
        };
        let id = fetch.partition();
        self.demand().note(id, placed.file);
        // Timestamp lookups are exempt from the rate limit: a client makes one per partition.
        let position = if let RemoteFrom::Offset(offset) = fetch.from() { Some(offset) } else { None };
        let need = Need { is_wanted: &|| fetch.is_wanted(), is_limited: position.is_some(), weight: 1 };
        let (part, index) = self.index_around(Located { placed, object }, from, need).await?;
        let index = overlapping(index, fetch.times());
        let has_start = |entries: &[IndexEntry]| entries.iter().any(|each| reaches(each, from));
        let at = index.partition_point(|entries| !has_start(entries));
        if let Some(first) = index.get(at).and_then(|piece| piece.iter().find(|each| reaches(each, from))) {
            fetch.check_size(first).map_err(ReadError::TooLarge)?;
        }
        let mut ahead = position.and_then(|offset| self.demand().take(id, offset));
        let Some(piece) = index.get(at) else {
            self.demand().remember(id, part.run.end_offset, ahead.unwrap_or_default());
            return Ok((Vec::new(), part.run.end_offset));
        };
        if let Some(ahead) = ahead.as_mut().filter(|_| !ends_read(piece, fetch.until())) {
            ahead.until = fetch.until();
            ahead.times = fetch.times();
            self.read_ahead(id, (&object, &part), &index, at + 1, ahead);
        }
        let small = in_pieces(piece, SMALL_BYTES_MAX).find(|entries| has_start(entries)).unwrap_or(piece);
        // What a fetch leaves of a piece must stay in the cache until the next one.
        let may_stay = 2 * self.demand().readers() * self.piece_bytes() <= self.0.cache.capacity();
        let unpacked_bytes: u64 = piece.iter().map(|entry| u64::from(entry.unpacked_bytes_max())).sum();
        let is_whole = ahead.is_some() && (may_stay || 2 * u64::from(fetch.bytes_max()) >= unpacked_bytes)
            || self.0.cache.has(part.file, &[range_of(piece)])
            || self.shared_blocks(&object, &part.run, piece).is_some();
        let entries = if is_whole { piece } else { small };
        let need = if ahead.is_some() { need.unpacking(&part.run) } else { need };
        let batches = self.batches(&object, &part.run, entries, from, fetch.bytes_max(), need).await?;
        let last = batches.last().map_or(part.run.end_offset, BatchView::end_offset);
        // After the last batch a run may cover offsets without records.
        let ends = index.iter().flatten().next_back().is_none_or(|entry| entry.end_offset <= last);
        let next = if ends { part.run.end_offset.max(last) } else { last };
        self.demand().remember(id, next, ahead.unwrap_or_default());
        Ok((batches, next))
    }

    /// The checked batches that a fetch takes from entries that are read as one.
    async fn batches(
        &self,
        object: &Object,
        run: &Run,
        entries: &[IndexEntry],
        from: RemoteFrom,
        bytes_max: u32,
        need: Need<'_>,
    ) -> Result<Vec<BatchView>, ReadError> {
        let within = self.requests_for(object, run, entries);
        let rest = &entries[entries.partition_point(|each| !reaches(each, from)).min(entries.len() - 1)..];
        // The fetch may begin at the end of the first entry.
        let mut unpacked = 0;
        let fitting = rest[1..].iter().take_while(|entry| {
            unpacked += u64::from(entry.unpacked_bytes_max());
            unpacked <= u64::from(bytes_max)
        });
        let wanted = &rest[..=fitting.count()];
        let range = range_of(wanted);
        let check = |bytes: Bytes| ranges::cut_all(&bytes, range.start, run.partition, wanted);
        let batches = self.0.cache.decode(object.meta.file, range.clone(), &within, need, check).await?;
        Ok(take_batches(batches, from, bytes_max))
    }

    /// The ranges of the requests that bring these entries.
    fn requests_for(&self, object: &Object, run: &Run, entries: &[IndexEntry]) -> Vec<Range<u64>> {
        let own = vec![range_of(entries)];
        match self.0.cache.has(object.meta.file, &own) {
            true => own,
            false => self.shared_blocks(object, run, entries).unwrap_or(own),
        }
    }

    /// The blocks with these entries of a short run, if those are cached or other readers want them too.
    fn shared_blocks(&self, object: &Object, run: &Run, entries: &[IndexEntry]) -> Option<Vec<Range<u64>>> {
        let (size, range, file) = (self.piece_bytes(), range_of(entries), object.meta.file);
        if run.bytes >= size || range.end > object.meta.bytes {
            return None;
        }
        let starts = (range.start / size * size..range.end).step_by(size as usize);
        let blocks = Vec::from_iter(starts.map(|start| start..object.meta.bytes.min(start + size)));
        (self.demand().is_shared(file, object.live_runs) || self.0.cache.has(file, &blocks)).then_some(blocks)
    }

    /// The part of a run in which a fetch begins, and its index. All fetches find the same parts.
    async fn index_around(
        &self,
        Located { placed, object }: Located,
        from: RemoteFrom,
        need: Need<'_>,
    ) -> Result<(Placed, Index), ReadError> {
        if !self.has_long_index(&placed.run) {
            return Ok((placed, self.0.cache.index(&placed, self.read_index(&object, &placed, need)).await?));
        }
        for _ in 0..ranges::READS {
            match self.search(&object, placed, from, need).await? {
                Some(found) => return Ok(found),
                None => self.0.cache.evict(placed.file),
            }
        }
        Err(corrupt(&*self.0.cache.store, &object_name(placed.file), &ranges::mismatch(&placed.run)).into())
    }

    fn has_long_index(&self, run: &Run) -> bool {
        u64::from(run.entry_count) * ENTRY_BYTES as u64 > self.index_bytes()
    }

    /// Narrows a long index by binary search. `None` if the part contradicts the entries that led to it,
    /// which shows that the store has returned some from another place.
    async fn search(
        &self,
        object: &Object,
        Placed { file, mut run }: Placed,
        from: RemoteFrom,
        need: Need<'_>,
    ) -> Result<Option<(Placed, Index)>, ReadError> {
        let (mut first, mut last) = (None, None);
        while self.has_long_index(&run) {
            // Both halves include the probed entry.
            let half = run.entry_count / 2;
            let first_entry = run.first_entry.saturating_add(half - 1);
            let middle = Run { first_entry, entry_count: 1, ..run };
            let middle = self.index_part(object, &Placed { file, run: middle }, need).await?[0][0];
            run = if reaches(&middle, from) {
                last = Some(middle);
                Run { entry_count: half, end_offset: middle.end_offset, ..run }
            } else {
                first = Some(middle);
                let entry_count = run.entry_count - half + 1;
                Run { first_entry, entry_count, base_offset: middle.end_offset, ..run }
            };
        }
        let part = Placed { file, run };
        let index = self.index_part(object, &part, need).await?;
        let matches = first.is_none_or(|first| index[0][0] == first)
            && last.is_none_or(|last| index.iter().flatten().next_back() == Some(&last));
        Ok(matches.then_some((part, index)))
    }

    async fn index_part(&self, object: &Object, part: &Placed, need: Need<'_>) -> Result<Index, ReadError> {
        let read = async {
            if !(need.is_wanted)() {
                return Err(ReadError::Cancelled);
            }
            let range = ranges::index_range(&object.meta, &part.run);
            let check = |bytes: Bytes| ranges::cut_entries(&bytes, range.start, &object.meta, &part.run);
            Ok(self.to_pieces(&ranges::read(&*self.0.cache.store, part.file, range.clone(), check).await?))
        };
        self.0.cache.index(part, read).await
    }

    fn to_pieces(&self, entries: &[IndexEntry]) -> Index {
        in_pieces(entries, self.piece_bytes()).map(<[IndexEntry]>::to_vec).collect()
    }

    async fn read_index(
        &self,
        object: &Object,
        Placed { file, run }: &Placed,
        need: Need<'_>,
    ) -> Result<Index, ReadError> {
        let Object { meta, live_runs, .. } = *object;
        // A small object is one block, which its records will need too.
        let footer = if meta.bytes <= self.piece_bytes() { 0 } else { meta.footer_position }..meta.bytes;
        let is_shared = live_runs > 1
            && self.demand().readers() > 1
            && meta.bytes.saturating_sub(meta.footer_position) <= self.index_bytes();
        let entries = if is_shared && run.entry_count > 0 {
            let own = ranges::index_range(&meta, run);
            let check = |bytes: Bytes| ranges::cut_index(&bytes, own.start, &meta, run);
            // Only records count against the rate limit.
            let need = Need { is_limited: need.is_limited && footer.start == 0, ..need };
            self.0.cache.decode(*file, own.clone(), &[footer], need, check).await?
        } else if (need.is_wanted)() {
            ranges::index(&*self.0.cache.store, &meta, run).await?
        } else {
            return Err(ReadError::Cancelled);
        };
        Ok(self.to_pieces(&entries))
    }
}
