//! A shard: one thread, one ring, one WAL, a set of partitions.

pub(crate) mod core;
mod elsewhere;
pub(crate) mod format;
mod leftovers;
pub(crate) mod owned;
mod patience;
pub(crate) mod polling;
pub(crate) mod quarantine;
pub(crate) mod query;
pub(crate) mod recover;
mod refill;
mod refuse;
pub(crate) mod replay;
mod rest;
pub(crate) mod state;
#[cfg(test)]
mod tests;
pub(crate) mod thread;
mod together;
pub(crate) mod turn;

pub(crate) use core::Core;
