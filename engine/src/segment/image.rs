//! Builds a segment in memory from fetched batches, for storage outside a shard's disk, such as an object
//! store. Also decodes such a segment one index entry at a time.

use thalweg_io::priority::stretches;
use thalweg_io::{BLOCK, View};

use crate::ids::{Offset, PartitionId};
use crate::record::cut::{Piece, check_piece};
use crate::record::{BatchHeader, BatchView, Codec, Packer, unpack};
use crate::segment::build::{IndexBuilder, SegmentIdentity};
use crate::segment::encode::encode_footer;
use crate::segment::entry::IndexEntry;
use crate::segment::footer::{Footer, Trailer};
use crate::segment::read::ReadError;

/// The batches in one compressed unit. Larger units shrink only a few percent more, and a read of one record
/// unpacks its whole unit.
const UNIT_BYTES: u32 = 128 << 10;
/// Once this much of a run has not shrunk, as much again is stored without a trial, up to the maximum.
const UNTRIED_BYTES_MIN: usize = 256 << 10;
const UNTRIED_BYTES_MAX: usize = 1 << 20;

/// A segment under construction. It has the format of a shard's segment files, so the same tools read it.
#[derive(Debug, Default)]
pub struct SegmentImage {
    stored: Stored,
    compresses: bool,
    /// None until a batch needs it.
    packer: Option<Packer>,
    /// How many more bytes bypass the packer.
    untried_bytes: usize,
}

#[derive(Debug, Default)]
struct Stored {
    bytes: Vec<u8>,
    /// The number of bytes before `bytes` that `take_front` has removed.
    taken: u64,
    index: IndexBuilder,
    /// The bytes of the current run since its last unit.
    plain_bytes: usize,
}

impl Stored {
    fn len(&self) -> u64 {
        self.taken + self.bytes.len() as u64
    }

    fn add(&mut self, header: &BatchHeader, bytes: &[u8]) {
        self.index.add(header, self.len());
        self.plain_bytes = if header.is_unit() { 0 } else { self.plain_bytes + bytes.len() };
        stretches(bytes).for_each(|stretch| self.bytes.extend_from_slice(stretch));
        self.bytes.resize(self.bytes.len().next_multiple_of(8), 0);
    }
}

impl SegmentImage {
    /// An empty image that reuses the allocation of `bytes`, and discards its contents. If it `compresses`,
    /// its readers need format version 4.
    #[must_use]
    pub fn within(mut bytes: Vec<u8>, compresses: bool) -> SegmentImage {
        bytes.clear();
        SegmentImage { stored: Stored { bytes, ..Stored::default() }, compresses, ..SegmentImage::default() }
    }

    /// Starts the run of a partition at `base_offset`; partitions come in ascending order.
    pub fn begin_run(&mut self, partition: PartitionId, base_offset: Offset) {
        self.stored.index.begin_run(partition, base_offset);
        self.stored.plain_bytes = 0;
        self.untried_bytes = 0;
    }

    /// Adds the next batch of the run. If it `was_packed`, it stays compressed in any image.
    pub fn add(&mut self, batch: &BatchView, was_packed: bool) {
        if !was_packed && (!self.compresses || self.untried_bytes > 0) {
            self.untried_bytes = self.untried_bytes.saturating_sub(batch.bytes().len());
            return self.add_stored(batch.header(), batch.bytes());
        }
        let plain_before = self.stored.plain_bytes;
        let packer = self.packer.get_or_insert_with(|| Packer::new(Codec::Zstd, UNIT_BYTES));
        for (header, bytes) in packer.push(batch.header(), batch.bytes(), was_packed) {
            self.stored.add(&header, bytes);
        }
        if packer.held_bytes() >= UNIT_BYTES as usize {
            self.flush();
        }
        if self.stored.plain_bytes > plain_before.max(UNTRIED_BYTES_MIN) {
            self.untried_bytes = self.stored.plain_bytes.min(UNTRIED_BYTES_MAX);
        }
    }

    /// Adds the next batch or unit of the run as it is.
    pub fn add_stored(&mut self, header: &BatchHeader, bytes: &[u8]) {
        self.flush();
        self.stored.add(header, bytes);
    }

    fn flush(&mut self) {
        for (header, bytes) in self.packer.iter_mut().flat_map(Packer::flush) {
            self.stored.add(&header, bytes);
        }
    }

    /// Ends the run: it covers offsets up to `end_offset`, whether all of them have records or not.
    pub fn end_run(&mut self, end_offset: Offset) {
        self.flush();
        self.stored.index.end_run(end_offset, false);
    }

    /// The stored bytes of the batches so far. Within a run, it lacks those that wait to fill a unit.
    #[must_use]
    pub fn batch_bytes(&self) -> usize {
        self.stored.len() as usize
    }

    /// The part of those bytes that is still in memory, because `take_front` has not removed it.
    #[must_use]
    pub fn held_bytes(&self) -> usize {
        self.stored.bytes.len()
    }

    /// Removes and returns up to `len` leading bytes, rounded down to whole blocks, so that a segment can be
    /// larger than memory. The image continues in the allocation of `memory`.
    #[must_use]
    pub fn take_front(&mut self, len: usize, mut memory: Vec<u8>) -> Vec<u8> {
        let Stored { bytes, taken, .. } = &mut self.stored;
        let len = len.min(bytes.len()) / BLOCK * BLOCK;
        memory.clear();
        memory.extend_from_slice(&bytes[len..]);
        bytes.truncate(len);
        *taken += len as u64;
        std::mem::replace(bytes, memory)
    }

    /// Appends the footer and a trailer with the fields of `identity`. Returns the segment's bytes that were
    /// not taken yet, the footer and the trailer.
    #[must_use]
    pub fn finish(self, identity: SegmentIdentity) -> (Vec<u8>, Footer, Trailer) {
        let (batch_bytes, Stored { mut bytes, taken, index, .. }) = (self.stored.len(), self.stored);
        bytes.resize(bytes.len().next_multiple_of(BLOCK), 0);
        let footer = index.into_footer();
        let mut trailer = identity.trailer(taken + bytes.len() as u64, batch_bytes);
        bytes.extend_from_slice(&encode_footer(&footer, &mut trailer));
        (bytes, footer, trailer)
    }
}

/// The verified bytes of an index entry. They stay compressed until their batches are needed.
#[derive(Clone, Debug)]
pub struct CheckedEntry {
    bytes: View,
    position: u64,
    stored: Vec<(usize, BatchHeader)>,
}

impl CheckedEntry {
    /// Copies the bytes of `entry`, and verifies their checksums, their partition and their offsets.
    ///
    /// # Errors
    /// [`ReadError`] if the batches are corrupt or don't match the entry.
    pub fn new(entry: &IndexEntry, partition: PartitionId, bytes: &[u8]) -> Result<CheckedEntry, ReadError> {
        if bytes.len() != entry.bytes as usize {
            let reason = format!("{} B, the index says {}", bytes.len(), entry.bytes);
            return Err(ReadError::new(entry.position, reason));
        }
        let piece = Piece { bytes: View::copy_of(bytes), position: entry.position };
        let stored = check_piece(&piece, &entry.expected(), partition);
        let stored = stored.map_err(|flaw| ReadError::new(flaw.position, flaw.reason))?;
        Ok(CheckedEntry { bytes: piece.bytes, position: entry.position, stored })
    }

    /// Its batches, unpacked.
    ///
    /// # Errors
    /// [`ReadError`] if a unit does not hold what its header says.
    pub fn batches(&self) -> Result<Vec<BatchView>, ReadError> {
        let mut batches = Vec::with_capacity(self.stored.len());
        for &(at, header) in &self.stored {
            let bytes = self.bytes.slice(at..at + header.len as usize);
            if header.is_unit() {
                let position = self.position + at as u64;
                batches.extend(unpack(&header, &bytes).map_err(|it| ReadError::new(position, it))?);
            } else {
                batches.push(BatchView::checked(header, bytes));
            }
        }
        Ok(batches)
    }
}

#[cfg(test)]
mod tests {
    use thalweg_io::AlignedBuf;
    use thalweg_io::sim::SimRandom;

    use super::*;
    use crate::ids::{FileNumber, LeaderEpoch, ShardId};
    use crate::manifest::SegmentKind;
    use crate::record::{BATCH_HEADER_BYTES, BatchKind};
    use crate::segment::{TRAILER_BYTES, decode_footer};

    fn batch(partition: u32, base: u64, span: u32, len: usize) -> BatchView {
        batch_of(partition, base, span, vec![7; BATCH_HEADER_BYTES + len])
    }

    fn batch_of(partition: u32, base: u64, span: u32, mut bytes: Vec<u8>) -> BatchView {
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
        let plain = check(false, [false; 3]);
        assert!(plain > 80_000 && check(true, [false; 3]) < 1000);
        assert!((50_000..51_000).contains(&check(false, [false, true, false])));
    }

    #[test]
    fn compression_resumes_soon_after_a_long_stretch_of_noise() {
        const LEN: usize = 32 << 10;
        let (mut image, mut random) = (SegmentImage::within(Vec::new(), true), SimRandom::new(1, "noise"));
        image.begin_run(PartitionId(1), Offset(0));
        for base in 0..400 {
            let byte = |_| if base < 200 { random.draw() as u8 } else { 7 };
            image.add(&batch_of(1, base, 1, (0..LEN).map(byte).collect()), false);
        }
        image.end_run(Offset(400));
        let after_noise = image.batch_bytes() - 200 * LEN;
        assert!(after_noise <= UNTRIED_BYTES_MAX + UNIT_BYTES as usize, "{after_noise} B");
    }

    /// Returns the stored bytes of three batches.
    fn check(compresses: bool, were_packed: [bool; 3]) -> u64 {
        let batches = [batch(1, 5, 10, 50_000), batch(1, 15, 1, 30_000), batch(4, 0, 3, 11)];
        let mut image = SegmentImage::within(vec![1; 100], compresses);
        image.begin_run(PartitionId(1), Offset(7));
        (0..2).for_each(|at| image.add(&batches[at], were_packed[at]));
        image.end_run(Offset(20));
        image.begin_run(PartitionId(4), Offset(0));
        image.add(&batches[2], were_packed[2]);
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
                found.extend(CheckedEntry::new(entry, run.partition, bytes).unwrap().batches().unwrap());
                assert!(CheckedEntry::new(entry, PartitionId(9), bytes).is_err());
                assert!(CheckedEntry::new(entry, run.partition, &bytes[..bytes.len() - 8]).is_err());
            }
        }
        assert!(found.iter().map(BatchView::bytes).eq(batches.iter().map(BatchView::bytes)));
        trailer.batch_bytes
    }
}
