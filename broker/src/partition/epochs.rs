//! Leader epochs of a partition (KIP-320). The epoch rises when the log may have lost its tail, in a restore
//! or a recovery from the object store. A consumer that had read further then learns where the log diverged,
//! instead of skipping the new records that reuse those offsets.

use serde::{Deserialize, Serialize};

/// The offsets at which epochs 1, 2, … start. Epoch 0 starts at offset 0.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct LeaderEpochs(Vec<i64>);

impl LeaderEpochs {
    pub(crate) fn current(&self) -> i32 {
        self.0.len() as i32
    }

    /// The epoch in which the record at `offset` was appended.
    pub(crate) fn of_offset(&self, offset: i64) -> i32 {
        self.0.partition_point(|start| *start <= offset) as i32
    }

    /// The end offset of `epoch`, if there was such an epoch.
    pub(crate) fn end_of(&self, epoch: i32, log_end: i64) -> Option<i64> {
        let index = usize::try_from(epoch).ok().filter(|index| *index <= self.0.len())?;
        Some(self.0.get(index).copied().unwrap_or(log_end))
    }

    /// Starts a new epoch at `log_end`. Earlier ones end there at the latest.
    pub(crate) fn raise(&mut self, log_end: i64) {
        self.0.iter_mut().for_each(|start| *start = log_end.min(*start));
        self.0.push(log_end);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_epoch_ends_where_the_next_starts() {
        let mut epochs = LeaderEpochs::default();
        assert_eq!((epochs.current(), epochs.of_offset(7), epochs.end_of(0, 9)), (0, 0, Some(9)));
        [10, 30, 20].into_iter().for_each(|log_end| epochs.raise(log_end));
        assert_eq!([9, 10, 19, 20].map(|offset| epochs.of_offset(offset)), [0, 1, 1, 3]);
        let ends = [-1, 0, 1, 2, 3, 4].map(|epoch| epochs.end_of(epoch, 50));
        assert_eq!(ends, [None, Some(10), Some(20), Some(20), Some(50), None]);
    }
}
