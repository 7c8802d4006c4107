//! An entry of a segment's index.

use crate::ids::Offset;
use crate::planted::{Planted, planted};
use crate::record::cut::Expected;
use crate::record::{Oldest, Spread, TimeRange};
use crate::wire::{Fields, Malformed, check_crc};

/// Bytes of an index entry.
pub const ENTRY_BYTES: usize = 48;

/// The low bits of the field `batches` that hold the count. An entry has at most 1,024 batches.
const COUNT_BITS: u32 = 11;
const EXPANSION_MAX: u8 = 31;

/// A contiguous piece of a run: whole batches, one after the other, each padded to 8 bytes.
///
/// | bytes  | field           | meaning (little-endian)                        |
/// |--------|-----------------|------------------------------------------------|
/// | 0..8   | `base_offset`   | offset of the first batch                      |
/// | 8..16  | `end_offset`    | offset after the last batch                    |
/// | 16..24 | `position`      | byte in the file                               |
/// | 24..32 | `max_timestamp` | largest timestamp up to here in the run, ms    |
/// | 32..36 | `bytes`         | length, padding included                       |
/// | 36..38 | `batches`       | 11 bits of batches, then 5 of `expansion`      |
/// | 38..40 | `spread`        | back from its own newest time                  |
/// | 40..44 | `crc32c`        | over bytes `0..40`; with a spread, then `44..` |
/// | 44..48 | `behind_s`      | from `max_timestamp` back to its newest time   |
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IndexEntry {
    /// Offset of the first batch.
    pub base_offset: Offset,
    /// Offset after the last batch.
    pub end_offset: Offset,
    /// Byte in the file.
    pub position: u64,
    /// The run's largest timestamp up to and including this entry, ms. It never decreases, for binary search.
    pub max_timestamp_ms: i64,
    /// Length in bytes.
    pub bytes: u32,
    /// The number of stored batches, in which a compressed unit counts once.
    pub batches: u16,
    /// The code of a factor by which unpacking grows its bytes at most: 1, 1.5, 2, 3, 4, 6 and so on.
    pub expansion: u8,
    /// How much older than [`newest_ms`](Self::newest_ms) a record may be.
    pub spread: Spread,
    /// Whole seconds by which its own records are older than `max_timestamp_ms`. With that, a record from
    /// the future does not make all later entries look as new. 0 without a spread.
    pub behind_s: u32,
}

impl IndexEntry {
    /// A time that none of its records is after.
    #[must_use]
    pub fn newest_ms(&self) -> i64 {
        self.max_timestamp_ms.saturating_sub(i64::from(self.behind_s) * 1000)
    }

    /// Whether it may have a record of these times.
    #[must_use]
    pub fn may_overlap(&self, times: TimeRange) -> bool {
        times.may_overlap(self.newest_ms(), self.spread)
    }

    /// An upper bound on the bytes of its batches once they are unpacked. Without units it is `bytes`.
    #[must_use]
    pub fn unpacked_bytes_max(&self) -> u32 {
        let halves = u64::from(2 + self.expansion % 2) << (self.expansion / 2);
        (u64::from(self.bytes) * halves / 2).try_into().unwrap_or(u32::MAX)
    }

    /// Sets the least expansion that covers `unpacked_bytes`, once `bytes` is set.
    pub(super) fn set_expansion(&mut self, unpacked_bytes: u32) {
        self.expansion = 0;
        while self.expansion < EXPANSION_MAX && self.unpacked_bytes_max() < unpacked_bytes {
            self.expansion += 1;
        }
    }

    /// Records the times of its own batches, once `max_timestamp_ms` is set.
    pub(super) fn set_times(&mut self, oldest: Oldest, newest_ms: i64) {
        assert!(newest_ms <= self.max_timestamp_ms);
        self.behind_s = (self.max_timestamp_ms.abs_diff(newest_ms) / 1000).try_into().unwrap_or(u32::MAX);
        self.spread = oldest.spread(self.newest_ms());
        if !self.spread.is_known() {
            self.behind_s = 0;
        }
    }

    pub(crate) fn expected(&self) -> Expected {
        Expected {
            base: self.base_offset,
            end: self.end_offset,
            batches: self.batches.into(),
            may_end_later: false,
        }
    }

    pub(super) fn push(&self, out: &mut Vec<u8>) {
        let start = out.len();
        out.extend_from_slice(&self.base_offset.0.to_le_bytes());
        out.extend_from_slice(&self.end_offset.0.to_le_bytes());
        out.extend_from_slice(&self.position.to_le_bytes());
        out.extend_from_slice(&self.max_timestamp_ms.to_le_bytes());
        out.extend_from_slice(&self.bytes.to_le_bytes());
        out.extend_from_slice(&(self.batches | u16::from(self.expansion) << COUNT_BITS).to_le_bytes());
        out.extend_from_slice(&self.spread.0.to_le_bytes());
        assert!(self.spread.is_known() || self.behind_s == 0);
        let crc = self.checksum(&out[start..]);
        out.extend_from_slice(&crc.to_le_bytes());
        out.extend_from_slice(&self.behind_s.to_le_bytes());
    }

    /// The checksum, given the bytes before it.
    fn checksum(&self, front: &[u8]) -> u32 {
        let crc = crc32c::crc32c(front);
        if self.spread.is_known() { crc32c::crc32c_append(crc, &self.behind_s.to_le_bytes()) } else { crc }
    }

    /// Reads an entry.
    ///
    /// # Errors
    /// [`Malformed`] if it is corrupt.
    pub fn read(bytes: &[u8]) -> Result<IndexEntry, Malformed> {
        let mut fields = Fields::new(bytes);
        let mut entry = IndexEntry {
            base_offset: Offset(fields.u64("entry base_offset")?),
            end_offset: Offset(fields.u64("entry end_offset")?),
            position: fields.u64("entry position")?,
            max_timestamp_ms: fields.i64("entry max_timestamp")?,
            bytes: fields.u32("entry bytes")?,
            batches: fields.u16("entry batches")?,
            expansion: 0,
            spread: Spread(fields.u16("entry spread")?),
            behind_s: 0,
        };
        let crc = fields.u32("entry crc32c")?;
        entry.behind_s = fields.u32("entry behind_s")? * u32::from(entry.spread.is_known());
        if !planted(Planted::IndexUnchecked) {
            check_crc("index entry", crc, entry.checksum(&bytes[..40]))?;
        }
        entry.expansion = (entry.batches >> COUNT_BITS) as u8;
        entry.batches %= 1 << COUNT_BITS;
        if entry.end_offset < entry.base_offset {
            return Err(Malformed::Impossible { field: "entry end_offset", value: entry.end_offset.0 });
        }
        Ok(entry)
    }
}
