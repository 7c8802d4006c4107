//! Fetch sessions (KIP-227): the broker remembers a consumer's partitions, so that requests and responses
//! name only those that have changed.

mod cache;
mod session;
mod wanted;

pub(crate) use cache::FetchSessions;
pub(crate) use cache::PARTITIONS_MAX as SESSION_PARTITIONS_MAX;
pub(crate) use session::FetchSession;
pub(crate) use wanted::{FetchKey, Wanted};
