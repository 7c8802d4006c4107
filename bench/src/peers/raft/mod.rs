//! Raft storage: synced saves of an entry and a hard state to many groups, and the cost of reopening them.
//! With the `peers` feature, raft-engine does the same work in the same trials.
//!
//! A trial lasts 5 s or `--duration`.
//!
//! - **Bytes written** are the device's, and include other processes. They are summed over all trials,
//!   because background work comes in bursts.
//! - **Reopening** is timed in a new process after a clean shutdown. raft-engine then reads from the page
//!   cache.
//! - **Memory** is the growth of that process's resident set, without the page cache or caches that fill
//!   under load.

mod compacted;
#[cfg(feature = "peers")]
mod regions;
mod reopen;
mod run;
mod setup;
mod store;
mod writers;

pub use reopen::reopen_raft;
pub(crate) use run::run;
pub(super) use run::saves;
