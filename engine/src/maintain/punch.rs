//! Frees the removed records of a segment in place, for a disk that is too full to rewrite it.
//!
//! The footer stays, and still lists those records. Nothing reads them, and the purge later rewrites the
//! segment.

use std::io::ErrorKind;
use std::ops::Range;
use std::rc::Rc;

use thalweg_io::{BLOCK, Backend};

use crate::ids::FileNumber;
use crate::maintain::MaintainError;
use crate::manifest::SegmentMeta;
use crate::segment::IndexEntry;
use crate::state::Core;

/// Punches holes in a segment that no other task has taken. It is not tried again until more of it is
/// removed.
pub(super) async fn punch_segment(core: &Rc<Core>, file: FileNumber) -> Result<(), MaintainError> {
    let meta = {
        let segments = &mut core.state_mut().segments;
        assert!(segments.take(file), "the segment is idle");
        segments
            .update(file, |segment| segment.removed.iter_mut().for_each(|removed| removed.is_punched = true));
        segments.get(file).map(|segment| segment.meta.clone())
    };
    let Some(meta) = meta else { return Ok(()) };
    let punched = punch_taken(core, &meta).await;
    let segments = &mut core.state_mut().segments;
    segments.give_back(file);
    segments.lacks_holes =
        matches!(&punched, Err(MaintainError::Io(it)) if it.kind() == ErrorKind::Unsupported);
    punched
}

async fn punch_taken(core: &Rc<Core>, meta: &SegmentMeta) -> Result<(), MaintainError> {
    let (file, path) = (meta.file, core.path(meta.file));
    let read = core.files.footer(&core.scheduler, path.clone(), meta).await;
    let (open, footer) = read.map_err(|source| MaintainError::Segment { file, partition: None, source })?;
    let (live, _) = footer.in_file_order(|id, end| core.state().is_removed(id, end));
    // On a full disk, freeing space for the log takes priority over a backup in progress.
    if core.state().backup.is_pinned(file) {
        core.state_mut().backup.release();
    }
    // A backup may have linked it since the policy chose it.
    if core.is_shared(file) {
        core.state_mut().segments.update(file, |segment| segment.set_linked(true));
        return Ok(());
    }
    // The removals are durable in the WAL, but `verify` sees only those in the manifest. The disk may have no
    // space for that edit until the holes are punched.
    let is_recorded = core.state().catalog.is_empty() || record_removals(core).await?;
    let mut punched_bytes = 0;
    for hole in holes(&live, open.trailer().footer_position) {
        punched_bytes += hole.end - hole.start;
        core.reactor.with_backend(|backend| backend.punch_hole(&path, hole))?;
        core.reactor.yield_now().await;
    }
    core.state_mut().segments.update(file, |segment| segment.punched_bytes = punched_bytes);
    if !is_recorded {
        record_removals(core).await?;
    }
    Ok(())
}

/// Commits the pending removals to the manifest. Returns whether that succeeded.
async fn record_removals(core: &Rc<Core>) -> Result<bool, MaintainError> {
    match core.commit_manifest(Vec::new()).await.map_err(MaintainError::from) {
        Err(error) if error.is_fatal() => Err(error),
        committed => Ok(committed.is_ok()),
    }
}

/// The whole blocks before `end` that hold nothing of the `live` entries, which are in file order.
fn holes(live: &[IndexEntry], end: u64) -> Vec<Range<u64>> {
    let (mut holes, mut free_from) = (Vec::new(), 0u64);
    let used = live.iter().map(|entry| entry.position..entry.position + u64::from(entry.bytes));
    for used in used.chain(std::iter::once(end..end)) {
        let hole = free_from.next_multiple_of(BLOCK as u64)..used.start / BLOCK as u64 * BLOCK as u64;
        holes.extend(Some(hole).filter(|hole| !hole.is_empty()));
        free_from = free_from.max(used.end);
    }
    holes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::Offset;

    #[test]
    fn holes_spare_every_block_with_a_live_byte() {
        let entry = |(position, bytes)| {
            let (base_offset, end_offset) = (Offset(0), Offset(1));
            IndexEntry {
                base_offset,
                end_offset,
                position,
                max_timestamp_ms: 0,
                bytes,
                batches: 1,
                spread: Default::default(),
                behind_s: 0,
                expansion: 0,
            }
        };
        let live = [(4104, 4096), (12_280, 8), (20_480, 4096)].map(entry);
        assert_eq!(holes(&live, 40_960), [0..4096, 12_288..20_480, 24_576..40_960]);
        assert_eq!(holes(&[], 8192).pop(), Some(0..8192));
    }
}
