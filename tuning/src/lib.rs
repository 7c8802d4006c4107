//! What a Linux host should be set to for a durable log, and whether it is.
//!
//! Each of [`CHECKS`] examines a [`Host`], which is this machine or a copy of another one's `/proc`,
//! `/sys` and `/etc`. Checks change nothing, need no privileges, and report what they cannot read. [`Plan`]
//! gathers the fixes, and [`undo`] applies them reversibly. [`KNOBS`] are the settings that an experiment can
//! alternate. [`noise`] measures what no setting tells: how long a core is taken away from a thread that
//! wants it.
//!
//! The pages of the guide beside this crate explain each check by its id.
//!
//! This crate is a part of the `thalweg` binary, and promises no stable interface.

#![forbid(unsafe_code)]
#![allow(rustdoc::private_intra_doc_links, reason = "the comments are for readers of the source")]

mod check;
mod clock;
mod cpu;
mod disk;
#[cfg(test)]
mod fake;
mod file_system;
mod finding;
mod followers;
mod host;
mod installed;
mod interrupts;
mod io_uring;
mod kept;
mod knob;
mod limits;
mod memory;
mod mounts;
pub mod noise;
mod numa;
mod placement;
mod plan;
mod quota;
mod shell;
mod storage;
pub mod undo;
mod virtual_machine;

pub use check::{CHECKS, Check, Examined};
pub use finding::{Cost, Finding, Fix, Verdict};
pub use host::{Answers, Host, Log};
pub use knob::{KNOBS, Knob, Sides};
pub use plan::{Plan, script_line};
pub use shell::shell_word;
