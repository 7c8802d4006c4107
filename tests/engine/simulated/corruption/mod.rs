//! Corrupts the files of a log that is not running, and then opens, verifies and repairs it. The engine must
//! report the corruption, never serve wrong bytes, and never reuse an offset.

pub(crate) mod damage;
mod flips;
mod repair;
pub(crate) mod resizing;
