//! What producers and consumers were told, and the checks against it.

use std::collections::BTreeMap;
use std::ops::Range;

use thalweg_cluster::image::PartitionKey;

use crate::host::COMPACTED;

/// The number of the record at each offset. Each record has its own.
pub(crate) type Records = BTreeMap<u64, u64>;

/// A record's key, which follows from its number.
pub(crate) fn key_of(number: u64) -> u8 {
    (number % 11) as u8
}

/// An acknowledged batch.
pub(crate) struct Written {
    pub key: PartitionKey,
    pub offset: u64,
    pub numbers: Range<u64>,
}

#[derive(Default)]
pub(crate) struct Promises {
    /// Acknowledged, or shown to a consumer on any node.
    records: Records,
    /// No node was asked to trim beyond this.
    pub trimmed: u64,
    /// After an unclean election, only convergence is promised.
    pub is_void: bool,
}

#[derive(Default)]
pub(crate) struct History {
    pub acks: u64,
    partitions: BTreeMap<PartitionKey, Promises>,
}

impl History {
    pub(crate) fn of(&mut self, key: PartitionKey) -> &mut Promises {
        self.partitions.entry(key).or_default()
    }

    pub(crate) fn acknowledge(&mut self, Written { key, offset, numbers }: Written) {
        self.acks += 1;
        self.observe(key, (offset..).zip(numbers).collect());
    }

    pub(crate) fn observe(&mut self, key: PartitionKey, records: Records) {
        let promises = self.of(key);
        for (offset, number) in records.into_iter().filter(|_| !promises.is_void) {
            let before = *promises.records.entry(offset).or_insert(number);
            assert_eq!(before, number, "{key}: offset {offset} was committed with two different records");
        }
    }

    /// Every member of the ISR must have flushed up to here.
    pub(crate) fn committed_end(&mut self, key: PartitionKey) -> u64 {
        let promises = self.of(key);
        promises.records.last_key_value().filter(|_| !promises.is_void).map_or(0, |(offset, _)| offset + 1)
    }

    /// Checks the replicas of a partition that has settled. Each is a log start and its records.
    pub(crate) fn check(&mut self, key: PartitionKey, replicas: &[(u64, Records)]) {
        let promises = self.of(key);
        if std::mem::take(&mut promises.is_void) {
            promises.records.clear();
        }
        replicas.iter().for_each(|(_, records)| self.observe(key, records.clone()));
        let promises = self.of(key);
        for (start, records) in replicas {
            assert!(*start <= promises.trimmed, "{key}: a replica starts at {start}, beyond every trim");
            for (offset, number) in promises.records.range(start..) {
                let is_replaced =
                    || records.range(offset..).any(|(_, later)| key_of(*later) == key_of(*number));
                let is_kept = records.contains_key(offset) || (key.topic == COMPACTED && is_replaced());
                assert!(is_kept, "{key}: a replica has lost offset {offset}");
            }
        }
    }
}
