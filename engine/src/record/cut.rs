//! Step 3 of a read: splits stored bytes into verified batches of one partition, up to the visible end.

use thalweg_io::View;

use crate::ids::{Offset, PartitionId};
use crate::planted::{Planted, planted};
use crate::record::{BatchHeader, BatchView, check_batch};

/// Stored bytes that hold consecutive batches.
#[derive(Debug)]
pub(crate) struct Piece {
    pub bytes: View,
    /// The position of these bytes in their file, for error messages.
    pub position: u64,
}

/// The position and description of corruption in stored bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Flaw {
    pub position: u64,
    pub reason: String,
}

/// The partition and offset range that a reader may see.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Bounds {
    pub partition: PartitionId,
    /// Batches that end at or before this offset are left out.
    pub from: Offset,
    /// Batches that start at or after this offset are left out.
    pub end: Offset,
}

/// Appends the batches of `piece` that lie in `bounds` to `out`.
///
/// # Errors
/// [`Flaw`] at the first batch that is corrupt, belongs to another partition or is out of order. The batches
/// before it stay in `out`.
fn cut_piece(piece: &Piece, bounds: &Bounds, out: &mut Vec<BatchView>) -> Result<(), Flaw> {
    let mut at = 0;
    let mut next = out.last().map_or(Offset(0), BatchView::end_offset);
    while at < piece.bytes.len() {
        let flaw = |reason: String| Flaw { position: piece.position + at as u64, reason };
        let checked = if planted(Planted::BatchUnchecked) {
            BatchHeader::read(&piece.bytes[at..])
        } else {
            check_batch(&piece.bytes[at..])
        };
        let header = checked.map_err(|error| flaw(error.to_string()))?;
        if header.partition != bounds.partition || header.base_offset < next {
            let (partition, base) = (header.partition, header.base_offset);
            return Err(flaw(format!(
                "found a batch of partition {partition} at offset {base}, not expected here"
            )));
        }
        next = header.end_offset();
        if wanted(&header, bounds) {
            let bytes = piece.bytes.slice(at..at + header.len as usize);
            out.push(BatchView::checked(header, bytes));
        }
        at += header.stride();
    }
    Ok(())
}

/// What the index says a piece holds.
#[derive(Debug)]
pub(crate) struct Expected {
    pub base: Offset,
    pub end: Offset,
    pub batches: usize,
}

/// Like [`cut_piece`], but also checks the piece against its index entry. Intact batches with other offsets
/// are stale or misplaced data, so they are reported as corruption instead of being skipped.
///
/// # Errors
/// [`Flaw`] if the piece is corrupt or does not match `expected`.
pub(crate) fn cut_expected(
    piece: &Piece,
    expected: &Expected,
    bounds: &Bounds,
    out: &mut Vec<BatchView>,
) -> Result<(), Flaw> {
    if let Some(batch) = find_point(piece, expected, bounds) {
        out.push(batch);
        return Ok(());
    }
    let all = Bounds { partition: bounds.partition, from: Offset(0), end: Offset(u64::MAX) };
    let mut found = Vec::new();
    cut_piece(piece, &all, &mut found)?;
    let first = found.first().map(BatchView::base_offset);
    let last = found.last().map(BatchView::end_offset);
    if (first, last, found.len()) != (Some(expected.base), Some(expected.end), expected.batches)
        && !planted(Planted::PlaceUnchecked)
        && !planted(Planted::IndexUnchecked)
    {
        let reason =
            format!("does not hold the expected batches for offsets {}..{}", expected.base, expected.end);
        return Err(Flaw { position: piece.position, reason });
    }
    out.extend(found.into_iter().filter(|batch| wanted(batch.header(), bounds)));
    Ok(())
}

/// The intact batch that holds the only offset in `bounds`, without verifying its neighbours. If there is
/// none, only the whole piece can tell compaction from corruption.
fn find_point(piece: &Piece, expected: &Expected, bounds: &Bounds) -> Option<BatchView> {
    if expected.batches == 1 || bounds.end != bounds.from.plus(1) {
        return None;
    }
    let mut at = 0;
    let mut header = BatchHeader::read(&piece.bytes).ok().filter(|it| it.base_offset == expected.base)?;
    while header.end_offset() <= bounds.from {
        at += header.stride();
        header = BatchHeader::read(piece.bytes.get(at..)?).ok()?;
    }
    check_batch(&piece.bytes[at..]).ok()?;
    let is_found = header.partition == bounds.partition && header.base_offset <= bounds.from;
    is_found.then(|| BatchView::checked(header, piece.bytes.slice(at..at + header.len as usize)))
}

fn wanted(header: &BatchHeader, bounds: &Bounds) -> bool {
    header.end_offset() > bounds.from && header.base_offset < bounds.end
}
