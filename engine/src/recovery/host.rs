//! What a follower learns about a data directory without reading its files.

use std::path::Path;

use crate::ids::GroupNumber;

/// What a running writer has published. Those groups are stable, and include all that it has acknowledged.
#[derive(Clone)]
pub(crate) struct Published {
    /// Differs for each writer.
    pub writer: u64,
    /// The last group of each shard.
    pub groups: Vec<GroupNumber>,
}

/// What only the host knows about a data directory.
pub(crate) trait Host {
    /// None unless a writer runs, and this process can see its progress page.
    fn published(&self) -> Option<Published>;
    /// Whether the writer has published changes since the last call of [`published`](Self::published).
    fn has_news(&self) -> bool;
    /// How many processes share the page that the last such call has found, if it has found one.
    fn followers(&self) -> Option<u64>;
    /// Whether the path leads to another directory now.
    fn is_replaced(&self) -> bool;
    /// As [`thalweg_io::settled_change_time`], for a path in the directory.
    fn change_time(&self, path: &Path) -> Option<i64>;
}
