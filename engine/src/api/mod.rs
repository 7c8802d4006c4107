//! The handles that programs hold. They send requests to a shard's mailbox and wait for the responses.

pub(crate) mod age;
pub(crate) mod appender;
pub(crate) mod archive;
mod atomic;
pub(crate) mod backup;
mod cores;
pub(crate) mod creating;
pub(crate) mod deadline;
mod debug;
pub(crate) mod engine;
pub(crate) mod erase;
mod exit;
pub(crate) mod feed;
pub(crate) mod fetching;
pub(crate) mod flush;
pub(crate) mod guests;
mod in_memory;
mod links;
pub(crate) mod log;
pub(crate) mod log_ext;
pub(crate) mod lookup;
mod many;
pub(crate) mod memory;
pub(crate) mod owned;
pub(crate) mod partition;
pub(crate) mod partition_ext;
mod prepare;
pub(crate) mod prepared;
pub(crate) mod reader;
pub(crate) mod replica;
pub(crate) mod shared;
#[cfg(feature = "planted")]
pub(crate) mod simulated;
#[cfg(test)]
mod tests;
pub(crate) mod ticket;
pub(crate) mod tiering;
mod together;
pub(crate) mod write;
