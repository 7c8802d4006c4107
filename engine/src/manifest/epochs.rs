//! The offsets at which a replica's leader epochs start.

use crate::ids::{LeaderEpoch, Offset};

/// Epochs and their first offsets, both ascending. Epoch 0 is implied before the first entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EpochTable(Vec<(LeaderEpoch, Offset)>);

impl EpochTable {
    /// None unless epochs and offsets both ascend.
    pub(crate) fn new(entries: Vec<(LeaderEpoch, Offset)>) -> Option<EpochTable> {
        entries.is_sorted_by(|a, b| a.0 < b.0 && a.1 < b.1).then_some(EpochTable(entries))
    }

    pub(crate) fn entries(&self) -> &[(LeaderEpoch, Offset)] {
        &self.0
    }

    /// The epoch of the last batch.
    pub(crate) fn last(&self) -> LeaderEpoch {
        self.0.last().map_or(LeaderEpoch(0), |(epoch, _)| *epoch)
    }

    /// Records that the log continues at `base` with a batch of `epoch`. Returns whether the table changed.
    ///
    /// Recovery replays batches over a table that may be newer than they are, so later entries are dropped.
    pub(crate) fn record(&mut self, epoch: LeaderEpoch, base: Offset) -> bool {
        let dropped = self.truncate(base);
        let is_new = epoch > self.last();
        if is_new {
            self.0.push((epoch, base));
        }
        dropped || is_new
    }

    /// Drops the epochs that start at `end` or later. Returns whether there were any.
    pub(crate) fn truncate(&mut self, end: Offset) -> bool {
        let has_later = self.0.last().is_some_and(|(_, start)| *start >= end);
        if has_later {
            self.0.truncate(self.0.partition_point(|(_, start)| *start < end));
        }
        has_later
    }

    /// Drops the epochs that ended before `log_start`.
    pub(crate) fn trim(&mut self, log_start: Offset) {
        let before = self.0.partition_point(|(_, start)| *start < log_start);
        self.0.drain(..before.saturating_sub(1));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table(entries: &[(u32, u64)]) -> EpochTable {
        let entries = entries.iter().map(|(epoch, start)| (LeaderEpoch(*epoch), Offset(*start)));
        EpochTable::new(entries.collect()).unwrap()
    }

    #[test]
    fn an_epoch_starts_with_its_first_batch() {
        let mut epochs = EpochTable::default();
        let changed = [(0, 0), (3, 5), (3, 7), (4, 9)]
            .map(|(epoch, base)| epochs.record(LeaderEpoch(epoch), Offset(base)));
        assert_eq!(changed, [false, true, false, true]);
        assert_eq!(epochs, table(&[(3, 5), (4, 9)]));
    }

    #[test]
    fn after_a_truncation_an_older_epoch_may_follow() {
        let mut epochs = table(&[(2, 0), (5, 9)]);
        assert!(!epochs.truncate(Offset(10)) && epochs.truncate(Offset(9)));
        epochs.record(LeaderEpoch(3), Offset(9));
        assert_eq!(epochs, table(&[(2, 0), (3, 9)]));
    }

    #[test]
    fn trimming_keeps_the_epoch_before_the_log_start() {
        let mut epochs = table(&[(1, 0), (2, 5), (3, 9)]);
        epochs.trim(Offset(9));
        assert_eq!(epochs, table(&[(2, 5), (3, 9)]));
    }
}
