//! Raft storage: synced saves of an entry and a hard state to many groups, and the cost of reopening them.
//! With the `peers` feature, raft-engine does the same work in the same trials.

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
