//! The output of a run: a table, an HTML page, charts, percentile files, and the comparison of two runs.
//!
//! Everything here is a pure function of a [`Report`](crate::result::Report), but for [`save`] and
//! `read`, which touch files.

mod axis;
mod change;
mod charts;
mod compare;
mod conditions;
mod costs;
mod grid;
mod hgrm;
mod html;
mod json;
mod plot;
mod ratios;
mod save;
mod table;
mod text;
mod units;

#[cfg(test)]
mod sample;

pub use compare::compare;
#[cfg(test)]
pub(crate) use json::read;
pub(crate) use json::{line_points, number, numbers};
pub(crate) use save::Recorded;
pub use save::save;
pub use table::table;
