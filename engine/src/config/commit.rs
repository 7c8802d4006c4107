//! Settings for making a commit group durable.

use serde::{Deserialize, Serialize};
use thalweg_io::CommitStrategy;

/// How a commit group is made durable. The fastest strategy depends on the device and the kernel.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct CommitConfig {
    /// How a commit is made durable. `auto` means `dsync`, unless `thalweg probe` has stored a clear winner.
    /// Without io_uring, `blocking` means `dsync`, and `hybrid` means `write_then_sync`. Except on ext4 and
    /// XFS, `dsync` means `write_then_sync`, and `blocking` means `hybrid`.
    pub strategy: CommitSetting,
    /// The I/O timeout for a commit, and for background I/O that appends wait for. When it expires the shard
    /// stops, and pending appends may or may not be stored. The default is Linux's timeout for SCSI disks. It
    /// has no effect if io_uring is used with the strategy `hybrid` or `blocking`, which wait for the disk on
    /// the shard's own thread.
    ///
    /// The setting is named `io_timeout_ms`, and also accepts the name of this field.
    #[serde(alias = "io_timeout_ms")]
    pub stuck_ms: u32,
}

impl Default for CommitConfig {
    fn default() -> CommitConfig {
        CommitConfig { strategy: CommitSetting::default(), stuck_ms: 30_000 }
    }
}

/// The strategy by which a group is made durable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CommitSetting {
    /// `Dsync`, unless [`probe`](crate::probe::probe) has stored a clear winner in the data directory, for
    /// the same device, kernel and backend.
    #[default]
    Auto,
    /// One write carrying `RWF_DSYNC`: one round trip.
    Dsync,
    /// A write, then `fdatasync` on a worker thread.
    WriteThenSync,
    /// A write through the ring, then `fdatasync` on the shard's thread.
    Hybrid,
    /// `pwritev2` with `RWF_DSYNC` on the shard's thread, which does nothing else meanwhile.
    Blocking,
}

impl CommitSetting {
    /// The strategy that was chosen explicitly, or `None` for `Auto`.
    #[must_use]
    pub fn forced(self) -> Option<CommitStrategy> {
        match self {
            CommitSetting::Auto => None,
            CommitSetting::Dsync => Some(CommitStrategy::Dsync),
            CommitSetting::WriteThenSync => Some(CommitStrategy::WriteThenSync),
            CommitSetting::Hybrid => Some(CommitStrategy::Hybrid),
            CommitSetting::Blocking => Some(CommitStrategy::Blocking),
        }
    }
}
