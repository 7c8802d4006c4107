//! The engine's test suites. They share one binary, so that it is linked only once. `tests/README.md` says
//! how they differ.

#![forbid(unsafe_code)]

mod afterwards;
mod backup;
mod contract;
mod embedding;
mod fuzz;
mod golden;
mod model;
mod real_kernel;
mod sampling;
mod scale;
mod simulated;
mod system_calls;
