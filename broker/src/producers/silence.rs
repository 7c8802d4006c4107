//! Producers of all partitions together: there may be so many, and beyond that those go that were silent
//! longest.

use crate::producers::partition::Producers;

/// Producers remembered in all replicas of a broker together: about 400 MB, and twice that if it leads all.
pub const PRODUCERS_IN_ALL_MAX: usize = 1_000_000;

/// Who was silent for too long.
#[derive(Debug, PartialEq, Eq)]
pub struct Silent {
    /// Not heard of since before this time, ms since the Unix epoch.
    before_ms: i64,
    /// Of those last heard of at this very time so many go too.
    also: usize,
}

impl Silent {
    /// Decides by when each was last heard of. If there are more than `most` a tenth of that goes besides, so
    /// that it is not done again for each that comes.
    #[must_use]
    pub fn among(mut seen_ms: Vec<i64>, most: usize) -> Option<Silent> {
        if seen_ms.len() <= most {
            return None;
        }
        let count = seen_ms.len() - (most - most / 10);
        let (silent, last, _) = seen_ms.select_nth_unstable(count - 1);
        let before_ms = *last;
        Some(Silent { before_ms, also: 1 + silent.iter().filter(|seen_ms| **seen_ms == before_ms).count() })
    }
}

impl Producers {
    /// How many are remembered.
    #[must_use]
    pub fn count(&self) -> usize {
        self.producers.len()
    }

    /// When each was last heard of that may be forgotten, ms since the Unix epoch.
    pub fn seen_ms(&self) -> impl Iterator<Item = i64> {
        self.producers.values().filter(|known| !known.batches.in_flight()).map(|known| known.seen_ms)
    }

    /// Forgets those that were silent for too long. They may go on with any sequence.
    pub fn forget(&mut self, silent: &mut Silent) {
        self.producers.retain(|_, known| {
            if known.batches.in_flight() || known.seen_ms > silent.before_ms {
                return true;
            }
            if known.seen_ms < silent.before_ms {
                return false;
            }
            let stays = silent.also == 0;
            silent.also = silent.also.saturating_sub(1);
            stays
        });
    }
}
