//! The I/O scheduler: how commits share a device with reads, maintenance and uploads.
//!
//! Commits go straight to the device, unless it is at its limit on operations. All other disk I/O asks the
//! scheduler first. While commits are active:
//!
//! 1. All shards on a device share one [`budget`] of operations and bytes per second. Commits draw first, and
//!    background requests are spaced evenly over the rest. The [`estimator`] learns the device's limits.
//! 2. Within the budget, each [`Class`] gets a share of the device's time: after a request that took `t`, the
//!    class may start its next one at `t / share`. The shares depend on the [`IoPolicy`].
//! 3. A class exceeds its share as far as it must to outrun the commits. A reader therefore gains on the
//!    writer, and no backlog grows while the budget has room.
//! 4. Requests are small and few are in flight, so a commit never queues behind much.
//! 5. If maintenance still falls behind, it runs unthrottled and [`backpressure`] slows appends.
//!
//! Without commits nothing is throttled.

mod admit;
pub(crate) mod backpressure;
mod budget;
mod device;
mod estimator;
mod latency;
mod load;
pub(crate) mod names;
mod policy;
mod transfer;

pub(crate) use admit::{Limits, Scheduler};
pub(crate) use budget::{Budget, OPERATION_BYTES};
pub(crate) use device::Device;
pub(crate) use estimator::{Completed, Estimate, Origin, Resource};
pub use policy::IoPolicy;
pub(crate) use policy::{Class, PERCENT_MIN, REQUEST_BYTES_MAX, SharedPolicy};
