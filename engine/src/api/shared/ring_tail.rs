//! Picks one partition's batches out of a shard's ring.

use std::cell::OnceCell;
use std::collections::VecDeque;
use std::sync::Arc;

use thalweg_io::shared::{Interest, RingReader};
use thalweg_io::{Nanos, monotonic};

use crate::ids::{GroupNumber, Offset, PartitionId};
use crate::mailbox::fetch::ReadLevel;
use crate::record::{BATCH_HEADER_BYTES, BatchKind, BatchView, check_batch, unpack};
use crate::wal::control::Control;
use crate::wal::replica::AnyControl;

/// How often an idle reader asks whether the writer is alive, µs.
const LIVENESS_US: u64 = 100_000;

/// The ring cannot give the next batch: the reader has fallen behind, or the partition or the writer has
/// changed.
pub(super) struct NeedsFiles;

/// A reader's place in a ring.
pub(super) struct RingTail {
    ring: Arc<RingReader>,
    check_writer_at: Nanos,
    position: u64,
    /// The batch before `position`, or the rest of that unit. It is copied and checked during its sync.
    held: VecDeque<BatchView>,
    buffer: Vec<u8>,
    /// The ring's committed position before the last poll.
    committed: u64,
    /// Set by the first poll at `Accepted`. Without a descriptor to spare, the reader only waits longer.
    interest: OnceCell<Option<Interest>>,
}

impl RingTail {
    pub(super) fn new(ring: Arc<RingReader>, position: u64) -> RingTail {
        let held = VecDeque::new();
        RingTail {
            ring,
            check_writer_at: Nanos(0),
            position,
            held,
            buffer: Vec::new(),
            committed: 0,
            interest: OnceCell::new(),
        }
    }

    pub(super) fn position(&self) -> u64 {
        self.position
    }

    /// A durable group that is not before any batch that was returned as durable.
    pub(super) fn group(&self) -> GroupNumber {
        GroupNumber(self.ring.sequence())
    }

    /// Whether the writer has committed more since the last poll.
    pub(super) fn has_news(&self) -> bool {
        self.ring.committed() != self.committed
    }

    /// The batch that holds `next`, if the reader may see it yet.
    pub(super) fn poll(
        &mut self,
        partition: PartitionId,
        next: Offset,
        level: ReadLevel,
    ) -> Result<Option<BatchView>, NeedsFiles> {
        self.committed = self.ring.committed();
        if level == ReadLevel::Accepted {
            self.interest.get_or_init(|| self.ring.announce(partition.0).ok());
        }
        match self.next_batch(partition, next, level)? {
            // The writer is gone. Check once more for the batches that it committed last.
            None if !self.has_writer() => {
                self.next_batch(partition, next, level)?.map(Some).ok_or(NeedsFiles)
            }
            batch => Ok(batch),
        }
    }

    fn has_writer(&mut self) -> bool {
        let now = monotonic();
        if now < self.check_writer_at {
            return !self.ring.is_closed();
        }
        let has_writer = self.ring.has_writer();
        if has_writer {
            self.check_writer_at = now.plus_us(LIVENESS_US);
        }
        has_writer
    }

    fn next_batch(
        &mut self,
        partition: PartitionId,
        next: Offset,
        level: ReadLevel,
    ) -> Result<Option<BatchView>, NeedsFiles> {
        loop {
            if self.held.is_empty() {
                self.held = self.copy_next(partition)?.into();
            }
            let is_visible = |batch: &mut BatchView| {
                (level == ReadLevel::Accepted && batch.header().kind != BatchKind::Control)
                    || self.position <= self.ring.committed()
            };
            let Some(batch) = self.held.pop_front_if(is_visible) else { return Ok(None) };
            if batch.header().kind == BatchKind::Control {
                match AnyControl::decode(batch.header(), batch.bytes()) {
                    Ok(AnyControl::Catalog(Control::Delete { .. }) | AnyControl::Replica(_)) | Err(_) => {
                        return Err(NeedsFiles);
                    }
                    Ok(AnyControl::Catalog(_)) => {}
                }
            } else if batch.base_offset() > next {
                return Err(NeedsFiles);
            } else if batch.end_offset() > next {
                return Ok(Some(batch));
            }
        }
    }

    fn copy_next(&mut self, wanted: PartitionId) -> Result<Vec<BatchView>, NeedsFiles> {
        let ring = &*self.ring;
        let written = ring.written();
        while self.position < written {
            // A group that is larger than the ring can be read only from the files, once it is durable.
            if written - self.position > ring.capacity() && self.position >= ring.committed() {
                break;
            }
            // The checksum, the length, the partition and the leader epoch.
            let mut start = [[0; 4]; 4];
            ring.read(self.position, start.as_flattened_mut()).map_err(|_| NeedsFiles)?;
            let [_, len, partition, _] = start.map(u32::from_le_bytes);
            let (at, len, stride) = (self.position, len as usize, u64::from(len).next_multiple_of(8));
            if len < BATCH_HEADER_BYTES || stride > ring.capacity().min(written - at) {
                return Err(NeedsFiles);
            }
            self.position += stride;
            if partition == wanted.0 {
                self.buffer.resize(stride as usize, 0);
                ring.read(at, &mut self.buffer).map_err(|_| NeedsFiles)?;
                let header = check_batch(&self.buffer[..len]).map_err(|_| NeedsFiles)?;
                return unpack(&header, &self.buffer[..header.len as usize]).map_err(|_| NeedsFiles);
            }
        }
        Ok(Vec::new())
    }
}
