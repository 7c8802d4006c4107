//! Builds one object from the log, uploads it and verifies it.

use bytes::Bytes;
use thalweg::internal::record::cut_before;
use thalweg::internal::segment::{Run, SegmentImage};
use thalweg::{BatchView, FetchError, FetchOptions, Log, Offset, Partition, PartitionId};

use super::plan::{Part, Plan, buffer_bytes};
use crate::store::{ObjectStore, PutOutcome, StoreError, put_if_absent};
use crate::tier::context::Context;
use crate::tier::error::corrupt;
use crate::tier::manifest::edit::{ObjectMeta, object_name};
use crate::tier::names::ObjectIdentity;
use crate::tier::ranges::find_partition;
use crate::{memory, stretches};

/// Bytes per fetch. A shard returns fewer while commits are in flight.
const FETCH_BYTES: u32 = 1 << 20;
/// The hard limit on an object in memory. Plans only estimate sizes, and records can differ widely. A larger
/// batch gets an object of its own.
const OBJECT_BYTES_LIMIT: usize = 56 << 20;

/// An uploaded and verified object that the manifest does not refer to yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Uploaded {
    pub object: ObjectMeta,
    pub runs: Vec<Run>,
    /// How many runs the object has, including the runs that the manifest will not refer to.
    pub written_runs: usize,
}

/// The records of a plan that could be read.
pub(crate) struct BuiltObject {
    /// `None` if there are none.
    pub image: Option<SegmentImage>,
    /// Partitions whose part is incomplete, with the error if a read failed.
    pub unfinished: Vec<(PartitionId, Option<FetchError>)>,
}

/// How objects are built from the log.
#[derive(Clone, Copy)]
pub(crate) struct BuildOptions {
    /// The usual size of an object.
    bytes_max: u64,
    /// An object takes no further batch at this size, even if its plan has more.
    stop_bytes: usize,
    pub compresses: bool,
}

impl BuildOptions {
    pub(crate) fn new(cx: &Context) -> BuildOptions {
        let bytes_max = cx.config.object_bytes_max;
        BuildOptions { bytes_max, stop_bytes: OBJECT_BYTES_LIMIT, compresses: cx.compresses() }
    }

    pub(crate) fn stop_at(&mut self, bytes: u64) {
        self.stop_bytes = bytes.min(OBJECT_BYTES_LIMIT as u64) as usize;
    }
}

/// An empty object with capacity for about `bytes` and a footer.
pub(crate) fn empty_image(bytes: usize, compresses: bool) -> SegmentImage {
    SegmentImage::within(memory::take(bytes + FETCH_BYTES as usize), compresses)
}

/// Reads a plan's records from the log.
pub(crate) async fn build_object(log: &Log, plan: &Plan, options: BuildOptions) -> BuiltObject {
    let mut image = empty_image(buffer_bytes(plan, options.bytes_max) as usize, options.compresses);
    let mut unfinished = Vec::new();
    for part in plan {
        // The partition may have been deleted and recreated since planning.
        let Some(partition) = find_partition(log, &part.name, part.partition) else {
            // In a cluster the partition lives on elsewhere, so a later part must not cover this part's
            // offsets.
            unfinished.push((part.partition, None));
            continue;
        };
        match add_part(&partition, part, &mut image, options.stop_bytes).await {
            Ok(true) => {}
            Ok(false) => unfinished.push((part.partition, None)),
            Err(error) => {
                tracing::warn!(%error, "cannot read records for upload; retrying");
                unfinished.push((part.partition, Some(error)));
            }
        }
    }
    BuiltObject { image: Some(image).filter(|image| image.batch_bytes() > 0), unfinished }
}

/// Whether a part that starts at `from` leaves out a batch that starts earlier. If the part is cut, the
/// previous object has that batch. If the batch is empty, another replica has uploaded some of its offsets.
pub(super) fn is_skipped(batch: &BatchView, from: Offset, is_cut: bool) -> bool {
    batch.base_offset() < from && (is_cut || batch.header().record_count == 0)
}

/// Adds the batches that start within a part. Returns whether all of them were added.
async fn add_part(
    partition: &Partition,
    part: &Part,
    image: &mut SegmentImage,
    stop_bytes: usize,
) -> Result<bool, FetchError> {
    let options = FetchOptions { bytes_max: FETCH_BYTES, for_history: true, ..FetchOptions::default() };
    let (mut at, mut begun) = (part.from, false);
    // Offsets that a repair or compaction emptied belong to the following run.
    let mut base = part.from;
    let outcome = 'all: loop {
        if at >= part.to || image.batch_bytes() >= stop_bytes {
            break Ok(at >= part.to);
        }
        let fetched = match partition.fetch(at, options).await {
            Ok(fetched) => fetched,
            // Trimmed or deleted meanwhile. Keep what was read; the next plan starts after the gap.
            Err(FetchError::BelowLogStart { .. } | FetchError::NoSuchPartition(_)) => break Ok(false),
            Err(error) => break Err(error),
        };
        let mut next = fetched.next;
        for batch in &fetched.batches {
            if batch.base_offset() >= part.to {
                next = part.to;
                break;
            }
            if is_skipped(batch, part.from, part.cut) {
                if part.cut {
                    base = batch.end_offset();
                }
                continue;
            }
            let bytes = image.batch_bytes();
            if bytes >= stop_bytes || (begun || bytes > 0) && bytes + batch.bytes().len() > OBJECT_BYTES_LIMIT
            {
                at = at.max(batch.base_offset());
                break 'all Ok(false);
            }
            // Trimmed records must not reach the store, which an erasure may have cleared already.
            let cut = cut_before(batch, fetched.log_start.min(part.from));
            let batch = cut.as_ref().unwrap_or(batch);
            if !begun {
                image.begin_run(partition.id(), base.min(batch.base_offset()));
                begun = true;
            }
            image.add(batch, false);
            next = batch.end_offset();
        }
        if next <= at {
            break Ok(false);
        }
        at = next;
    };
    if begun {
        // Offsets that compaction emptied are covered too.
        image.end_run(at);
    }
    outcome
}

/// Uploads a segment as an object, and reads it back unless the store has verified its checksum.
///
/// # Errors
/// [`StoreError`]. The object may exist, but nothing will refer to it.
pub(crate) async fn send(
    store: &dyn ObjectStore,
    image: SegmentImage,
    identity: ObjectIdentity,
) -> Result<Uploaded, StoreError> {
    let ObjectIdentity { file, created_ms, .. } = identity;
    let (bytes, footer, trailer) = image.finish(identity.into());
    let bytes = memory::share(bytes);
    let crc = stretches::checksum(&bytes);
    let name = object_name(file);
    let object = ObjectMeta {
        file,
        bytes: bytes.len() as u64,
        footer_position: trailer.footer_position,
        crc,
        created_ms,
    };
    create_new(store, &name, bytes).await?;
    if store.attest(&name).await? != Some((object.bytes, object.crc)) {
        verify(store, &object).await?;
    }
    Ok(Uploaded { object, written_runs: footer.runs.len(), runs: footer.runs })
}

/// Creates an object with a new number, which no other writer can have used.
pub(crate) async fn create_new(store: &dyn ObjectStore, name: &str, bytes: Bytes) -> Result<(), StoreError> {
    let reason = "an object with this name and different contents already exists";
    match put_if_absent(store, name, bytes).await? {
        PutOutcome::Ours => Ok(()),
        PutOutcome::Theirs(_) => Err(corrupt(store, name, reason)),
    }
}

/// Reads an object back and compares its checksum. A mismatch is a [loss](StoreError::is_loss).
pub(crate) async fn verify(store: &dyn ObjectStore, object: &ObjectMeta) -> Result<(), StoreError> {
    const READS: u32 = 2;
    let name = object_name(object.file);
    let mut reason = String::new();
    // Read again after a mismatch: the bytes may have been corrupted in transit.
    for _ in 0..READS {
        let (bytes, crc) = store.read_back(&name).await?;
        if (bytes, crc) == (object.bytes, object.crc) {
            return Ok(());
        }
        reason = format!(
            "the object has {bytes} B with checksum {crc:08x}, expected {} B with {:08x}",
            object.bytes, object.crc
        );
    }
    Err(corrupt(store, &name, &reason))
}
