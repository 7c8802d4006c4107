//! Direct I/O for large parts of objects, where the file system supports it. They are rarely read again soon
//! and would evict other data from the page cache. It also makes verification read the disk rather than the
//! cache.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::time::{Duration, Instant};

use bytes::Bytes;
use rustix::fs::{OFlags, fcntl_getfl, fcntl_setfl};
use rustix::io::{Errno, pread, retry_on_intr};
use thalweg_io::{AlignedBuf, BLOCK};

use crate::store::report_progress;
use crate::{memory, stretches};

/// Smaller transfers use buffered I/O.
const DIRECT_BYTES_MIN: usize = 256 << 10;
/// The size of one direct read or write.
const REQUEST_BYTES: usize = 1 << 20;
/// The size of the first request, and of those after a slow one, so that a slow mount reports progress too.
const SMALL_REQUEST_BYTES: usize = 64 << 10;
const SLOW_REQUEST: Duration = Duration::from_millis(100);

/// Reports a request that has moved `bytes`, and returns the size of the next.
fn completed(bytes: usize, began: Instant) -> usize {
    report_progress(bytes as u64);
    if began.elapsed() < SLOW_REQUEST { REQUEST_BYTES } else { SMALL_REQUEST_BYTES }
}

/// Writes `bytes` into a file that ends at `position`.
pub(super) fn write(file: &File, position: u64, bytes: &[u8]) -> io::Result<()> {
    let (mut done, mut size) = (0, SMALL_REQUEST_BYTES);
    if bytes.len() >= DIRECT_BYTES_MIN && set_direct(file, true).is_ok() {
        while let Some(piece) = bytes[done..].chunks(size).next() {
            let began = Instant::now();
            match file.write_all_at(&AlignedBuf::padded(piece), position + done as u64) {
                Ok(()) => (done, size) = (done + piece.len(), completed(piece.len(), began)),
                // Some file systems accept `O_DIRECT`, but refuse direct writes.
                Err(error) if error.kind() == ErrorKind::InvalidInput => break,
                Err(error) => return Err(error),
            }
        }
        set_direct(file, false)?;
        // The last block was padded.
        file.set_len(position + done as u64)?;
    }
    file.write_all_at(&bytes[done..], position + done as u64)?;
    // If the sync of these bytes times out, the next attempt then gets more time.
    report_progress((bytes.len() - done) as u64);
    Ok(())
}

/// Reads a range of a file. Fails if the file is too short.
pub(super) fn read(file: &File, range: Range<u64>) -> io::Result<Bytes> {
    let length = range.end.saturating_sub(range.start) as usize;
    let mut bytes = memory::take(length);
    read_direct(file, &range, |piece| stretches::append(&mut bytes, piece))?;
    // A buffered read gets the rest, or reports the error.
    let done = bytes.len();
    bytes.resize(length, 0);
    file.read_exact_at(&mut bytes[done..], range.start + done as u64)?;
    Ok(memory::share(bytes))
}

/// The CRC-32C of a file of this length. It streams, because buffering costs more than the read.
pub(super) fn checksum(file: &File, length: u64) -> io::Result<u32> {
    let mut crc = 0;
    let done = read_direct(file, &(0..length), |piece| crc = stretches::checksum_on(crc, piece))?;
    Ok(stretches::checksum_on(crc, &read(file, done..length)?))
}

/// Reads a large range with direct I/O, up to the first short read. Returns the position that it reached.
fn read_direct(file: &File, range: &Range<u64>, mut take: impl FnMut(&[u8])) -> io::Result<u64> {
    if range.end.saturating_sub(range.start) < DIRECT_BYTES_MIN as u64 || set_direct(file, true).is_err() {
        return Ok(range.start);
    }
    let mut buf = AlignedBuf::to_fill(REQUEST_BYTES);
    let (mut at, mut size) = (range.start, SMALL_REQUEST_BYTES);
    while at < range.end {
        let (start, began) = (at / BLOCK as u64 * BLOCK as u64, Instant::now());
        let wanted = (range.end - start).next_multiple_of(BLOCK as u64).min(size as u64);
        buf.set_len(wanted as usize);
        let read = match retry_on_intr(|| pread(file, &mut buf[..], start)) {
            Err(Errno::INVAL) => break,
            read => read? as u64,
        };
        let end = range.end.min(start + read);
        if end <= at {
            break;
        }
        take(&buf[(at - start) as usize..(end - start) as usize]);
        (at, size) = (end, completed(read as usize, began));
        if read < wanted {
            break;
        }
    }
    set_direct(file, false)?;
    Ok(at)
}

/// Sets or clears `O_DIRECT`.
fn set_direct(file: &File, direct: bool) -> rustix::io::Result<()> {
    let mut flags = fcntl_getfl(file)?;
    flags.set(OFlags::DIRECT, direct);
    fcntl_setfl(file, flags)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_written_is_read_from_anywhere() {
        let dir = tempfile::tempdir().unwrap();
        for length in
            [0, 1, DIRECT_BYTES_MIN, DIRECT_BYTES_MIN + 1, 2 * REQUEST_BYTES, 3 * REQUEST_BYTES + 123]
        {
            let bytes: Vec<u8> = (0..length).map(|at| (at / 251 + at) as u8).collect();
            let path = dir.path().join(length.to_string());
            write(&File::create(&path).unwrap(), 0, &bytes).unwrap();
            let read = |range| read(&File::open(&path).unwrap(), range);
            for from in [0, 1, length / 3, length].into_iter().filter(|from| *from <= length) {
                for to in [from, length - length / 9, length].into_iter().filter(|to| *to >= from) {
                    let found = read(from as u64..to as u64).unwrap();
                    assert!(found == bytes[from..to], "{from}..{to} of {length}");
                }
            }
            let beyond = read(0..length as u64 + 1).unwrap_err();
            assert_eq!(beyond.kind(), ErrorKind::UnexpectedEof);
        }
    }
}
