//! Measures one connection against its quotas.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Instant;

use thalweg_io::mutex::lock;

use super::bucket::Bucket;
use super::{Quotas, Rate};
use crate::session::Identity;

/// It is for one user and client id. While no quota is set, a request costs it one atomic load.
pub(crate) struct Meter {
    quotas: Arc<Quotas>,
    user: Identity,
    client_id: Arc<str>,
    /// By [`Rate`], with the version of the quotas in which they were looked up.
    buckets: Mutex<(u64, [Option<Arc<Bucket>>; 2])>,
    /// Whether its last fetch ended in a pause.
    has_paused: AtomicBool,
}

/// What a fetch may read.
pub(crate) struct Allowance<'a> {
    meter: &'a Meter,
    bucket: Arc<Bucket>,
}

impl Meter {
    pub(crate) fn new(quotas: Arc<Quotas>, user: Identity, client_id: Arc<str>) -> Meter {
        Meter { quotas, user, client_id, buckets: Mutex::default(), has_paused: AtomicBool::new(false) }
    }

    fn bucket(&self, rate: Rate) -> Option<Arc<Bucket>> {
        let version = self.quotas.version();
        if version == 0 {
            return None;
        }
        let mut buckets = lock(&self.buckets);
        if buckets.0 != version {
            *buckets = (version, Rate::ALL.map(|rate| self.quotas.bucket(rate, &self.user, &self.client_id)));
        }
        buckets.1[rate as usize].clone()
    }

    /// Counts a Produce request. Returns the end of the pause that it causes.
    pub(crate) fn produced(&self, bytes: usize) -> Option<Instant> {
        self.bucket(Rate::Producer)?.add(bytes, Instant::now())
    }

    /// None if no quota applies to the connection's fetches.
    pub(crate) fn allowance(&self) -> Option<Allowance<'_>> {
        self.bucket(Rate::Consumer).map(|bucket| Allowance { meter: self, bucket })
    }

    /// The throttle time for a response that is sent now. It is counted for the metrics.
    pub(crate) fn throttle_ms(&self, rate: Rate, paused_until: Option<Instant>) -> i32 {
        let Some(until) = paused_until else { return 0 };
        let ms = until.saturating_duration_since(Instant::now()).as_micros().div_ceil(1000) as u64;
        let throttled = self.quotas.throttled(rate);
        throttled.requests.add((ms > 0).into());
        throttled.ms.add(ms);
        ms as i32
    }
}

impl Allowance<'_> {
    /// A larger response would be over the quota by itself.
    pub(crate) fn bytes_max(&self) -> i32 {
        i32::try_from(self.bucket.burst_bytes()).unwrap_or(i32::MAX)
    }

    /// The end of a pause that comes before any records, so that reconnecting does not avoid it. A connection
    /// that has just paused goes ahead, or others that share its quota could starve it.
    pub(crate) fn pause_first(&self) -> Option<Instant> {
        if self.meter.has_paused.load(Ordering::Relaxed) { None } else { self.fetched(0) }
    }

    /// Counts the records of a response. Returns the end of the pause that follows it.
    pub(crate) fn fetched(&self, bytes: usize) -> Option<Instant> {
        let until = self.bucket.add(bytes, Instant::now());
        self.meter.has_paused.store(until.is_some(), Ordering::Relaxed);
        until
    }
}
