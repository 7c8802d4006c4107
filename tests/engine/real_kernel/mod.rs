//! Suites that inject faults on a real kernel, with real files and processes. They check what the simulated
//! disk only assumes, but timing varies, so a seed does not repeat a run exactly.

mod directories;
mod guests;
mod kills;
mod power_cuts;
