//! Cuts the simulated disk's power after each step of a short workload, and again during recovery. The log
//! must then open, with every acknowledged record at its offset.

mod every_operation;
pub(crate) mod oversized;
mod points;
mod replicas;
pub(crate) mod resizing;
mod torn;
pub(crate) mod world;
