//! A group's log as its callers see it: with all writes applied, durable or not. The rules are checked here.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use thalweg::Offset;

use crate::log::cache::Cache;
use crate::log::snapshot::Snapshot;
use crate::log::terms::{EntryId, Terms};
use crate::{Entry, Error, HardState, Result};

/// Indexes are offsets of the engine, and stay below its limit.
const INDEX_END: u64 = Offset::BEGIN_MAX.0;

/// What the engine has to remove before it appends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Removal {
    Truncate(u64),
    Reset(u64),
}

/// The records that the next write has to store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Dirty {
    pub hard_state: bool,
    pub terms: bool,
    pub metadata: bool,
    pub snapshot: bool,
    pub identity: bool,
}

/// Which group a node belongs to. `identity.rs` has the rules. Only `id` is stored.
#[derive(Default)]
#[cfg_attr(
    not(any(feature = "openraft", feature = "raft-rs")),
    expect(dead_code, reason = "only nodes use it")
)]
pub(crate) struct IdentityState {
    pub id: Option<u64>,
    /// The index of the last entry that founding writes. None until a node runs on the log.
    pub founded_at: Option<u64>,
    /// The term of the last leader that the node has followed.
    pub followed_term: u64,
    /// The term in which the node leads without an identity, and what each follower has reported in it.
    pub reports: (u64, BTreeMap<u64, Option<u64>>),
    /// The last identity whose refusal was logged.
    pub refused: Option<u64>,
}

#[derive(Default)]
pub(super) struct View {
    pub hard_state: HardState,
    /// The indexes of the entries.
    pub first: u64,
    pub end: u64,
    pub terms: Terms,
    /// An adapter's own addition to the hard state.
    pub metadata: Bytes,
    pub snapshot: Option<Snapshot>,
    pub identity: IdentityState,
    pub cache: Cache,
    pub dirty: Dirty,
    /// The replica's version after the writes so far.
    pub version: u64,
    /// Counts truncations and compactions, so that a read from disk notices them.
    pub removals: u64,
    /// Whether the group was removed from its store.
    pub is_removed: bool,
}

impl View {
    /// Whether the log has no entry, and never compacted one.
    pub(super) fn is_new(&self) -> bool {
        self.first == self.end && self.terms.compacted.is_none()
    }

    pub(super) fn first_index(&self) -> u64 {
        if self.is_new() { 1 } else { self.first }
    }

    pub(super) fn last_index(&self) -> u64 {
        if self.is_new() { 0 } else { self.end - 1 }
    }

    /// The entries before it can't be replaced any more.
    pub(super) fn committed_end(&self) -> u64 {
        let commit = self.hard_state.commit;
        if commit == 0 { self.first } else { self.first.max(commit + 1) }
    }

    pub(super) fn term(&self, index: u64) -> Result<u64> {
        let is_boundary = self.terms.compacted.is_some_and(|last| last.index == index);
        if index == 0 && self.terms.compacted.is_none() && !(self.first..self.end).contains(&0) {
            return Ok(0);
        }
        if !is_boundary {
            self.check_range(&(index..index.saturating_add(1)))?;
        }
        self.terms.get(index).ok_or(Error::NotFound { index, last: self.last_index() })
    }

    pub(super) fn check_range(&self, range: &Range<u64>) -> Result<()> {
        if range.start > range.end {
            return Err(Error::invalid_index(
                range.start,
                format!("the range ends before it, at {}", range.end),
            ));
        }
        if range.start < self.first_index() && !self.is_new() {
            return Err(Error::Compacted { index: range.start, first: self.first });
        }
        let last = self.last_index();
        if range.end > last + 1 || (self.is_new() && !range.is_empty()) {
            return Err(Error::NotFound { index: range.end - 1, last });
        }
        Ok(())
    }

    /// Checks a save without changing anything. A new log may start at any index up to `start_max`.
    pub(super) fn check_save(
        &self,
        state: Option<HardState>,
        entries: &[Entry],
        start_max: u64,
    ) -> Result<()> {
        if let Some(pair) =
            entries.windows(2).find(|pair| pair[0].index.checked_add(1) != Some(pair[1].index))
        {
            return Err(Error::invalid_index(pair[1].index, format!("it follows entry {}", pair[0].index)));
        }
        let last = entries.last().map_or(self.last_index(), |entry| entry.index);
        if last >= INDEX_END {
            return Err(Error::invalid_index(last, format!("indexes must be below {INDEX_END}")));
        }
        if let Some(first) = entries.first() {
            self.check_replaceable(first.index)?;
            if first.index > self.end && !(self.is_new() && first.index <= start_max) {
                let reason = format!("it would leave a gap after entry {}", self.last_index());
                return Err(Error::invalid_index(first.index, reason));
            }
        }
        match state.filter(|state| state.commit > last) {
            Some(state) => {
                Err(Error::invalid_index(state.commit, format!("the log ends at {last}, before this commit")))
            }
            None => Ok(()),
        }
    }

    pub(super) fn check_replaceable(&self, index: u64) -> Result<()> {
        if index < self.first {
            return Err(Error::Compacted { index, first: self.first });
        }
        if index < self.committed_end() {
            return Err(Error::invalid_index(index, "a committed entry can't be replaced"));
        }
        Ok(())
    }

    /// Applies a checked save, except that the entries do not enter the cache yet.
    pub(super) fn save(&mut self, state: Option<HardState>, entries: &[Entry]) -> Option<Removal> {
        let removal = entries.first().and_then(|first| {
            if first.index <= self.end {
                return self.truncate(first.index);
            }
            (self.first, self.end) = (first.index, first.index);
            Some(Removal::Reset(first.index))
        });
        for &Entry { index, term, .. } in entries {
            self.dirty.terms |= self.terms.push(EntryId { index, term });
        }
        self.end += entries.len() as u64;
        state.into_iter().for_each(|state| self.set_hard_state(state));
        removal
    }

    /// The commit index never decreases.
    pub(super) fn set_hard_state(&mut self, state: HardState) {
        let state = HardState { commit: state.commit.max(self.hard_state.commit), ..state };
        self.dirty.hard_state |= std::mem::replace(&mut self.hard_state, state) != state;
    }

    pub(super) fn set_metadata(&mut self, metadata: Bytes) {
        (self.metadata, self.dirty.metadata) = (metadata, true);
    }

    pub(super) fn truncate(&mut self, end: u64) -> Option<Removal> {
        if end >= self.end {
            return None;
        }
        (self.end, self.removals) = (end, self.removals + 1);
        self.dirty.terms |= self.terms.truncate(end);
        self.cache.truncate(end);
        Some(Removal::Truncate(end))
    }

    /// Whether the log has this entry, or compacted it.
    pub(super) fn covers(&self, id: EntryId) -> bool {
        (id.index < self.first && !self.is_new())
            || (!self.is_new() && self.term(id.index).ok() == Some(id.term))
    }

    /// Drops the entries up to `last`. If the log does not have that entry, it drops all and continues there.
    pub(super) fn compact(&mut self, last: EntryId) -> Result<Option<Removal>> {
        if last.index >= INDEX_END {
            return Err(Error::invalid_index(last.index, format!("indexes must be below {INDEX_END}")));
        }
        let first = last.index + 1;
        if first < self.first {
            return Ok(None);
        }
        let is_covered = self.covers(last);
        if !is_covered && first <= self.committed_end() && first > self.first {
            return Err(Error::invalid_index(last.index, "a committed entry has another term there"));
        }
        if !is_covered {
            (self.terms, self.end) = (Terms::default(), first);
            self.cache.truncate(0);
        }
        self.terms.compact(last);
        (self.first, self.removals, self.dirty.terms) = (first, self.removals + 1, true);
        Ok((!is_covered).then_some(Removal::Reset(first)))
    }
}
