//! The rule that tells whether compaction has dropped a tombstone before a reader has read it.
//!
//! A reader needs a tombstone only if it may have read a value that the tombstone deletes. Compaction removes
//! those values first, and the *clean end* says how far it has come: no tombstone before that offset has a
//! value left. So a replay may miss the tombstones before the clean end at which it began, and no others.
//! A tombstone expires only `tombstone_age_ms` after the clean end has passed it, which fails no replay that
//! is shorter than that.
//!
//! The disk and the store are compacted separately, so each fetch reports the clean end of its own source,
//! from before it has read. The lowest one that a reader has met counts.

use crate::ids::Offset;

/// Which dropped tombstones a position may miss: those that were gone when it was chosen, and for a replay
/// also those whose values were gone then.
///
/// The default is a position that is chosen at its first [`check`](Self::check).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tombstones {
    since: Option<Offset>,
}

impl Tombstones {
    /// The rule for a position that was stored with this [`since`](Self::since).
    #[must_use]
    pub fn resumed(since: Offset) -> Tombstones {
        Tombstones { since: Some(since) }
    }

    /// The rule for a position that is chosen now. The arguments are those of [`check`](Self::check).
    #[must_use]
    pub fn chosen(offset: Offset, dropped_end: Offset, clean_end: Offset) -> Tombstones {
        // Only a replay begins at the start, or among records that have lost tombstones.
        let is_replay = offset == Offset(0) || offset < dropped_end;
        Tombstones::resumed(if is_replay { clean_end } else { dropped_end })
    }

    /// What to store with the position: it may miss the tombstones before this offset.
    #[must_use]
    pub fn since(self) -> Offset {
        self.since.unwrap_or_default()
    }

    pub(crate) fn is_new(self) -> bool {
        self.since.is_none()
    }

    /// Whether a reader at `offset` can go on in a partition whose last dropped tombstone is just before
    /// `dropped_end`. `clean_end` is that of the records that it is about to return. Pass offset 0 for a
    /// reader that has yet to read from the start, because it has no key that a tombstone could delete.
    #[must_use]
    pub fn check(&mut self, offset: Offset, dropped_end: Offset, clean_end: Offset) -> bool {
        let Some(since) = self.since.filter(|_| offset > Offset(0)) else {
            *self = Tombstones::chosen(offset, dropped_end, clean_end);
            return true;
        };
        self.since = Some(since.min(clean_end));
        dropped_end <= offset.max(self.since())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(rule: &mut Tombstones, offset: u64, dropped_end: u64, clean_end: u64) -> bool {
        rule.check(Offset(offset), Offset(dropped_end), Offset(clean_end))
    }

    #[test]
    fn a_replay_may_miss_only_the_tombstones_whose_values_were_gone() {
        let mut rule = Tombstones::default();
        assert!(check(&mut rule, 0, 3, 10) && check(&mut rule, 1, 10, 20));
        assert!(!check(&mut rule, 2, 11, 20));
        assert!(check(&mut Tombstones::resumed(rule.since()), 2, 10, 20));
        assert!(!check(&mut Tombstones::resumed(rule.since()), 2, 11, 20));
    }

    #[test]
    fn a_replay_that_moves_to_a_less_compacted_copy_is_excused_from_less() {
        let mut rule = Tombstones::default();
        assert!(check(&mut rule, 0, 0, 10) && check(&mut rule, 1, 0, 4));
        assert!(check(&mut rule, 2, 4, 20) && !check(&mut rule, 2, 5, 20));
    }

    #[test]
    fn a_new_position_may_miss_only_the_tombstones_that_are_gone() {
        let mut rule = Tombstones::default();
        assert!(check(&mut rule, 5, 3, 10) && !check(&mut rule, 5, 6, 10));
    }

    #[test]
    fn a_tombstone_that_was_read_is_missed_by_an_earlier_stored_position() {
        let mut rule = Tombstones::resumed(Offset(0));
        assert!(check(&mut rule, 2, 0, 10) && check(&mut rule, 8, 6, 10));
        assert!(!check(&mut Tombstones::resumed(rule.since()), 4, 6, 10));
    }
}
