//! What a shard stores about the records of a tiered partition that have left the disk.

use std::cmp::Reverse;

use crate::ids::Offset;
use crate::wire::{Fields, Malformed};

/// The records that only tiered storage may have. Trims, and searches for later times, need no more than
/// this, so they work without the store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TieredPrefix {
    /// The records before this offset are trimmed, even if the store still has them.
    pub start: Offset,
    /// The first offset on disk when this was stored.
    pub end: Offset,
    /// No record from `start` to `end` has a later timestamp, ms. `i64::MAX` if that is unknown.
    pub newest_ms: i64,
}

impl TieredPrefix {
    /// The result of both trims, in either order.
    pub(crate) fn merged(self, other: TieredPrefix) -> TieredPrefix {
        let later = std::cmp::max_by_key(self, other, |it| (it.end, Reverse(it.newest_ms)));
        TieredPrefix { start: self.start.max(other.start), ..later }
    }

    /// An upper bound on the timestamps before `local_start`, the first offset on disk.
    pub(crate) fn newest_ms_before(self, local_start: Offset) -> i64 {
        if local_start <= self.start {
            i64::MIN
        } else if local_start == self.end {
            self.newest_ms
        } else {
            // An earlier release or a recovery has moved the disk's start.
            i64::MAX
        }
    }

    pub(crate) fn push(self, out: &mut Vec<u8>) {
        out.extend(
            [self.start.0.to_le_bytes(), self.end.0.to_le_bytes(), self.newest_ms.to_le_bytes()].concat(),
        );
    }

    pub(crate) fn read(fields: &mut Fields<'_>) -> Result<TieredPrefix, Malformed> {
        let (start, end) = (Offset(fields.u64("prefix start")?), Offset(fields.u64("prefix end")?));
        Ok(TieredPrefix { start, end, newest_ms: fields.i64("prefix newest_ms")? })
    }
}
