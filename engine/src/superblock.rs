//! The superblock: a data directory's identity, format version, and the settings fixed at its creation.

use std::io;
use std::path::PathBuf;

use thalweg_io::{AlignedBuf, BLOCK, Backend, Durability, Op, OpenMode, Reactor};

use crate::files::reread::read_settled;
use crate::ids::ShardId;
use crate::wire::{Fields, Malformed, NEWEST_VERSION, Writer, check_crc};

/// Name of the superblock's file.
pub const SUPERBLOCK_NAME: &str = "SUPERBLOCK";
const MAGIC: [u8; 8] = *b"TLWDIR\x00\x01";

/// The superblock: one block. Only its version ever changes.
///
/// | bytes  | field            | meaning (little-endian)                            |
/// |--------|------------------|----------------------------------------------------|
/// | 0..8   | magic            | `TLWDIR` 0, then the version: 1 to 4               |
/// | 8..12  | `crc32c`         | over bytes `12..64`                                |
/// | 12..16 | `shards`         | shards of the directory, fixed                     |
/// | 16..32 | `directory`      | random identity                                    |
/// | 32..40 | `wal_file_bytes` | full length of a WAL file, fixed                    |
/// | 40..48 | `replay_speed`   | bytes/s at which the WAL read back when made       |
/// | 48..56 | `created_ms`     | wall clock, ms                                     |
/// | 56..64 | reserved         | zero                                               |
///
/// Source: `docs/internals/format.md`, "Superblock".
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Superblock {
    /// The number of shards.
    pub shards: u16,
    /// The directory's random identity.
    pub directory: u128,
    /// Length of a WAL file.
    pub wal_file_bytes: u64,
    /// The WAL replay speed measured at creation, bytes/s.
    pub replay_speed: u64,
    /// The creation time, ms since the Unix epoch.
    pub created_ms: i64,
}

impl Superblock {
    /// Encodes the superblock as version 1.
    #[must_use]
    pub fn encode(&self) -> [u8; 64] {
        let mut out = [0; 64];
        let mut writer = Writer::new(&mut out);
        writer.put(&MAGIC);
        writer.put(&[0; 4]);
        writer.put(&u32::from(self.shards).to_le_bytes());
        writer.put(&self.directory.to_le_bytes());
        writer.put(&self.wal_file_bytes.to_le_bytes());
        writer.put(&self.replay_speed.to_le_bytes());
        writer.put(&self.created_ms.to_le_bytes());
        let crc = crc32c::crc32c(&out[12..]);
        out[8..12].copy_from_slice(&crc.to_le_bytes());
        out
    }

    /// Decodes a superblock.
    ///
    /// # Errors
    /// [`Malformed`] if it is corrupt, or has an unsupported version.
    pub fn decode(bytes: &[u8]) -> Result<Superblock, Malformed> {
        let mut fields = Fields::new(bytes);
        let magic = fields.take(8, "superblock magic")?;
        if magic[..7] != MAGIC[..7] {
            return Err(Malformed::Impossible { field: "superblock magic", value: u64::from(magic[0]) });
        }
        if !(MAGIC[7]..=NEWEST_VERSION).contains(&magic[7]) {
            let (found, known) = (magic[7].into(), NEWEST_VERSION.into());
            return Err(Malformed::Version { what: "data directory", found, known });
        }
        let crc = fields.u32("superblock crc32c")?;
        if bytes.len() < 64 {
            return Err(Malformed::Short { field: "superblock", at: bytes.len() });
        }
        check_crc("superblock", crc, crc32c::crc32c(&bytes[12..64]))?;
        let shards = fields.u32("superblock shards")?;
        let narrow = u16::try_from(shards).ok().filter(|shards| *shards > 0);
        let directory = fields.take(16, "superblock directory")?;
        Ok(Superblock {
            shards: narrow
                .ok_or(Malformed::Impossible { field: "superblock shards", value: u64::from(shards) })?,
            directory: u128::from_le_bytes(directory.try_into().expect("16 bytes were taken")),
            wal_file_bytes: fields.u64("superblock wal_file_bytes")?,
            replay_speed: fields.u64("superblock replay_speed")?,
            created_ms: fields.i64("superblock created_ms")?,
        })
    }
}

/// Reads the superblock; `None` if the directory has none.
///
/// # Errors
/// An I/O error, of kind `InvalidData` if the superblock is corrupt.
pub(crate) async fn read<B: Backend>(reactor: &Reactor<B>) -> io::Result<Option<Superblock>> {
    Ok(read_with_version(&reactor.erased()).await?.map(|(superblock, _)| superblock))
}

async fn read_with_version(reactor: &Reactor) -> io::Result<Option<(Superblock, u8)>> {
    let (file, len) = match reactor.open(SUPERBLOCK_NAME, OpenMode::Read).await {
        Ok(opened) => opened,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    let len = BLOCK.min(len as usize);
    let read = read_settled(reactor, file, 0, len).await;
    reactor.run(Op::Close { file }).await?;
    let bytes = read?;
    let decoded = Superblock::decode(&bytes[..len.min(64)]);
    decoded
        .map(|superblock| Some((superblock, bytes[7])))
        .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}

/// Writes the superblock of a new directory. Both its contents and its name are durable when this returns.
pub(crate) async fn write(reactor: &Reactor, superblock: &Superblock, version: u8) -> io::Result<()> {
    replace(reactor, format!("{SUPERBLOCK_NAME}.tmp").into(), superblock, version).await
}

/// The directory's format version.
pub(crate) async fn version(reactor: &Reactor) -> io::Result<u8> {
    Ok(read_with_version(reactor).await?.ok_or(io::ErrorKind::NotFound)?.1)
}

/// Raises the directory to at least `version`, so that older programs refuse it. Shards may do this at the
/// same time: each writes the same bytes through a file of its own.
pub(crate) async fn upgrade(reactor: &Reactor, shard: ShardId, version: u8) -> io::Result<()> {
    let (superblock, found) = read_with_version(reactor).await?.ok_or(io::ErrorKind::NotFound)?;
    replace(reactor, format!("{SUPERBLOCK_NAME}.{shard}.tmp").into(), &superblock, version.max(found)).await
}

async fn replace(
    reactor: &Reactor,
    temporary: PathBuf,
    superblock: &Superblock,
    version: u8,
) -> io::Result<()> {
    let mut bytes = superblock.encode();
    bytes[7] = version;
    match reactor.run(Op::Remove { path: temporary.clone() }).await {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let (file, _) = reactor.open(&temporary, OpenMode::CreateNew).await?;
    let written = async {
        reactor.write(file, 0, AlignedBuf::padded(&bytes), Durability::Volatile).await.1?;
        reactor.run(Op::Sync { file }).await
    };
    written.await.and(reactor.run(Op::Close { file }).await)?;
    reactor.run(Op::Rename { from: temporary, to: SUPERBLOCK_NAME.into() }).await?;
    reactor.run(Op::SyncDir { path: PathBuf::new() }).await
}
