//! An index file as bytes: a header, its segments, its pages, and then their runs, in records of 64 bytes
//! that each end with their checksum.
//!
//! Source: `docs/internals/format.md`, "Index files".

use std::path::{Path, PathBuf};

use crate::ids::{FileNumber, Offset, PartitionId, ShardId};
use crate::record::{Savings, Spread};
use crate::state::lifetime::Lifetime;
use crate::state::runs::{RunKind, RunRef};
use crate::wire::{Fields, Malformed, check_crc};

pub(crate) const RECORD_BYTES: usize = 64;
const BODY_BYTES: usize = RECORD_BYTES - 4;
const MAGIC: [u8; 8] = *b"TLWIDX\x00\x01";
/// A run's file number and its size have this many bits. Its spread and its savings fill their fields.
const LOW_BITS: u32 = 48;

pub(crate) fn index_path(dir: &Path, file: FileNumber) -> PathBuf {
    dir.join(index_name(file))
}

fn index_name(file: FileNumber) -> String {
    format!("INDEX-{:016x}", file.0)
}

/// The number in a name, if it is exactly that of an index file.
pub(crate) fn index_number(name: &str) -> Option<FileNumber> {
    let file = FileNumber(u64::from_str_radix(name.strip_prefix("INDEX-")?, 16).ok()?);
    (index_name(file) == name).then_some(file)
}

/// Appends one record with these fields.
fn push_record(out: &mut Vec<u8>, fields: &[&[u8]]) {
    let start = out.len();
    fields.iter().for_each(|field| out.extend_from_slice(field));
    assert!(out.len() <= start + BODY_BYTES);
    out.resize(start + BODY_BYTES, 0);
    out.extend_from_slice(&crc32c::crc32c(&out[start..]).to_le_bytes());
}

/// The fields of the record at the front of `bytes`.
fn open_record(bytes: &[u8]) -> Result<Fields<'_>, Malformed> {
    let mut record = Fields::new(bytes);
    let body = record.take(BODY_BYTES, "index record")?;
    check_crc("index record", record.u32("index record crc32c")?, crc32c::crc32c(body))?;
    Ok(Fields::new(body))
}

/// The first record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Header {
    pub directory: u128,
    pub shard: ShardId,
    pub file: FileNumber,
    pub segments: u32,
    pub pages: u32,
    /// The checksum of the segment and page records.
    pub summary_crc: u32,
}

impl Header {
    pub(crate) fn push(&self, out: &mut Vec<u8>) {
        let Header { directory, shard, file, segments, pages, summary_crc } = self;
        let counts = [segments, pages, summary_crc].map(|field| field.to_le_bytes());
        let (directory, file, shard) = (directory.to_le_bytes(), file.0.to_le_bytes(), shard.0.to_le_bytes());
        push_record(out, &[&MAGIC, &directory, &file, counts.as_flattened(), &shard]);
    }

    pub(crate) fn read(bytes: &[u8]) -> Result<Header, Malformed> {
        let mut fields = open_record(bytes)?;
        let magic = fields.take(MAGIC.len(), "index magic")?;
        if magic != MAGIC {
            return Err(Malformed::Impossible { field: "index magic", value: magic[7].into() });
        }
        let [low, high] = [fields.u64("index directory")?, fields.u64("index directory")?];
        Ok(Header {
            directory: u128::from(high) << 64 | u128::from(low),
            file: FileNumber(fields.u64("index file")?),
            segments: fields.u32("index segments")?,
            pages: fields.u32("index pages")?,
            summary_crc: fields.u32("index summary_crc")?,
            shard: ShardId(fields.u16("index shard")?),
        })
    }

    /// The size of the header, segment and page records, which is all that recovery reads.
    pub(crate) fn summary_bytes(&self) -> u64 {
        (1 + u64::from(self.segments) + u64::from(self.pages)) * RECORD_BYTES as u64
    }
}

/// The segment metadata that recovery would otherwise read from the footer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct IndexedSegment {
    pub file: FileNumber,
    pub footer_crc: u32,
    pub created_ms: i64,
    pub entries: u64,
    /// The bytes of the segment's runs that this index file lists.
    pub live_bytes: u64,
    pub live_runs: u32,
    pub lifetime: Lifetime,
    pub saved_bytes: u64,
}

impl IndexedSegment {
    pub(crate) fn push(&self, out: &mut Vec<u8>) {
        let wide = [self.file.0, self.created_ms as u64, self.entries, self.live_bytes].map(u64::to_le_bytes);
        let narrow = [self.footer_crc, self.live_runs].map(u32::to_le_bytes);
        let lifetime = match self.lifetime {
            Lifetime::Permanent => [1, 0, 0],
            Lifetime::Trimmed => [2, 0, 0],
            Lifetime::Retained { age_bits, size_bits } => [3, age_bits, size_bits],
            Lifetime::Mixed | Lifetime::Dirty | Lifetime::Compacted => [0, 0, 0],
        };
        push_record(
            out,
            &[wide.as_flattened(), narrow.as_flattened(), &lifetime, &self.saved_bytes.to_le_bytes()],
        );
    }

    pub(crate) fn read(bytes: &[u8]) -> Result<IndexedSegment, Malformed> {
        let mut fields = open_record(bytes)?;
        Ok(IndexedSegment {
            file: FileNumber(fields.u64("segment file")?),
            created_ms: fields.i64("segment created_ms")?,
            entries: fields.u64("segment entries")?,
            live_bytes: fields.u64("segment live_bytes")?,
            footer_crc: fields.u32("segment footer_crc")?,
            live_runs: fields.u32("segment live_runs")?,
            lifetime: match *fields.take(3, "segment lifetime")? {
                [1, ..] => Lifetime::Permanent,
                [2, ..] => Lifetime::Trimmed,
                [3, age_bits, size_bits] => Lifetime::Retained { age_bits, size_bits },
                _ => Lifetime::Mixed,
            },
            saved_bytes: fields.u64("segment saved_bytes")?,
        })
    }
}

/// Appends a run or a page. The entries of a page are the records of its runs, counted from the file's start.
pub(crate) fn push_run(out: &mut Vec<u8>, partition: PartitionId, run: &RunRef) {
    let times = [run.arrival_ms().unwrap_or(run.oldest_ms), run.max_timestamp_ms].map(i64::to_le_bytes);
    let file = run.file.0 | u64::from(run.spread.0) << LOW_BITS;
    let bytes = run.bytes | u64::from(run.savings.0) << LOW_BITS;
    let wide = [file, run.base_offset.0, run.end_offset.0, bytes].map(u64::to_le_bytes);
    let narrow = [partition.0, run.first_entry, run.entry_count].map(u32::to_le_bytes);
    push_record(out, &[wide.as_flattened(), times.as_flattened(), narrow.as_flattened()]);
}

/// Reads a run or a page. The record's place in the file, and a run's segment, tell its `kind`.
pub(crate) fn read_run(bytes: &[u8], kind: RunKind) -> Result<(PartitionId, RunRef), Malformed> {
    let mut fields = open_record(bytes)?;
    let file = fields.u64("run file")?;
    let (base_offset, end_offset) = (Offset(fields.u64("run base_offset")?), Offset(fields.u64("run end")?));
    let bytes = fields.u64("run bytes")?;
    let (oldest_ms, max_timestamp_ms) = (fields.i64("run oldest_ms")?, fields.i64("run max_timestamp")?);
    let partition = PartitionId(fields.u32("run partition")?);
    let (first_entry, entry_count) = (fields.u32("run first_entry")?, fields.u32("run entry_count")?);
    if end_offset < base_offset {
        return Err(Malformed::Impossible { field: "run end_offset", value: end_offset.0 });
    }
    let run = RunRef {
        base_offset,
        end_offset,
        file: FileNumber(file % (1 << LOW_BITS)),
        oldest_ms,
        max_timestamp_ms,
        spread: Spread((file >> LOW_BITS) as u16),
        late_s: 0,
        bytes: bytes % (1 << LOW_BITS),
        savings: Savings((bytes >> LOW_BITS) as u16),
        first_entry,
        entry_count,
        kind,
    };
    Ok((partition, run.with_arrival((!run.is_page() && max_timestamp_ms >= 0).then_some(oldest_ms))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_keeps_its_arrival_and_a_page_has_none() {
        let late = RunRef { oldest_ms: 7006, ..RunRef::example(2..3, 1, 4, 6) };
        let read_back = |run: &RunRef| {
            let mut bytes = Vec::new();
            push_run(&mut bytes, PartitionId(7), run);
            read_run(&bytes, run.kind).unwrap().1
        };
        let merged = late.with_arrival(Some(7000)).into_merged();
        assert_eq!((read_back(&merged).arrival_ms(), merged.oldest_ms), (Some(7006), 0));
        let page = RunRef { kind: RunKind::Page, ..late };
        assert_eq!(read_back(&page), page);
    }

    #[test]
    fn records_have_the_documented_bytes() {
        let header = Header {
            directory: 1,
            shard: ShardId(2),
            file: FileNumber(3),
            segments: 4,
            pages: 5,
            summary_crc: 6,
        };
        let segment = IndexedSegment {
            file: FileNumber(1),
            created_ms: 2,
            entries: 3,
            live_bytes: 4,
            footer_crc: 5,
            live_runs: 6,
            lifetime: Lifetime::Retained { age_bits: 7, size_bits: 8 },
            saved_bytes: 9,
        };
        let run = RunRef { oldest_ms: 5, first_entry: 8, entry_count: 9, ..RunRef::example(2..3, 1, 4, 6) };
        let run = RunRef { spread: Spread(10), savings: Savings(11), ..run };
        let mut bytes = Vec::new();
        header.push(&mut bytes);
        segment.push(&mut bytes);
        push_run(&mut bytes, PartitionId(7), &run);
        let records = Vec::from_iter(bytes.chunks(RECORD_BYTES));
        let set = |record: &[u8], from| Vec::from_iter((from..BODY_BYTES).filter(|at| record[*at] != 0));
        assert_eq!((&records[0][..8], set(records[0], 8)), (&MAGIC[..], vec![8, 24, 32, 36, 40, 44]));
        assert_eq!(set(records[1], 0), [0, 8, 16, 24, 32, 36, 40, 41, 42, 43]);
        assert_eq!(set(records[2], 0), [0, 6, 8, 16, 24, 30, 32, 40, 48, 52, 56]);
        assert_eq!(Header::read(records[0]), Ok(header));
        assert_eq!(IndexedSegment::read(records[1]), Ok(segment));
        assert_eq!(read_run(records[2], RunKind::Sealed), Ok((PartitionId(7), run)));
        for bit in 0..RECORD_BYTES * 8 {
            let mut corrupt = records[2].to_vec();
            corrupt[bit / 8] ^= 1 << (bit % 8);
            assert!(read_run(&corrupt, RunKind::Sealed).is_err(), "bit {bit}");
        }
    }
}
