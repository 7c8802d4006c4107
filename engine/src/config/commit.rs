//! Settings for making a commit group durable.

use serde::{Deserialize, Serialize};

/// How a commit group is made durable.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct CommitConfig {
    /// How a commit is made durable. `auto` and `dsync` use one synced write on ext4 and XFS. Elsewhere they
    /// use a write and then `fdatasync`, which `write_then_sync` does on every file system.
    pub strategy: CommitSetting,
    /// The I/O timeout for a commit, and for background I/O that appends wait for. When it expires the shard
    /// stops, and pending appends may or may not be stored. The default is Linux's timeout for SCSI disks.
    pub io_timeout_ms: u32,
}

impl Default for CommitConfig {
    fn default() -> CommitConfig {
        CommitConfig { strategy: CommitSetting::default(), io_timeout_ms: 30_000 }
    }
}

/// The strategy by which a group is made durable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CommitSetting {
    /// `Dsync` where the file system is known to honour it, and `WriteThenSync` elsewhere.
    #[default]
    Auto,
    /// One write carrying `RWF_DSYNC`. It has the same fallback as `Auto`.
    Dsync,
    /// A write, then `fdatasync`.
    WriteThenSync,
}
