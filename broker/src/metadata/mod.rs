//! The metadata log: topics, users, ACLs, quotas and producer ids, as keyed records.
//!
//! Every change is a command (`command.rs`). The controller validates it against its current state and
//! commits the result (`execute.rs`), and every broker applies that to its views (`view.rs`). A single broker
//! is its own controller. Coordinators are the only writers of their keys, and write to a [`Journal`]
//! directly.
//!
//! - A handler first catches up with the log if ACLs apply to its client, or if it must resolve names, ids or
//!   filters.
//! - Validation is a pure function that drafts records. It sees the result of all earlier commands.
//! - In a cluster, the controller commits a receipt with the records. A repeated command is therefore
//!   executed once, and even a refusal comes from a controller that can still commit.
//! - Brokers apply committed records whether or not the client still waits.

mod change;
mod command;
mod execute;
mod journal;
mod log_starts;
mod producer_ids;
pub(crate) mod terms;
mod view;

pub use change::Change;
pub(crate) use change::{Found, JournalError};
pub(crate) use command::{Command, Draft, Initialize, Refusals, refusals, validate_encoded};
pub(crate) use execute::CommitError;
pub use journal::Journal;
pub(crate) use journal::PARTITION;
pub(crate) use journal::{REPLICATION_TIMEOUT, commit_all};
pub(crate) use log_starts::{
    LOG_STARTS, SetLogStart, partition_of_record, partition_record_key, set_log_start,
};
pub(crate) use producer_ids::ProducerIds;
pub(crate) use producer_ids::TakeProducerIds;
pub(crate) use view::View;

/// The key in the metadata log that precedes the first transaction. Without it a consumer need not wait for
/// a partition's producers to be replayed. Older builds refuse it, and would show aborted records otherwise.
pub(crate) const IN_USE: &str = "transactions-in-use";
