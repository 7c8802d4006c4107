//! Connections: from bytes to requests, and answers back in the order of the requests.

mod admission;
mod connection;
mod disconnects;
mod listener;
mod threads;

pub(crate) use admission::{Admission, connection_limit};
pub(crate) use listener::Stop;
pub(crate) use listener::{Bound, ListenError};
pub use threads::{keep_threads_off_shards, runtime};
