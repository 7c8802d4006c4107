//! The C API. `include/thalweg.h` is generated from this crate, and `docs/embed/c.md` is its guide.
//!
//! Every function runs inside `status::guard`, so no panic reaches C. A null pointer is an error. Any other
//! pointer must be valid, and a handle must not be used after it was closed or freed.
//!
//! The header is the only stable interface. The public modules serve the Python module and the benchmarks.

#![allow(unreachable_pub, missing_docs, reason = "the items are exported to C, and not to Rust programs")]

mod append;
mod appender;
mod backup;
pub mod columns;
mod erase;
pub mod events;
pub mod handles;
mod last_error;
mod log;
mod lookup;
mod manage;
pub mod open;
pub mod operations;
mod pointers;
pub mod prefix;
mod queue;
pub mod read_only;
mod reader;
mod record;
pub mod round_trip;
pub mod settings;
pub mod status;
mod store;
pub mod stream;
pub mod wait;
mod warnings;
