//! A metadata store in the engine's own log. It needs no server, and is as durable as the log's records.
//!
//! One thread applies all changes. It evaluates the pending requests in order (`decide.rs`), appends their
//! changes as one batch (`journal.rs`), and then publishes them (`table.rs`) and responds. Readers see only
//! flushed changes.

mod decide;
mod journal;
mod leases;
mod store;
mod table;
mod turn;
mod watch;

pub use journal::{OpenError, PARTITION, read};
pub use store::Embedded;
