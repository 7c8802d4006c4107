//! Metadata in the engine's own log: no server, and as durable as the records beside it.
//!
//! All changes go through one thread, a turn at a time: it decides what has been asked in order, in memory
//! (`decide.rs`), appends the changes as one batch (`journal.rs`), and then shows and answers them
//! (`table.rs`). What was not flushed is seen by nobody.

mod decide;
mod journal;
mod leases;
mod store;
mod table;
mod turn;
mod watch;

pub use journal::{OpenError, PARTITION, read};
pub use store::Embedded;
