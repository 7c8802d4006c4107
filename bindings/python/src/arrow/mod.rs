//! Exports records through the Arrow C data and stream interfaces, in capsules.
//!
//! A consumer may move any of these structs, also a child, by copying it and clearing `release` in the
//! original. So each owns what it points to, and dropping one releases it only if it was not moved. A
//! callback takes the GIL only to check for signals.

mod array;
mod huge_pages;
mod schema;
pub(crate) mod signals;
mod stream;

pub(crate) use array::array_capsule;
pub(crate) use schema::schema_capsule;
pub(crate) use stream::stream_capsule;
