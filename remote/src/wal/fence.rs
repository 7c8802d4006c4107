//! Ends another writer's stream, and reads the records that it has committed.
//!
//! A writer commits in order and stops at the first object that is not its own. A fence is therefore final,
//! and is never deleted: a writer may have been paused for any time.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use futures_util::future::{join_all, try_join_all};
use futures_util::{StreamExt, TryStreamExt, stream};
use thalweg_io::mutex::lock;
use tokio::sync::Semaphore;

use super::format::{
    HEADER_BYTES, MERGED, Progress, StoredBatch, StreamId, decode_progress, decode_records, encode_fence,
};
use super::planted::{Planted, planted};
use crate::backoff::Backoff;
use crate::store::confirmed::{CONFIRMED_READS_MAX, read_confirmed};
use crate::store::{Created, Failure, ObjectStore, Operation, StoreError};

/// Listings of one prefix before the attempt fails.
const ROUNDS_MAX: u32 = 12;
const BACKOFF: Backoff = Backoff { first_ms: 20, max_ms: 500 };
/// The most fences that are created at once.
const WINDOW_MAX: u64 = 256;

/// The batches in a stream that are not known to be merged, by partition.
pub(super) type Contents = BTreeMap<String, Vec<StoredBatch>>;

/// Reads an object, or a range of it, and decodes that.
pub(super) async fn download<T>(
    store: &dyn ObjectStore,
    name: &str,
    range: Option<Range<u64>>,
    decode: impl Fn(&Bytes) -> Result<T, String>,
) -> Result<T, StoreError> {
    read_confirmed(store, name, range, decode)
        .await?
        .map_err(|reason| StoreError::new(store.url(), Operation::Get, name, Failure::Damaged, &reason))
}

/// Repeats a step that lists a prefix, until it has a result. An object that is listed but not found was
/// either deleted or is not visible yet, and only another listing tells which.
pub(super) async fn until_consistent<T, F: Future<Output = Result<Option<T>, StoreError>>>(
    store: &dyn ObjectStore,
    prefix: &str,
    step: impl Fn() -> F,
) -> Result<T, StoreError> {
    let reason = "the objects keep changing while they are read";
    let mut last = StoreError::new(store.url(), Operation::Get, prefix, Failure::Other, reason);
    for round in 1..=ROUNDS_MAX {
        match step().await {
            Ok(Some(result)) => return Ok(result),
            Ok(None) => {}
            Err(error) if error.failure == Failure::NotFound => {
                last = error;
                tokio::time::sleep(BACKOFF.delay(round)).await;
            }
            Err(error) => return Err(error),
        }
    }
    Err(last)
}

/// The objects of a stream: those with records, and the fences.
pub(super) async fn list(store: &dyn ObjectStore, id: StreamId) -> Result<[BTreeSet<u64>; 2], StoreError> {
    let (prefix, mut found) = (id.prefix(), [BTreeSet::new(), BTreeSet::new()]);
    for info in store.list(&prefix, "", usize::MAX).await? {
        let sequence = info.name.strip_prefix(&prefix).and_then(|digits| digits.parse::<u64>().ok());
        found[usize::from(info.bytes == HEADER_BYTES as u64)].extend(sequence);
    }
    Ok(found)
}

/// Those of a stream's listed objects that are committed and may not be merged.
async fn unmerged(
    store: &dyn ObjectStore,
    id: StreamId,
    objects: &BTreeSet<u64>,
) -> Result<Range<u64>, StoreError> {
    let progress = match objects.last() {
        Some(last) => {
            let header = Some(0..HEADER_BYTES as u64);
            download(store, &id.object(*last), header, |bytes| decode_progress(bytes)).await?
        }
        None => Progress::default(),
    };
    Ok(progress.floor..(progress.confirmed..u64::MAX).find(|at| !objects.contains(at)).unwrap_or(u64::MAX))
}

/// How far a writer has committed its stream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) struct StreamEnd {
    pub writer: u64,
    pub stream: u32,
    pub objects: u64,
}

impl StreamEnd {
    /// Whether a store has got this far. A stream keeps its last object until it is marked as merged, and
    /// that mark is never deleted.
    pub(crate) async fn is_in(self, store: &dyn ObjectStore) -> Result<bool, StoreError> {
        let id = StreamId { writer: self.writer, number: self.stream };
        let step = || async move {
            let [objects, fences] = list(store, id).await?;
            // The listing usually shows all objects up to the last commit, which saves a read.
            let first = objects.first().map_or(0, |first| (self.objects - 1).min(*first));
            let is_listed = (first..self.objects).all(|at| objects.contains(&at)) || fences.contains(&MERGED);
            Ok(Some(is_listed || unmerged(store, id, &objects).await?.end >= self.objects))
        };
        if self.objects == 0 {
            return Ok(true);
        }
        match until_consistent(store, &id.prefix(), step).await {
            // The takeover reports that, and it concerns only the partitions of this WAL.
            Err(error) if error.is_unreadable() => Ok(true),
            found => found,
        }
    }
}

/// Fences a stream, and returns the sequence numbers of the objects to replay. It lists the stream again
/// after creating a fence, because the writer may already have used that number and deleted the object. The
/// header of the writer's last object shows that.
async fn find_end(store: &dyn ObjectStore, id: StreamId) -> Result<Range<u64>, StoreError> {
    let window = &Mutex::new(1);
    let step = || async move {
        let [objects, fences] = list(store, id).await?;
        if fences.contains(&MERGED) {
            return Ok(Some(0..0));
        }
        let Range { start, end } = unmerged(store, id, &objects).await?;
        if fences.contains(&end) || planted(Planted::SuccessorDoesNotFence) {
            return Ok(Some(start..end));
        }
        let names = Vec::from_iter((end..end.saturating_add(*lock(window))).map(|at| id.object(at)));
        let created = try_join_all(names.iter().map(|name| store.create(name, encode_fence()))).await?;
        // A busy writer has several objects in flight, and outruns a single fence.
        if !created.contains(&Created::Yes) {
            let window = &mut *lock(window);
            *window = WINDOW_MAX.min(8 * *window);
        }
        Ok(None)
    };
    until_consistent(store, &id.prefix(), step).await
}

async fn fence(store: &dyn ObjectStore, id: StreamId, slots: &Semaphore) -> Result<Contents, StoreError> {
    let step = || async move {
        let reads = stream::iter(find_end(store, id).await?).map(|at| async move {
            let _slot = slots.acquire().await;
            download(store, &id.object(at), None, decode_records).await
        });
        let objects: Vec<_> = reads.buffered(CONFIRMED_READS_MAX).try_collect().await?;
        let mut contents = Contents::new();
        for (partition, batches) in objects.into_iter().flatten() {
            contents.entry(partition).or_default().extend(batches);
        }
        Ok(Some(contents))
    };
    until_consistent(store, &id.prefix(), step).await
}

/// The streams that this process has fenced, kept until they are deleted from the store.
pub(super) struct FencedStreams {
    streams: Mutex<BTreeMap<StreamId, Arc<Contents>>>,
    /// Bounds the reads of all streams together, so that a takeover leaves request slots for the producers of
    /// other partitions. Fences do not wait for it, because they race with the writer.
    read_slots: Semaphore,
}

impl Default for FencedStreams {
    fn default() -> FencedStreams {
        FencedStreams { streams: Mutex::default(), read_slots: Semaphore::new(CONFIRMED_READS_MAX) }
    }
}

impl FencedStreams {
    pub(super) fn contains(&self, id: StreamId) -> bool {
        lock(&self.streams).contains_key(&id)
    }

    pub(super) fn retain(&self, is_kept: impl Fn(&StreamId) -> bool) {
        lock(&self.streams).retain(|id, _| is_kept(id));
    }

    /// Frees the batches of a stream that is marked as merged. Fencing it again would find none either.
    pub(super) fn set_merged(&self, id: StreamId) {
        lock(&self.streams).insert(id, Arc::default());
    }

    pub(super) async fn fence(
        &self,
        store: &dyn ObjectStore,
        id: StreamId,
    ) -> Result<Arc<Contents>, StoreError> {
        if let Some(known) = lock(&self.streams).get(&id) {
            return Ok(known.clone());
        }
        let contents = Arc::new(fence(store, id, &self.read_slots).await?);
        lock(&self.streams).insert(id, contents.clone());
        Ok(contents)
    }

    pub(super) async fn fence_all(
        &self,
        store: &dyn ObjectStore,
        streams: BTreeSet<StreamId>,
    ) -> Result<Vec<Arc<Contents>>, StoreError> {
        // A stream that cannot be read must not leave the others unfenced.
        join_all(streams.into_iter().map(|id| self.fence(store, id))).await.into_iter().collect()
    }
}

#[cfg(test)]
mod tests {
    use std::any::Any;
    use std::sync::atomic::AtomicU32;
    use std::sync::atomic::Ordering::Relaxed;
    use std::time::Duration;

    use super::*;
    use crate::store::confirmed::tests::misplacing;
    use crate::store::{Hook, Hooked, Request, RetryConfig, StoreFuture};
    use crate::wal::format::encode_records;

    #[tokio::test]
    async fn a_takeover_omits_nothing_if_the_store_returns_another_object_once() {
        let (store, id) = (misplacing(), StreamId { writer: 1, number: 0 });
        let objects = ["a", "b"].map(|name| encode_records(Progress::default(), &[(name, &[])]));
        for (sequence, bytes) in (0..).zip(&objects) {
            store.create(&id.object(sequence), bytes.clone()).await.unwrap();
        }
        store.wrong.lock().unwrap().push(objects[1].clone());
        let contents = fence(&*store, id, &Semaphore::new(CONFIRMED_READS_MAX)).await.unwrap();
        assert_eq!(Vec::from_iter(contents.into_keys()), ["a", "b"]);
    }

    #[derive(Default)]
    struct Counting {
        in_flight: AtomicU32,
        peak: AtomicU32,
    }

    impl Hook for Counting {
        async fn handle<T: Any + Send>(
            &self,
            _: Request<'_>,
            send: StoreFuture<'_, T>,
        ) -> Result<T, StoreError> {
            self.peak.fetch_max(self.in_flight.fetch_add(1, Relaxed) + 1, Relaxed);
            tokio::time::sleep(Duration::from_millis(1)).await;
            self.in_flight.fetch_sub(1, Relaxed);
            send.await
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_takeover_of_several_streams_leaves_request_slots_free() {
        let store = Hooked::<Counting>::default();
        let streams = BTreeSet::from([1, 2, 3].map(|writer| StreamId { writer, number: 0 }));
        for name in streams.iter().flat_map(|id| (0..40).map(move |sequence| id.object(sequence))) {
            let records = encode_records(Progress::default(), &[(name.as_str(), &[])]);
            store.create(&name, records).await.unwrap();
        }
        let contents = FencedStreams::default().fence_all(&store, streams).await.unwrap();
        assert_eq!(Vec::from_iter(contents.iter().map(|it| it.len())), [40; 3]);
        assert!(store.peak.load(Relaxed) < RetryConfig::default().requests_max);
    }
}
