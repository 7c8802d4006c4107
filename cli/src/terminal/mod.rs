//! The terminal: results, errors, questions, progress, the log and Ctrl-C.

pub(crate) mod ask;
pub(crate) mod errors;
pub(crate) mod escape;
pub(crate) mod interrupt;
pub(crate) mod logging;
pub(crate) mod output;
pub(crate) mod progress;
pub(crate) mod times;
