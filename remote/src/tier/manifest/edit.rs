//! Format 1 of the remote manifest's versions, which releases up to 0.1.1 wrote. Each is a numbered,
//! immutable object. `read_catalog` reads every format.
//!
//! | bytes   | field      | meaning (little-endian)                                               |
//! |---------|------------|-----------------------------------------------------------------------|
//! | 0..8    | magic      | `TLWHIS` 0 1 (the last byte is the version)                           |
//! | 8..12   | `crc32c`   | over bytes `12..`                                                     |
//! | 12..16  | `previous` | `crc32c` of the version before, 0 for the first                       |
//! | 16..24  | `number`   | the version number: dense from 1                                      |
//! | 24..32  | `snapshot` | the newest version, up to this one, that is a snapshot                |
//! | 32..36  | `epoch`    | the owner's, grows with each owner                                    |
//! | 36..40  | `count`    | changes                                                               |
//! | 40..56  | `owner`    | identity of the data directory that writes                            |
//! | 56..72  | `attempt`  | random: tells this attempt from any other at the same version         |
//! | 72..    | changes    | see `read_change`                                                     |
//!
//! Source: `docs/internals/format.md`, "Tiered storage in an object store".

use std::collections::BTreeMap;

use thalweg::config::PartitionSettings;
use thalweg::detail::FileNumber;
use thalweg::internal::segment::Run;
use thalweg::internal::wal::control::{push_settings, read_name, read_settings};
use thalweg::internal::wire::{Fields, Malformed, check_crc, push_prefixed, push_uvarint};
use thalweg::{Offset, PartitionId, Retention};

use crate::leases::progress::Progress;

/// Bytes before the changes.
pub(crate) const EDIT_HEADER_BYTES: usize = 72;
const EDIT_MAGIC: [u8; 8] = *b"TLWHIS\x00\x01";

/// A partition, as the catalog knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TieredPartition {
    /// Its number in this catalog: a partition that is created again under the same name gets a new number.
    pub number: u32,
    /// Its id in the owner's data directory.
    pub id: PartitionId,
    /// Its name.
    pub name: String,
    /// Its settings in the engine: how much stays on disk.
    pub config: PartitionSettings,
    /// Its total retention, on disk and in the store.
    pub retention: Retention,
    /// Its first offset in the store.
    pub start: Offset,
    /// The offset after the last tombstone that was dropped from the store. A cluster records none.
    pub tombstones_end: Offset,
    /// No tombstone before this offset has a value left in the store. A cluster records none.
    pub clean_end: Offset,
    /// The cursors of its subscriptions, by name. None lies beyond the partition's end in the store.
    pub cursors: BTreeMap<String, Progress>,
}

impl TieredPartition {
    pub(super) fn needs_format_3(&self) -> bool {
        self.tombstones_end > Offset(0) || !self.stored_cursors().is_empty() || self.config.compress
    }

    /// Its `clean_end`. Earlier releases recorded only the dropped tombstones, whose values are gone too.
    pub(crate) fn known_clean_end(&self) -> Offset {
        self.clean_end.max(self.tombstones_end)
    }

    /// Its `clean_end` as a cursor, if it has one, and then those of its subscriptions.
    fn stored_cursors(&self) -> Vec<(&str, Progress)> {
        let mut stored = Vec::new();
        if self.clean_end > Offset(0) {
            stored.push((CLEAN_END_CURSOR, Progress::new(self.clean_end.0, None)));
        }
        stored.extend(self.cursors.iter().map(|(name, progress)| (name.as_str(), *progress)));
        stored
    }
}

/// An object that holds a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ObjectMeta {
    /// Its number. The upper half is the writer's epoch, so that two owners never use the same name.
    pub file: FileNumber,
    /// Its length.
    pub bytes: u64,
    /// Where its index starts.
    pub footer_position: u64,
    /// CRC-32C of all its bytes.
    pub crc: u32,
    /// When it was made, ms since the Unix epoch.
    pub created_ms: i64,
}

/// A partition's part of an object. `run.partition` is the id in its batches' headers, which the partition
/// had when the batches were written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TieredRun {
    /// The partition's number in the catalog.
    pub partition: u32,
    /// As the object's index has it.
    pub run: Run,
}

/// One change of the catalog.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Adds or updates a partition.
    Partition(TieredPartition),
    /// Removes a partition and its runs.
    Dropped(u32),
    /// Adds an object.
    Added {
        /// The object.
        object: ObjectMeta,
        /// What is in it.
        runs: Vec<TieredRun>,
        /// The objects in which the new runs replace runs of the same partitions.
        replaces: Vec<FileNumber>,
    },
    /// Removes an object that no partition refers to.
    Removed(FileNumber),
}

/// One version of the remote manifest: the changes since the previous one, or a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Edit {
    /// Its version number.
    pub number: u64,
    /// The newest version that is a snapshot.
    pub snapshot: u64,
    /// The checksum of the previous version.
    pub previous: u32,
    /// Epoch of its writer.
    pub epoch: u32,
    /// Identity of the data directory it was written for.
    pub owner: u128,
    /// Random, to distinguish this attempt from any other for the same version.
    pub attempt: u128,
    /// The changes, in order.
    pub changes: Vec<Change>,
}

/// The object name of a manifest version.
pub(crate) fn edit_name(number: u64) -> String {
    format!("catalog/{number:020}")
}

/// The prefix of the segments' objects.
pub(crate) const SEGMENTS: &str = "segment/";

/// The name of a segment's object.
pub(crate) fn object_name(file: FileNumber) -> String {
    format!("{SEGMENTS}{:016x}.log", file.0)
}

/// The segment whose object has this name.
pub(crate) fn object_file(name: &str) -> Option<FileNumber> {
    let digits = name.strip_prefix(SEGMENTS)?.strip_suffix(".log")?;
    u64::from_str_radix(digits, 16).ok().map(FileNumber)
}

/// The prefix of the spare copies of segments with metadata.
pub(crate) const SPARES: &str = "spare/";

pub(crate) fn spare_name(file: FileNumber) -> String {
    format!("{SPARES}{:016x}", file.0)
}

pub(crate) fn spare_file(name: &str) -> Option<FileNumber> {
    u64::from_str_radix(name.strip_prefix(SPARES)?, 16).ok().map(FileNumber)
}

fn push_retention(out: &mut Vec<u8>, retention: &Retention) {
    for bound in [retention.bytes_max, retention.age_max_ms] {
        out.push(u8::from(bound.is_some()));
        out.extend_from_slice(&bound.unwrap_or_default().to_le_bytes());
    }
}

fn read_retention(fields: &mut Fields<'_>) -> Result<Retention, Malformed> {
    let mut bound = || {
        let given = fields.u8("retention bound")? != 0;
        Ok(given.then_some(fields.u64("retention bound")?))
    };
    Ok(Retention { bytes_max: bound()?, age_max_ms: bound()? })
}

/// In a partition's number: its `tombstones_end` follows its name. Only format 3 has it.
const HAS_TOMBSTONES_END: u32 = 1 << 31;
/// The same for its `cursors`, which come last.
const HAS_CURSORS: u32 = 1 << 30;
/// The cursor that stores the `clean_end`. No subscription has this name, so release 0.3.0 never reads it.
pub(crate) const CLEAN_END_CURSOR: &str = "";

pub(super) fn push_partition(out: &mut Vec<u8>, partition: &TieredPartition) {
    assert!(partition.number < HAS_CURSORS, "a partition's number leaves its top bits free");
    let mut flags = if partition.tombstones_end > Offset(0) { HAS_TOMBSTONES_END } else { 0 };
    let cursors = partition.stored_cursors();
    flags |= if cursors.is_empty() { 0 } else { HAS_CURSORS };
    out.extend_from_slice(&(partition.number | flags).to_le_bytes());
    out.extend_from_slice(&partition.id.0.to_le_bytes());
    out.extend_from_slice(&partition.start.0.to_le_bytes());
    push_settings(out, &partition.config.into());
    push_retention(out, &partition.retention);
    push_prefixed(out, partition.name.as_bytes());
    if flags & HAS_TOMBSTONES_END != 0 {
        out.extend_from_slice(&partition.tombstones_end.0.to_le_bytes());
    }
    if flags & HAS_CURSORS != 0 {
        push_uvarint(out, cursors.len() as u64);
        for (name, Progress { offset, since }) in cursors {
            push_prefixed(out, name.as_bytes());
            push_uvarint(out, offset);
            push_uvarint(out, since.unwrap_or(0));
        }
    }
}

pub(super) fn read_partition(fields: &mut Fields<'_>) -> Result<TieredPartition, Malformed> {
    let (number, id) = (fields.u32("partition number")?, PartitionId(fields.u32("partition id")?));
    let start = Offset(fields.u64("partition start")?);
    let config = read_settings(fields)?.values;
    let retention = read_retention(fields)?;
    let name = read_name(fields)?;
    let tombstones_end =
        Offset(if number & HAS_TOMBSTONES_END == 0 { 0 } else { fields.u64("tombstones end")? });
    let mut cursors = BTreeMap::new();
    for _ in 0..if number & HAS_CURSORS == 0 { 0 } else { fields.uvarint("cursors")? } {
        let (name, offset) = (read_name(fields)?, fields.uvarint("cursor offset")?);
        cursors.insert(name, Progress::new(offset, Some(fields.uvarint("cursor since")?)));
    }
    let clean_end = Offset(cursors.remove(CLEAN_END_CURSOR).map_or(0, |it| it.offset));
    let number = number & !(HAS_TOMBSTONES_END | HAS_CURSORS);
    Ok(TieredPartition { number, id, name, config, retention, start, tombstones_end, clean_end, cursors })
}

/// Bytes of a run.
const RUN_BYTES: usize = 64;

fn read_run(fields: &mut Fields<'_>) -> Result<TieredRun, Malformed> {
    let partition = fields.u32("run partition")?;
    let run = Run {
        spread: Default::default(),
        partition: PartitionId(fields.u32("run written_as")?),
        first_entry: fields.u32("run first_entry")?,
        entry_count: fields.u32("run entry_count")?,
        compacted: false,
        base_offset: Offset(fields.u64("run base")?),
        end_offset: Offset(fields.u64("run end")?),
        min_timestamp_ms: fields.i64("run min_timestamp")?,
        max_timestamp_ms: fields.i64("run max_timestamp")?,
        bytes: fields.u64("run bytes")?,
        savings: Default::default(),
        records: fields.u64("run records")?,
    };
    if run.end_offset < run.base_offset {
        return Err(Malformed::Impossible { field: "run end", value: run.end_offset.0 });
    }
    Ok(TieredRun { partition, run })
}

/// Reads a count, and that many items of `bytes` each. The count is checked against the remaining input
/// before anything is allocated.
fn read_list<T>(
    fields: &mut Fields<'_>,
    field: &'static str,
    bytes: usize,
    read: impl Fn(&mut Fields<'_>) -> Result<T, Malformed>,
) -> Result<Vec<T>, Malformed> {
    let count = fields.u32(field)?;
    if count as usize > fields.remaining() / bytes {
        return Err(Malformed::Impossible { field, value: u64::from(count) });
    }
    (0..count).map(|_| read(fields)).collect()
}

/// ```text
/// change := 1 number:u32 id:u32 start:u64 settings retention name:prefixed      a partition, as it is now
///         | 2 number:u32                                                         a partition goes
///         | 3 file:u64 bytes:u64 footer_position:u64 crc32c:u32 created_ms:i64
///             replaces:u32 (file:u64)* runs:u32 run*                             an object joins
///         | 4 file:u64                                                           an object goes
/// run    := partition:u32 written_as:u32 first_entry:u32 entry_count:u32 base:u64 end:u64
///           min_timestamp:i64 max_timestamp:i64 bytes:u64 records:u64
/// retention := (given:u8 bound:u64) bytes, then (given:u8 bound:u64) age in ms
/// ```
fn read_change(fields: &mut Fields<'_>) -> Result<Change, Malformed> {
    Ok(match fields.u8("change")? {
        1 => Change::Partition(read_partition(fields)?),
        2 => Change::Dropped(fields.u32("partition number")?),
        3 => {
            let object = ObjectMeta {
                file: FileNumber(fields.u64("object file")?),
                bytes: fields.u64("object bytes")?,
                footer_position: fields.u64("object footer_position")?,
                crc: fields.u32("object crc32c")?,
                created_ms: fields.i64("object created_ms")?,
            };
            let replaces = read_list(fields, "object replaces", 8, |fields| {
                fields.u64("replaced object").map(FileNumber)
            })?;
            let runs = read_list(fields, "object runs", RUN_BYTES, read_run)?;
            Change::Added { object, runs, replaces }
        }
        4 => Change::Removed(FileNumber(fields.u64("object file")?)),
        tag => return Err(Malformed::Impossible { field: "change", value: u64::from(tag) }),
    })
}

impl Edit {
    /// Decodes a version, and returns it with its checksum.
    ///
    /// # Errors
    /// [`Malformed`] unless the bytes are a complete and intact version in format 1.
    pub fn decode(bytes: &[u8]) -> Result<(Edit, u32), Malformed> {
        let mut fields = Fields::new(bytes);
        let magic = fields.take(8, "remote manifest magic")?;
        if magic[..7] != EDIT_MAGIC[..7] {
            return Err(Malformed::Impossible { field: "remote manifest magic", value: u64::from(magic[0]) });
        }
        if magic[7] != EDIT_MAGIC[7] {
            return Err(Malformed::Version { what: "remote manifest", found: u16::from(magic[7]), known: 1 });
        }
        let crc = fields.u32("remote manifest crc32c")?;
        check_crc("remote manifest version", crc, crc32c::crc32c(&bytes[12..]))?;
        let previous = fields.u32("remote manifest previous")?;
        let (number, snapshot) =
            (fields.u64("remote manifest number")?, fields.u64("remote manifest snapshot")?);
        let (epoch, count) = (fields.u32("remote manifest epoch")?, fields.u32("remote manifest count")?);
        let mut wide = |field| fields.take(16, field).map(|taken| taken.iter().rev().fold(0, shift_in));
        let (owner, attempt) = (wide("remote manifest owner")?, wide("remote manifest attempt")?);
        // The smallest change has five bytes, which bounds what a wrong count can allocate.
        if count as usize > fields.remaining() / 5 {
            return Err(Malformed::Impossible { field: "remote manifest count", value: u64::from(count) });
        }
        let changes = (0..count).map(|_| read_change(&mut fields)).collect::<Result<_, _>>()?;
        if fields.remaining() > 0 {
            let value = fields.remaining() as u64;
            return Err(Malformed::Impossible { field: "bytes after the last change", value });
        }
        Ok((Edit { number, snapshot, previous, epoch, owner, attempt, changes }, crc))
    }
}

fn shift_in(number: u128, byte: &u8) -> u128 {
    number << 8 | u128::from(*byte)
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// A run of a partition with so many offsets.
    pub(in crate::tier) fn run(partition: u32, base: u64, end: u64) -> TieredRun {
        let run = Run {
            spread: Default::default(),
            partition: PartitionId(partition + 100),
            entry_count: 2,
            first_entry: 1,
            compacted: false,
            base_offset: Offset(base),
            end_offset: Offset(end),
            min_timestamp_ms: base as i64,
            max_timestamp_ms: end as i64,
            bytes: 10 * (end - base),
            savings: Default::default(),
            records: end - base,
        };
        TieredRun { partition, run }
    }

    pub(in crate::tier) fn partition(number: u32) -> TieredPartition {
        TieredPartition {
            number,
            id: PartitionId(number + 100),
            name: format!("p{number}"),
            config: PartitionSettings { tiered: true, ..PartitionSettings::default() },
            retention: Retention { bytes_max: None, age_max_ms: Some(5) },
            start: Offset(0),
            tombstones_end: Offset(0),
            clean_end: Offset(0),
            cursors: BTreeMap::new(),
        }
    }

    pub(in crate::tier) fn object(file: u64) -> ObjectMeta {
        ObjectMeta { file: FileNumber(file), bytes: 8192, footer_position: 4096, crc: 7, created_ms: -8 }
    }

    fn sample() -> Edit {
        let changes = vec![
            Change::Partition(partition(3)),
            Change::Dropped(4),
            Change::Added {
                object: object(9),
                runs: vec![run(3, 0, 10), run(5, 7, 7)],
                replaces: vec![FileNumber(2)],
            },
            Change::Removed(FileNumber(8)),
        ];
        Edit { number: 7, snapshot: 3, previous: 9, epoch: 2, owner: 1 << 100, attempt: 5, changes }
    }

    const GOLDEN: &[u8] = include_bytes!("../../../tests/tier/catalog_v1.bin");

    #[test]
    fn the_golden_version_is_read() {
        assert_eq!(Edit::decode(GOLDEN), Ok((sample(), crc32c::crc32c(&GOLDEN[12..]))));
    }

    #[test]
    fn the_clean_end_is_stored_as_a_cursor_without_a_name() {
        let encoded = |partition: &TieredPartition| {
            let mut bytes = Vec::new();
            push_partition(&mut bytes, partition);
            bytes
        };
        let mut plain = partition(1);
        plain.cursors.insert("audit".into(), Progress::new(3, Some(9)));
        let clean = TieredPartition { clean_end: Offset(77), ..plain.clone() };
        plain.cursors.insert(String::new(), Progress::new(77, None));
        assert_eq!(encoded(&clean), encoded(&plain));
        assert_eq!(read_partition(&mut Fields::new(&encoded(&clean))), Ok(clean));
    }

    #[test]
    fn every_flipped_bit_and_every_truncation_is_noticed() {
        let bytes = GOLDEN.to_vec();
        for bit in 0..bytes.len() * 8 {
            let mut damaged = bytes.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert!(Edit::decode(&damaged).is_err(), "bit {bit}");
        }
        for len in 0..bytes.len() {
            assert!(Edit::decode(&bytes[..len]).is_err(), "length {len}");
        }
    }
}
