//! Sealed segments are read again when somebody asks for it: damage where no reader comes by is found while
//! there may still be another copy.

use std::rc::Rc;
use std::sync::Arc;

use thalweg_io::Backend;

use crate::ids::{FileNumber, ShardId};
use crate::mailbox::slot::Slot;
use crate::manifest::SegmentMeta;
use crate::scheduler::governor::Work;
use crate::segment::{ReadError, SegmentReader, check_segment};
use crate::shard::query::Asked;
use crate::state::Core;

/// A read may come with a wrong bit: damage is what so many of them find.
const READS: u32 = 2;

/// A sealed segment that can't be read, or is not what was written.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("shard-{shard}/{0:016x}.log, {flaw}; `thalweg verify` shows what else is damaged", .file.0)]
pub struct DamagedSegment {
    /// Its shard.
    pub shard: ShardId,
    /// Its file.
    pub file: FileNumber,
    /// The first thing that is wrong, and where.
    pub flaw: ReadError,
}

/// A segment that was read again: which one, and whether it is whole.
pub type CheckedSegment = Result<FileNumber, DamagedSegment>;

impl<B: Backend> Core<B> {
    /// Reads the first segment whose file is `from` or a later one again, and answers with what it found.
    pub(crate) fn check_next(self: &Rc<Self>, from: FileNumber, slot: Arc<Slot<Option<CheckedSegment>>>) {
        let (core, slot) = (self.clone(), Asked(slot));
        self.reactor.spawn(async move {
            let checked = match core.next_segment(from) {
                Some(file) => Some(core.read_again(file).await),
                None => None,
            };
            slot.0.fill(checked);
        });
    }

    fn next_segment(&self, from: FileNumber) -> Option<FileNumber> {
        let state = self.state();
        let settled = state.segments.values().filter(|segment| segment.is_settled());
        settled.map(|segment| segment.meta.file).filter(|file| *file >= from).min()
    }

    fn settled_segment(&self, file: FileNumber) -> Option<SegmentMeta> {
        let state = self.state();
        let segment = state.segments.get(&file).filter(|segment| segment.is_settled());
        segment.map(|segment| segment.meta.clone())
    }

    async fn read_again(&self, file: FileNumber) -> CheckedSegment {
        let mut found = None;
        for _ in 0..READS {
            let Some(meta) = self.settled_segment(file) else { return Ok(file) };
            match self.read_whole(&meta).await {
                Ok(()) => return Ok(file),
                Err(flaw) => found = Some(flaw),
            }
        }
        // One that went meanwhile is not damaged, and whoever merges one reads it himself.
        match found.filter(|_| self.settled_segment(file).is_some()) {
            Some(flaw) => Err(DamagedSegment { shard: self.shard, file, flaw }),
            None => Ok(file),
        }
    }

    async fn read_whole(&self, meta: &SegmentMeta) -> Result<(), ReadError> {
        let open = self.files.open(self.path(meta.file), meta.file).await?;
        let trailer = open.trailer();
        if (trailer.file, trailer.footer_crc, open.len()) != (meta.file, meta.footer_crc, meta.file_bytes) {
            return Err(ReadError::new(open.len(), "is not the segment that the manifest names"));
        }
        let reader = SegmentReader::new(&self.governor, Work::Upkeep, open.id(), open.len());
        let footer = reader.footer(trailer).await?;
        check_segment(&self.governor, open.id(), trailer, &footer).await
    }
}
