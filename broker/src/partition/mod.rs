//! A partition as requests see it, whatever commits its records.

mod appending;
mod commit;
mod epochs;
mod handle;
mod leader;
mod offsets_records;
mod transactions;

pub use appending::{Appending, Guarded};
pub(crate) use commit::Commit;
pub(crate) use epochs::LeaderEpochs;
pub use handle::{Placed, TopicPartition};
pub(crate) use leader::Leader;
pub(crate) use transactions::AbortedTransaction;
