//! The term of every entry of a log, without reading the entries.

use serde::{Deserialize, Serialize};

use crate::{Entry, Error, Result};

/// The most that a run takes in the stored table.
const RUN_BYTES_MAX: u64 = 20;

/// An entry's identity.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EntryId {
    pub index: u64,
    pub term: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Terms {
    /// The last entry that was compacted.
    pub compacted: Option<EntryId>,
    /// The first entry of each run of one term, ascending. The first run may start before the log does.
    runs: Vec<EntryId>,
}

impl Terms {
    /// The term of an entry that is in the log, or was the last to be compacted.
    pub(super) fn get(&self, index: u64) -> Option<u64> {
        let compacted = self.compacted.filter(|last| last.index == index);
        let run = || self.runs[..self.runs.partition_point(|run| run.index <= index)].last().copied();
        compacted.or_else(run).map(|id| id.term)
    }

    /// Refuses entries whose new terms would let the table, which is one record, grow beyond `bytes_max`.
    pub(super) fn check_room(&self, entries: &[Entry], bytes_max: u64) -> Result<()> {
        let Some(first) = entries.first() else { return Ok(()) };
        let kept = &self.runs[..self.runs.partition_point(|run| run.index < first.index)];
        let continued = kept.last().is_some_and(|run| run.term == first.term);
        let runs = kept.len() + entries.chunk_by(|a, b| a.term == b.term).count() - usize::from(continued);
        Error::check_size("the table of uncompacted terms", runs as u64 * RUN_BYTES_MAX, bytes_max)
    }

    /// Returns whether the entry starts a run.
    pub(super) fn push(&mut self, id: EntryId) -> bool {
        let starts_run = self.runs.last().is_none_or(|last| last.term != id.term);
        self.runs.extend(starts_run.then_some(id));
        starts_run
    }

    /// Forgets the entries from `end` on. Returns whether that removed a run.
    pub(super) fn truncate(&mut self, end: u64) -> bool {
        let before = self.runs.len();
        self.runs.truncate(self.runs.partition_point(|run| run.index < end));
        self.runs.len() < before
    }

    /// Forgets the entries up to `last`.
    pub(super) fn compact(&mut self, last: EntryId) {
        let started = self.runs.partition_point(|run| run.index <= last.index + 1);
        self.runs.drain(..started.saturating_sub(1));
        self.compacted = Some(last);
    }

    pub(super) fn is_sorted(&self) -> bool {
        self.runs.is_sorted_by(|a, b| a.index < b.index)
    }
}
