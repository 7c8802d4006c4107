//! Puts a transaction coordinator's decisions back in order where they arrive: at a partition or a group.
//!
//! A write that was verified before a marker must not be appended after it, or its transaction would never
//! end (KIP-890). A delayed marker must not end the producer's next transaction.

use std::collections::HashMap;
use std::hash::Hash;

use kafka_protocol::ResponseError;
use serde::{Deserialize, Serialize};

/// Producers in each of the two generations. A fence is needed only while a request is in flight.
const GENERATION_MAX: usize = 10_000;
/// How long a generation takes new producers.
const GENERATION_MS: i64 = 15 * 60 * 1000;

/// A producer id with its epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ProducerEpoch {
    pub id: i64,
    pub epoch: i16,
}

/// Orders the verifications and markers of one producer, also across its coordinators.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Stamp {
    pub coordinator_epoch: u32,
    pub number: u64,
}

/// The end of a transaction.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Marker {
    pub producer: ProducerEpoch,
    pub is_commit: bool,
    pub stamp: Stamp,
}

/// The latest epoch and stamp of recent producers.
#[derive(Debug)]
pub(crate) struct Fences<K> {
    newer: HashMap<K, (i16, Stamp)>,
    older: HashMap<K, (i16, Stamp)>,
    newer_since_ms: Option<i64>,
}

impl<K> Default for Fences<K> {
    fn default() -> Fences<K> {
        Fences { newer: HashMap::new(), older: HashMap::new(), newer_since_ms: None }
    }
}

impl<K: Eq + Hash> Fences<K> {
    pub(crate) fn get(&self, key: &K) -> Option<(i16, Stamp)> {
        self.newer.get(key).or_else(|| self.older.get(key)).copied()
    }

    /// Records a verified write or a marker, unless a later one has overtaken it.
    pub(crate) fn pass(&mut self, key: K, epoch: i16, stamp: Stamp) -> Result<(), ResponseError> {
        if self.get(&key).is_some_and(|(_, latest)| stamp < latest) {
            return Err(ResponseError::ConcurrentTransactions);
        }
        if self.newer.len() >= GENERATION_MAX {
            self.older = std::mem::take(&mut self.newer);
        }
        self.newer.insert(key, (epoch, stamp));
        Ok(())
    }

    /// Forgets the producers that have been silent for one or two generations.
    pub(crate) fn expire(&mut self, now_ms: i64) {
        if now_ms.saturating_sub(*self.newer_since_ms.get_or_insert(now_ms)) >= GENERATION_MS {
            (self.older, self.newer_since_ms) = (std::mem::take(&mut self.newer), Some(now_ms));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fence_lasts_for_at_least_one_generation_and_at_most_two() {
        let mut fences = Fences::default();
        fences.expire(0);
        fences.pass(7, 0, Stamp { coordinator_epoch: 1, number: 2 }).unwrap();
        fences.expire(GENERATION_MS);
        fences.expire(2 * GENERATION_MS - 1);
        assert!(fences.pass(7, 0, Stamp { coordinator_epoch: 1, number: 1 }).is_err());
        fences.expire(2 * GENERATION_MS);
        assert_eq!(fences.get(&7), None);
    }
}
