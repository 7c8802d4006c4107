//! The I/O scheduler: how commits share a device with reads, maintenance and uploads.
//!
//! Commits go straight to the device. All other disk I/O asks the scheduler first. While commits are active:
//!
//! 1. Each [`Class`] gets a share of the device's time: after a request that took `t`, the class may start
//!    its next one at `t / share`. The shares depend on the [`IoPolicy`].
//! 2. Requests are small and few are in flight, so a commit never queues behind much.
//! 3. Each class has a minimum rate, a multiple of the ingest rate, that overrides both rules. A reader
//!    therefore gains on the writer, and no backlog grows while the device has room.
//! 4. When maintenance falls behind all the same, it runs unthrottled and [`backpressure`] slows appends.
//!
//! Without commits nothing is throttled.

mod admit;
pub(crate) mod backpressure;
mod device;
pub(crate) mod names;
mod policy;
mod transfer;

pub(crate) use admit::{Limits, Scheduler};
pub(crate) use device::Device;
pub use policy::IoPolicy;
pub(crate) use policy::{Class, PERCENT_MIN, REQUEST_BYTES_MAX, SharedPolicy};
