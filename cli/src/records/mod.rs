//! The formats in which `log` and `topic` read and print records.

pub(crate) mod arguments;
pub(crate) mod entry;
pub(crate) mod framing;
pub(crate) mod input;
mod jsonl;
pub(crate) mod loss;
pub(crate) mod reading;
pub(crate) mod text;
pub(crate) mod trimmed;
