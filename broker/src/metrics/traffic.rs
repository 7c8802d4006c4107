//! Connections, and what goes through them.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::metrics::Metrics;

/// A number that only grows.
#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Counter {
    /// Adds to it.
    pub fn add(&self, more: u64) {
        self.0.fetch_add(more, Ordering::Relaxed);
    }

    /// What it is now.
    #[must_use]
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// Everything that clients sent and got since the start.
#[derive(Debug, Default)]
pub struct Traffic {
    /// Connections taken.
    pub connections: Counter,
    /// Those of them that have ended.
    pub connections_ended: Counter,
    /// Connections refused: there were `limits.connections_max`.
    pub connections_refused: Counter,
    /// Bytes of requests, without TLS.
    pub received_bytes: Counter,
    /// Bytes of answers, without TLS.
    pub sent_bytes: Counter,
    produced_records: Counter,
    produced_bytes: Counter,
    fetched_records: Counter,
    fetched_bytes: Counter,
    fetched_batches: Counter,
    cached_batches: Counter,
}

/// A part of what was produced or fetched.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Load {
    pub records: u64,
    pub bytes: u64,
    pub batches: u64,
    /// Batches that came out of the tail cache.
    pub cached: u64,
}

impl std::ops::AddAssign for Load {
    fn add_assign(&mut self, more: Load) {
        self.records += more.records;
        self.bytes += more.bytes;
        self.batches += more.batches;
        self.cached += more.cached;
    }
}

/// What was produced and fetched since the start. Bytes are those of batches, compressed as they are.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Totals {
    /// Records that producers were told are stored.
    pub produced_records: u64,
    /// Their bytes.
    pub produced_bytes: u64,
    /// Records sent to consumers.
    pub fetched_records: u64,
    /// Their bytes.
    pub fetched_bytes: u64,
    /// Batches sent to consumers.
    pub fetched_batches: u64,
    /// Those of them that came out of the tail cache, without the disk.
    pub cached_batches: u64,
}

impl Traffic {
    pub(crate) fn produced(&self, load: Load) {
        self.produced_records.add(load.records);
        self.produced_bytes.add(load.bytes);
    }

    pub(crate) fn fetched(&self, load: Load) {
        if load.batches > 0 {
            self.fetched_records.add(load.records);
            self.fetched_bytes.add(load.bytes);
            self.fetched_batches.add(load.batches);
            self.cached_batches.add(load.cached);
        }
    }

    /// Connections there are.
    #[must_use]
    pub(crate) fn connected(&self) -> u64 {
        let ended = self.connections_ended.get();
        self.connections.get().saturating_sub(ended)
    }

    /// What was produced and fetched so far.
    #[must_use]
    pub(crate) fn totals(&self) -> Totals {
        Totals {
            produced_records: self.produced_records.get(),
            produced_bytes: self.produced_bytes.get(),
            fetched_records: self.fetched_records.get(),
            fetched_bytes: self.fetched_bytes.get(),
            // The part before the whole: it can't be seen larger.
            cached_batches: self.cached_batches.get(),
            fetched_batches: self.fetched_batches.get(),
        }
    }
}

/// A connection that counts until this is dropped.
#[derive(Debug)]
pub(crate) struct Connected(Arc<Metrics>);

impl Connected {
    pub(super) fn new(metrics: Arc<Metrics>) -> Connected {
        metrics.traffic.connections.add(1);
        Connected(metrics)
    }
}

impl Drop for Connected {
    fn drop(&mut self) {
        self.0.traffic.connections_ended.add(1);
    }
}
