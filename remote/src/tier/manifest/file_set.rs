//! A set of file numbers, stored as ranges.

use std::collections::BTreeMap;
use std::ops::Range;

use thalweg::detail::FileNumber;

/// The epoch of the process that named a file.
pub(crate) fn epoch_of(file: FileNumber) -> u32 {
    (file.0 >> 32) as u32
}

/// The lowest file number of an epoch.
pub(crate) fn epoch_start(epoch: u32) -> u64 {
    u64::from(epoch) << 32
}

/// The end of each range by its start. No two ranges touch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct FileSet(BTreeMap<u64, u64>);

impl FileSet {
    pub(crate) fn contains(&self, file: FileNumber) -> bool {
        self.0.range(..=file.0).next_back().is_some_and(|(_, end)| file.0 < *end)
    }

    /// Whether it has no number of this range.
    pub(crate) fn lacks(&self, range: &Range<u64>) -> bool {
        self.0.range(..range.end).next_back().is_none_or(|(_, end)| *end <= range.start)
    }

    pub(crate) fn insert(&mut self, Range { mut start, mut end }: Range<u64>) {
        if start >= end {
            return;
        }
        while let Some((&from, &to)) = self.0.range(..=end).next_back().filter(|(_, to)| **to >= start) {
            self.0.remove(&from);
            (start, end) = (start.min(from), end.max(to));
        }
        self.0.insert(start, end);
    }

    pub(crate) fn ranges(&self) -> impl ExactSizeIterator<Item = Range<u64>> {
        self.0.iter().map(|(start, end)| *start..*end)
    }

    /// The parts of `within` that the set lacks.
    pub(crate) fn gaps(&self, within: Range<u64>) -> Vec<Range<u64>> {
        let (mut gaps, mut at) = (Vec::new(), within.start);
        for range in self.ranges().chain(Some(within.end..within.end)) {
            gaps.extend(Some(at..range.start.min(within.end)).filter(|gap| !gap.is_empty()));
            at = at.max(range.end);
        }
        gaps
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_agrees_with_a_plain_set() {
        let mut random = fastrand::Rng::with_seed(1);
        for _ in 0..200 {
            let (mut set, mut plain) = (FileSet::default(), [false; 64]);
            for _ in 0..8 {
                let start = random.usize(..56);
                let range = start..start + random.usize(..8);
                set.insert(range.start as u64..range.end as u64);
                plain[range].fill(true);
            }
            assert!((0..).zip(plain).all(|(file, is_in)| set.contains(FileNumber(file)) == is_in));
            assert!(set.gaps(10..50).into_iter().flatten().eq((10..50).filter(|at| !plain[*at as usize])));
            assert_eq!(set.lacks(&(20..26)), !plain[20..26].contains(&true));
            assert!(set.ranges().zip(set.ranges().skip(1)).all(|(a, b)| a.end < b.start));
        }
    }
}
