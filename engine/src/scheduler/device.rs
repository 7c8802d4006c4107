//! What all shards on one device share: the estimate of its limits, the commit load, and when the next
//! background request may start.
//!
//! No commit waits for a lock here, so a value may be slightly stale.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, Weak};

use thalweg_io::Nanos;
use thalweg_io::fork::ProcessMutex;
use thalweg_io::mutex::lock;

use super::budget::{CommitRates, OPERATION_BYTES};
use super::estimator::Estimator;
use super::policy::{Class, REQUEST_BYTES_MAX};

/// Commits count as active for four times the gap before the last one, within these bounds, ns.
const ACTIVE_NS: (u64, u64) = (50_000_000, 1_000_000_000);
/// Rates are averaged over about this long, ns.
const RATE_WINDOW_NS: u64 = 100_000_000;
/// Unused time that a class may make up for, ns: timers fire late.
const CATCH_UP_NS: u64 = 1_000_000;
/// No request waits longer for its slot, ns: the slots before it may date from a stall.
const SLOT_WAIT_MAX_NS: u64 = 1_000_000_000;

/// A rate per second that is stored as the bits of a float, after `amount` more in `gap_ns`.
fn smoothed(rate: &AtomicU64, amount: u64, gap_ns: u64) -> f64 {
    let window = RATE_WINDOW_NS as f64;
    (f64::from_bits(rate.load(Relaxed)) * window + amount as f64 * 1e9) / (window + gap_ns as f64)
}

/// One device of the host.
#[derive(Debug, Default)]
pub(crate) struct Device {
    /// When the last commit started, and until when commits count as active, ns.
    last_commit: AtomicU64,
    active_until: AtomicU64,
    /// The fields of [`CommitRates`], as the bits of floats.
    rates: [AtomicU64; 3],
    /// When the last background request started, ns, and their operations per second as the bits of a float.
    last_request: AtomicU64,
    request_rate: AtomicU64,
    /// The latest time that a spaced commit has reserved, ns.
    last_commit_slot: AtomicU64,
    estimator: Mutex<Estimator>,
    /// When the budget has room for the next background request, ns.
    next_slot: AtomicU64,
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
        for (rate, amount) in self.rates.iter().zip([1, batch_bytes, wal_bytes]) {
            rate.store(smoothed(rate, amount, gap_ns).to_bits(), Relaxed);
        }
    }

    /// Records a background request that starts at `now`.
    pub(super) fn request_started(&self, now: Nanos, bytes: usize) {
        let gap_ns = now.since(Nanos(self.last_request.fetch_max(now.0, Relaxed)));
        let rate = smoothed(&self.request_rate, bytes.div_ceil(OPERATION_BYTES) as u64, gap_ns);
        self.request_rate.store(rate.to_bits(), Relaxed);
    }

    pub(super) fn background_operations(&self, now: Nanos) -> f64 {
        smoothed(&self.request_rate, 0, now.since(Nanos(self.last_request.load(Relaxed))))
    }

    /// Reserves the start of a commit, `spacing_ns` after the one before it. So the shards take turns.
    pub(super) fn take_commit_slot(&self, now: Nanos, spacing_ns: u64) -> Nanos {
        let last_commit = self.last_commit.load(Relaxed);
        let next = |slot: u64| (slot.max(last_commit) + spacing_ns).clamp(now.0, now.0 + SLOT_WAIT_MAX_NS);
        let (Ok(before) | Err(before)) =
            self.last_commit_slot.try_update(Relaxed, Relaxed, |slot| Some(next(slot)));
        Nanos(next(before))
    }

    pub(super) fn has_commits(&self, now: Nanos) -> bool {
        now.0 < self.active_until.load(Relaxed)
    }

    pub(super) fn commit_rates(&self, now: Nanos) -> CommitRates {
        let [commits, batch_bytes, wal_bytes] =
            self.rates.each_ref().map(|it| f64::from_bits(it.load(Relaxed)));
        if self.has_commits(now) {
            CommitRates { commits, batch_bytes, wal_bytes }
        } else {
            CommitRates::default()
        }
    }

    pub(super) fn estimator(&self) -> MutexGuard<'_, Estimator> {
        lock(&self.estimator)
    }

    /// None while another thread holds the lock. That may be a backup's thread that has been preempted.
    pub(super) fn try_estimator(&self) -> Option<MutexGuard<'_, Estimator>> {
        self.estimator.try_lock().ok()
    }

    /// Takes the budget's next free slot, which lasts `spacing_ns`. Returns when it starts.
    pub(super) fn take_slot(&self, now: Nanos, spacing_ns: u64) -> Nanos {
        self.next_slot.fetch_max(now.0.saturating_sub(CATCH_UP_NS), Relaxed);
        self.next_slot.fetch_min(now.0 + SLOT_WAIT_MAX_NS, Relaxed);
        Nanos(self.next_slot.fetch_add(spacing_ns, Relaxed))
    }

    /// How long a class must wait before its next request, ns. It needs `rate_min` bytes/s.
    pub(super) fn pause_ns(&self, class: Class, rate_min: u64, now: Nanos) -> u64 {
        // That rate may have risen since the class was charged.
        let pause_max = 2 * REQUEST_BYTES_MAX as u64 * 1_000_000_000 / rate_min;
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
