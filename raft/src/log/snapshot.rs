//! Snapshots, which are written and read as streams of chunks and so may be larger than memory.

use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::{Buf, Bytes};
use thalweg::detail::{Priority, WriteResult};
use thalweg::{Offset, PartitionId, Ticket};

use crate::log::disk::{BATCH_EPOCH, Disk, for_each_record};
use crate::log::records::Pointer;
use crate::log::slots::Lease;
use crate::wait::wait;
use crate::{Applied, Error, Result};

const CHUNK_BYTES_MAX: u64 = 256 << 10;
/// Chunks on their way to the disk: with their size, the memory of a writer.
const IN_FLIGHT_MAX: usize = 8;

/// Chunks in the engine, and the group that they were written for.
struct Chunks {
    lease: Lease,
    offsets: Range<u64>,
    group: PartitionId,
}

#[derive(Clone)]
enum Data {
    Memory(Bytes),
    Disk(Arc<Chunks>),
}

/// A state machine's state at one index. Cheap to clone. It stays readable while a clone exists, also after a
/// newer one has replaced it.
#[derive(Clone)]
pub struct Snapshot {
    applied: Applied,
    bytes: u64,
    crc: u32,
    data: Data,
}

impl Snapshot {
    /// A small snapshot in memory.
    pub fn new(applied: Applied, data: impl Into<Bytes>) -> Snapshot {
        let data = data.into();
        Snapshot { applied, bytes: data.len() as u64, crc: crc32c::crc32c(&data), data: Data::Memory(data) }
    }

    /// The last entry that it includes, and the members at that point.
    #[must_use]
    pub fn applied(&self) -> &Applied {
        &self.applied
    }

    /// The bytes of its data.
    #[must_use]
    pub fn size(&self) -> u64 {
        self.bytes
    }

    /// The CRC-32C of its data.
    #[must_use]
    pub fn checksum(&self) -> u32 {
        self.crc
    }

    /// Streams its data.
    #[must_use]
    pub fn reader(&self) -> SnapshotReader {
        let (ready, unread) = match &self.data {
            Data::Memory(data) => (data.clone(), 0..0),
            Data::Disk(chunks) => (Bytes::new(), chunks.offsets.clone()),
        };
        SnapshotReader { snapshot: self.clone(), ready, unread, bytes: 0, crc: 0 }
    }

    /// Checks that a received snapshot is the one that was sent.
    pub(crate) fn check(&self, bytes: u64, crc: u32) -> Result<()> {
        if (self.bytes, self.crc) == (bytes, crc) {
            return Ok(());
        }
        let Snapshot { applied: Applied { index, .. }, bytes: own_bytes, crc: own_crc, .. } = self;
        Err(Error::ChecksumMismatch(format!(
            "snapshot {index}: {own_bytes} B with checksum {own_crc:08x} differ from {bytes} B with {crc:08x}"
        )))
    }

    pub(super) fn load(disk: &Disk, pointer: Pointer) -> Result<Snapshot> {
        let Pointer { applied, slot, start, end, bytes, crc } = pointer;
        let chunks =
            Chunks { lease: disk.shared.slots.stored(slot)?, offsets: start..end, group: disk.partition() };
        Ok(Snapshot { applied, bytes, crc, data: Data::Disk(Arc::new(chunks)) })
    }

    pub(super) fn pointer(&self) -> Option<Pointer> {
        let Data::Disk(chunks) = &self.data else { return None };
        let (slot, Range { start, end }) = (chunks.lease.slot.number, chunks.offsets.clone());
        Some(Pointer { applied: self.applied.clone(), slot, start, end, bytes: self.bytes, crc: self.crc })
    }

    /// Whether a log with this disk can take it without a copy. One that was saved before is copied, so that
    /// a slot is stored only once.
    pub(super) fn is_written_for(&self, disk: Option<&Disk>) -> bool {
        match (&self.data, disk) {
            (Data::Memory(_), None) => true,
            (Data::Disk(chunks), Some(disk)) => {
                let is_ours = chunks.group == disk.partition() && chunks.lease.is_from(&disk.shared.slots);
                is_ours && !chunks.lease.is_stored.load(Ordering::Acquire)
            }
            _ => false,
        }
    }

    /// Says whether a stored pointer may name its chunks.
    pub(super) fn set_stored(&self, is_stored: bool) {
        if let Data::Disk(chunks) = &self.data {
            chunks.lease.is_stored.store(is_stored, Ordering::Release);
        }
    }
}

impl std::fmt::Debug for Snapshot {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Snapshot").field("applied", &self.applied).field("size", &self.bytes).finish()
    }
}

/// Reads a snapshot's data. At the end it fails if the data does not match the snapshot's checksum.
pub struct SnapshotReader {
    snapshot: Snapshot,
    ready: Bytes,
    unread: Range<u64>,
    /// Of what was returned so far.
    bytes: u64,
    crc: u32,
}

impl Read for SnapshotReader {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        while self.ready.is_empty() {
            let (Data::Disk(chunks), Some(next)) = (&self.snapshot.data, self.unread.clone().next()) else {
                self.snapshot.check(self.bytes, self.crc)?;
                return Ok(0);
            };
            for_each_record(&chunks.lease.slot.replica, next..next + 1, CHUNK_BYTES_MAX, |_, _, chunk| {
                self.ready = Bytes::copy_from_slice(chunk);
                Ok(false)
            })?;
            self.unread.start += 1;
        }
        let len = out.len().min(self.ready.len());
        self.ready.copy_to_slice(&mut out[..len]);
        (self.bytes, self.crc) = (self.bytes + len as u64, crc32c::crc32c_append(self.crc, &out[..len]));
        Ok(len)
    }
}

/// Writes a new snapshot's data. Dropping it, or the snapshot before it is saved, frees what was written.
pub struct SnapshotWriter {
    /// None for a log in memory, whose snapshot is one chunk.
    chunks: Option<Chunks>,
    chunk: Vec<u8>,
    chunk_bytes: usize,
    in_flight: VecDeque<Ticket<WriteResult>>,
    bytes: u64,
    crc: u32,
}

impl SnapshotWriter {
    pub(super) fn new(disk: Option<&Disk>) -> Result<SnapshotWriter> {
        let (mut chunks, mut chunk_bytes) = (None, usize::MAX);
        if let Some(disk) = disk {
            let _current = disk.shared.keep_current()?;
            let lease = disk.shared.slots.acquire()?;
            chunks = Some(Chunks { offsets: lease.slot.end..lease.slot.end, lease, group: disk.partition() });
            chunk_bytes = CHUNK_BYTES_MAX.min(disk.shared.entry_bytes_max) as usize;
        }
        Ok(SnapshotWriter {
            chunks,
            chunk: Vec::new(),
            chunk_bytes,
            in_flight: VecDeque::new(),
            bytes: 0,
            crc: 0,
        })
    }

    /// Waits until the data is durable. The snapshot counts only after
    /// [`GroupLog::save_snapshot`](crate::GroupLog::save_snapshot).
    ///
    /// # Errors
    /// [`Error::Engine`].
    pub fn finish(mut self, applied: Applied) -> Result<Snapshot> {
        self.send_chunk(0)?;
        let data =
            self.chunks.map_or_else(|| Data::Memory(self.chunk.into()), |chunks| Data::Disk(chunks.into()));
        Ok(Snapshot { applied, bytes: self.bytes, crc: self.crc, data })
    }

    /// Sends the buffered bytes, and waits until at most `in_flight_max` chunks are on their way.
    fn send_chunk(&mut self, in_flight_max: usize) -> Result<()> {
        let Some(Chunks { lease, offsets, .. }) = &mut self.chunks else { return Ok(()) };
        if !self.chunk.is_empty() {
            let at = Offset(offsets.end);
            // A compaction needs a snapshot first, also on a full disk.
            let write = lease.write().with_priority(Priority::Essential).append_at(
                at,
                BATCH_EPOCH,
                std::mem::take(&mut self.chunk),
            );
            let write = if offsets.is_empty() { write.reset(at) } else { write };
            self.in_flight.push_back(write.set_high_watermark(at.plus(1)).submit());
            offsets.end += 1;
            lease.slot.end = offsets.end;
        }
        let excess = self.in_flight.len().saturating_sub(in_flight_max);
        Ok(self.in_flight.drain(..excess).try_for_each(|ticket| wait(ticket).map(drop))?)
    }
}

impl Write for SnapshotWriter {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        if self.chunk.len() == self.chunk_bytes {
            self.send_chunk(IN_FLIGHT_MAX)?;
        }
        let data = &data[..data.len().min(self.chunk_bytes - self.chunk.len())];
        self.chunk.extend_from_slice(data);
        (self.bytes, self.crc) = (self.bytes + data.len() as u64, crc32c::crc32c_append(self.crc, data));
        Ok(data.len())
    }

    /// Does nothing: [`finish`](SnapshotWriter::finish) makes the data durable.
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
