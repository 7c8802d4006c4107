//! Operations without a running tier: verifying a store, rebuilding a log, and accepting older copies.

pub(crate) mod accept;
mod compare;
mod decide;
pub(super) mod error;
pub(crate) mod inspect;
pub(crate) mod recover;
mod waiting;
