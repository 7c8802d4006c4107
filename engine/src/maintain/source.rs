//! Supplies the batches to seal: from the tail cache, or else from their WAL file, which is read only once.

use std::cell::RefCell;
use std::rc::Rc;

use thalweg_io::memory::Reserved;
use thalweg_io::{Nanos, View};

use crate::ids::{PartitionId, WalSequence};
use crate::maintain::MaintainError;
use crate::maintain::seal::JobFile;
use crate::maintain::space::Space;
use crate::record::{BatchHeader, check_batch};
use crate::scheduler::Class;
use crate::segment::{Pieces, ReadFault, Repacker, SegmentReader, Sink};
use crate::state::Core;
use crate::state::partitions::TailEntry;

/// How long the read buffers' memory is kept for the next seal, ns. If seals are further apart than this,
/// allocating new memory stalls the shard for less than 0.2 % of the time.
const KEPT_FOR_NS: u64 = 30_000_000_000;

/// Reads the batches of the WAL files that are being sealed.
pub(super) struct Source<'a> {
    core: &'a Rc<Core>,
    files: &'a [JobFile],
    /// The contents of each file, once it has been read.
    loaded: Vec<Option<Pieces>>,
    repacker: Repacker<'a>,
}

impl<'a> Source<'a> {
    pub(super) fn new(core: &'a Rc<Core>, files: &'a [JobFile]) -> Self {
        let repacker = Repacker::new(&core.scheduler, Space::measure(core).is_short);
        Source { core, files, loaded: files.iter().map(|_| None).collect(), repacker }
    }

    /// Copies the batches of one run to `sink`, and compresses them if their partition says so.
    pub(super) async fn copy(
        &mut self,
        partition: PartitionId,
        entries: &[TailEntry],
        sink: &mut impl Sink,
    ) -> Result<(), MaintainError> {
        let compress = self.core.state().partitions.get(partition).is_some_and(|it| it.config.compress);
        self.repacker.begin_run(compress);
        for entry in entries {
            let (header, bytes) = self.batch(partition, entry).await?;
            // A unit has a checksum of its own, so reading the segment back would miss a corrupt input.
            if compress && matches!(bytes, View::Cache(_)) {
                check_batch(&bytes).map_err(|error| ReadFault::data(entry.position.0, error))?;
            }
            match header.end_offset() > entry.end_offset() {
                // A truncation has cut the unit.
                true => self.repacker.add_some(sink, &header, &bytes, |it| it < entry.end_offset()).await?,
                false => self.repacker.add(sink, &header, &bytes).await?,
            }
        }
        Ok(self.repacker.flush(sink).await?)
    }

    /// The batch of `partition` at `entry`. It is verified if it comes from the file and not from the cache.
    pub(super) async fn batch(
        &mut self,
        partition: PartitionId,
        entry: &TailEntry,
    ) -> Result<(BatchHeader, View), ReadFault> {
        let cached = self.core.state().cache.peek(entry.position, entry.len as usize);
        if let Some(view) = cached {
            let header =
                BatchHeader::read(&view).map_err(|error| ReadFault::data(entry.position.0, error))?;
            return Ok((header, View::Cache(view)));
        }
        let stride = self.core.state().wal.stride();
        let (sequence, byte) = entry.position.split(stride);
        let bytes = self.whole(sequence).await?.slice(byte as usize, entry.len as usize);
        let bytes = bytes.ok_or_else(|| ReadFault::data(byte, "a batch extends past the end of the file"))?;
        let header = check_batch(&bytes).map_err(|error| ReadFault::data(byte, error))?;
        let end =
            if header.is_unit() { header.end_offset().min(entry.end_offset()) } else { header.end_offset() };
        let found = (header.partition, header.base_offset, end, header.len);
        if found != (partition, entry.base_offset, entry.end_offset(), entry.len) {
            return Err(ReadFault::data(
                byte,
                "the batch in the WAL file is not the one that was written there",
            ));
        }
        Ok((header, bytes))
    }

    /// All of a file's groups.
    async fn whole(&mut self, sequence: WalSequence) -> Result<&Pieces, ReadFault> {
        let found = self.files.iter().zip(&mut self.loaded).find(|(file, _)| file.sequence == sequence);
        let Some((file, loaded)) = found else {
            return Err(ReadFault::data(0, format!("WAL file {} is not among those to seal", sequence.0)));
        };
        if let Some(whole) = loaded {
            return Ok(whole);
        }
        let reader = SegmentReader::new(&self.core.scheduler, Class::Maintenance, file.id, file.end);
        Ok(loaded.insert(Pieces::read(&reader, Some(0..file.end as usize)).await?))
    }

    /// Releases the read buffers, and has `memory` keep that much reserved for the next seal.
    pub(super) async fn end(self, memory: &SealMemory) {
        let read = self.files.iter().zip(&self.loaded).filter(|(_, loaded)| loaded.is_some());
        memory.used(read.map(|(file, _)| file.end as usize).sum(), self.core.reactor.now());
        for loaded in self.loaded.into_iter().flatten() {
            loaded.release(&self.core.reactor).await;
        }
    }
}

/// The memory reserved for reading WAL files, and when it was last used. Faulting in a new huge page stalls
/// the shard and its commits: for 2.7 ms if the kernel had returned the page to a hypervisor.
#[derive(Default)]
pub(super) struct SealMemory(RefCell<Option<(Reserved, Nanos)>>);

impl SealMemory {
    fn used(&self, bytes: usize, now: Nanos) {
        if bytes > 0 {
            self.0.replace(Some((Reserved::new(bytes), now)));
        }
    }

    /// Releases the memory if no file was read for `KEPT_FOR_NS`.
    pub(super) fn expire(&self, now: Nanos) {
        self.0.borrow_mut().take_if(|(_, used)| now.since(*used) > KEPT_FOR_NS);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_stays_for_half_a_minute_after_the_last_file_that_was_read() {
        let (memory, at_s) = (SealMemory::default(), |seconds: u64| Nanos(seconds * 1_000_000_000));
        let stays_until = |seconds| {
            memory.expire(at_s(seconds));
            memory.0.borrow().is_some()
        };
        memory.used(1 << 20, at_s(0));
        memory.used(1 << 20, at_s(20));
        // A seal whose batches were all cached reads nothing.
        memory.used(0, at_s(40));
        assert!(stays_until(50) && !stays_until(51));
    }
}
