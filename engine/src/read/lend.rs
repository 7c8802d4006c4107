//! Step 2, from memory: takes a response from the tail cache or from the open group.

use thalweg_io::View;

use crate::ids::Offset;
use crate::mailbox::fetch::{FetchRequest, Found, ReadFrom, Unchecked};
use crate::record::BatchView;
use crate::record::cut::{Bounds, Piece};
use crate::state::State;
use crate::state::cache::TailCache;
use crate::state::partitions::TailEntry;

/// The most tail batches in one response, because collecting them delays the next commit.
pub(super) const LENT_MAX: usize = 4096;
/// The same limit for an upload to tiered storage, which sends its next fetch at once.
const LENT_TO_UPLOAD_MAX: usize = 1024;

/// Returns a function that tells whether each further batch fits into the response. The first always fits.
fn byte_limit(request: &FetchRequest) -> impl FnMut(u32) -> bool {
    let (mut bytes, bytes_max) = (0, u64::from(request.bytes_max));
    move |len| {
        let is_first = bytes == 0;
        bytes += u64::from(len);
        is_first || bytes <= bytes_max
    }
}

/// The cached prefix of `entries`, within the fetch's limits. `None` if the first entry is not cached.
pub(super) fn lend<'a>(
    cache: &TailCache,
    mut entries: impl Iterator<Item = &'a TailEntry> + Clone,
    request: &FetchRequest,
    bounds: &Bounds,
) -> Option<Found> {
    let mut fits = byte_limit(request);
    let has_units = entries.clone().next()?.is_unit();
    // A response of plain batches ends before a unit, so that its reader need not verify them.
    let fitting = entries.clone().take_while(|it| (has_units || !it.is_unit()) && fits(it.unpacked_len));
    let count_max = if request.for_history { LENT_TO_UPLOAD_MAX } else { LENT_MAX };
    let count_max = count_max.min(request.batches_max as usize);
    let lent = cache.lend(fitting.take(count_max).map(|entry| (entry.position, entry.len as usize)));
    if has_units {
        return lend_units(entries.zip(lent), request, bounds);
    }
    if request.for_history && !request.check {
        let lent: Vec<_> = lent.collect();
        let next = entries.nth(lent.len().checked_sub(1)?)?.end_offset();
        return Some(Found { lent, next, ..Found::default() });
    }
    let batches: Vec<_> = lent.map_while(BatchView::of_cached).collect();
    Some(Found { next: batches.last()?.end_offset(), batches, ..Found::default() })
}

/// Leaves the unpacking to the reader, so that it delays no commit. If the shard has to check, it unpacks
/// only the first unit, and returns `None` if that is corrupt.
fn lend_units<'a>(
    cached: impl Iterator<Item = (&'a TailEntry, View)>,
    request: &FetchRequest,
    bounds: &Bounds,
) -> Option<Found> {
    let mut pieces = cached.map(|(entry, bytes)| {
        let piece = Piece { bytes, position: entry.position.0 };
        // A truncation or the high watermark may lie inside a unit.
        let bounds = Bounds { end: bounds.end.min(entry.end_offset()), ..*bounds };
        Unchecked { piece, expected: entry.expected(), bounds }
    });
    let after = |last: &Unchecked| last.bounds.end.max(bounds.from);
    if request.check {
        let first = pieces.next()?;
        return Some(Found { batches: first.cut().ok()?, next: after(&first), ..Found::default() });
    }
    let unchecked: Vec<_> = pieces.collect();
    Some(Found { next: after(unchecked.last()?), unchecked, ..Found::default() })
}

/// Batches of the open group, from the one that holds `from` on. None if it has no copy of that one.
pub(super) fn lend_open(state: &State, request: &FetchRequest, from: Offset) -> Option<Found> {
    let is_wanted = |it: &&BatchView| it.header().partition == request.partition && it.end_offset() > from;
    let (wanted, mut fits) = (state.open_batches.iter().filter(is_wanted), byte_limit(request));
    let batches = Vec::from_iter(wanted.take_while(|batch| fits(batch.header().len)).cloned());
    let is_found = batches.first()?.base_offset() <= from && !matches!(request.from, ReadFrom::Timestamp(_));
    let next = batches.last()?.end_offset();
    is_found.then(|| Found { next, batches, ..Found::default() })
}
