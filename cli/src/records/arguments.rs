//! Records that are given on the command line.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::Path;

use thalweg::{Header, Record};

use crate::terminal::output::warn;

pub(crate) fn parse_header(text: &str) -> Result<Header, String> {
    let (name, value) = text.split_once('=').ok_or("expected NAME=VALUE")?;
    Ok(Header { name: name.to_owned().into(), value: Some(value.to_owned().into()) })
}

/// The `template` with each of the values, or as a tombstone if there are none.
///
/// kcat takes such arguments for files, so a value that names one gets a warning, with the command's own
/// way to `read_a_file`.
pub(crate) fn records(template: Record, values: &[OsString], read_a_file: &str) -> Vec<Record> {
    if values.is_empty() {
        return vec![template];
    }
    if let Some(name) = values.iter().find(|value| Path::new(value).is_file()) {
        warn(format_args!(
            "the name {name:?} is stored as a value; for that file's lines, use {read_a_file}"
        ));
    }
    let record =
        |value: &OsString| Record { value: Some(value.clone().into_vec().into()), ..template.clone() };
    values.iter().map(record).collect()
}
