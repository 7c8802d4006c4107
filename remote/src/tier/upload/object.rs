//! One object: gathered from the log, sent, and verified before anybody relies on it.

use thalweg::manifest::SegmentKind;
use thalweg::segment::{Run, SegmentIdentity, SegmentImage};
use thalweg::{FetchError, FetchOptions, FileNumber, Log, Partition, PartitionId, ShardId};

use super::plan::{Part, Plan};
use crate::store::{Failure, ObjectStore, PutOutcome, StoreError, put_if_absent};
use crate::tier::manifest::edit::{ObjectMeta, object_name};
use crate::{memory, stretches};

/// Bytes asked of a shard at a time. While commits are under way it gives fewer.
const FETCH_BYTES: u32 = 1 << 20;
/// Bytes of which an object takes no more, whatever was planned: records may be of very different sizes, and
/// memory has limits. A batch that is larger has an object of its own.
const OBJECT_BYTES_LIMIT: usize = 56 << 20;

/// An object that is in the store as it should be, and in no catalog yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Uploaded {
    pub object: ObjectMeta,
    pub runs: Vec<Run>,
}

/// Who makes objects, and when.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ObjectIdentity {
    pub file: FileNumber,
    pub directory: u128,
    pub shard: ShardId,
    pub kind: SegmentKind,
    pub created_ms: i64,
}

impl From<ObjectIdentity> for SegmentIdentity {
    fn from(ObjectIdentity { file, directory, shard, kind, created_ms }: ObjectIdentity) -> SegmentIdentity {
        SegmentIdentity { file, directory, shard, kind, created_ms, sequence_end: 0 }
    }
}

/// What was planned, as far as it could be had.
pub(crate) struct BuiltObject {
    /// None if nothing of it is left.
    pub image: Option<SegmentImage>,
    /// Partitions of which the last part is missing: it can't be read, or there was no room.
    pub unfinished: Vec<(PartitionId, Option<FetchError>)>,
}

/// An object in the making, of about `bytes` and its footer.
pub(crate) fn empty_image(bytes: usize) -> SegmentImage {
    SegmentImage::within(memory::take(bytes + FETCH_BYTES as usize))
}

/// Gathers what was planned.
pub(crate) async fn build_object(log: &Log, plan: &Plan, capacity: u64) -> BuiltObject {
    let mut image = empty_image(capacity as usize);
    let mut unfinished = Vec::new();
    for part in plan {
        // It may have been deleted since, and made again.
        let found = log.partition(&part.name).ok().filter(|found| found.id() == part.partition);
        let Some(partition) = found else { continue };
        match add_part(&partition, part, &mut image).await {
            Ok(true) => {}
            Ok(false) => unfinished.push((part.partition, None)),
            Err(error) => {
                tracing::warn!(%error, "records can't be read for the history; trying again");
                unfinished.push((part.partition, Some(error)));
            }
        }
    }
    BuiltObject { image: Some(image).filter(|image| image.batch_bytes() > 0), unfinished }
}

/// Adds the batches that begin within a part. Returns whether there was room for all of them.
async fn add_part(partition: &Partition, part: &Part, image: &mut SegmentImage) -> Result<bool, FetchError> {
    let options = FetchOptions { bytes_max: FETCH_BYTES, for_history: true, ..FetchOptions::default() };
    let (mut at, mut begun) = (part.from, false);
    // Offsets without records belong to the run behind them: after a repair, or a compaction.
    let mut base = part.from;
    let outcome = 'all: loop {
        if at >= part.to || image.batch_bytes() >= OBJECT_BYTES_LIMIT {
            break Ok(at >= part.to);
        }
        let fetched = match partition.fetch(at, options).await {
            Ok(fetched) => fetched,
            // Trimmed meanwhile: what was taken stays, and the next plan begins behind the gap.
            Err(FetchError::BelowLogStart { .. } | FetchError::NoSuchPartition(_)) => break Ok(false),
            Err(error) => break Err(error),
        };
        let mut next = fetched.next;
        for batch in &fetched.batches {
            if batch.base_offset() >= part.to {
                next = part.to;
                break;
            }
            if part.cut && batch.base_offset() < part.from {
                base = batch.end_offset();
                continue;
            }
            if image.batch_bytes() > 0 && image.batch_bytes() + batch.bytes().len() > OBJECT_BYTES_LIMIT {
                at = at.max(batch.base_offset());
                break 'all Ok(false);
            }
            if !begun {
                image.begin_run(partition.id(), base.min(batch.base_offset()));
                begun = true;
            }
            image.add(batch);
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

/// Sends a segment as an object. It is read back unless the store has found the same checksum.
///
/// # Errors
/// [`StoreError`]. The object may be there: nobody will refer to it.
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
    if let PutOutcome::Theirs(_) = put_if_absent(store, &name, bytes).await? {
        return Err(corrupt(store, &name, "there is another object of this name"));
    }
    if store.attest(&name).await? != Some((object.bytes, object.crc)) {
        verify(store, &object).await?;
    }
    Ok(Uploaded { object, runs: footer.runs })
}

/// Reads an object back and compares its checksum.
///
/// # Errors
/// [`StoreError`], of kind [`Failure::Damaged`] if it is not what was written.
pub(crate) async fn verify(store: &dyn ObjectStore, object: &ObjectMeta) -> Result<(), StoreError> {
    const READS: u32 = 2;
    let name = object_name(object.file);
    let mut reason = String::new();
    // Once more if it differs: it may have been damaged on its way to us.
    for _ in 0..READS {
        let (bytes, crc) = store.read_back(&name).await?;
        if (bytes, crc) == (object.bytes, object.crc) {
            return Ok(());
        }
        reason = format!(
            "has {bytes} B with checksum {crc:08x}, written were {} B with {:08x}",
            object.bytes, object.crc
        );
    }
    Err(corrupt(store, &name, &reason))
}

/// The error for an object that is not what was written.
pub(crate) fn corrupt(store: &dyn ObjectStore, name: &str, reason: &str) -> StoreError {
    StoreError {
        store: store.url().to_owned(),
        operation: crate::store::Operation::Get,
        name: name.to_owned(),
        failure: Failure::Damaged,
        reason: reason.to_owned(),
    }
}
