//! The engine's test suites. They share one binary, so that it is linked only once.

#![forbid(unsafe_code)]

mod afterwards;
mod backup;
mod contract;
mod crash;
mod embedding;
mod failures;
mod fuzz;
mod golden;
mod kills;
mod model;
mod probe;
mod recovery;
mod sampling;
mod scale;
mod sim;
mod system;
mod year;
