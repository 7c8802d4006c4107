//! What a program would do without a log.

use std::collections::HashMap;
use std::fs::File;
use std::os::unix::fs::FileExt;

use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;
use thalweg_io::{AlignedBuf, BLOCK};

use super::calls::repeat;
use super::case::{Case, KEY_REPEATS, Missing, TAG_BYTES, timed};
use super::store::Read;
use crate::Result;

fn open_direct(case: &Case<'_>) -> Result<File> {
    match rustix::fs::open(case.text()?, OFlags::RDONLY | OFlags::DIRECT | OFlags::CLOEXEC, Mode::empty()) {
        Err(Errno::INVAL) => Err(Missing("this file system has no direct I/O".into()).into()),
        opened => Ok(opened?.into()),
    }
}

/// Fills `buffer` from the byte `at` of the input's text, as far as that goes.
fn read(file: &File, case: &Case<'_>, buffer: &mut [u8], at: usize) -> Result<()> {
    let (len, wanted) = (file.read_at(buffer, at as u64)?, &case.lines(0..case.records)[at..]);
    if len != buffer.len().min(wanted.len()) || !wanted.starts_with(&buffer[..len.min(TAG_BYTES)]) {
        return Err(format!("got wrong bytes at {at}").into());
    }
    Ok(())
}

/// Reads the blocks that hold one value, past the page cache.
pub(super) fn direct_get(case: &Case<'_>) -> Result<f64> {
    let (file, mut buffer) = (open_direct(case)?, AlignedBuf::zeroed((case.value_bytes / BLOCK + 2) * BLOCK));
    let get = |nth| {
        let start = case.lines(0..nth).len();
        let len = (start % BLOCK + case.value_bytes).next_multiple_of(BLOCK);
        read(&file, case, &mut buffer[..len], start - start % BLOCK)
    };
    Ok(repeat(Read::Get, case, get)?.1)
}

/// Reads all values past the page cache, one MiB at a time.
pub(super) fn direct_scan(case: &Case<'_>) -> Result<f64> {
    let (file, mut buffer) = (open_direct(case)?, AlignedBuf::zeroed(1 << 20));
    let mut starts = (0..case.lines(0..case.records).len()).step_by(buffer.len());
    let ((), ns) = timed(|| starts.try_for_each(|at| read(&file, case, &mut buffer, at)))?;
    Ok(ns / case.records as f64)
}

/// Keeps the last value of each key, in memory.
pub(super) fn hash_map(case: &Case<'_>) -> Result<f64> {
    let keys = case.records / KEY_REPEATS;
    let entry = |nth| (case.value(nth % keys)[..TAG_BYTES].to_vec(), case.value(nth).to_vec());
    let (map, ns) = timed(|| {
        let mut map = HashMap::new();
        (0..case.records).map(entry).for_each(|(key, value)| drop(map.insert(key, value)));
        Ok(map)
    })?;
    if map.len() as u64 != keys {
        return Err(format!("got {} keys; expected {keys}", map.len()).into());
    }
    Ok(ns / case.records as f64)
}
