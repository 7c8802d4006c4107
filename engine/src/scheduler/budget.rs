//! How a device's operations and bytes per second are divided. Commits draw first, and background I/O gets
//! the rest.
//!
//! Where operations are scarce, commits are spaced so that the background I/O fits beside them.

use thalweg_io::BLOCK;

use super::estimator::{Estimate, Resource, SCARCE_OPERATIONS};
use super::policy::REQUEST_BYTES_MAX;

/// The usable fraction of a limit. The remainder absorbs bursts of commits, and the estimate's error.
const USABLE: f64 = 0.9;
/// The part of a limit that background I/O may use however much commits take, so that it never stops.
const BACKGROUND_MIN: f64 = 0.25;
/// Commits are spaced once they take this part of their operations. Below it, burst credit absorbs them.
const SPACED_FROM: f64 = 0.75;
/// Cloud volumes count a request as one operation per this many bytes.
pub(crate) const OPERATION_BYTES: usize = 256 << 10;
/// A background request above that size takes at most this part of a second's bandwidth.
const REQUEST_SECONDS_MAX: f64 = 0.001;
/// With this much padding per byte of batches, a WAL file can still be promoted in place.
const PADDING_MAX: f64 = 0.2;

/// The recent commits of all shards on a device, per second.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct CommitRates {
    pub commits: f64,
    pub batch_bytes: f64,
    /// Padding included.
    pub wal_bytes: f64,
}

/// A device's estimated limits, and its current commit load.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Budget {
    pub estimate: Estimate,
    pub rates: CommitRates,
    /// The recent operations of background I/O, per second.
    pub background_operations: f64,
}

impl Budget {
    /// The part of a limit that commits leave unused, per second. Negative if they exceed the usable part.
    fn rest(&self, resource: Resource) -> f64 {
        let used = if resource == Resource::Bytes { self.rates.wal_bytes } else { self.rates.commits };
        USABLE * self.estimate.limit(resource) - used
    }

    fn background(&self, resource: Resource) -> f64 {
        self.rest(resource).max(BACKGROUND_MIN * self.estimate.limit(resource))
    }

    /// The most that all background I/O together can transfer.
    pub(super) fn background_bytes_per_s(&self) -> f64 {
        self.background(Resource::Bytes).min(self.background(Resource::Operations) * OPERATION_BYTES as f64)
    }

    /// The time from the start of a background request to the start of the next, ns, and the limit that
    /// sets it.
    pub(super) fn spacing_ns(&self, bytes: usize) -> (u64, Resource) {
        let by_operations = bytes.div_ceil(OPERATION_BYTES) as f64 / self.background(Resource::Operations);
        let by_bytes = bytes as f64 / self.background(Resource::Bytes);
        let resource = if by_operations > by_bytes { Resource::Operations } else { Resource::Bytes };
        ((by_operations.max(by_bytes) * 1e9) as u64, resource)
    }

    /// The time from the start of a commit on the device to the start of the next, ns. None if the device
    /// has operations to spare.
    pub(super) fn commit_spacing_ns(&self) -> Option<u64> {
        let limit = self.estimate.limit(Resource::Operations);
        let allowed = USABLE * limit - self.background_operations.min(BACKGROUND_MIN * limit);
        let is_scarce = self.estimate.is_established && limit <= SCARCE_OPERATIONS;
        (is_scarce && self.rates.commits >= SPACED_FROM * allowed).then_some((1e9 / allowed) as u64)
    }

    /// The smallest and the largest size for background requests. Small ones waste scarce operations, and a
    /// commit may have to wait for a large one.
    pub(super) fn request_bytes(&self) -> (usize, usize) {
        let least = if self.estimate.limit(Resource::Operations).is_finite() { OPERATION_BYTES } else { 0 };
        let most = (self.estimate.limit(Resource::Bytes) * REQUEST_SECONDS_MAX) as usize;
        (least, most.clamp(OPERATION_BYTES, REQUEST_BYTES_MAX).next_multiple_of(BLOCK))
    }

    /// Whether the device has room for more commits. Each takes an operation, and adds padding, which must
    /// not force a copy that the budget has no room for.
    pub(crate) fn allows_overlap(&self) -> bool {
        let is_dense = self.rates.wal_bytes <= (1.0 + PADDING_MAX) * self.rates.batch_bytes;
        let lacks_operations = self.estimate.is_established && self.rest(Resource::Operations) <= 0.0;
        !lacks_operations && (is_dense || self.allows_copying())
    }

    /// Whether commits leave enough bandwidth to prewrite a good part of the WAL.
    pub(crate) fn allows_prewriting(&self) -> bool {
        self.rest(Resource::Bytes) >= BACKGROUND_MIN * self.estimate.limit(Resource::Bytes)
    }

    /// Whether the new batches can be written again and read back as fast as they arrive, with a margin.
    pub(crate) fn allows_copying(&self) -> bool {
        self.background_bytes_per_s() >= 3.0 * self.rates.batch_bytes
    }
}
