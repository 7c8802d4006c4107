//! Every feature of the library through each interface, on a small and a ten times larger input, beside the
//! tool that a user would otherwise pick.
//!
//! [`table`] lists the rows. [`calls`] measures them through a [`store`], which is Rust, C or SQLite,
//! `features.py` does the same in Python, and [`commands`] on the command line. [`mod@compression`] makes the
//! same calls with records that shrink, and [`small`] measures the fixed costs of a log.

mod background;
mod c;
mod calls;
mod case;
mod commands;
mod compression;
mod events;
mod follow;
mod plain;
mod python;
mod run;
mod rust;
mod small;
#[cfg(feature = "peers")]
mod sqlite;
mod store;
mod table;

pub(crate) use compression::run as compression;
pub use follow::follow;
pub(crate) use run::run;
pub use table::INTERFACES;
