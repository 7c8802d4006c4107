//! The C API. `include/thalweg.h` is generated from this crate, and `docs/embed/c.md` is its guide.
//!
//! Every function runs inside `status::guard`, so no panic reaches C. A null pointer is an error. Any other
//! pointer must be valid, and a handle must not be used after it was closed or freed.

#![allow(unreachable_pub, reason = "the items are exported to C, and not to Rust")]

mod append;
mod backup;
mod last_error;
mod log;
mod manage;
mod pointers;
mod queue;
mod reader;
mod record;
#[doc(hidden)]
pub mod round_trip;
mod timer;
mod warnings;

// The Python module shares these. They are no stable API.
#[doc(hidden)]
pub mod events;
#[doc(hidden)]
pub mod handles;
#[doc(hidden)]
pub mod open;
#[doc(hidden)]
pub mod operations;
#[doc(hidden)]
pub mod read_only;
#[doc(hidden)]
pub mod settings;
#[doc(hidden)]
pub mod status;
#[doc(hidden)]
pub mod stream;
#[doc(hidden)]
pub mod wait;
