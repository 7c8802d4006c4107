//! The names of a shard's WAL and segment files.

use std::path::{Path, PathBuf};

use crate::ids::FileNumber;

/// A file in the data directory with the time of the last repair that gave up records, in decimal ms.
pub(crate) const REPAIRED_NAME: &str = "REPAIRED";

/// The path of a shard's file.
pub(crate) fn file_path(dir: &Path, file: FileNumber) -> PathBuf {
    dir.join(file_name(file))
}

/// The name of a shard's file.
pub(crate) fn file_name(file: FileNumber) -> String {
    format!("{:016x}.log", file.0)
}

/// The number in a file's name, if it is one of a shard's files.
pub(crate) fn file_number(name: &str) -> Option<FileNumber> {
    let digits = name.strip_suffix(".log")?;
    let number = FileNumber(u64::from_str_radix(digits, 16).ok()?);
    (file_name(number) == name).then_some(number)
}
