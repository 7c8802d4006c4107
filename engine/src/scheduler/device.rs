//! What all shards on one device share: the commit load, and when each class may start its next request.
//!
//! Nothing here is locked, so a value may be slightly stale.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};

use thalweg_io::Nanos;
use thalweg_io::fork::ProcessMutex;

use super::policy::{Class, REQUEST_BYTES_MAX};

/// Commits count as active for four times the gap before the last one, within these bounds, ns.
const ACTIVE_NS: (u64, u64) = (50_000_000, 1_000_000_000);
/// The ingest rate is averaged over about this long, ns.
const INGEST_WINDOW_NS: u64 = 100_000_000;
/// Unused time that a class may make up for, ns: timers fire late.
const CATCH_UP_NS: u64 = 1_000_000;

/// One device of the host.
#[derive(Debug, Default)]
pub(crate) struct Device {
    /// When the last commit started, and until when commits count as active, ns.
    last_commit: AtomicU64,
    active_until: AtomicU64,
    /// The guaranteed rate of each class, bytes/s.
    rates_min: [AtomicU64; Class::ALL.len()],
    /// When each class may start its next request, ns.
    next_start: [AtomicU64; Class::ALL.len()],
    /// The sum of all [`Reservation`]s.
    reserved_bytes: AtomicU64,
}

/// A shard's part of the space that is kept free on its device.
pub(crate) struct Reservation {
    device: Arc<Device>,
    bytes: Cell<u64>,
}

impl Reservation {
    pub(super) fn new(device: Arc<Device>) -> Reservation {
        Reservation { device, bytes: Cell::new(0) }
    }

    /// Returns the sum over all shards that use the device.
    pub(crate) fn set(&self, bytes: u64) -> u64 {
        let change = bytes.wrapping_sub(self.bytes.replace(bytes));
        self.device.reserved_bytes.fetch_add(change, Relaxed).wrapping_add(change)
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.set(0);
    }
}

impl Device {
    /// A device that no other log uses.
    pub(crate) fn new() -> Arc<Device> {
        Arc::default()
    }

    /// The device with this number. All engines of the process share it.
    pub(crate) fn of_host(number: u64) -> Arc<Device> {
        static DEVICES: ProcessMutex<BTreeMap<u64, Weak<Device>>> = ProcessMutex::new();
        let mut devices = DEVICES.lock();
        devices.retain(|_, device| device.strong_count() > 0);
        if let Some(known) = devices.get(&number).and_then(Weak::upgrade) {
            return known;
        }
        let device = Device::new();
        devices.insert(number, Arc::downgrade(&device));
        device
    }

    /// Records a commit that starts at `now`: `batch_bytes` of batches, in a write of `wal_bytes`.
    pub(super) fn commit_started(&self, now: Nanos, batch_bytes: u64, wal_bytes: u64) {
        let gap_ns = now.since(Nanos(self.last_commit.fetch_max(now.0, Relaxed)));
        let active_ns = gap_ns.saturating_mul(4).clamp(ACTIVE_NS.0, ACTIVE_NS.1);
        self.active_until.fetch_max(now.0 + active_ns, Relaxed);
        for class in Class::ALL {
            // Maintenance also fills WAL files with zeros, once for each padded byte. A faster rate for that
            // would put its requests into the tail latency of small commits.
            let filled = if class == Class::Maintenance { wal_bytes + wal_bytes / 2 } else { 0 };
            let bytes = filled.max(batch_bytes * class.ingest_multiple());
            let (rate, window) = (&self.rates_min[class as usize], INGEST_WINDOW_NS as f64);
            let earned = rate.load(Relaxed) as f64 * window + bytes as f64 * 1e9;
            rate.store((earned / (window + gap_ns as f64)) as u64, Relaxed);
        }
    }

    pub(super) fn has_commits(&self, now: Nanos) -> bool {
        now.0 < self.active_until.load(Relaxed)
    }

    /// The guaranteed rate of a class, bytes/s. Never 0.
    pub(super) fn rate_min(&self, class: Class) -> u64 {
        self.rates_min[class as usize].load(Relaxed).max(1)
    }

    /// How long a class must wait before its next request, ns.
    pub(super) fn pause_ns(&self, class: Class, now: Nanos) -> u64 {
        // The guaranteed rate may have risen since the class was charged.
        let pause_max = 2 * REQUEST_BYTES_MAX as u64 * 1_000_000_000 / self.rate_min(class);
        let next_start = self.next_start[class as usize].fetch_min(now.0 + pause_max, Relaxed);
        Nanos(next_start).since(now).min(pause_max)
    }

    /// Charges a class for a request that began at `start`.
    pub(super) fn charge(&self, class: Class, start: Nanos, cost_ns: u64) {
        let next = &self.next_start[class as usize];
        next.fetch_max(start.0.saturating_sub(CATCH_UP_NS), Relaxed);
        next.fetch_add(cost_ns, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reserve_is_the_sum_over_the_open_shards() {
        let device = Device::new();
        let (busy, idle) = (Reservation::new(device.clone()), Reservation::new(device));
        assert_eq!([busy.set(100), idle.set(1), busy.set(60)], [100, 101, 61]);
        drop(busy);
        assert_eq!(idle.set(1), 1);
    }
}
