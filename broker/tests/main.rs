//! The broker as its clients see it, over real sockets.

#![forbid(unsafe_code)]

mod client;
mod clock;
mod frames;
mod hostile;
mod wire;
