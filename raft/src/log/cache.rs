//! A log's most recent entries.

use std::collections::VecDeque;

use crate::Entry;

/// What an entry costs in the cache besides its data.
const OVERHEAD_BYTES: u64 = size_of::<(Entry, u64)>() as u64;

/// A suffix of the log. Each entry has the version of the write that stores it.
#[derive(Default)]
pub(super) struct Cache {
    entries: VecDeque<(Entry, u64)>,
    bytes: u64,
    /// The entries before the cache can be read from the engine once this version is durable.
    pub evicted_version: u64,
}

impl Cache {
    pub(super) fn first_index(&self) -> Option<u64> {
        self.entries.front().map(|(entry, _)| entry.index)
    }

    /// The entries from `index` on, which must not lie before the cache.
    pub(super) fn from(&self, index: u64) -> impl Iterator<Item = &Entry> {
        let skipped = self.entries.partition_point(|(entry, _)| entry.index < index);
        self.entries.range(skipped..).map(|(entry, _)| entry)
    }

    pub(super) fn extend(&mut self, entries: &[Entry], version: u64) {
        self.bytes += entries.iter().map(|entry| entry.size() + OVERHEAD_BYTES).sum::<u64>();
        self.entries.extend(entries.iter().map(|entry| (entry.clone(), version)));
    }

    /// Drops the entries from `end` on.
    pub(super) fn truncate(&mut self, end: u64) {
        while let Some((entry, _)) = self.entries.pop_back_if(|(entry, _)| entry.index >= end) {
            self.bytes -= entry.size() + OVERHEAD_BYTES;
        }
    }

    /// Drops the entries before `first`, and more of the oldest until the rest fits in `bytes_max`.
    pub(super) fn evict(&mut self, first: u64, bytes_max: u64) {
        while let Some((entry, version)) =
            self.entries.pop_front_if(|(entry, _)| entry.index < first || self.bytes > bytes_max)
        {
            self.bytes -= entry.size() + OVERHEAD_BYTES;
            self.evicted_version = version;
        }
    }
}
