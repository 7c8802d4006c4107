//! The rule that tells whether compaction has dropped a tombstone before a reader has read it.

use crate::ids::Offset;

/// Which dropped tombstones a position may miss: those that were gone when it was chosen, and during a
/// replay those that the partition had when the replay began. The values of most of those are long gone too,
/// so a replay would otherwise fail whenever one of them gets old.
///
/// The default is a position that is chosen at its first [`check`](Self::check).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tombstones {
    since: Option<Offset>,
    /// None before the first check, and 0 if the position does not replay.
    replay_end: Option<Offset>,
}

impl Tombstones {
    /// The rule for a position that was stored with this [`since`](Self::since).
    #[must_use]
    pub fn resumed(since: Offset) -> Tombstones {
        Tombstones { since: Some(since), replay_end: None }
    }

    /// What to store with the position: it may miss the tombstones before this offset.
    #[must_use]
    pub fn since(self) -> Offset {
        self.since.unwrap_or_default()
    }

    /// Whether a position at `offset` is still within its replay.
    #[must_use]
    pub fn is_replaying_at(self, offset: Offset) -> bool {
        self.replay_end.is_some_and(|end| offset < end)
    }

    /// Whether the position began at the partition's start, or among records that had lost tombstones.
    pub(crate) fn began_as_replay(self) -> bool {
        self.is_replaying_at(Offset(0))
    }

    pub(crate) fn is_new(self) -> bool {
        self.since.is_none()
    }

    /// Whether a reader at `offset` can go on in a partition that ends at `end`, and whose last dropped
    /// tombstone is just before `dropped_end`. Pass offset 0 for a reader that has yet to read from the
    /// start, because it has no key that a tombstone could delete.
    #[must_use]
    pub fn check(&mut self, offset: Offset, dropped_end: Offset, end: Offset) -> bool {
        let since = *self.since.get_or_insert(dropped_end);
        let is_at_start = offset == Offset(0);
        if !is_at_start && dropped_end > offset.max(since).max(self.replay_end.unwrap_or_default()) {
            return false;
        }
        let replay_end = match self.replay_end {
            Some(replay_end) if !is_at_start => replay_end,
            _ if is_at_start || offset < since => end.max(dropped_end),
            _ => Offset(0),
        };
        self.replay_end = Some(replay_end);
        // A tombstone that the reader has passed is not excused: its stored position may lie before it.
        self.since = Some(since.max(dropped_end.min(replay_end)));
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(rule: &mut Tombstones, offset: u64, dropped_end: u64, end: u64) -> bool {
        rule.check(Offset(offset), Offset(dropped_end), Offset(end))
    }

    #[test]
    fn a_replay_may_miss_only_the_tombstones_that_preceded_it() {
        let mut rule = Tombstones::default();
        assert!(check(&mut rule, 0, 3, 10) && check(&mut rule, 1, 10, 20));
        assert!(!check(&mut rule, 2, 11, 20));
        assert!(check(&mut Tombstones::resumed(rule.since()), 2, 10, 20));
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
