//! Verified range reads of an object.

use std::ops::Range;

use bytes::Bytes;
use thalweg::detail::FileNumber;
use thalweg::internal::segment::{CheckedEntry, ENTRY_BYTES, IndexEntry, Run};
use thalweg::{BatchView, PartitionId};

use crate::store::{Failure, ObjectStore, Operation, StoreError};
use crate::tier::error::corrupt;
use crate::tier::manifest::edit::{ObjectMeta, object_name, spare_name};

/// Bytes that are read at a time, unless a single entry of the index has more.
const WINDOW_BYTES: u64 = 8 << 20;
/// Reads of a range before it counts as corrupt: the bytes may have been corrupted in transit.
pub(super) const READS: u32 = 3;

/// An object with metadata may have a spare copy.
async fn get(store: &dyn ObjectStore, file: FileNumber, range: Range<u64>) -> Result<Bytes, StoreError> {
    match store.get_range(&object_name(file), range.clone()).await {
        Err(error) if matches!(error.failure, Failure::Archived | Failure::NotFound) => {
            let spare = store.get_range(&spare_name(file), range).await;
            spare.map_err(|other| if other.is_retryable() { other } else { error })
        }
        read => read,
    }
}

/// Reads a range, and returns what `check` decodes from it.
///
/// # Errors
/// [`StoreError`]. An error of `check` becomes [`Failure::Damaged`].
pub(crate) async fn read<T>(
    store: &dyn ObjectStore,
    file: FileNumber,
    range: Range<u64>,
    check: impl Fn(Bytes) -> Result<T, String>,
) -> Result<T, StoreError> {
    let (name, mut reason) = (object_name(file), String::new());
    for _ in 0..READS {
        let bytes = if range.is_empty() { Bytes::new() } else { get(store, file, range.clone()).await? };
        let checked = match range.start + bytes.len() as u64 == range.end {
            true => check(bytes),
            false => Err(format!("received {} B, but bytes {range:?} were requested", bytes.len())),
        };
        match checked {
            Ok(found) => return Ok(found),
            Err(wrong) => reason = wrong,
        }
    }
    Err(corrupt(store, &name, &reason))
}

/// Whether an error of [`read`] shows that the stored object is corrupt or truncated.
///
/// A range request that itself fails as damaged was cut off in transit. A missing object proves nothing
/// either, because an unmounted directory or a missing bucket gives the same error.
pub(crate) fn is_corrupt(error: &StoreError) -> bool {
    match error.failure {
        Failure::Short => true,
        Failure::Damaged => error.operation != Operation::GetRange,
        _ => false,
    }
}

/// The entries of a run.
pub(crate) async fn index(
    store: &dyn ObjectStore,
    object: &ObjectMeta,
    run: &Run,
) -> Result<Vec<IndexEntry>, StoreError> {
    let range = index_range(object, run);
    read(store, object.file, range.clone(), |bytes| cut_index(&bytes, range.start, object, run)).await
}

/// Where the entries of a run are in its object.
pub(crate) fn index_range(object: &ObjectMeta, run: &Run) -> Range<u64> {
    let start = object.footer_position + u64::from(run.first_entry) * ENTRY_BYTES as u64;
    start..start + u64::from(run.entry_count) * ENTRY_BYTES as u64
}

/// The entries of a run, out of the bytes of its object from `start` on. They must add up to the run, because
/// their checksums also hold if a faulty store has returned them from another place.
pub(crate) fn cut_index(
    bytes: &[u8],
    start: u64,
    object: &ObjectMeta,
    run: &Run,
) -> Result<Vec<IndexEntry>, String> {
    let entries = cut_entries(bytes, start, object, run)?;
    let matches = bytes_of(&entries) == run.bytes
        && entries.iter().all(|it| run.base_offset <= it.base_offset && it.end_offset <= run.end_offset)
        && entries.last().is_none_or(|last| last.max_timestamp_ms == run.max_timestamp_ms);
    if matches { Ok(entries) } else { Err(mismatch(run)) }
}

/// As [`cut_index`], for a part of a run. It checks only that the entries are consecutive.
pub(super) fn cut_entries(
    bytes: &[u8],
    start: u64,
    object: &ObjectMeta,
    run: &Run,
) -> Result<Vec<IndexEntry>, String> {
    let index = within(bytes, start, index_range(object, run)).ok_or("the object's index is truncated")?;
    let entries = index.as_chunks::<ENTRY_BYTES>().0.iter().map(|entry| IndexEntry::read(entry));
    let entries: Vec<_> = entries.collect::<Result<_, _>>().map_err(|error| error.to_string())?;
    if entries.is_sorted_by(are_consecutive) { Ok(entries) } else { Err(mismatch(run)) }
}

pub(super) fn mismatch(run: &Run) -> String {
    format!("the object's index does not match the offsets {}..{}", run.base_offset, run.end_offset)
}

pub(super) fn bytes_of(entries: &[IndexEntry]) -> u64 {
    entries.iter().map(|entry| u64::from(entry.bytes)).sum()
}

/// An object stores a run in one piece. Compaction leaves gaps only in the offsets.
fn are_consecutive(a: &IndexEntry, b: &IndexEntry) -> bool {
    a.end_offset <= b.base_offset && a.position.checked_add(a.bytes.into()) == Some(b.position)
}

/// Whether two entries, one after the other, are read in one request.
pub(crate) fn are_near(a: &IndexEntry, b: &IndexEntry) -> bool {
    a.position / WINDOW_BYTES == b.position / WINDOW_BYTES
}

/// The batches of a run's first index entry that reaches `end`.
pub(crate) async fn batches_before(
    store: &dyn ObjectStore,
    object: &ObjectMeta,
    run: &Run,
    end: thalweg::Offset,
) -> Result<Vec<BatchView>, StoreError> {
    let entry = Vec::from_iter(index(store, object, run).await?.into_iter().find(|it| it.end_offset >= end));
    match entries(store, object.file, run.partition, &entry).await?.first() {
        Some(entry) => unpack(store, object.file, entry).await,
        None => Ok(Vec::new()),
    }
}

/// Reads and checks entries that follow each other.
pub(crate) async fn entries(
    store: &dyn ObjectStore,
    file: FileNumber,
    partition: PartitionId,
    entries: &[IndexEntry],
) -> Result<Vec<CheckedEntry>, StoreError> {
    let (Some(first), Some(last)) = (entries.first(), entries.last()) else { return Ok(Vec::new()) };
    let all = |bytes: Bytes| entries.iter().map(|it| cut(&bytes, first.position, partition, it)).collect();
    read(store, file, first.position..last.position + u64::from(last.bytes), all).await
}

/// The batches of an entry. It lets other tasks run first: one request may bring seconds of unpacking.
pub(crate) async fn unpack(
    store: &dyn ObjectStore,
    file: FileNumber,
    entry: &CheckedEntry,
) -> Result<Vec<BatchView>, StoreError> {
    tokio::task::yield_now().await;
    entry.batches().map_err(|error| corrupt(store, &object_name(file), &error.to_string()))
}

/// The batches of several entries, out of the bytes of an object from `start` on.
pub(crate) fn cut_all(
    bytes: &[u8],
    start: u64,
    partition: PartitionId,
    entries: &[IndexEntry],
) -> Result<Vec<BatchView>, String> {
    let mut batches = Vec::new();
    for entry in entries {
        batches.extend(cut(bytes, start, partition, entry)?.batches().map_err(|error| error.to_string())?);
    }
    Ok(batches)
}

/// Checks an entry, out of the bytes of an object from `start` on.
pub(crate) fn cut(
    bytes: &[u8],
    start: u64,
    partition: PartitionId,
    entry: &IndexEntry,
) -> Result<CheckedEntry, String> {
    let range = entry.position..entry.position.saturating_add(entry.bytes.into());
    let piece = within(bytes, start, range).ok_or("the object's index refers to bytes that were not read")?;
    CheckedEntry::new(entry, partition, piece).map_err(|error| error.to_string())
}

/// A range of an object, cut from `bytes`, which begin at position `start` in the object.
fn within(bytes: &[u8], start: u64, range: Range<u64>) -> Option<&[u8]> {
    bytes.get(range.start.checked_sub(start)? as usize..range.end.checked_sub(start)? as usize)
}
