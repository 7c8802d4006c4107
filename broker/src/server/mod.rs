//! Connections: from bytes to requests, and answers back in the order of the requests.

pub(crate) mod alarm;
mod connection;
mod disconnects;
pub(crate) mod frame;
mod listener;
pub(crate) mod outgoing;
mod pieces;
pub(crate) mod queue;
mod threads;

pub(crate) use listener::Stop;
pub use listener::{Bound, ListenError};
pub use threads::runtime;
