//! The broker as its clients see it, over real sockets.

#![forbid(unsafe_code)]

mod client;
mod frames;
mod hostile;
mod wire;
