//! A partition as requests see it, whatever commits its records.
//!
//! Requests use a [`Leader`], and fetches may use a [`Follower`]. Only this module looks at their storage
//! components and the [`Deployment`].

mod aborted;
mod append;
mod appending;
mod deployment;
mod epochs;
mod follower;
mod handle;
mod leader;
mod offsets;
mod offsets_records;
mod read;
mod redirects;
mod replicated;
mod sealing;
mod state;
mod tier_link;
mod transactions;

pub(crate) use append::Confirmation;
pub use appending::{Appending, Guarded, Placed};
pub(crate) use deployment::Deployment;
pub(crate) use epochs::LeaderEpochs;
pub(crate) use follower::Follower;
pub use handle::TopicPartition;
pub(crate) use leader::{Contents, Leader};
pub(crate) use offsets::OffsetQuery;
pub(crate) use read::{FetchOffsets, Isolation, ReadOutcome, ReadReplica};
pub(crate) use replicated::Replicated;
pub(crate) use state::{LoadError, ProducerStates};
use tier_link::TierLink;
