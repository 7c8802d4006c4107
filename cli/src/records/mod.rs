//! The formats in which `log` and `topic` read and print records.

pub(crate) mod entry;
pub(crate) mod framing;
pub(crate) mod input;
mod jsonl;
pub(crate) mod reading;
