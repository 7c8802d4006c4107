//! The size of the file system that has the data directory, and how much of it is free.

use std::path::Path;

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Space {
    pub total_bytes: u64,
    /// Without the blocks that only root may use, as `df` counts.
    pub free_bytes: u64,
}

impl Space {
    /// None if the file system does not say.
    pub(crate) fn of(dir: &Path) -> Option<Space> {
        let found = rustix::fs::statvfs(dir).ok().filter(|it| it.f_blocks > 0)?;
        let bytes = |blocks: u64| blocks.saturating_mul(found.f_frsize);
        Some(Space { total_bytes: bytes(found.f_blocks), free_bytes: bytes(found.f_bavail) })
    }
}
