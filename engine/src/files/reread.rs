//! Repeats a read until three results agree. Recovery drops data or refuses to open because of what it reads,
//! and a single read may be misdirected or have a flipped bit.
//!
//! A device that keeps returning the same wrong data defeats this. Only a later commit or the manifest can
//! then expose the error.

use std::io;

use thalweg_io::{AlignedBuf, BLOCK, FileId, Reactor};

/// If this many reads give too few equal results, the data counts as unreadable.
pub(crate) const READS_MAX: usize = 8;
/// How many reads must agree. Two are too few: most of a new file is zeros, so two misdirected reads of it
/// usually agree.
const EQUAL_MIN: usize = 3;
/// Bytes of one request.
const REQUEST_BYTES: usize = 1 << 20;

/// Whether a file can change while it is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Writer {
    /// A lock keeps writers out, so only the device can make two reads differ.
    Excluded,
    /// Another process may write over the zeros at the file's end.
    MayAppend,
}

/// Rereads the bytes that were `seen` at `position`, a multiple of 4,096, until enough reads agree. Returns
/// the agreed bytes if they differ from `seen`. Bytes past the end of the file read as zeros.
///
/// If an append explains the difference, it returns the new bytes at once. They are not settled yet.
///
/// # Errors
/// If a read fails, or if [`READS_MAX`] reads give too few equal results.
pub(crate) async fn settle(
    reactor: &Reactor,
    file: FileId,
    position: u64,
    seen: &[u8],
    writer: Writer,
) -> io::Result<Option<Vec<u8>>> {
    let (mut seen_times, mut others) = (1, Vec::<(Vec<u8>, usize)>::new());
    for _ in 1..READS_MAX {
        let again = read(reactor, file, position, seen.len()).await?;
        if again == seen {
            seen_times += 1;
        } else if writer == Writer::MayAppend && others.is_empty() && only_fills_zeros(seen, &again) {
            return Ok(Some(again));
        } else if let Some((_, times)) = others.iter_mut().find(|(other, _)| *other == again) {
            *times += 1;
        } else {
            others.push((again, 1));
        }
        let settled = others.iter().position(|(_, times)| *times >= EQUAL_MIN);
        if seen_times < EQUAL_MIN && settled.is_none() {
            continue;
        }
        if !others.is_empty() {
            tracing::warn!(
                position,
                len = seen.len(),
                "the device returned inconsistent data; the read was retried"
            );
        }
        return Ok(settled.map(|at| others.swap_remove(at).0));
    }
    Err(io::Error::other(format!(
        "{READS_MAX} reads of {} B at byte {position} gave {} different results: the device or \
         its connection is unreliable; check the kernel log and the device's health, then reopen",
        seen.len(),
        others.len() + 1
    )))
}

fn only_fills_zeros(before: &[u8], after: &[u8]) -> bool {
    before.iter().zip(after).all(|(before, after)| *before == 0 || before == after)
}

/// Reads `len` bytes repeatedly, until enough reads agree.
///
/// # Errors
/// As [`settle`].
pub(crate) async fn read_settled(
    reactor: &Reactor,
    file: FileId,
    position: u64,
    len: usize,
) -> io::Result<Vec<u8>> {
    let seen = read(reactor, file, position, len).await?;
    Ok(settle(reactor, file, position, &seen, Writer::Excluded).await?.unwrap_or(seen))
}

/// Reads `len` bytes from byte `position` on, a multiple of 4,096; zeros past the end of the file.
///
/// # Errors
/// If a read fails.
pub(crate) async fn read(reactor: &Reactor, file: FileId, position: u64, len: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::with_capacity(len);
    while bytes.len() < len {
        let want = (len - bytes.len()).min(REQUEST_BYTES).next_multiple_of(BLOCK);
        let at = position + bytes.len() as u64;
        let (buf, got) = reactor.read(file, at, AlignedBuf::to_fill(want)).await;
        let got = got?;
        let end = bytes.len() + want;
        bytes.extend_from_slice(&buf[..got]);
        bytes.resize(end, 0);
    }
    bytes.truncate(len);
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use thalweg_io::OpenMode;
    use thalweg_io::sim::{Effect, FaultRule, OpKind, SimDisk};

    use super::*;

    /// Reads a block of sevens, with a flipped bit in each of the first `misread` reads.
    fn settled(misread: u64) -> io::Result<Vec<u8>> {
        let disk = SimDisk::new(7);
        disk.put("f", &[7; BLOCK]);
        disk.plan(FaultRule::new(OpKind::Read, Effect::FlipBit).times(misread));
        let reactor = Reactor::new(disk.backend()).erased();
        reactor.block_on(async {
            let (file, _) = reactor.open("f", OpenMode::Read).await?;
            read_settled(&reactor, file, 0, BLOCK).await
        })
    }

    #[test]
    fn the_answer_is_one_that_came_often_enough() {
        for misread in [0, 1, 2, 5] {
            assert_eq!(settled(misread).unwrap(), [7; BLOCK], "{misread}");
        }
        let error = settled(8).unwrap_err().to_string();
        assert!(error.contains("8 reads of 4096 B at byte 0 gave 8 different results"), "{error}");
    }

    #[test]
    fn two_wrong_answers_that_are_the_same_are_not_the_answer() {
        let disk = SimDisk::new(7);
        disk.put("f", &[[7; BLOCK], [0; BLOCK], [0; BLOCK]].concat());
        // The first and the third read come from other places, which hold zeros.
        for skip in [0, 1] {
            disk.plan(FaultRule::new(OpKind::Read, Effect::Misdirect).skip(skip));
        }
        let reactor = Reactor::new(disk.backend()).erased();
        reactor.block_on(async {
            let (file, _) = reactor.open("f", OpenMode::Read).await.unwrap();
            assert_eq!(read_settled(&reactor, file, 0, BLOCK).await.unwrap(), [7; BLOCK]);
        });
        assert_eq!(disk.faults_fired(), 2);
    }

    #[test]
    fn what_was_seen_counts_as_an_answer() {
        let disk = SimDisk::new(7);
        disk.put("f", &[7; 2 * BLOCK]);
        let reactor = Reactor::new(disk.backend()).erased();
        reactor.block_on(async {
            let (file, _) = reactor.open("f", OpenMode::Read).await.unwrap();
            let at = BLOCK as u64;
            assert_eq!(settle(&reactor, file, at, &[7; BLOCK], Writer::Excluded).await.unwrap(), None);
            assert_eq!(
                settle(&reactor, file, at, &[0; BLOCK], Writer::Excluded).await.unwrap(),
                Some(vec![7; BLOCK])
            );
            let beyond = [vec![7; BLOCK], vec![0; BLOCK]].concat();
            assert_eq!(
                settle(&reactor, file, at, &vec![1; 2 * BLOCK], Writer::Excluded).await.unwrap(),
                Some(beyond)
            );
        });
    }
}
