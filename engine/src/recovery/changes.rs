//! Decides which blocks of a shard a follower reads again, so that an idle log costs the device little.
//!
//! A poll reads a block only if its file's timestamp has changed. That is a hint: a write can land long after
//! it has set the timestamp, and some file systems keep none. So the follower also *audits* all blocks in
//! turn, at a fixed rate. Timestamps only affect how soon a poll finds a group, and never whether that group
//! counts as stable or whether an update finds it.
//!
//! Following an idle log takes under ten reads a second, and each refresh about as many for each shard.

use std::collections::{BTreeMap, BTreeSet};

use crate::ids::FileNumber;

/// Each audit covers the end of the WAL, and one in this many also covers one other place.
const OTHER_PLACE_ONE_IN: usize = 4;
/// No timestamp is so coarse that it differs by more from the time of the last write.
const STUCK_MS: u64 = 3000;

/// A place in which a writer's next change can appear.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Place {
    /// The block after the last group.
    End,
    Manifest,
    /// The header of a file in which the WAL may continue.
    Header(FileNumber),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// The file may have changed since the place was read.
    Changed,
    /// The timestamp is the same, but the place must be read anyway.
    Audited,
    Unchanged,
}

#[derive(Default)]
pub(super) struct Changes {
    /// The timestamp of each place's file before the place was last read.
    times: BTreeMap<Place, Option<i64>>,
    audits: usize,
    /// The places whose audit is due.
    audited: BTreeSet<Place>,
    /// Whether records have appeared under an unchanged timestamp, and no timestamp has changed since.
    are_times_stuck: bool,
}

impl Changes {
    /// Compares the file's timestamp with the last one. The caller reads `place` unless it is unchanged.
    pub(super) fn check(&mut self, place: Place, time: Option<i64>) -> Verdict {
        let (before, is_audited) = (self.times.insert(place, time), self.audited.remove(&place));
        self.are_times_stuck &= before.is_none_or(|before| before == time);
        if time.is_none() || before != Some(time) {
            Verdict::Changed
        } else if is_audited || self.are_times_stuck {
            Verdict::Audited
        } else {
            Verdict::Unchanged
        }
    }

    /// Makes the next places due for an audit.
    pub(super) fn audit(&mut self) {
        self.audits += 1;
        self.audited.insert(Place::End);
        if self.audits.is_multiple_of(OTHER_PLACE_ONE_IN) {
            let others = Vec::from_iter(self.times.keys().filter(|place| **place != Place::End));
            let turn = (self.audits / OTHER_PLACE_ONE_IN).checked_rem(others.len());
            self.audited.extend(turn.map(|turn| *others[turn]));
        }
    }

    /// Notes records that have appeared at the end under an unchanged timestamp. Unless a slow write explains
    /// that, each poll audits every place until a timestamp changes.
    pub(super) fn note_unannounced(&mut self, written_ms: i64) {
        let time = self.times.get(&Place::End).copied().flatten();
        self.are_times_stuck |= time.is_some_and(|ns| written_ms.abs_diff(ns / 1_000_000) > STUCK_MS);
    }

    /// Counts the end as changed, because the follower has not read up to it.
    pub(super) fn forget_end(&mut self) {
        self.times.remove(&Place::End);
    }

    /// Forgets the headers of all other files.
    pub(super) fn retain_headers(&mut self, files: &[FileNumber]) {
        let is_kept = |place: &Place| !matches!(place, Place::Header(file) if !files.contains(file));
        self.times.retain(|place, _| is_kept(place));
        self.audited.retain(is_kept);
    }
}

#[cfg(test)]
mod tests {
    use super::Verdict::{Audited, Changed, Unchanged};
    use super::*;

    #[test]
    fn a_stuck_timestamp_is_distrusted_until_one_changes() {
        let mut changes = Changes::default();
        let times = [Some(1), Some(1), None, None, Some(2), Some(2)];
        let verdicts = times.map(|time| changes.check(Place::End, time));
        assert_eq!(verdicts, [Changed, Unchanged, Changed, Changed, Changed, Unchanged]);
        changes.note_unannounced(5);
        assert_eq!(changes.check(Place::End, Some(2)), Unchanged, "that write was only slow");
        changes.note_unannounced(5000);
        let verdicts = [2, 2, 3, 3].map(|time| changes.check(Place::End, Some(time)));
        assert_eq!(verdicts, [Audited, Audited, Changed, Unchanged]);
    }
}
