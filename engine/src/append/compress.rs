//! Decides which batches of a commit group are compressed, and how many bytes the next group may then take.
//!
//! Compression is a part of the layout, so it runs while the previous group is written. A caller that waits
//! for each of its appends leaves nothing to overlap, and waits for both in turn.

use crate::append::group::{Assigned, body_bytes};
use crate::record::{Codec, Encoder};
use crate::state::partitions::Partitions;
use crate::wal::group::Placed;

/// A partition with fewer bytes in a group stays plain: they shrink little, and a write takes whole blocks.
const COMPRESSED_BYTES_MIN: u64 = 4 << 10;
/// A group takes up to this many times `group.bytes_max` before compression. More would hold up the shard for
/// longer, and leave nothing in an appender's buffer for the second group in flight.
const GROWTH_MAX: u64 = 2;
/// The encoder keeps a buffer of up to this size between groups.
const KEPT_BYTES_MAX: usize = 2 << 20;

/// The compression of a shard's commits.
#[derive(Default)]
pub(super) struct Compression {
    encoder: Option<Encoder>,
    /// The bytes of the last group's batches, and the bytes that its units have saved of those.
    last: (u64, u64),
}

impl Compression {
    /// The encoder for one partition's parts of a group, if they are to be compressed.
    pub(super) fn encoder(&mut self, partitions: &Partitions, parts: &[Assigned]) -> Option<&mut Encoder> {
        let is_wanted = body_bytes(parts) >= COMPRESSED_BYTES_MIN
            && partitions.get(parts[0].part.partition).is_some_and(|it| it.config.compress);
        is_wanted.then(|| self.encoder.get_or_insert_with(|| Encoder::new(Codec::Lz4)))
    }

    /// Records the batches of a group that was laid out.
    pub(super) fn end_group(&mut self, placed: &[Placed]) {
        if self.encoder.is_some() {
            let add = |(all, saved), it: &Placed| {
                (all + u64::from(it.unpacked_len), saved + u64::from(it.unpacked_len - it.len))
            };
            self.last = placed.iter().fold((0, 0), add);
            self.encoder.take_if(|encoder| encoder.buffer_bytes() > KEPT_BYTES_MAX);
        } else {
            self.last = (0, 0);
        }
    }

    /// Whether the last group has units.
    pub(super) fn has_shrunk(&self) -> bool {
        self.last.1 > 0
    }

    /// The bytes of batches that make a group of up to `stored_max`, if they shrink as the last group's did.
    /// Without that growth, the groups in flight would be too small to fill a slow disk.
    pub(super) fn unpacked_max(&self, stored_max: u64) -> u64 {
        let (all, saved) = self.last;
        (stored_max + stored_max * saved / (all - saved).max(1)).min(GROWTH_MAX * stored_max)
    }
}
