//! The format version that a shard may write, which its log's handles can see too.

use std::sync::atomic::Ordering;

use crate::mailbox::Mailbox;

impl Mailbox {
    /// A version that the superblock durably has. The shard writes no bytes of a later one. 0 if the shard is
    /// read-only.
    pub(crate) fn format_version(&self) -> u8 {
        self.format_version.load(Ordering::Relaxed)
    }

    pub(crate) fn raise_format_version(&self, version: u8) {
        assert!(version <= crate::wire::NEWEST_VERSION);
        self.format_version.fetch_max(version, Ordering::Relaxed);
    }
}
