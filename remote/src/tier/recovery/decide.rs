//! What a takeover does with a partition that both the disk and the store have: a pure decision.
//!
//! The store decides where the partition starts, and which records it has. The disk adds only its *tail*, the
//! records after the store's end. The first row that fits holds:
//!
//! | The disk has | The partition |
//! |---|---|
//! | Other records, or records that may be others | is recovered from the store |
//! | No tail, and fewer records, a trim that the store lacks, or values that may be erased | is recovered |
//! | A tail that starts after a hole | is recovered |
//! | A tail, and a trim of records that another directory may have written | is recovered |
//! | Anything else | is kept, from the store's start on |
//!
//! Only creating the partition again undoes a trim, and that would drop the tail. So a trim of the
//! directory's own records stands with its tail. It was made while the directory was the owner, as far as it
//! knew.

use std::ops::Range;

use thalweg::Offset;

use super::compare::Comparison;

/// What is known of one partition.
#[derive(Clone, Debug)]
pub(super) struct Sides {
    pub stored: Range<Offset>,
    pub on_disk: Range<Offset>,
    /// The end of the records that the directory knows to have uploaded.
    pub uploaded_end: Offset,
    /// The directory's last trim.
    pub trimmed_to: Offset,
    /// That of the later offsets that both sides have.
    pub comparison: Comparison,
    /// Whether the ids or the directory's copy of the manifest show that both are one partition.
    pub is_same_entry: bool,
    /// Whether either side has it as tiered. A local partition's entry is only a remainder.
    pub is_tiered: bool,
    /// Whether the store may have erased values that the disk still has.
    pub may_be_erased: bool,
    /// Whether this is a copy whose original may have uploaded its records.
    pub has_original: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Decision {
    /// Otherwise the partition starts again on disk where it ends in the store.
    pub keeps: bool,
    /// The records that only the disk has, and that the takeover drops. The range may be empty.
    pub dropped: Range<Offset>,
}

impl Sides {
    /// The offset from which the store has never had the disk's records.
    fn only_on_disk_from(&self) -> Offset {
        let common_end = self.stored.end.min(self.on_disk.end);
        let shared_end = match self.comparison {
            Comparison::Same => common_end,
            Comparison::DiffersFrom(offset) => offset,
            Comparison::Unknown if self.has_original => common_end,
            Comparison::Unknown => Offset(0),
        };
        shared_end.max(self.uploaded_end).max(self.on_disk.start)
    }

    /// Whether the store has records that this directory does not know to have uploaded.
    fn has_unknown_records(&self) -> bool {
        self.stored.end > self.uploaded_end.max(self.stored.start)
    }

    fn keeps(&self) -> bool {
        let is_same = match self.comparison {
            Comparison::Same => true,
            Comparison::DiffersFrom(_) => false,
            // Another directory has written records that cannot be compared.
            Comparison::Unknown if !self.has_original && self.has_unknown_records() => false,
            Comparison::Unknown => self.is_same_entry,
        };
        if !is_same {
            return false;
        }
        let trims_store = self.trimmed_to > self.stored.start && !self.stored.is_empty();
        if self.on_disk.end <= self.stored.end {
            return self.on_disk.end == self.stored.end && !trims_store && !self.may_be_erased;
        }
        if self.is_tiered && self.on_disk.start > self.stored.end.max(self.trimmed_to) {
            return false;
        }
        let knows_stored = self.comparison == Comparison::Same || !self.has_unknown_records();
        !trims_store || knows_stored
    }

    pub(super) fn decide(&self) -> Decision {
        let keeps = self.keeps();
        let dropped_end = if keeps { self.stored.start } else { self.on_disk.end };
        Decision { keeps, dropped: self.only_on_disk_from().min(dropped_end)..dropped_end }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An owner that has uploaded up to offset 3, and has since been replaced.
    fn displaced(stored: Range<u64>, on_disk: Range<u64>, comparison: Comparison) -> Sides {
        Sides {
            stored: Offset(stored.start)..Offset(stored.end),
            on_disk: Offset(on_disk.start)..Offset(on_disk.end),
            uploaded_end: Offset(3),
            trimmed_to: Offset(0),
            comparison,
            is_same_entry: true,
            is_tiered: true,
            may_be_erased: false,
            has_original: false,
        }
    }

    fn backup(stored: Range<u64>, on_disk: Range<u64>, comparison: Comparison) -> Sides {
        let sides = displaced(stored, on_disk, comparison);
        Sides { uploaded_end: Offset(0), has_original: true, ..sides }
    }

    #[track_caller]
    fn check(sides: Sides, keeps: bool, dropped: Option<Range<u64>>) {
        let decision = sides.decide();
        let found = Some(decision.dropped.start.0..decision.dropped.end.0).filter(|it| !it.is_empty());
        assert_eq!((decision.keeps, found), (keeps, dropped));
    }

    #[test]
    fn the_disk_adds_only_a_tail_that_continues_the_store() {
        check(displaced(0..3, 0..8, Comparison::Unknown), true, None);
        check(displaced(0..5, 0..8, Comparison::DiffersFrom(Offset(3))), false, Some(3..8));
        check(displaced(0..5, 0..8, Comparison::Unknown), false, Some(3..8));
        check(displaced(5..5, 0..8, Comparison::Unknown), true, Some(3..5));
        check(displaced(9..12, 0..8, Comparison::Unknown), false, Some(3..8));
        check(backup(0..5, 0..8, Comparison::Same), true, None);
        check(backup(0..9, 0..8, Comparison::Same), false, None);
        check(backup(9..12, 0..8, Comparison::Unknown), false, None);
        check(backup(0..5, 6..8, Comparison::Unknown), false, Some(6..8));
        check(Sides { is_tiered: false, ..backup(0..5, 6..8, Comparison::Unknown) }, true, None);
    }

    #[test]
    fn nothing_that_the_store_has_erased_returns() {
        let recreated = Sides { is_same_entry: false, ..backup(0..0, 0..8, Comparison::Unknown) };
        check(recreated, false, Some(0..8));
        let recreated = Sides { is_same_entry: false, ..displaced(0..0, 0..3, Comparison::Unknown) };
        check(recreated, false, None);
        check(Sides { may_be_erased: true, ..backup(0..8, 0..8, Comparison::Same) }, false, None);
    }

    #[test]
    fn a_trim_stands_only_with_a_tail_and_for_the_directorys_own_records() {
        let trimmed = |sides: Sides| Sides { trimmed_to: sides.on_disk.start, ..sides };
        check(trimmed(displaced(0..3, 2..3, Comparison::Unknown)), false, None);
        check(trimmed(displaced(0..3, 2..8, Comparison::Unknown)), true, None);
        check(trimmed(displaced(0..3, 5..8, Comparison::Unknown)), true, None);
        check(trimmed(displaced(0..5, 5..8, Comparison::Unknown)), false, Some(5..8));
        check(trimmed(displaced(3..3, 5..8, Comparison::Unknown)), true, None);
        check(trimmed(backup(0..3, 2..8, Comparison::Same)), true, None);
        check(trimmed(backup(0..3, 5..8, Comparison::Unknown)), false, Some(5..8));
    }
}
