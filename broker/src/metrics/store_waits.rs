//! How long the batches of hybrid and diskless topics wait for the object store.

use std::sync::Mutex;
use std::time::Duration;

use hdrhistogram::Histogram;
use thalweg_io::mutex::lock;

use crate::metrics::requests::histogram;

/// The time from a batch's submission to its commit in the store, which includes the batch timeout.
#[derive(Debug)]
pub(crate) struct StoreWaits(Mutex<Waits>);

/// All waits since startup.
#[derive(Clone, Debug)]
pub(crate) struct Waits {
    /// In nanoseconds.
    pub histogram: Histogram<u64>,
    pub sum_ns: u64,
}

impl Default for StoreWaits {
    fn default() -> StoreWaits {
        StoreWaits(Mutex::new(Waits { histogram: histogram(), sum_ns: 0 }))
    }
}

impl StoreWaits {
    pub(crate) fn record(&self, wait: Duration) {
        let (ns, mut waits) = (u64::try_from(wait.as_nanos()).unwrap_or(u64::MAX), lock(&self.0));
        // It grows with its values, so only a wait of centuries fails.
        let _ = waits.histogram.record(ns);
        waits.sum_ns = waits.sum_ns.saturating_add(ns);
    }

    pub(crate) fn waits(&self) -> Waits {
        lock(&self.0).clone()
    }
}
