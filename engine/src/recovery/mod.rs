//! Opening a data directory: creates a new one, or rebuilds each shard's state from its files.

pub(crate) mod cursor;
pub(crate) mod follow;
mod footer;
pub(crate) mod format;
pub(crate) mod indexes;
pub(crate) mod leftovers;
pub(crate) mod live;
pub(crate) mod open;
pub(crate) mod quarantine;
pub(crate) mod recover;
mod refill;
pub(crate) mod replay;
mod segments;
mod truncations;
