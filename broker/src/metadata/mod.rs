//! What the broker knows beside the records: topics, committed offsets, users, access lists, producer ids.
//! All of it are records with keys in one compacted partition of its own engine.

mod journal;
mod producer_ids;

pub use journal::{Change, Found, Journal, JournalError, PARTITION};
pub(crate) use journal::{REPLICATION_TIMEOUT, commit_all};
pub use producer_ids::ProducerIds;
