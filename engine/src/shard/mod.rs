//! A shard: one thread, one ring, one WAL, a set of partitions.

pub(crate) mod polling;
pub(crate) mod query;
mod refuse;
mod remote;
mod rest;
pub(crate) mod thread;
pub(crate) mod turn;
mod watchdog;
