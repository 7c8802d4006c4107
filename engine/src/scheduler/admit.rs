//! Admits a shard's background requests.

use std::cell::Cell;
use std::sync::Arc;

use event_listener::Event;
use thalweg_io::{BLOCK, Nanos, Reactor, priority};

use super::backpressure::Backpressure;
use super::budget::Budget;
use super::device::{Device, Reservation};
use super::estimator::{Completed, Estimate, Origin, Resource, Stated};
use super::load::Load;
use super::policy::{Class, IoPolicy, PERCENT_MIN, REQUEST_BYTES_MAX, SharedPolicy};

/// The most requests of one class that a shard has in flight.
const DEPTH_MAX: u32 = 16;
/// The longest duration charged for a request, ns. A slower one met a device stall that it did not cause.
const REQUEST_NS_MAX: u64 = 20_000_000;
/// How often a waiting request checks whether it is still throttled, µs.
const RECHECK_US: u64 = 5000;
/// The bounds of the pace of prewriting, in zeros per byte that commits write.
const PREWRITE_PACE: (f64, f64) = (1.25, 4.0);

/// The settings that adjust the policy's shares.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    /// `segment.background_bytes_per_s`.
    pub bytes_per_s_max: u64,
    /// `segment.upload_percent_min`.
    pub upload_percent_min: u32,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits { bytes_per_s_max: u64::MAX, upload_percent_min: PERCENT_MIN }
    }
}

/// One shard's scheduler.
pub(crate) struct Scheduler {
    reactor: Reactor,
    device: Arc<Device>,
    policy: Arc<SharedPolicy>,
    limits: Limits,
    stated: Cell<Stated>,
    /// The device's estimate when this shard last saw it.
    estimate: Cell<Estimate>,
    prewrite_pace: Cell<f64>,
    queues: [Queue; Class::ALL.len()],
    load: Cell<Load>,
    pub backpressure: Backpressure,
    pub reservation: Reservation,
    /// Held while a file is renamed and its directory synced.
    pub naming: async_lock::Mutex<()>,
}

/// A shard's requests of one class.
#[derive(Default)]
struct Queue {
    /// Held by the request that is next, so that requests start in order.
    head: async_lock::Mutex<()>,
    /// The number of requests in flight, and their bytes.
    in_flight: Cell<(u32, usize)>,
    last_end: Cell<Nanos>,
    finished: Event,
    /// The smoothed duration of a request, ns.
    request_ns: Cell<u64>,
    bytes: Cell<u64>,
    throttled_ns: Cell<u64>,
}

/// Permission for one request. Drop it when the request has completed.
pub(crate) struct Permit<'a> {
    scheduler: &'a Scheduler,
    class: Class,
    bytes: usize,
    start: Nanos,
    /// A request that started unthrottled is not charged: it competed with no commit.
    throttled: bool,
}

impl Permit<'_> {
    /// The most bytes that the request may have.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }
}

impl Drop for Permit<'_> {
    fn drop(&mut self) {
        self.scheduler.finish(self.class, self.bytes, self.start, self.throttled);
    }
}

impl Scheduler {
    pub(crate) fn new(
        reactor: Reactor,
        device: Arc<Device>,
        policy: Arc<SharedPolicy>,
        limits: Limits,
    ) -> Scheduler {
        Scheduler {
            reactor,
            reservation: Reservation::new(device.clone()),
            stated: Cell::default(),
            estimate: Cell::default(),
            prewrite_pace: Cell::new(PREWRITE_PACE.0),
            device,
            policy,
            limits,
            load: Cell::default(),
            queues: Default::default(),
            backpressure: Backpressure::default(),
            naming: async_lock::Mutex::new(()),
        }
    }

    /// For work on a log that is not open, and so has no commits.
    pub(crate) fn offline(reactor: Reactor) -> Scheduler {
        Scheduler::new(reactor, Device::new(), Arc::default(), Limits::default())
    }

    pub(crate) fn reactor(&self) -> &Reactor {
        &self.reactor
    }

    /// Records a commit that starts at `now`: `batch_bytes` of batches, in a write of `wal_bytes`.
    pub(crate) fn commit_started(&self, now: Nanos, batch_bytes: u64, wal_bytes: u64) {
        self.device.commit_started(now, batch_bytes, wal_bytes);
        self.backpressure.commit_started(now, wal_bytes);
        self.load.update(|load| load.with_commit(now, batch_bytes, wal_bytes));
        priority::ask_for_way();
    }

    /// Reports a completed request to the estimator.
    pub(crate) fn completed(&self, done: &Completed) {
        if let Some(mut estimator) = self.device.try_estimator() {
            estimator.record(done, self.stated.get());
            self.estimate.set(estimator.estimate(self.stated.get()));
        }
    }

    /// Gives the estimator a rough bandwidth to start from.
    pub(crate) fn assume_bandwidth(&self, bytes_per_s: u64) {
        self.device.estimator().assume(bytes_per_s);
        self.state_limits(self.stated.get());
    }

    /// Replaces the estimates with the limits that an operator has stated.
    pub(crate) fn state_limits(&self, stated: Stated) {
        self.stated.set(stated);
        if let Some(estimator) = self.device.try_estimator() {
            self.estimate.set(estimator.estimate(stated));
        }
    }

    pub(crate) fn budget(&self) -> Budget {
        let (device, now) = (&self.device, self.reactor.now());
        let (rates, background_operations) = (device.commit_rates(now), device.background_operations(now));
        Budget { estimate: self.estimate.get(), rates, background_operations }
    }

    /// The time from the start of one commit on the device to the next, ns, if operations are scarce.
    pub(crate) fn commit_spacing_ns(&self) -> Option<u64> {
        let has_limit = self.estimate.get().is_established && self.policy.get() != IoPolicy::Throughput;
        has_limit.then(|| self.budget().commit_spacing_ns()).flatten()
    }

    /// Reserves the start of this shard's next commit, if operations are scarce.
    pub(crate) fn take_commit_slot(&self) -> Option<Nanos> {
        let spacing_ns = self.commit_spacing_ns()?;
        let slot = self.device.take_commit_slot(self.reactor.now(), spacing_ns);
        self.report_wait(Origin::Commit, Resource::Operations, slot);
        Some(slot)
    }

    /// Tells the estimator that a limit holds a request back until `slot`.
    fn report_wait(&self, origin: Origin, resource: Resource, slot: Nanos) {
        if let Some(mut estimator) = self.device.try_estimator() {
            estimator.waited(origin, resource, slot.since(self.reactor.now()));
        }
    }

    /// Paces prewriting so that `zero_bytes` are written before commits have used up `ready_bytes`.
    pub(crate) fn pace_prewriting(&self, zero_bytes: u64, ready_bytes: u64) {
        let (least, most) = PREWRITE_PACE;
        self.prewrite_pace.set((least * zero_bytes as f64 / ready_bytes.max(1) as f64).clamp(least, most));
    }

    /// The typical size of this shard's commits, bytes. 0 if no commits are active on the device.
    pub(crate) fn commit_bytes(&self) -> u64 {
        if self.device.has_commits(self.reactor.now()) { self.load.get().commit_bytes() } else { 0 }
    }

    /// The recent rate of this shard's batches. 0 if no commits are active on the device.
    pub(crate) fn appended_bytes_per_s(&self) -> u64 {
        let now = self.reactor.now();
        if self.device.has_commits(now) { self.load.get().bytes_per_s(now) } else { 0 }
    }

    fn is_throttled(&self, class: Class) -> bool {
        let is_urgent = match class {
            Class::Maintenance => self.backpressure.is_maintenance_urgent(),
            // A commit is waiting for this request to complete, so that it can use the file.
            Class::Prewrite => self.backpressure.lacks_spare(),
            Class::Read | Class::Backup | Class::Upload => false,
        };
        !is_urgent && self.device.has_commits(self.reactor.now())
    }

    /// The rate at which a class outruns the commits, bytes/s; none if it is not throttled.
    fn rate_min(&self, class: Class) -> Option<u64> {
        let rates = self.budget().rates;
        let rate = match class {
            Class::Read | Class::Backup => 3.0 * rates.batch_bytes,
            // Maintenance writes each byte and reads it back, and an upload does not read while it sends.
            Class::Maintenance | Class::Upload => 4.0 * rates.batch_bytes,
            Class::Prewrite => self.prewrite_pace.get() * rates.wal_bytes,
        };
        self.is_throttled(class).then_some((rate as u64).max(1))
    }

    /// The rate that readers are guaranteed whatever other limits say, bytes/s; none without commits.
    pub(crate) fn read_rate_min(&self) -> Option<u64> {
        let is_unlimited = self.policy.get() == IoPolicy::Throughput;
        self.rate_min(Class::Read).map(|rate| if is_unlimited { u64::MAX } else { rate })
    }

    /// The largest request that a class may make now, a multiple of [`BLOCK`].
    pub(crate) fn request_bytes(&self, class: Class) -> usize {
        if !self.device.has_commits(self.reactor.now()) {
            return REQUEST_BYTES_MAX;
        }
        let (budget, usual) = (self.budget(), self.policy.get().share(class).request_bytes);
        let (least, most) = budget.request_bytes();
        let Some(rate_min) = self.rate_min(class) else { return most.max(usual) };
        // Large enough to reach that rate with a request in flight half of the time.
        let rate = (rate_min as f64).min(budget.background_bytes_per_s());
        let needed = 2.0 * rate * self.queues[class as usize].request_ns.get() as f64 / 1e9;
        (needed as usize).clamp(least, most).max(usual).next_multiple_of(BLOCK)
    }

    /// Waits until a class may make a request: of `want` bytes, or of a smaller multiple of [`BLOCK`].
    pub(crate) async fn permit(&self, class: Class, want: usize) -> Permit<'_> {
        // Commits go first, and so do the requests that were waiting for this one's predecessor.
        self.reactor.yield_now().await;
        let (queue, asked) = (&self.queues[class as usize], self.reactor.now());
        let _head = queue.head.lock().await;
        let bytes = self.wait_for_share(class, want).await;
        self.wait_for_budget(class, bytes).await;
        let (throttled, now) = (self.is_throttled(class), self.reactor.now());
        self.device.request_started(now, bytes);
        queue.in_flight.update(|(count, in_flight)| (count + 1, in_flight + bytes));
        queue.bytes.update(|total| total + bytes as u64);
        queue.throttled_ns.update(|total| total + now.since(asked) * u64::from(throttled));
        Permit { scheduler: self, class, bytes, start: now, throttled }
    }

    /// Waits until the class's share allows a request, and returns its size.
    async fn wait_for_share(&self, class: Class, want: usize) -> usize {
        let queue = &self.queues[class as usize];
        loop {
            let (rate_min, limit) = (self.rate_min(class), self.request_bytes(class));
            // A short remainder is not worth a request of its own.
            let bytes = if want <= limit + limit / 4 { want } else { limit };
            let (count, bytes_in_flight) = queue.in_flight.get();
            let depth = self.policy.get().share(class).depth;
            let is_full = rate_min.is_some() && bytes_in_flight + bytes > limit * depth;
            let pause_us =
                rate_min.map_or(0, |rate| self.device.pause_ns(class, rate, self.reactor.now()) / 1000);
            if count >= DEPTH_MAX || (count > 0 && is_full) {
                queue.finished.listen().await;
            } else if pause_us > 0 {
                self.reactor.sleep_us(pause_us.min(RECHECK_US)).await;
            } else {
                return bytes;
            }
        }
    }

    /// Waits for a slot in the device's budget. The classes and shards that wait take turns.
    async fn wait_for_budget(&self, class: Class, bytes: usize) {
        if !self.is_throttled(class) || self.policy.get() == IoPolicy::Throughput {
            return;
        }
        let (spacing_ns, resource) = self.budget().spacing_ns(bytes);
        let slot = self.device.take_slot(self.reactor.now(), spacing_ns);
        self.report_wait(Origin::Background, resource, slot);
        loop {
            let pause_us = slot.since(self.reactor.now()) / 1000;
            if pause_us == 0 || !self.is_throttled(class) {
                return;
            }
            self.reactor.sleep_us(pause_us.min(RECHECK_US)).await;
        }
    }

    fn finish(&self, class: Class, bytes: usize, start: Nanos, throttled: bool) {
        let (queue, now) = (&self.queues[class as usize], self.reactor.now());
        let took_ns = now.since(start).min(REQUEST_NS_MAX);
        // Time in which requests overlapped counts once.
        let busy_ns = took_ns.min(now.since(queue.last_end.replace(now)));
        queue.request_ns.update(|smoothed| smoothed - smoothed / 8 + took_ns / 8);
        self.backpressure.request_finished(bytes as u64, took_ns);
        self.completed(&Completed { origin: Origin::Background, start, end: now, bytes: bytes as u64 });
        if let Some(rate_min) = self.rate_min(class).filter(|_| throttled) {
            let percent_min = if class == Class::Upload { self.limits.upload_percent_min } else { 0 };
            let percent = self.policy.get().share(class).percent.max(percent_min);
            let by_share = if percent < 100 { busy_ns * 100 / u64::from(percent) } else { 0 };
            let at_rate = |bytes_per_s: u64| bytes as u64 * 1_000_000_000 / bytes_per_s;
            let cost_ns = by_share.max(at_rate(self.limits.bytes_per_s_max)).min(at_rate(rate_min));
            self.device.charge(class, start, cost_ns);
        }
        queue.in_flight.update(|(count, in_flight)| (count - 1, in_flight - bytes));
        queue.finished.notify(1);
    }

    /// Bytes that all classes have read and written.
    pub(crate) fn bytes(&self) -> u64 {
        self.queues.iter().map(|queue| queue.bytes.get()).sum()
    }

    /// The total time that requests of a class have waited because of commits, ns.
    pub(crate) fn throttled_ns(&self, class: Class) -> u64 {
        self.queues[class as usize].throttled_ns.get()
    }
}

#[cfg(test)]
mod tests;
