//! The partitions that hold snapshots, one snapshot each. They are reused, because partition ids are not.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use thalweg::{LeaderEpoch, Log, Offset, PartitionConfig, Replica, ReplicaWrite};
use thalweg_io::mutex::lock;

use crate::log::disk::{describe, open_or_create};
use crate::log::fencing::fence;
use crate::wait::block_on;
use crate::{Error, Result};

/// A partition for snapshots, and the offset after its last chunk.
#[derive(Clone)]
pub(super) struct Slot {
    pub number: u64,
    pub replica: Replica,
    pub end: u64,
}

#[derive(Default)]
struct Pool {
    free: Vec<Slot>,
    /// Those that a pointer names, until their group is opened.
    stored: BTreeMap<u64, Slot>,
    next_number: u64,
}

pub(super) struct Slots {
    log: Log,
    prefix: String,
    settings: PartitionConfig,
    /// Of all writes, so that a later store can fence them.
    epoch: LeaderEpoch,
    pool: Mutex<Pool>,
}

impl Slots {
    /// Finds the partitions whose names start with `prefix`. It empties those that are not `in_use`: a crash
    /// left them unfinished or replaced.
    pub(super) fn open(
        log: &Log,
        prefix: String,
        settings: PartitionConfig,
        epoch: LeaderEpoch,
        in_use: impl Fn(u64) -> bool,
    ) -> Result<Arc<Slots>> {
        let mut partitions = log.partitions();
        partitions.retain(|partition| partition.name().starts_with(&prefix));
        fence(partitions.iter().map(|partition| (partition.clone(), epoch)))?;
        let slots = Slots { log: log.clone(), prefix, settings, epoch, pool: Mutex::default() };
        for partition in partitions {
            let number =
                partition.name().strip_prefix(&slots.prefix).and_then(|text| text.parse::<u32>().ok());
            let Some(number) = number.map(u64::from) else { continue };
            let replica = block_on(open_or_create(log, partition.name().to_owned(), settings, None))?;
            let info = describe(&replica)?;
            let slot = Slot { number, replica, end: info.log_end.0 };
            let mut pool = lock(&slots.pool);
            pool.next_number = pool.next_number.max(number + 1);
            if in_use(number) {
                drop(slot.replica.set_high_watermark(info.log_end));
                pool.stored.insert(number, slot);
            } else if info.log_start == info.log_end {
                pool.free.push(slot);
            } else {
                drop(pool);
                slots.release(slot);
            }
        }
        Ok(Arc::new(slots))
    }

    /// An empty slot for a new snapshot.
    pub(super) fn acquire(self: &Arc<Self>) -> Result<Lease> {
        let mut pool = lock(&self.pool);
        let slot = if let Some(slot) = pool.free.pop() {
            slot
        } else {
            let number = pool.next_number;
            pool.next_number += 1;
            drop(pool);
            let name = format!("{}{number}", self.prefix);
            let replica = block_on(open_or_create(&self.log, name, self.settings, None))?;
            Slot { number, replica, end: 0 }
        };
        Ok(Lease { slots: self.clone(), slot, is_stored: AtomicBool::new(false) })
    }

    /// The slot that a stored pointer names.
    pub(super) fn stored(self: &Arc<Self>, number: u64) -> Result<Lease> {
        let missing = || Error::CorruptRecord(format!("the snapshot in {}{number} is missing", self.prefix));
        let slot = lock(&self.pool).stored.remove(&number).ok_or_else(missing)?;
        Ok(Lease { slots: self.clone(), slot, is_stored: AtomicBool::new(true) })
    }

    fn release(&self, slot: Slot) {
        // If it is refused, the slot's next snapshot resets it too.
        drop(slot.replica.write(self.epoch).reset(Offset(slot.end)).submit());
        lock(&self.pool).free.push(slot);
    }
}

/// The use of a slot. Dropping it frees the chunks, unless a stored pointer may name them.
pub(super) struct Lease {
    slots: Arc<Slots>,
    pub slot: Slot,
    pub is_stored: AtomicBool,
}

impl Lease {
    pub(super) fn write(&self) -> ReplicaWrite {
        self.slot.replica.write(self.slots.epoch)
    }

    pub(super) fn is_from(&self, slots: &Arc<Slots>) -> bool {
        Arc::ptr_eq(&self.slots, slots)
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        if !self.is_stored.load(Ordering::Acquire) {
            self.slots.release(self.slot.clone());
        }
    }
}
