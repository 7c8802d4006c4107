//! Groups the pieces that a fetch wants into device requests: a pure function.

use thalweg_io::{BLOCK, View};

use crate::ids::{FileNumber, Offset};
use crate::record::cut::Expected;

/// The widest gap between two pieces that is cheaper to read over than to skip.
const GAP_BYTES_MAX: u64 = 64 << 10;
/// The most requests for one fetch. They are all issued at once.
pub(super) const EXTENTS_MAX: usize = 16;

/// The location of some batches: an entry of a segment's index, or one batch in the WAL.
#[derive(Debug)]
pub(super) struct Place {
    pub file: FileNumber,
    pub position: u64,
    pub len: u32,
    /// At least `len`, and at least the bytes of its batches once they are unpacked.
    pub unpacked_len: u32,
    pub expected: Expected,
    /// Where a reader continues after it: past its last batch if compaction removed what followed.
    pub next: Offset,
}

/// Whole blocks of one file, and the places in them. Never empty.
#[derive(Debug)]
pub(super) struct Extent {
    pub file: FileNumber,
    pub start: u64,
    pub end: u64,
    pub places: Vec<Place>,
    /// Its bytes, if they are in memory. It is then exactly one place, and needs no request.
    pub shared: Option<View>,
}

/// Takes places in order while their blocks come to at most `total_max` bytes, in extents of at most
/// `extent_max` bytes. The first place of the fetch, and of each extent, is taken whatever its size.
/// The total includes what unpacking adds. `find` returns the bytes of a place that is in memory.
pub(super) fn extents(
    places: impl Iterator<Item = Place>,
    find: impl Fn(&Place) -> Option<View>,
    extent_max: u64,
    total_max: u64,
) -> Vec<Extent> {
    let (mut extents, mut total, mut requests) = (Vec::<Extent>::new(), 0, 0);
    for place in places {
        total += u64::from(place.unpacked_len - place.len);
        if let shared @ Some(_) = find(&place) {
            let (file, start, len) = (place.file, place.position, u64::from(place.len));
            total += len;
            if !extents.is_empty() && total > total_max {
                break;
            }
            extents.push(Extent { file, start, end: start + len, places: vec![place], shared });
            continue;
        }
        let start = place.position / BLOCK as u64 * BLOCK as u64;
        // Positions come from the disk and may be corrupt, so saturate here and let the read fail.
        let end = start
            .saturating_add((place.position - start + u64::from(place.len)).next_multiple_of(BLOCK as u64));
        let joins = |last: &&mut Extent| {
            let is_near =
                start >= last.start && end >= last.end && start.saturating_sub(last.end) <= GAP_BYTES_MAX;
            last.file == place.file && last.shared.is_none() && is_near && end - last.start <= extent_max
        };
        if let Some(last) = extents.last_mut().filter(joins) {
            total += end - last.end;
            if total > total_max {
                break;
            }
            last.end = end;
            last.places.push(place);
        } else {
            total += end - start;
            if !extents.is_empty() && (total > total_max || requests == EXTENTS_MAX) {
                break;
            }
            requests += 1;
            extents.push(Extent { file: place.file, start, end, places: vec![place], shared: None });
        }
    }
    extents
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// The file whose places are in memory.
    const SHARED: u64 = 9;

    /// Places are file, position and length; `want` has the number of them in each extent.
    #[track_caller]
    fn check(places: &[(u64, u64, u32)], extent_max: u64, total_max: u64, want: &[usize]) {
        let place = |&(file, position, len): &(u64, u64, u32)| {
            let expected = Expected { base: Offset(0), end: Offset(1), batches: 1, may_end_later: false };
            Place { file: FileNumber(file), position, len, unpacked_len: len, expected, next: Offset(1) }
        };
        let find = |place: &Place| (place.file.0 == SHARED).then(|| View::copy_of(&[]));
        let found = extents(places.iter().map(place), find, extent_max, total_max);
        assert_eq!(found.iter().map(|extent| extent.places.len()).collect::<Vec<_>>(), want);
    }

    #[test]
    fn neighbours_share_a_request() {
        check(&[], MIB, MIB, &[]);
        check(&[(1, 0, 100), (1, 69_632, 100), (1, 143_360, 100)], MIB, MIB, &[2, 1]);
        check(&[(1, 8192, 100), (1, 0, 100)], MIB, MIB, &[1, 1]);
        check(&[(1, 0, 100), (2, 100, 100)], MIB, MIB, &[1, 1]);
        check(&[(1, 0, 4096), (1, 4096, 4096), (1, 8192, 1)], 8192, MIB, &[2, 1]);
    }

    #[test]
    fn a_fetch_is_bounded_but_never_empty() {
        check(&[(1, 100, 1 << 20), (1, 2 * MIB, 1)], 4096, 4096, &[1]);
        check(&[(1, 4000, 200), (1, 8100, 100)], MIB, 8192, &[1]);
        let scattered: Vec<_> = (0..100).map(|nth| (1, nth * MIB, 100)).collect();
        check(&scattered, MIB, MIB, &[1; EXTENTS_MAX]);
    }

    #[test]
    fn places_in_memory_count_as_bytes_but_not_as_requests() {
        let mixed: Vec<_> = (0..100).map(|nth| ([1, SHARED][nth as usize % 2], nth * MIB, 100)).collect();
        check(&mixed, MIB, MIB, &[1; 2 * EXTENTS_MAX]);
        check(&[(SHARED, 0, 100); 5], MIB, 350, &[1; 3]);
        check(&[(SHARED, 0, 100); 5], MIB, 1, &[1]);
    }
}
