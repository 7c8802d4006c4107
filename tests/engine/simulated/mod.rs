//! Suites that run the engine on the simulated disk and in virtual time, where a seed repeats a run exactly.

mod corruption;
pub(crate) mod power_cuts;
pub(crate) mod random_faults;
mod scenarios;
mod year;
