//! A shard: one thread, one ring, one WAL, a set of partitions.

mod backup;
mod close;
mod erase;
mod open;
mod prepare;
pub(crate) mod query;
mod remote;
mod rest;
pub(crate) mod thread;
pub(crate) mod turn;
