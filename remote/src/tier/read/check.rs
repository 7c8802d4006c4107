//! Verifies one object: its length, its index, each batch, and its overall checksum.

use bytes::Bytes;
use thalweg::PartitionId;
use thalweg::internal::segment::{Footer, IndexEntry, Run, TRAILER_BYTES, Trailer, decode_footer};

use super::ranges;
use crate::store::{Failure, ObjectStore, StoreError};
use crate::stretches::checksum_on;
use crate::tier::error::corrupt;
use crate::tier::manifest::edit::{ObjectMeta, object_name};

/// Reads all of an object, which should have these runs.
///
/// # Errors
/// [`StoreError`], a [loss](StoreError::is_loss) if the object differs from what was written.
pub(crate) async fn check(
    store: &dyn ObjectStore,
    object: &ObjectMeta,
    runs: &[Run],
) -> Result<(), StoreError> {
    Check::begin(store, *object, runs).await?.go_on(store, u64::MAX).await.map(drop)
}

/// An incremental check of an object, a few MiB at a time. Comparing each batch with the index locates
/// corruption, and the overall checksum covers the remaining bytes.
pub(crate) struct Check {
    pub object: ObjectMeta,
    /// All entries, and how many of them are done.
    entries: Vec<(PartitionId, IndexEntry)>,
    done: usize,
    /// Bytes read, and their checksum.
    position: u64,
    crc: u32,
}

impl Check {
    /// Reads the index.
    pub(crate) async fn begin(
        store: &dyn ObjectStore,
        object: ObjectMeta,
        runs: &[Run],
    ) -> Result<Check, StoreError> {
        let name = object_name(object.file);
        let missing =
            || StoreError { failure: Failure::NotFound, ..corrupt(store, &name, "the object is missing") };
        let bytes = store.info(&name).await?.ok_or_else(missing)?.bytes;
        if bytes != object.bytes {
            return Err(corrupt(
                store,
                &name,
                &format!("the object has {bytes} B, expected {}", object.bytes),
            ));
        }
        let decode = |bytes: Bytes| read_footer(&bytes, &object, runs);
        let footer = ranges::read(store, object.file, object.footer_position..bytes, decode).await?;
        let entries = footer.runs.iter().flat_map(|run| {
            let entries = footer.entries.iter().skip(run.first_entry as usize).take(run.entry_count as usize);
            entries.map(|entry| (run.partition, *entry))
        });
        Ok(Check { object, entries: entries.collect(), done: 0, position: 0, crc: 0 })
    }

    /// Checks about `bytes` more. Returns whether the whole object is checked.
    pub(crate) async fn go_on(&mut self, store: &dyn ObjectStore, bytes: u64) -> Result<bool, StoreError> {
        let (object, enough) = (self.object, self.position.saturating_add(bytes));
        while self.position < enough.min(object.bytes) {
            let left = &self.entries[self.done..];
            let near = left.chunk_by(|a, b| ranges::are_near(&a.1, &b.1)).next().unwrap_or_default();
            let end = left.get(near.len()).map_or(object.bytes, |(_, next)| next.position);
            let check = |bytes: Bytes| {
                for (partition, entry) in near {
                    ranges::cut(&bytes, self.position, *partition, entry)?;
                }
                let crc = checksum_on(self.crc, &bytes);
                if end == object.bytes && crc != object.crc {
                    return Err(format!("the object has checksum {crc:08x}, expected {:08x}", object.crc));
                }
                Ok(crc)
            };
            self.crc = ranges::read(store, object.file, self.position..end, check).await?;
            (self.position, self.done) = (end, self.done + near.len());
        }
        Ok(self.position >= object.bytes)
    }
}

/// The index that an object ends with, if it has these runs.
fn read_footer(bytes: &[u8], object: &ObjectMeta, runs: &[Run]) -> Result<Footer, String> {
    let trailer = bytes.len().checked_sub(TRAILER_BYTES).and_then(|at| bytes.get(at..));
    let trailer = Trailer::read(trailer.unwrap_or_default()).map_err(|error| error.to_string())?;
    if trailer.footer_position != object.footer_position {
        return Err("the object's index is not at the position that the remote manifest records".to_owned());
    }
    let footer = decode_footer(bytes, &trailer).map_err(|error| error.to_string())?;
    // The manifest does not record whether a run is compacted, and may extend a run back over empty offsets.
    let is = |found: &Run, run: &Run| {
        run.base_offset <= found.base_offset
            && *run == Run { compacted: false, base_offset: run.base_offset, ..*found }
    };
    if let Some(run) = runs.iter().find(|run| !footer.runs.iter().any(|found| is(found, run))) {
        let (from, to) = (run.base_offset, run.end_offset);
        return Err(format!(
            "the object's index lacks the offsets {from}..{to} that the remote manifest records"
        ));
    }
    Ok(footer)
}
