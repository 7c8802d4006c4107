//! What a follower learns about a data directory without reading its files.

use std::path::Path;

use crate::ids::GroupNumber;

/// What only the host knows about a data directory.
pub(crate) trait Host {
    /// The last group that each shard of a running writer has published, if the writer shares that.
    fn published(&self) -> Option<Vec<GroupNumber>>;
    /// Whether the path leads to another directory now.
    fn is_replaced(&self) -> bool;
    /// As [`thalweg_io::settled_change_time`], for a path in the directory.
    fn change_time(&self, path: &Path) -> Option<i64>;
}
