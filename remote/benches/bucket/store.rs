//! A store that keeps no records. It makes up the old objects when they are read. All other objects are in
//! memory, or in the store that `THALWEG_BUCKET_URL` names, which it reaches through the product's client.

use std::collections::HashMap;
use std::ops::Range;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use thalweg::detail::{FileNumber, ShardId};
use thalweg::internal::manifest::SegmentKind;
use thalweg::internal::record::{BATCH_HEADER_BYTES, BatchHeader, BatchKind};
use thalweg::internal::segment::{ENTRY_BYTES, Run, SegmentIdentity, SegmentImage};
use thalweg::{BatchView, LeaderEpoch, Offset, PartitionId};
use thalweg_remote::internal::tier::edit::{ObjectMeta, TieredRun};
use thalweg_remote::store::{Created, Multipart, ObjectInfo, ObjectStore, StoreFuture, StoreOptions, open};

pub(crate) const PARTITIONS: u64 = 5000;
/// The shortest runs that rewriting leaves at the default settings.
pub(crate) const RUN_BYTES: u64 = 8 << 20;
pub(crate) const RUN_RECORDS: u64 = 8192;
/// How long a partition takes for a run, if all together get 50 MB/s.
pub(crate) const RUN_MS: i64 = 839_000;
const FIRST_FILE: u64 = 1 << 32 | 1;

/// The old object with this index, and its run. The partitions take turns.
pub(crate) fn old_object(index: u64) -> (ObjectMeta, TieredRun) {
    let (partition, base) = ((index % PARTITIONS) as u32, index / PARTITIONS * RUN_RECORDS);
    let ms = (index / PARTITIONS) as i64 * RUN_MS;
    let run = Run {
        spread: Default::default(),
        partition: PartitionId(partition),
        first_entry: 0,
        entry_count: 2,
        compacted: false,
        base_offset: Offset(base),
        end_offset: Offset(base + RUN_RECORDS),
        min_timestamp_ms: ms,
        max_timestamp_ms: ms + RUN_MS - 1,
        bytes: RUN_BYTES,
        savings: Default::default(),
        records: RUN_RECORDS,
    };
    let (file, bytes) = (FileNumber(FIRST_FILE + index), RUN_BYTES + 8192);
    (
        ObjectMeta { file, bytes, footer_position: 4096, crc: index as u32, created_ms: ms },
        TieredRun { partition, run },
    )
}

fn old_index(name: &str) -> Option<u64> {
    let file = u64::from_str_radix(name.strip_prefix("segment/")?.strip_suffix(".log")?, 16).ok()?;
    (file >> 32 == 1).then(|| file - FIRST_FILE)
}

/// The beginning of an old object: one short batch that spans the run's offsets, and its index. A second
/// index entry, which has no offsets and is never read, accounts for the rest of the run's bytes.
fn old_bytes(index: u64) -> Bytes {
    let (ObjectMeta { file, created_ms, .. }, TieredRun { run, .. }) = old_object(index);
    let mut bytes = vec![0; BATCH_HEADER_BYTES + 64];
    let header = BatchHeader {
        spread: Default::default(),
        crc: 0,
        len: bytes.len() as u32,
        partition: run.partition,
        leader_epoch: LeaderEpoch(0),
        base_offset: run.base_offset,
        offset_span: RUN_RECORDS as u32,
        record_count: 1,
        base_timestamp_ms: run.min_timestamp_ms,
        max_timestamp_ms: run.max_timestamp_ms,
        kind: BatchKind::Opaque,
    };
    header.seal(&mut bytes);
    let mut image = SegmentImage::default();
    image.begin_run(run.partition, run.base_offset);
    image.add(&BatchView::read(&bytes).unwrap(), false);
    image.end_run(run.end_offset);
    let (shard, kind) = (ShardId(0), SegmentKind::Merged);
    let (mut object, _, trailer) =
        image.finish(SegmentIdentity { file, directory: 0, shard, kind, created_ms, sequence_end: 0 });
    let (end, position) = (run.end_offset.0, bytes.len().next_multiple_of(8) as u64);
    let rest = [end, end, position, run.max_timestamp_ms as u64, RUN_BYTES - position];
    let rest = rest.map(u64::to_le_bytes).concat();
    object.truncate(trailer.footer_position as usize + ENTRY_BYTES);
    object.extend(&rest);
    object.extend(u64::from(crc32c::crc32c(&rest)).to_le_bytes());
    object.into()
}

pub(crate) struct Bucket {
    index: Arc<dyn ObjectStore>,
    /// The length and checksum of each uploaded segment.
    segments: Mutex<HashMap<String, (u64, u32)>>,
    /// Each GET of records or of an index page, with the index of its old object.
    pub gets: Mutex<Vec<Option<u64>>>,
    /// Bytes of the index that were read or written.
    pub moved: AtomicU64,
    /// The requests of listings, and the names in their responses.
    pub listed: [AtomicU64; 2],
}

impl Bucket {
    pub(crate) async fn empty() -> Bucket {
        let url = std::env::var("THALWEG_BUCKET_URL").unwrap_or_else(|_| "memory:".to_owned());
        let index = open(&url, &StoreOptions::default()).unwrap();
        assert!(index.list("", "", 1).await.unwrap().is_empty(), "{} is not empty", index.url());
        let (segments, gets, moved, listed) = Default::default();
        Bucket { index, segments, gets, moved, listed }
    }

    /// Leaves the store empty for the next process.
    pub(crate) async fn clear(&self) {
        for ObjectInfo { name, .. } in self.index.list("", "", usize::MAX).await.unwrap() {
            self.index.delete(&name).await.unwrap();
        }
    }

    /// The GETs that it took to read this old object. Later ones are those of a reader that reads ahead.
    pub(crate) fn gets_for(&self, index: u64) -> usize {
        self.gets.lock().unwrap().iter().rposition(|it| *it == Some(index)).expect("the object was read") + 1
    }

    pub(crate) async fn save(&self, folder: &Path) {
        std::fs::create_dir_all(folder).unwrap();
        for ObjectInfo { name, .. } in self.index.list("", "", usize::MAX).await.unwrap() {
            std::fs::write(folder.join(name.replace('/', "+")), self.index.get(&name).await.unwrap())
                .unwrap();
        }
    }

    pub(crate) async fn load(folder: &Path) -> Bucket {
        let bucket = Bucket::empty().await;
        for file in std::fs::read_dir(folder).unwrap().map(Result::unwrap) {
            let (name, bytes) =
                (file.file_name().to_string_lossy().replace('+', "/"), std::fs::read(file.path()).unwrap());
            bucket.index.create(&name, bytes.into()).await.unwrap();
        }
        bucket
    }
}

impl ObjectStore for Bucket {
    fn url(&self) -> &str {
        self.index.url()
    }

    fn create<'a>(&'a self, name: &'a str, bytes: Bytes) -> StoreFuture<'a, Created> {
        if !name.starts_with("segment/") {
            self.moved.fetch_add(bytes.len() as u64, Relaxed);
            return self.index.create(name, bytes);
        }
        self.segments.lock().unwrap().insert(name.to_owned(), (bytes.len() as u64, crc32c::crc32c(&bytes)));
        Box::pin(async { Ok(Created::Yes) })
    }

    fn enforces_conditional_create(&self) -> StoreFuture<'_, bool> {
        self.index.enforces_conditional_create()
    }

    fn get<'a>(&'a self, name: &'a str) -> StoreFuture<'a, Bytes> {
        self.gets.lock().unwrap().extend(name.starts_with("index/").then_some(None));
        Box::pin(async {
            self.index.get(name).await.inspect(|it| _ = self.moved.fetch_add(it.len() as u64, Relaxed))
        })
    }

    fn read_back<'a>(&'a self, name: &'a str) -> StoreFuture<'a, (u64, u32)> {
        let old = old_index(name).map(old_object).map(|(object, _)| (object.bytes, object.crc));
        let known = old.unwrap_or_else(|| self.segments.lock().unwrap()[name]);
        Box::pin(async move { Ok(known) })
    }

    fn get_range<'a>(&'a self, name: &'a str, range: Range<u64>) -> StoreFuture<'a, Bytes> {
        self.gets.lock().unwrap().push(old_index(name));
        // Only a reader that reads ahead gets to the new objects, which are not kept.
        let Some(bytes) = old_index(name).map(old_bytes) else { return self.index.get_range(name, range) };
        Box::pin(async move { Ok(bytes.slice(range.start as usize..range.end as usize)) })
    }

    fn info<'a>(&'a self, name: &'a str) -> StoreFuture<'a, Option<ObjectInfo>> {
        self.index.info(name)
    }

    fn list<'a>(&'a self, prefix: &'a str, after: &'a str, max: usize) -> StoreFuture<'a, Vec<ObjectInfo>> {
        Box::pin(async move {
            let (mut all, mut token) = (Vec::new(), None);
            loop {
                let page = self.index.list_page(prefix, after, max, token.as_deref()).await?;
                self.listed[0].fetch_add(1, Relaxed);
                self.listed[1].fetch_add(page.objects.len() as u64, Relaxed);
                all.extend(
                    page.objects.into_iter().filter(|it| it.name.starts_with(prefix) && *it.name > *after),
                );
                token = page.next;
                if token.is_none() {
                    all.sort_by(|a, b| a.name.cmp(&b.name));
                    all.truncate(max);
                    return Ok(all);
                }
            }
        })
    }

    fn multipart<'a>(&'a self, name: &'a str, step: Multipart<'a>) -> StoreFuture<'a, String> {
        self.index.multipart(name, step)
    }

    fn delete<'a>(&'a self, name: &'a str) -> StoreFuture<'a, ()> {
        self.index.delete(name)
    }
}
