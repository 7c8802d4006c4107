//! A partition as requests see it, whatever commits its records.
//!
//! Requests use a [`Leader`], and fetches may use a [`Follower`]. Only this module looks at their storage
//! components and the [`Deployment`].
//!
//! A leader writes through a `WalBackend`, which is the disk, the ISR or the object WAL. It checks its
//! leadership again after each read. A follower takes its last stable offset from its own producer state.
//!
//! `__consumer_offsets` is a view whose batches are built on their way to a consumer. On a single broker its
//! source also holds credentials, so all readers must get their bytes through `Leader::kafka_batch`.

mod aborted;
mod append;
mod appending;
mod deployment;
mod epochs;
mod follower;
mod handle;
mod handover;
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

pub(crate) use aborted::AbortedTransaction;
pub(crate) use append::Confirmation;
pub(crate) use appending::{Guarded, Placed};
pub(crate) use deployment::Deployment;
pub(crate) use epochs::LeaderEpochs;
pub(crate) use follower::Follower;
pub(crate) use handle::TopicPartition;
pub(crate) use leader::{Contents, Leader};
pub(crate) use offsets::OffsetQuery;
pub(crate) use read::{FetchOffsets, Isolation, ReadOutcome, ReadReplica};
pub(crate) use replicated::Replicated;
pub(crate) use state::{LoadError, ProducerStates};
use tier_link::TierLink;
