//! Latency, failure and retry statistics of a store.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use hdrhistogram::Histogram;

use super::super::{Failure, Operation};

/// The statistics of one operation since the store was opened.
#[derive(Clone, Debug)]
pub struct OperationStats {
    /// The latency of successful attempts, in µs.
    pub latency_us: Histogram<u64>,
    /// Failed attempts, by kind. [`Failure::NotFound`] is often expected.
    pub failures: BTreeMap<Failure, u64>,
    /// Attempts that followed a failed one.
    pub retries: u64,
}

impl Default for OperationStats {
    fn default() -> Self {
        // It grows with what it is given: most operations are never slower than a second.
        let latency_us = Histogram::new(2).expect("two digits are allowed");
        Self { latency_us, failures: BTreeMap::new(), retries: 0 }
    }
}

/// The statistics of a store.
#[derive(Clone, Debug)]
pub struct StoreStats {
    /// For each operation that was used.
    pub operations: BTreeMap<Operation, OperationStats>,
    /// Requests in flight.
    pub under_way: u32,
}

/// Collects statistics for each kind of request `K`.
pub(crate) struct StatsRecorder<K>(Mutex<BTreeMap<K, OperationStats>>);

impl<K> Default for StatsRecorder<K> {
    fn default() -> Self {
        StatsRecorder(Mutex::default())
    }
}

impl<K: Copy + Ord> StatsRecorder<K> {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<K, OperationStats>> {
        self.0.lock().expect("no holder of this lock panics")
    }

    /// Records an attempt.
    pub(crate) fn record(&self, operation: K, is_retry: bool, took: Duration, failure: Option<Failure>) {
        let mut operations = self.lock();
        let stats = operations.entry(operation).or_default();
        stats.retries += u64::from(is_retry);
        match failure {
            Some(failure) => *stats.failures.entry(failure).or_default() += 1,
            // Up to 2^63 it grows with its values; `saturating_record` would cut them to what it has.
            None => drop(stats.latency_us.record(took.as_micros() as u64)),
        }
    }

    pub(crate) fn operations(&self) -> BTreeMap<K, OperationStats> {
        self.lock().clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_answer_is_noted_as_slow() {
        let recorder = StatsRecorder::default();
        recorder.record(Operation::Get, false, Duration::from_millis(1500), None);
        let slowest = recorder.operations()[&Operation::Get].latency_us.max();
        assert!((1_490_000..1_520_000).contains(&slowest), "{slowest} µs");
    }
}
