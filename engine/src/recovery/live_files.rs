//! Reads the WAL files of a shard that another process may write. Each call opens its file and closes it.

use std::io;

use bytes::Bytes;
use thalweg_io::{AlignedBuf, BLOCK, FileId, Op, OpenMode, Reactor};

use crate::files::names::file_path;
use crate::files::reread::read;
use crate::ids::FileNumber;
use crate::manifest::Manifest;
use crate::recovery::recover::{RecoverError, ShardPlace, wal_identity};
use crate::wal::file_header::FileHeader;
use crate::wal::group::GroupHeader;
use crate::wal::life::footer_position;

/// The largest read, unless one group is larger.
pub(super) const READ_BYTES_MAX: usize = 1 << 20;
/// The same beside a writer that is committing, whose next write may queue behind the read.
const PUBLISHED_BYTES_MAX: u64 = 256 << 10;

/// How much a step reads next, when it has read `done` bytes and `expected` to find so many. Each read costs
/// the device an operation, and the bytes after the end are wasted. So the first read covers what is expected
/// and a margin, and the later ones double the excess.
pub(super) fn next_read_bytes(done: usize, expected: usize) -> usize {
    let len = match done.checked_sub(expected).filter(|_| done > 0) {
        None => expected - done + expected / 4 + BLOCK,
        Some(excess) => excess + BLOCK,
    };
    (len / BLOCK * BLOCK).min(READ_BYTES_MAX)
}

/// How much to read for `count` groups that the writer has published, if they are as long as the one before.
pub(super) fn published_bytes(count: u64, before: Option<GroupHeader>) -> usize {
    let each = before.map_or(1, |header| u64::from(header.len)).next_multiple_of(BLOCK as u64);
    count.saturating_mul(each).min(PUBLISHED_BYTES_MAX) as usize
}

/// Whole blocks in one buffer. Unlike a large `Vec`, it reuses memory that is resident.
pub(super) fn join(first: &[u8], second: &[u8]) -> Bytes {
    if first.is_empty() && second.is_empty() {
        return Bytes::new();
    }
    let mut joined = AlignedBuf::to_fill(first.len() + second.len());
    let (start, end) = joined.split_at_mut(first.len());
    start.copy_from_slice(first);
    end.copy_from_slice(second);
    Bytes::from_owner(joined)
}

/// Reads whole blocks. Returns fewer at the end of the file, and none if the writer has removed it.
pub(super) async fn read_at(
    reactor: &Reactor,
    place: &ShardPlace,
    number: FileNumber,
    position: u64,
    len: usize,
) -> Result<Bytes, RecoverError> {
    let read = async |file, file_len: u64| {
        let left = file_len.saturating_sub(position) as usize / BLOCK * BLOCK;
        if len.min(left) == 0 {
            return Ok(Bytes::new());
        }
        let (buffer, got) = reactor.read(file, position, AlignedBuf::to_fill(len.min(left))).await;
        Ok(Bytes::from_owner(buffer).slice(..got? / BLOCK * BLOCK))
    };
    Ok(with_file(reactor, place, number, read).await?.unwrap_or_default())
}

/// The file's header, if it has one of this shard.
pub(super) async fn read_header(
    reactor: &Reactor,
    place: &ShardPlace,
    number: FileNumber,
) -> Result<Option<FileHeader>, RecoverError> {
    let header = FileHeader::read(&read_at(reactor, place, number, 0, BLOCK).await?).ok();
    Ok(header.filter(|it| (it.directory, it.shard) == (place.superblock.directory, place.shard)))
}

/// Syncs the file, which needs no write permission.
pub(super) async fn sync(
    reactor: &Reactor,
    place: &ShardPlace,
    number: FileNumber,
) -> Result<(), RecoverError> {
    let sync = async |file, _| match reactor.run(Op::Sync { file }).await {
        // A read-only file system has nothing to flush.
        Err(it) if matches!(it.kind(), io::ErrorKind::ReadOnlyFilesystem | io::ErrorKind::InvalidInput) => {
            Ok(())
        }
        synced => synced,
    };
    with_file(reactor, place, number, sync).await.map(drop)
}

/// Fails if a WAL file is missing or truncated, which must not be mistaken for the end of the log.
pub(super) async fn check_files(
    reactor: &Reactor,
    place: &ShardPlace,
    manifest: &Manifest,
) -> Result<(), RecoverError> {
    let identity = wal_identity(place, manifest);
    for &number in &manifest.wal_files {
        let listed = manifest.wal_file_bytes(number, identity.file_bytes);
        let check = async |file, len: u64| {
            let mut is_whole = len >= listed;
            if !is_whole && len > 0 && len.is_multiple_of(BLOCK as u64) {
                // The writer may be promoting the file, so rereads could differ. The update retries instead.
                let last_block = read(reactor, file, len - BLOCK as u64, BLOCK).await?;
                is_whole = footer_position(&last_block, len, number, &identity).is_some();
            }
            Ok((!is_whole).then(|| format!("the file has {len} of {listed} B")))
        };
        let checked = with_file(reactor, place, number, check).await?;
        if let Some(reason) = checked.unwrap_or_else(|| Some("the file is missing".to_owned())) {
            return Err(RecoverError::Damaged { path: file_path(&place.dir, number), position: 0, reason });
        }
    }
    Ok(())
}

async fn with_file<T>(
    reactor: &Reactor,
    place: &ShardPlace,
    number: FileNumber,
    work: impl AsyncFnOnce(FileId, u64) -> io::Result<T>,
) -> Result<Option<T>, RecoverError> {
    let path = file_path(&place.dir, number);
    let io = |source| RecoverError::Io { path: path.clone(), source };
    let (file, len) = match reactor.open(&path, OpenMode::Read).await {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        opened => opened.map_err(io)?,
    };
    let result = work(file, len).await;
    reactor.run(Op::Close { file }).await.and(result).map(Some).map_err(io)
}
