//! The state of a WAL file: spare, in use, or in use with its header lost.

use std::io;
use std::path::Path;

use thalweg_io::{BLOCK, Backend, FileId, Reactor};

use crate::files::names::file_number;
use crate::files::reread::read_settled;
use crate::ids::{FileNumber, GroupNumber, ShardId, WalSequence};
use crate::planted::{Planted, planted};
use crate::segment::{TRAILER_BYTES, Trailer, is_host_fault};
use crate::wal::file_header::FileHeader;
use crate::wal::group::GroupHeader;
use crate::wal::ring::stride;
use crate::wal::sweep::{FileBytes, Piece, Sweep};

/// Which WAL to read.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WalIdentity {
    /// The shard.
    pub shard: ShardId,
    /// Identity of the data directory.
    pub directory: u128,
    /// Length of a full-size WAL file.
    pub file_bytes: u64,
    /// The first WAL file that is still needed.
    pub floor: WalSequence,
    /// The first group of that file.
    pub floor_group: GroupNumber,
}

impl WalIdentity {
    /// Whether `sequence` is at or above the floor, and small enough that its WAL positions don't overflow.
    fn takes(&self, sequence: WalSequence) -> bool {
        // Half of the positions are left for later files.
        sequence >= self.floor && sequence.0 < u64::MAX / 2 / stride(self.file_bytes)
    }
}

/// How much of the WAL is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reach {
    /// Every block, because a group anywhere may prove that an earlier one was durable.
    Everything,
    /// The files' headers, and the groups up to the first that is missing.
    Groups,
}

/// A WAL file that a scan has opened.
#[derive(Clone, Debug)]
pub(crate) struct FoundFile {
    /// The file's number.
    pub number: FileNumber,
    /// The handle of the open file.
    pub id: FileId,
    /// The file's length in bytes.
    pub len: u64,
    /// The length that the manifest requires. A crash while the length changes leaves a longer file.
    pub listed_len: u64,
    /// Whether the file is spare or in use.
    pub life: Life,
    /// Where a segment's footer starts, if the file ends with one: it was being promoted.
    pub footer: Option<u64>,
    /// Why the file may have lost data: it is shorter than the manifest requires, or it has no valid header
    /// and can't be read.
    pub flaw: Option<String>,
}

/// The present generation of a WAL file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Life {
    /// Free for use: the file holds zeros, or a generation that has been sealed.
    Spare,
    /// In use.
    Live(FileHeader),
    /// The file's header is corrupt or was never written, but a group identifies the generation. The header
    /// was rebuilt from that group.
    Headless(FileHeader),
}

impl Life {
    pub(super) fn header(&self) -> Option<&FileHeader> {
        match self {
            Life::Spare => None,
            Life::Live(header) | Life::Headless(header) => Some(header),
        }
    }
}

/// Lists the files in `dir` that are named like a shard's files, and for which `known` returns false.
///
/// # Errors
/// If the directory can't be listed.
pub(crate) async fn strays<B: Backend>(
    reactor: &Reactor<B>,
    dir: &Path,
    known: impl Fn(FileNumber) -> bool,
) -> io::Result<Vec<FileNumber>> {
    let entries = reactor.list(dir).await?;
    let files = entries.iter().filter(|entry| !entry.is_dir);
    Ok(files.filter_map(|entry| file_number(&entry.name)).filter(|file| !known(*file)).collect())
}

/// Finds the current generation of a file. If its header is not valid, also returns any read error. Fails
/// on a fault of the host.
pub(super) async fn read_life(
    reactor: &Reactor,
    id: FileId,
    len: u64,
    identity: &WalIdentity,
    reach: Reach,
) -> io::Result<(Life, Option<String>)> {
    // A misread header would turn a file with a single group into a spare.
    let read = match read_settled(reactor, id, 0, BLOCK.min(len as usize)).await {
        Err(error) if is_host_fault(&error) => return Err(error),
        read => read,
    };
    let mut flaw = read.as_ref().err().map(|error| format!("byte 0: {error}"));
    if let Ok(bytes) = read
        && let Ok(header) = FileHeader::read(&bytes)
        && header.shard == identity.shard
        && header.directory == identity.directory
        && header.file_bytes == identity.file_bytes
        && identity.takes(header.sequence)
    {
        return Ok((Life::Live(header), None));
    }
    if reach == Reach::Groups {
        return Ok((Life::Spare, flaw));
    }
    // The file has no header of a live generation. If it holds groups of one, the header was lost: the groups
    // after the first were written when the header was already durable.
    let mut sweep = Sweep::new(reactor, id, BLOCK as u64, len);
    while let Some(Piece { at, buf, read }) = sweep.next().await {
        let read = match read {
            Ok(read) => read,
            Err(error) if is_host_fault(&error) => {
                sweep.stop().await;
                return Err(error);
            }
            Err(error) => {
                flaw.get_or_insert_with(|| format!("byte {at}: {error}"));
                0
            }
        };
        for (index, block) in buf[..read].as_chunks::<BLOCK>().0.iter().enumerate() {
            if let Some(header) = headless(block, at + (index * BLOCK) as u64, identity) {
                sweep.stop().await;
                return Ok((Life::Headless(header), flaw));
            }
        }
        drop(buf);
        sweep.go_on().await;
    }
    Ok((Life::Spare, flaw))
}

/// Rebuilds a file's header from a group, which carries the salt itself.
fn headless(block: &[u8], position: u64, identity: &WalIdentity) -> Option<FileHeader> {
    let group = GroupHeader::read(block).ok()?;
    let ours = group.position == position
        && group.shard == identity.shard
        && group.directory == identity.directory as u64
        && identity.takes(group.sequence);
    (ours && !planted(Planted::LostHeaderIsSpare)).then_some(FileHeader {
        shard: identity.shard,
        sequence: group.sequence,
        salt: group.salt,
        first_group: group.number,
        previous: group.previous,
        directory: identity.directory,
        started_ms: group.written_ms,
        file_bytes: identity.file_bytes,
    })
}

/// The position of the segment footer, if the file ends with a valid trailer of its own. Fails on a
/// fault of the host.
pub(super) async fn read_footer_position(
    reactor: &Reactor,
    id: FileId,
    len: u64,
    number: FileNumber,
    identity: &WalIdentity,
) -> io::Result<Option<u64>> {
    if len < BLOCK as u64 || !len.is_multiple_of(BLOCK as u64) {
        return Ok(None);
    }
    let bytes = match read_settled(reactor, id, len - BLOCK as u64, BLOCK).await {
        Ok(bytes) => bytes,
        Err(error) if is_host_fault(&error) => return Err(error),
        Err(_) => return Ok(None),
    };
    Ok(footer_position(&bytes, len, number, identity))
}

/// As [`read_footer_position`], from the last block of a file of `len` bytes.
pub(crate) fn footer_position(
    last_block: &[u8],
    len: u64,
    number: FileNumber,
    identity: &WalIdentity,
) -> Option<u64> {
    let trailer = Trailer::read(&last_block[BLOCK - TRAILER_BYTES..]).ok()?;
    let ours =
        trailer.file == number && trailer.directory == identity.directory && trailer.file_bytes() == len;
    ours.then_some(trailer.footer_position)
}

/// Reads a whole file, with zeros for unreadable blocks. Also returns the position of the first of them.
/// Fails on a fault of the host.
pub(crate) async fn read_file(reactor: &Reactor, id: FileId, len: u64) -> io::Result<(Vec<u8>, Option<u64>)> {
    match FileBytes::new(reactor, id, len).into_all().await {
        (_, Some((_, error))) if is_host_fault(&error) => Err(error),
        (bytes, unreadable) => Ok((bytes, unreadable.map(|(at, _)| at))),
    }
}
