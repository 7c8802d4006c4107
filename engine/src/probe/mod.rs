//! Measures which commit mode is fastest on a device.
//!
//! The fastest of the four strategies depends on the device, kernel and load, and a polling thread can starve
//! the kernel threads that complete its commits. The probe therefore alternates between the modes on a file
//! in the data directory, and waits for completions as a shard does. [`choose()`] picks a mode, and the
//! result is stored in the directory as its [`DeviceProfile`]. A log uses `dsync` unless that profile has a
//! clear winner.

mod choose;
mod doubt;
mod measure;
mod profile;
mod reads;
mod report;
mod rounds;
mod sampler;
mod settle;
mod slice;
pub mod stats;
mod switch;

pub use choose::{Choice, DECIDING, Figures, Load, Way, choose, floor, starved};
pub use doubt::{Doubt, doubt};
pub use profile::{DEVICE_NAME, DeviceProfile, PROFILE_BYTES, Profiled};
pub use reads::READ_BYTES;
pub use report::{ProbeError, ProbeReport, probe};
pub use rounds::Budget;
pub use sampler::{Mixed, Sample, Sampler, Setup};
pub use settle::CommitChoice;
pub use slice::{Blocks, PROBE_NAME};
pub use thalweg_io::boot::BackendKind;
pub use thalweg_io::{CommitStrategy, Device, WriteCache};

pub(crate) use measure::keep_workers_off;
pub(crate) use settle::settle;
