//! The I/O scheduler: admits background I/O so that it does not delay commits.

pub(crate) mod allowance;
mod baseline;
mod governed;
pub(crate) mod governor;
pub(crate) mod names;
mod pace;
pub(crate) mod share;
