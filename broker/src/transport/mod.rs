//! The parts of a connection that request handlers share with the server: frames, responses and their memory.

pub(crate) mod alarm;
pub(crate) mod client_memory;
pub(crate) mod fetch_memory;
pub(crate) mod frame;
pub(crate) mod oversized;
pub(crate) mod pieces;
pub(crate) mod pool;
pub(crate) mod progress;
pub(crate) mod queue;
pub(crate) mod unsent;
