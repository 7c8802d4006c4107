//! Builds a segment in memory from fetched batches, for storage outside a shard's disk, such as an object
//! store. Also decodes such a segment one index entry at a time.

use thalweg_io::priority::stretches;
use thalweg_io::{BLOCK, View};

use crate::ids::{Offset, PartitionId};
use crate::record::cut::{Bounds, Piece, cut_expected};
use crate::record::{BatchHeader, BatchView};
use crate::segment::build::{IndexBuilder, SegmentIdentity};
use crate::segment::encode::encode_footer;
use crate::segment::entry::IndexEntry;
use crate::segment::footer::{Footer, Trailer};
use crate::segment::read::ReadError;

/// A segment under construction. It has the format of a shard's segment files, so the same tools read it.
#[derive(Debug, Default)]
pub struct SegmentImage {
    bytes: Vec<u8>,
    /// The number of bytes before `bytes` that `take_front` has removed.
    taken: u64,
    index: IndexBuilder,
}

impl SegmentImage {
    /// An empty image that reuses the allocation of `bytes`, and discards its contents.
    #[must_use]
    pub fn within(mut bytes: Vec<u8>) -> SegmentImage {
        bytes.clear();
        SegmentImage { bytes, taken: 0, index: IndexBuilder::default() }
    }

    /// Starts the run of a partition at `base_offset`; partitions come in ascending order.
    pub fn begin_run(&mut self, partition: PartitionId, base_offset: Offset) {
        self.index.begin_run(partition, base_offset);
    }

    /// Adds the next batch of the run.
    pub fn add(&mut self, batch: &BatchView) {
        self.add_stored(batch.header(), batch.bytes());
    }

    /// As [`add`](Self::add), for a batch or unit that a `Packer` has returned.
    pub fn add_stored(&mut self, header: &BatchHeader, bytes: &[u8]) {
        self.index.add(header, self.taken + self.bytes.len() as u64);
        stretches(bytes).for_each(|stretch| self.bytes.extend_from_slice(stretch));
        self.bytes.resize(self.bytes.len().next_multiple_of(8), 0);
    }

    /// Ends the run: it covers offsets up to `end_offset`, whether all of them have records or not.
    pub fn end_run(&mut self, end_offset: Offset) {
        self.index.end_run(end_offset, false);
    }

    /// Bytes of batches so far.
    #[must_use]
    pub fn batch_bytes(&self) -> usize {
        self.taken as usize + self.bytes.len()
    }

    /// The bytes of batches that are still in memory, because `take_front` has not removed them.
    #[must_use]
    pub fn held_bytes(&self) -> usize {
        self.bytes.len()
    }

    /// Removes and returns up to `len` leading bytes, rounded down to whole blocks, so that a segment can be
    /// larger than memory. The image continues in the allocation of `memory`.
    #[must_use]
    pub fn take_front(&mut self, len: usize, mut memory: Vec<u8>) -> Vec<u8> {
        let len = len.min(self.bytes.len()) / BLOCK * BLOCK;
        memory.clear();
        memory.extend_from_slice(&self.bytes[len..]);
        self.bytes.truncate(len);
        self.taken += len as u64;
        std::mem::replace(&mut self.bytes, memory)
    }

    /// Appends the footer and a trailer with the fields of `identity`. Returns the segment's bytes that were
    /// not taken yet, the footer and the trailer.
    #[must_use]
    pub fn finish(mut self, identity: SegmentIdentity) -> (Vec<u8>, Footer, Trailer) {
        let batch_bytes = self.taken + self.bytes.len() as u64;
        self.bytes.resize(self.bytes.len().next_multiple_of(BLOCK), 0);
        let footer = self.index.into_footer();
        let mut trailer = identity.trailer(self.taken + self.bytes.len() as u64, batch_bytes);
        self.bytes.extend_from_slice(&encode_footer(&footer, &mut trailer));
        (self.bytes, footer, trailer)
    }
}

/// Decodes the batches of `partition` from the bytes of `entry`, and verifies their checksums and offsets.
///
/// # Errors
/// [`ReadError`] if the batches are corrupt or don't match the entry.
pub fn read_entry(
    entry: &IndexEntry,
    partition: PartitionId,
    bytes: &[u8],
) -> Result<Vec<BatchView>, ReadError> {
    if bytes.len() != entry.bytes as usize {
        let reason = format!("{} B, the index says {}", bytes.len(), entry.bytes);
        return Err(ReadError::new(entry.position, reason));
    }
    let piece = Piece { bytes: View::copy_of(bytes), position: entry.position };
    let bounds = Bounds { partition, from: Offset(0), end: Offset(u64::MAX) };
    let mut batches = Vec::new();
    let cut = cut_expected(&piece, &entry.expected(), &bounds, &mut batches);
    cut.map_err(|flaw| ReadError::new(flaw.position, flaw.reason))?;
    Ok(batches)
}

#[cfg(test)]
mod tests {
    use thalweg_io::AlignedBuf;

    use super::*;
    use crate::ids::{FileNumber, LeaderEpoch, ShardId};
    use crate::manifest::SegmentKind;
    use crate::record::{BATCH_HEADER_BYTES, BatchKind};
    use crate::segment::{TRAILER_BYTES, decode_footer};

    fn batch(partition: u32, base: u64, span: u32, len: usize) -> BatchView {
        let mut bytes = vec![7; BATCH_HEADER_BYTES + len];
        let mut header = BatchHeader {
            crc: 0,
            len: bytes.len() as u32,
            partition: PartitionId(partition),
            leader_epoch: LeaderEpoch(0),
            base_offset: Offset(base),
            offset_span: span,
            record_count: 1,
            base_timestamp_ms: base as i64,
            max_timestamp_ms: base as i64,
            spread: crate::record::Spread::between(0, 0),
            kind: BatchKind::Opaque,
        };
        header.crc = header.seal(&mut bytes);
        BatchView::checked(header, View::of(AlignedBuf::padded(&bytes), bytes.len()))
    }

    #[test]
    fn every_batch_is_read_back_through_the_index() {
        let batches = [batch(1, 5, 10, 50_000), batch(1, 15, 1, 30_000), batch(4, 0, 3, 11)];
        let mut image = SegmentImage::within(vec![1; 100]);
        image.begin_run(PartitionId(1), Offset(7));
        batches[..2].iter().for_each(|batch| image.add(batch));
        image.end_run(Offset(20));
        image.begin_run(PartitionId(4), Offset(0));
        image.add(&batches[2]);
        image.end_run(Offset(3));
        let identity = SegmentIdentity {
            file: FileNumber(1),
            directory: 2,
            shard: ShardId(3),
            kind: SegmentKind::Shared,
            created_ms: 4,
            sequence_end: 0,
        };
        let (bytes, footer, trailer) = image.finish(identity);
        assert_eq!(Trailer::read(&bytes[bytes.len() - TRAILER_BYTES..]), Ok(trailer));
        assert_eq!(decode_footer(&bytes[trailer.footer_position as usize..], &trailer), Ok(footer.clone()));
        assert_eq!(footer.runs[0].end_offset, Offset(20));
        let mut found = Vec::new();
        for run in &footer.runs {
            for entry in &footer.entries[run.first_entry as usize..][..run.entry_count as usize] {
                let at = entry.position as usize;
                let bytes = &bytes[at..at + entry.bytes as usize];
                found.extend(read_entry(entry, run.partition, bytes).unwrap());
                assert!(read_entry(entry, PartitionId(9), bytes).is_err());
                assert!(read_entry(entry, run.partition, &bytes[..bytes.len() - 8]).is_err());
            }
        }
        assert!(found.iter().map(BatchView::bytes).eq(batches.iter().map(BatchView::bytes)));
    }
}
