//! Connections: from bytes to requests, and answers back in the order of the requests.

mod connection;
mod disconnects;
mod listener;
mod threads;

pub(crate) use listener::Stop;
pub use listener::{Bound, ListenError};
pub use threads::runtime;
