//! The file that holds a named reader's position.
//!
//! A sync for each store would let a reader handle one batch in the time in which the writer commits many. So
//! a store only writes to the page cache, and a sync follows within `SYNC_US`. The file has two slots, in
//! separate blocks. All stores between two syncs go to the same slot, so whatever a power cut does to that
//! one, the other holds the position of the last sync.

use std::fmt::Write;
use std::io;
use std::path::{Path, PathBuf};

use thalweg_io::fork::Origin;
use thalweg_io::locked_file::LockedFile;
use thalweg_io::{BLOCK, Nanos, monotonic};

use super::checkpoint::{Checkpoint, Witness};
use super::error::PositionError;
use crate::ids::{Offset, PartitionId};
use crate::manifest::HistoryPoint;
use crate::wire::{Fields, Malformed, check_crc};

const MAGIC: &[u8] = b"TLWPOS\0";
const VERSION: u8 = 2;
/// The bytes of a slot that its checksum covers, in each version.
const BODY_BYTES: [usize; VERSION as usize] = [56, 80];
const FILE_NAME_BYTES_MAX: usize = 255;
/// The time from the end of one sync to the next, so that even a slow disk leaves the reader time to read.
pub(super) const SYNC_US: u64 = 100_000;

/// A named reader's position in the log with the identity `directory`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Position {
    pub directory: u128,
    pub checkpoint: Checkpoint,
}

/// Source: `docs/internals/format.md`, "Named position".
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Slot {
    sequence: u64,
    position: Position,
}

impl Slot {
    fn encode(&self) -> Vec<u8> {
        let Position { directory, checkpoint } = self.position;
        let Checkpoint { partition, witness, point, since, .. } = checkpoint;
        let fields: [&[u8]; 10] = [
            &partition.0.to_le_bytes(),
            &directory.to_le_bytes(),
            &[0; 8],
            &self.sequence.to_le_bytes(),
            &checkpoint.next().0.to_le_bytes(),
            &witness.map_or(u64::MAX, |witness| witness.offset.0).to_le_bytes(),
            &witness.map_or(0, |witness| witness.checksum).to_le_bytes(),
            &point.opening.to_le_bytes(),
            &point.group.to_le_bytes(),
            &since.0.to_le_bytes(),
        ];
        let body = fields.concat();
        let parts: [&[u8]; 4] = [MAGIC, &[VERSION], &crc32c::crc32c(&body).to_le_bytes(), &body];
        parts.concat()
    }

    fn decode(bytes: &[u8]) -> Result<Slot, Malformed> {
        let mut fields = Fields::new(bytes);
        let (magic, version) = (fields.take(MAGIC.len(), "magic")?, fields.u8("version")?);
        if magic != MAGIC {
            return Err(Malformed::Impossible { field: "magic", value: Fields::new(bytes).u64("magic")? });
        }
        if !(1..=VERSION).contains(&version) {
            return Err(Malformed::Version { what: "it", found: version.into(), known: VERSION.into() });
        }
        let stored = fields.u32("crc32c")?;
        let body = fields.take(BODY_BYTES[usize::from(version) - 1], "position")?;
        check_crc("position", stored, crc32c::crc32c(body))?;
        let mut fields = Fields::new(body);
        let partition = PartitionId(fields.u32("partition")?);
        let directory = u128::from(fields.u64("directory")?) | (u128::from(fields.u64("directory")?) << 64);
        fields.take(8, "unused")?;
        let sequence = fields.u64("sequence")?;
        let offset = Some(Offset(fields.u64("offset")?));
        let witness = Witness { offset: Offset(fields.u64("witness")?), checksum: fields.u32("checksum")? };
        let witness = (witness.offset.0 != u64::MAX).then_some(witness);
        let mut added = |name| if version == 1 { Ok(0) } else { fields.u64(name) };
        let point = HistoryPoint { opening: added("opening")?, group: added("group")? };
        let checkpoint = Checkpoint { partition, offset, witness, point, since: Offset(added("since")?) };
        Ok(Slot { sequence, position: Position { directory, checkpoint } })
    }
}

/// The newest intact slot, with its index. None for a file whose first write never arrived.
fn newest(bytes: &[u8]) -> Result<Option<(usize, Slot)>, Malformed> {
    if bytes.len() <= BLOCK && bytes.iter().all(|byte| *byte == 0) {
        return Ok(None);
    }
    match (Slot::decode(bytes), Slot::decode(bytes.get(BLOCK..).unwrap_or_default())) {
        (Ok(first), Ok(second)) if first.sequence > second.sequence => Ok(Some((0, first))),
        (_, Ok(second)) => Ok(Some((1, second))),
        (first, Err(_)) => Ok(Some((0, first?))),
    }
}

/// The position in a file that another reader may hold.
pub(super) fn read_stored(bytes: &[u8]) -> Result<Option<Position>, Malformed> {
    Ok(newest(bytes)?.map(|(_, slot)| slot.position))
}

/// The inverse of [`file_name`]. None for any other file.
pub(super) fn reader_name(file: &str) -> Option<String> {
    let mut parts = file.strip_suffix(".position")?.split('%');
    let start = parts.next()?.to_owned();
    parts.try_fold(start, |name, part| {
        let (code, rest) = part.split_at_checked(2)?;
        Some(format!("{name}{}{rest}", char::from(u8::from_str_radix(code, 16).ok()?)))
    })
}

fn file_name(name: &str) -> Result<String, PositionError> {
    let mut escaped = String::new();
    for character in name.chars() {
        if matches!(character, '%' | '/') || character.is_ascii_control() {
            let _ = write!(escaped, "%{:02X}", u32::from(character));
        } else {
            escaped.push(character);
        }
    }
    escaped.push_str(".position");
    if name.is_empty() || escaped.len() > FILE_NAME_BYTES_MAX {
        return Err(PositionError::InvalidName(name.to_owned()));
    }
    Ok(escaped)
}

/// Locks the file of the reader `name`. Returns its path, and its first `bytes_max` bytes.
pub(super) fn lock_file(
    dir: &Path,
    name: &str,
    bytes_max: u64,
) -> Result<(PathBuf, LockedFile, Vec<u8>), PositionError> {
    let name = file_name(name)?;
    let path = dir.join(&name);
    match LockedFile::open(dir, &name, bytes_max) {
        Ok(Some((file, bytes))) => Ok((path, file, bytes)),
        Ok(None) => Err(PositionError::InUse(path)),
        Err(source) => Err(PositionError::Io { path, source }),
    }
}

/// The locked file of one name.
pub(super) struct PositionFile {
    pub path: PathBuf,
    file: LockedFile,
    origin: Origin,
    /// What was last written, or why the file cannot be read.
    newest: Result<Option<Slot>, Malformed>,
    /// The slot that stores go to. The other one is durable.
    index: usize,
    is_dirty: bool,
    sync_at: Nanos,
}

impl PositionFile {
    pub(super) fn open(dir: &Path, name: &str) -> Result<PositionFile, PositionError> {
        let (path, file, bytes) = lock_file(dir, name, 2 * BLOCK as u64)?;
        let found = newest(&bytes);
        Ok(PositionFile {
            path,
            file,
            origin: Origin::current(),
            newest: found.map(|found| found.map(|(_, slot)| slot)),
            index: found.ok().flatten().map_or(0, |(index, _)| 1 - index),
            is_dirty: false,
            sync_at: monotonic(),
        })
    }

    pub(super) fn stored(&self) -> Result<Option<Position>, PositionError> {
        let corrupt =
            |error: Malformed| PositionError::Corrupt { path: self.path.clone(), reason: error.to_string() };
        Ok(self.newest.map_err(corrupt)?.map(|slot| slot.position))
    }

    /// Durably writes both slots, so that no earlier position can come back, and stores need no new block.
    pub(super) fn replace(&mut self, position: Position) -> Result<(), PositionError> {
        for _ in 0..2 {
            self.write(position)?;
            self.sync()?;
        }
        Ok(())
    }

    pub(super) fn write(&mut self, position: Position) -> Result<(), PositionError> {
        self.check_process()?;
        let sequence = self.newest.ok().flatten().map_or(0, |slot| slot.sequence.wrapping_add(1));
        let slot = Slot { sequence, position };
        self.write_slot(&slot).map_err(|source| self.failed(source))?;
        (self.newest, self.is_dirty) = (Ok(Some(slot)), true);
        Ok(())
    }

    pub(super) fn is_dirty(&self) -> bool {
        self.is_dirty
    }

    pub(super) fn is_sync_due(&self) -> bool {
        self.is_dirty && monotonic() >= self.sync_at
    }

    pub(super) fn sync(&mut self) -> Result<(), PositionError> {
        self.check_process()?;
        if let (true, Ok(Some(slot))) = (self.is_dirty, self.newest) {
            // After a failed sync, the kernel takes the page for clean until it is written again.
            self.write_slot(&slot).and_then(|()| self.file.sync()).map_err(|source| self.failed(source))?;
            (self.index, self.is_dirty) = (1 - self.index, false);
            self.sync_at = monotonic().plus_us(SYNC_US);
        }
        Ok(())
    }

    fn write_slot(&self, slot: &Slot) -> io::Result<()> {
        self.file.write_at(&slot.encode(), (self.index * BLOCK) as u64)
    }

    pub(super) fn check_process(&self) -> Result<(), PositionError> {
        if self.origin.is_inherited() { Err(PositionError::Forked(self.path.clone())) } else { Ok(()) }
    }

    fn failed(&self, source: io::Error) -> PositionError {
        PositionError::Io { path: self.path.clone(), source }
    }
}

impl Drop for PositionFile {
    fn drop(&mut self) {
        if let Err(error @ PositionError::Io { .. }) = self.sync() {
            tracing::warn!(%error, "cannot sync a reader's position, so a power cut may move it back");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(offset: u64) -> Position {
        let checkpoint = Checkpoint {
            partition: PartitionId(3),
            offset: Some(Offset(offset)),
            witness: (offset > 0).then_some(Witness { offset: Offset(41), checksum: 0xe306_9283 }),
            point: HistoryPoint { opening: 0x1817_1615_1413_1211, group: offset / 2 },
            since: Offset(9),
        };
        Position { directory: 0x0f0e_0d0c_0b0a_0908_0706_0504_0302_0100, checkpoint }
    }

    #[test]
    fn a_position_has_the_documented_bytes() {
        let golden: &[u8] = include_bytes!("../../../golden/position_v2_plain.bin");
        let dir = tempfile::tempdir().unwrap();
        let mut file = PositionFile::open(dir.path(), "a/b%").unwrap();
        file.replace(at(0)).unwrap();
        file.write(at(40)).unwrap();
        assert_eq!(std::fs::read(dir.path().join("a%2Fb%25.position")).unwrap(), golden);
        assert_eq!(newest(golden), Ok(Some((0, Slot { sequence: 2, position: at(40) }))));
        assert_eq!(Slot::decode(&golden[BLOCK..]), Ok(Slot { sequence: 1, position: at(0) }));
        // Earlier releases have stored a backup's time in the unused bytes.
        assert_eq!(newest(include_bytes!("../../../golden/position_v2.bin")), newest(golden));
    }

    #[test]
    fn a_position_of_version_1_precedes_every_history() {
        let checkpoint = Checkpoint { point: HistoryPoint::default(), since: Offset(0), ..at(40).checkpoint };
        let position = Position { checkpoint, ..at(40) };
        let golden = include_bytes!("../../../golden/position_v1.bin");
        assert_eq!(newest(golden), Ok(Some((0, Slot { sequence: 2, position }))));
    }

    #[test]
    fn a_power_cut_that_ruins_every_unsynced_write_leaves_the_synced_position() {
        let dir = tempfile::tempdir().unwrap();
        let mut file = PositionFile::open(dir.path(), "billing").unwrap();
        file.replace(at(0)).unwrap();
        for round in 0..6 {
            let synced = std::fs::read(&file.path).unwrap();
            (1..=10).for_each(|step| file.write(at(10 * round + step)).unwrap());
            let written = std::fs::read(&file.path).unwrap();
            let offset_in = |bytes: &[u8]| newest(bytes).unwrap().unwrap().1.position.checkpoint.next().0;
            assert_eq!(offset_in(&written), 10 * round + 10);
            let mut torn = written.clone();
            for (block, before) in torn.chunks_mut(BLOCK).zip(synced.chunks(BLOCK)) {
                if *block != *before {
                    block[50..].fill(0xaa);
                }
            }
            assert_eq!(offset_in(&torn), 10 * round);
            file.sync().unwrap();
            if round >= 3 {
                drop(file);
                file = PositionFile::open(dir.path(), "billing").unwrap();
            }
        }
    }
}
