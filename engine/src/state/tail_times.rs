//! Lets a search by time bisect a partition's tail, whose timestamps are only roughly in order.

use std::collections::VecDeque;

use crate::state::partitions::TailEntry;

/// How far the timestamps of a tail's batches are out of order. It is packed to fit a partition's padding.
#[derive(Clone, Copy, Debug, Default)]
#[repr(Rust, packed(4))]
pub(crate) struct TailTimes {
    newest_ms: i64,
    /// The most by which a batch is older than one before it, ms. `u32::MAX` stands for any more.
    lag_ms: u32,
}

impl TailTimes {
    /// Notes the largest timestamp of the next batch.
    pub(crate) fn add(&mut self, timestamp_ms: i64) {
        self.newest_ms = self.newest_ms.max(timestamp_ms);
        let lag_ms = u32::try_from(self.newest_ms.abs_diff(timestamp_ms)).ok();
        // A batch without a timestamp may hold any time.
        self.lag_ms = self.lag_ms.max(lag_ms.filter(|_| timestamp_ms >= 0).unwrap_or(u32::MAX));
    }

    /// A number of leading entries of `tail` that are all older than `wanted_ms`.
    pub(crate) fn skip(self, tail: &VecDeque<TailEntry>, wanted_ms: i64) -> usize {
        if self.lag_ms == u32::MAX {
            return 0;
        }
        // An entry that is older than `wanted_ms` by more than the lag rules out all before it. Other entries
        // may lie between such ones, so `partition_point` would promise nothing.
        let (mut skipped, mut end) = (0, tail.len());
        while skipped < end {
            let middle = skipped.midpoint(end);
            match tail[middle].max_timestamp_ms.saturating_add(self.lag_ms.into()) < wanted_ms {
                true => skipped = middle + 1,
                false => end = middle,
            }
        }
        skipped
    }
}

#[cfg(test)]
mod tests {
    use thalweg_io::sim::SimRandom;

    use super::*;
    use crate::ids::{Offset, WalPosition};

    #[test]
    fn a_search_skips_no_match_and_leaves_only_the_disorder_to_scan() {
        for jitter in [1, 5, 100] {
            let (mut random, mut times) = (SimRandom::new(jitter, "times"), TailTimes::default());
            let tail = VecDeque::from_iter((0..1000).map(|at| {
                let max_timestamp_ms = (at + random.below(jitter)) as i64;
                times.add(max_timestamp_ms);
                TailEntry {
                    base_offset: Offset(at),
                    position: WalPosition(at),
                    max_timestamp_ms,
                    spread: Default::default(),
                    span: 1,
                    len: 1,
                    unpacked_len: 1,
                }
            }));
            for wanted in 0..1000 {
                let first = tail.iter().position(|entry| entry.max_timestamp_ms >= wanted).unwrap();
                let skipped = times.skip(&tail, wanted);
                assert!(skipped <= first && first - skipped < 2 * jitter as usize, "{wanted}");
            }
            times.add(-1);
            assert_eq!(times.skip(&tail, 500), 0);
        }
    }
}
