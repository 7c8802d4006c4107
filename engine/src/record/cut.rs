//! Step 3 of a read: splits stored bytes into verified batches of one partition, up to the visible end.
//! It unpacks the compressed units that hold wanted offsets.

use thalweg_io::View;

use crate::ids::{Offset, PartitionId};
use crate::planted::{Planted, planted};
use crate::record::blocks::unpack_block;
use crate::record::{BatchHeader, BatchView, check_batch, unpack};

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
#[derive(Clone, Copy, Debug, serde::Serialize, serde::Deserialize)]
pub(crate) struct Bounds {
    pub partition: PartitionId,
    /// Batches that end at or before this offset are left out.
    pub from: Offset,
    /// Batches that start at or after this offset are left out.
    pub end: Offset,
}

/// What the index says a piece holds.
#[derive(Debug, serde::Serialize, serde::Deserialize)]
pub(crate) struct Expected {
    pub base: Offset,
    pub end: Offset,
    /// The number of stored batches, in which a unit counts once.
    pub batches: usize,
    /// Whether it is a unit in the WAL, which a truncation may have cut at `end`.
    pub may_end_later: bool,
}

/// A stored batch, and its position in a piece.
type Stored = (usize, BatchHeader);

/// Verifies the stored batches of `piece` without unpacking any, and checks them against the index entry.
/// Intact batches with other offsets are stale or misplaced data, so they are reported as corruption.
///
/// # Errors
/// [`Flaw`] if a batch is corrupt, belongs to another partition, is out of order or is not `expected`.
pub(crate) fn check_piece(
    piece: &Piece,
    expected: &Expected,
    partition: PartitionId,
) -> Result<Vec<Stored>, Flaw> {
    let (mut found, mut at, mut next) = (Vec::<Stored>::new(), 0, Offset(0));
    while at < piece.bytes.len() {
        let checked = if planted(Planted::BatchUnchecked) {
            BatchHeader::read(&piece.bytes[at..])
        } else {
            check_batch(&piece.bytes[at..])
        };
        let header = checked.map_err(|error| piece.flaw(at, error))?;
        if header.partition != partition || header.base_offset < next {
            let (partition, base) = (header.partition, header.base_offset);
            let reason =
                format!("found a batch of partition {partition} at offset {base}, not expected here");
            return Err(piece.flaw(at, reason));
        }
        next = header.end_offset();
        found.push((at, header));
        at += header.stride();
    }
    let first = found.first().map(|(_, header)| header.base_offset);
    let next = if expected.may_end_later { next.min(expected.end) } else { next };
    if (first, next, found.len()) != (Some(expected.base), expected.end, expected.batches)
        && !planted(Planted::PlaceUnchecked)
        && !planted(Planted::IndexUnchecked)
    {
        let Expected { base, end, .. } = expected;
        return Err(piece.flaw(0, format!("does not hold the expected batches for offsets {base}..{end}")));
    }
    Ok(found)
}

/// Verifies `piece` as [`check_piece`] does, and appends its batches that lie in `bounds` to `out`.
///
/// # Errors
/// [`Flaw`] if the piece is corrupt or does not match `expected`.
pub(crate) fn cut_expected(
    piece: &Piece,
    expected: &Expected,
    bounds: &Bounds,
    out: &mut Vec<BatchView>,
) -> Result<(), Flaw> {
    let is_intact = |(at, _): &Stored| check_batch(&piece.bytes[*at..]).is_ok();
    if expected.batches > 1
        && let Some(stored) = find_point(piece, expected, bounds).filter(is_intact)
    {
        return piece.cut(stored, bounds, out);
    }
    let found = check_piece(piece, expected, bounds.partition)?;
    found.into_iter().filter(|(_, it)| wanted(it, bounds)).try_for_each(|it| piece.cut(it, bounds, out))
}

/// A part of the batch that has the only offset in `bounds`, if a unit allows unpacking just that part.
/// Otherwise, or if the unit is corrupt, use [`cut_expected`].
pub(crate) fn cut_block(piece: &Piece, expected: &Expected, bounds: &Bounds) -> Option<BatchView> {
    let (at, header) = find_point(piece, expected, bounds).filter(|(_, header)| header.is_unit())?;
    let stored = &piece.bytes[at..at + header.len as usize];
    if !matches!(piece.bytes, View::Cache(_)) {
        check_batch(stored).ok()?;
    }
    unpack_block(&header, stored, bounds.from)
}

impl Piece {
    fn flaw(&self, at: usize, reason: impl ToString) -> Flaw {
        Flaw { position: self.position + at as u64, reason: reason.to_string() }
    }

    /// Appends a verified batch to `out`, or if it is a unit, its batches that lie in `bounds`.
    fn cut(&self, (at, header): Stored, bounds: &Bounds, out: &mut Vec<BatchView>) -> Result<(), Flaw> {
        let bytes = self.bytes.slice(at..at + header.len as usize);
        if header.is_unit() {
            let batches = unpack(&header, &bytes).map_err(|error| self.flaw(at, error))?;
            out.extend(batches.into_iter().filter(|batch| wanted(batch.header(), bounds)));
        } else {
            out.push(BatchView::checked(header, bytes));
        }
        Ok(())
    }
}

/// The batch that holds the only offset in `bounds`, going by headers that are not verified. If there is
/// none, only the whole piece can tell compaction from corruption.
fn find_point(piece: &Piece, expected: &Expected, bounds: &Bounds) -> Option<Stored> {
    if bounds.end != bounds.from.plus(1) {
        return None;
    }
    let mut at = 0;
    let mut header = BatchHeader::read(&piece.bytes).ok().filter(|it| it.base_offset == expected.base)?;
    while header.end_offset() <= bounds.from {
        at += header.stride();
        header = BatchHeader::read(piece.bytes.get(at..)?).ok()?;
    }
    let is_found = header.partition == bounds.partition && header.base_offset <= bounds.from;
    is_found.then_some((at, header))
}

fn wanted(header: &BatchHeader, bounds: &Bounds) -> bool {
    header.end_offset() > bounds.from && header.base_offset < bounds.end
}
