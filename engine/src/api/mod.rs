//! The handles that programs hold. They send requests to a shard's mailbox and wait for the responses.

mod age;
mod atomic;
pub(crate) mod backup;
mod cores;
pub(crate) mod deadline;
mod debug;
mod derived;
pub(crate) mod engine;
pub(crate) mod feed;
pub(crate) mod fetching;
mod flush;
mod in_memory;
pub(crate) mod log;
pub(crate) mod lookup;
mod many;
pub(crate) mod memory;
pub(crate) mod owned;
pub(crate) mod partition;
mod prepare;
pub(crate) mod prepared;
pub(crate) mod reader;
mod remote;
pub(crate) mod replica;
pub(crate) mod shared;
#[cfg(feature = "planted")]
mod simulated;
#[cfg(test)]
mod tests;
pub(crate) mod ticket;
mod together;
pub(crate) mod write;
