//! Remote storage for the log.
//!
//! | To | Use |
//! |---|---|
//! | Keep a consumer's position | [`subscriptions`] |
//! | Move old records to an object store | [`open`] |
//! | Resume that log on a new disk | [`open_or_recover`] |
//! | Go on in a copy or a restored backup | [`take_over`], [`take_over_accepting_loss`], [`give_up`] |
//! | Read those records from another process or machine | [`open_view`], [`Archive`] |
//! | Commit to an object store, with or without a disk | [`modes::ObjectLog`] |
//! | Open such a store | [`store::open`], or [`store::Folder`] for a directory |

// Imports point one way: `archive` → `tiered` → `tier`, and
// `modes` → `subscriptions` → `wal` → `tier` → `leases` → `store`.

#![forbid(unsafe_code)]

mod archive;
mod backoff;
#[doc(hidden)]
pub mod internal;
pub mod leases;
mod memory;
pub mod modes;
mod names;
mod opening;
mod pem;
mod redact;
mod reservation;
pub mod store;
mod stretches;
pub mod subscriptions;
mod text_file;
mod threads;
mod throttle;
pub mod tier;
mod tiered;
#[cfg(feature = "tls")]
mod tls;
mod wal;

pub use archive::{Archive, ArchiveError, open_view, open_view_with, read_archives};
pub use tier::handle::{maintain, upload};
pub use tiered::{
    OpenError, attach, attach_recorded, give_up, open, open_or_recover, open_with, status, take_over,
    take_over_accepting_loss,
};
