//! What a store was asked, and how it answered.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use hdrhistogram::Histogram;

use super::super::{Failure, Operation};

/// The figures of one operation since the store was opened.
#[derive(Clone, Debug)]
pub struct OperationFigures {
    /// How long the store took to do it, µs: tries that succeeded, each by itself.
    pub latency_us: Histogram<u64>,
    /// Tries that failed, by what went wrong. [`Failure::NotFound`] is often no trouble at all.
    pub failures: BTreeMap<Failure, u64>,
    /// Tries that followed on a failed one.
    pub retries: u64,
}

impl Default for OperationFigures {
    fn default() -> Self {
        // It grows with what it is given: most operations are never slower than a second.
        let latency_us = Histogram::new(2).expect("two digits are allowed");
        Self { latency_us, failures: BTreeMap::new(), retries: 0 }
    }
}

/// The figures of a store.
#[derive(Clone, Debug)]
pub struct StoreFigures {
    /// For each operation that was asked for.
    pub operations: BTreeMap<Operation, OperationFigures>,
    /// Requests under way at this moment.
    pub under_way: u32,
}

/// Where they are gathered, for each kind of request `K`.
pub(crate) struct Gathered<K>(Mutex<BTreeMap<K, OperationFigures>>);

impl<K> Default for Gathered<K> {
    fn default() -> Self {
        Gathered(Mutex::default())
    }
}

impl<K: Copy + Ord> Gathered<K> {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<K, OperationFigures>> {
        self.0.lock().expect("no holder of this lock panics")
    }

    /// Notes a try that ended after `took`.
    pub(crate) fn note(&self, operation: K, is_retry: bool, took: Duration, failure: Option<Failure>) {
        let mut operations = self.lock();
        let figures = operations.entry(operation).or_default();
        figures.retries += u64::from(is_retry);
        match failure {
            Some(failure) => *figures.failures.entry(failure).or_default() += 1,
            // Up to 2^63 it grows with its values; `saturating_record` would cut them to what it has.
            None => drop(figures.latency_us.record(took.as_micros() as u64)),
        }
    }

    pub(crate) fn operations(&self) -> BTreeMap<K, OperationFigures> {
        self.lock().clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_answer_is_noted_as_slow() {
        let gathered = Gathered::default();
        gathered.note(Operation::Get, false, Duration::from_millis(1500), None);
        let slowest = gathered.operations()[&Operation::Get].latency_us.max();
        assert!((1_490_000..1_520_000).contains(&slowest), "{slowest} µs");
    }
}
