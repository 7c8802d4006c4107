//! One reader for all partitions whose names begin with a prefix.

mod cursor;
mod error;
mod journal;
mod reader;

pub use error::PrefixError;
pub(super) use journal::read_stored;
pub use reader::{Event, PrefixReader};
