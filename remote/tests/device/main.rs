//! A device that logs to a bucket and is left alone.
//!
//! These tests have a binary of their own, because the simulation replaces the wall clock.

#![forbid(unsafe_code)]

mod confirmed;
mod customers;
mod ledger;
mod link;
mod requests;
mod world;
mod year;

thalweg_io::simulate_system!(clock_gettime(clock: i32, time: *mut std::ffi::c_void) -> i32);
