//! Measures the entries that a follower has yet to receive, without reading them.

use std::collections::VecDeque;

use crate::Entry;

/// The default bound on the entries that a leader keeps for followers that are catching up, bytes.
pub(crate) const CATCH_UP_BYTES_MAX: u64 = 1 << 30;
/// The least distance between two marks, and so the precision, bytes.
const MARK_BYTES: u64 = 64 << 10;

/// The sizes of the entries that were applied since the storage was opened.
#[derive(Default)]
pub(crate) struct Backlog {
    total_bytes: u64,
    /// Ascending indexes, each with the total before that entry.
    marks: VecDeque<(u64, u64)>,
}

impl Backlog {
    /// Counts newly applied entries. The log starts at `first_index`.
    pub(crate) fn extend(&mut self, entries: &[Entry], first_index: u64) {
        for entry in entries {
            if self.marks.back().is_none_or(|(_, total)| self.total_bytes - total >= MARK_BYTES) {
                self.marks.push_back((entry.index, self.total_bytes));
            }
            self.total_bytes += entry.size();
        }
        while self.marks.get(1).is_some_and(|(index, _)| *index <= first_index) {
            self.marks.pop_front();
        }
    }

    /// The bytes of the applied entries after `index`, rounded up to a mark.
    pub(crate) fn bytes_after(&self, index: u64) -> u64 {
        let at = self.marks.partition_point(|(marked, _)| *marked <= index + 1).saturating_sub(1);
        self.marks.get(at).map_or(0, |(_, total)| self.total_bytes - total)
    }
}
