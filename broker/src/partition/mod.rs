//! A partition as requests see it, whatever commits its records.
//!
//! Requests use a [`Leader`]. Only this module looks at its storage components and its [`Deployment`].

mod append;
mod appending;
mod deployment;
mod epochs;
mod handle;
mod leader;
mod offsets;
mod offsets_records;
mod read;
mod replicated;
mod sealing;
mod state;
mod tier_link;
mod transactions;

pub(crate) use append::Confirmation;
pub use appending::{Appending, Guarded, Placed};
pub(crate) use deployment::Deployment;
pub(crate) use epochs::LeaderEpochs;
pub use handle::TopicPartition;
pub(crate) use leader::{Contents, Leader};
pub(crate) use offsets::OffsetQuery;
pub(crate) use read::Isolation;
pub(crate) use replicated::Replicated;
pub(crate) use state::{LoadError, ProducerStates};
use tier_link::TierLink;
pub(crate) use transactions::AbortedTransaction;
