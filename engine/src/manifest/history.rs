//! A shard's history: which opening of the log wrote which commit groups.
//!
//! A log that returns to an earlier copy of itself reuses offsets and group numbers for other records. Its
//! next opening has a new random id, though. So a reader that remembers which opening wrote the last group
//! that it read can tell whether that group is still part of the log, even if its records are gone.

use std::sync::Arc;

use crate::ids::GroupNumber;
use crate::wire::{Fields, Malformed};

/// The most openings that a shard remembers. Each takes 16 bytes of the manifest.
const OPENINGS_MAX: usize = 4096;

/// One opening of a shard for writing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Opening {
    /// Random, and never 0.
    pub id: u64,
    /// The first group that it may have written.
    pub first_group: GroupNumber,
}

/// A commit group, and the opening that wrote it. The default precedes every history.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct HistoryPoint {
    /// The opening's id, or 0 if the group is older than the shard's history.
    pub opening: u64,
    /// The group's number.
    pub group: u64,
}

/// The latest openings, oldest first. Cheap to clone.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct History(Arc<[Opening]>);

impl History {
    /// The openings, oldest first.
    #[must_use]
    pub fn openings(&self) -> &[Opening] {
        &self.0
    }

    /// Adds an opening, and drops those whose groups are all gone or were never written.
    #[must_use]
    pub fn with(&self, opening: Opening) -> History {
        assert_ne!(opening.id, 0, "0 stands for an unknown opening");
        let end = self.0.partition_point(|it| it.first_group < opening.first_group);
        let kept = &self.0[end.saturating_sub(OPENINGS_MAX - 1)..end];
        History(kept.iter().copied().chain([opening]).collect())
    }

    pub(crate) fn point_at(&self, group: GroupNumber) -> HistoryPoint {
        let earlier = &self.0[..self.0.partition_point(|it| it.first_group <= group)];
        HistoryPoint { opening: earlier.last().map_or(0, |it| it.id), group: group.0 }
    }

    /// Whether another opening has taken the place of the point's group.
    pub(crate) fn has_replaced(&self, point: HistoryPoint) -> bool {
        ![0, point.opening].contains(&self.point_at(GroupNumber(point.group)).opening)
    }

    /// Appends `count:u64 (id:u64 first_group:u64)*`.
    pub(super) fn push(&self, out: &mut Vec<u8>) {
        let fields = self.0.iter().flat_map(|it| [it.id, it.first_group.0]);
        out.extend([self.0.len() as u64].into_iter().chain(fields).flat_map(u64::to_le_bytes));
    }

    pub(super) fn read(fields: &mut Fields<'_>) -> Result<History, Malformed> {
        let mut openings = Vec::<Opening>::new();
        for _ in 0..fields.u64("openings")? {
            let (id, first_group) = (fields.u64("opening")?, GroupNumber(fields.u64("opening's group")?));
            if openings.last().is_some_and(|last| last.first_group >= first_group) {
                return Err(Malformed::Impossible { field: "opening's group", value: first_group.0 });
            }
            openings.push(Opening { id, first_group });
        }
        Ok(History(openings.into()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn opened(history: &History, id: u64, first_group: u64) -> History {
        history.with(Opening { id, first_group: GroupNumber(first_group) })
    }

    #[test]
    fn a_point_is_replaced_only_if_the_log_has_returned_to_before_it() {
        let copy = opened(&History::default(), 1, 10);
        let original = opened(&copy, 2, 20);
        // The copy was made at group 15, while the first opening was running.
        let returned = opened(&copy, 3, 16);
        for group in 0..30 {
            let point = original.point_at(GroupNumber(group));
            assert!(!opened(&original, 4, 30).has_replaced(point));
            assert_eq!(returned.has_replaced(point), group >= 16, "group {group}");
        }
        assert!(returned.has_replaced(HistoryPoint { opening: 0, group: 12 }), "an older release wrote it");
    }

    #[test]
    fn only_the_latest_openings_that_wrote_are_kept() {
        let first = opened(&History::default(), 1, 1);
        assert_eq!(opened(&first, 2, 1).openings(), [Opening { id: 2, first_group: GroupNumber(1) }]);
        let last = (2..OPENINGS_MAX as u64 + 9).fold(first.clone(), |history, n| opened(&history, n, n));
        assert_eq!(last.openings().len(), OPENINGS_MAX);
        assert!(!last.has_replaced(first.point_at(GroupNumber(1))), "a forgotten opening proves nothing");
    }
}
