//! Opening a data directory: creates a new one, or rebuilds each shard's state from its files.
//!
//! 1. Opening takes the directory lock and reads the superblock.
//! 2. Each shard reads its manifest, its index files or segment footers, and its WAL. After a clean close,
//!    the manifest says where the WAL ends, and the shard skips the unused rest. The newest groups stay in
//!    the tail cache.
//! 3. `wal::decide` tells a torn write from corruption. Corruption fails the open, and changes no file.
//! 4. `decide_atomics` compares the shards, to find the cross-shard appends that lack a part.
//! 5. Each shard replays the groups that remain, and checks that every offset is covered. It keeps the bytes
//!    that it has dropped in quarantine, until their purge.
//!
//! A read-only open reaches the same state in memory, without writing.

mod changes;
pub(crate) mod cursor;
mod cut;
pub(crate) mod follow;
mod footer;
pub(crate) mod format;
pub(crate) mod host;
pub(crate) mod indexes;
pub(crate) mod leftovers;
pub(crate) mod live;
mod live_files;
mod live_shard;
pub(crate) mod open;
pub(crate) mod quarantine;
pub(crate) mod recover;
mod refill;
pub(crate) mod replay;
mod resume;
mod segments;
pub(crate) mod shard_failure;
mod truncations;
