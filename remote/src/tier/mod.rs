//! The history of a log in an object store: what is sealed and old leaves the disk, and readers notice
//! nothing.
//!
//! The journey of records: `plan` → `upload` → `lineage` → the shard is told → retention drops them
//! from disk → `history` gives them back.

mod backlog;
pub mod catalog;
mod caught;
mod check;
mod collate;
mod config;
mod copy;
pub mod edit;
mod error;
mod handle;
mod history;
mod inspect;
mod keep;
mod lease;
mod lineage;
mod pack;
mod plan;
mod quota;
mod ranges;
mod rebase;
mod recover;
mod round;
mod scrub;
mod sending;
mod session;
mod single;
mod status;
mod tidy;
mod unused;
mod upload;
mod worker;

pub use config::{TierConfig, TierConfigError};
pub use error::TierError;
pub use handle::{StartError, Tier};
pub use inspect::{DamagedObject, Held, read_catalog, verify};
pub use lease::LeaseTerms;
pub use recover::{RecoverError, Recovered, recover};
pub use status::TierStatus;
pub use unused::{UnusedObject, delete_unused, find_unused};
