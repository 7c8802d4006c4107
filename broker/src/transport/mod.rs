//! The parts of a connection that request handlers share with the server: frames, responses and their memory.

pub(crate) mod alarm;
pub(crate) mod fetch_memory;
pub(crate) mod frame;
pub(crate) mod outgoing;
pub(crate) mod pieces;
pub(crate) mod queue;
