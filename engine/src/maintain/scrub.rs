//! Sealed segments are read again when somebody asks for it: damage where no reader comes by is found while
//! there may still be another copy.

use std::rc::Rc;
use std::sync::Arc;

use thalweg_io::Backend;

use crate::ids::FileNumber;
use crate::mailbox::query::{CheckedSegment, DamagedSegment, ReplyGuard};
use crate::mailbox::slot::Slot;
use crate::manifest::SegmentMeta;
use crate::scheduler::Class;
use crate::segment::{ReadError, SegmentReader, check_segment};
use crate::state::{Core, StateCell};

/// A read may come with a wrong bit: damage is what so many of them find.
const READS: u32 = 2;

/// Reads the first segment whose file is `from` or a later one again, and answers with what it found.
pub(crate) fn scrub_next<B: Backend>(
    core: &Rc<Core<B>>,
    from: FileNumber,
    slot: Arc<Slot<Option<CheckedSegment>>>,
) {
    let (task_core, slot) = (core.clone(), ReplyGuard(slot));
    core.reactor.spawn(async move {
        let checked = match next_segment(&task_core.state, from) {
            Some(file) => Some(scrub_segment(&task_core, file).await),
            None => None,
        };
        slot.0.fill(checked);
    });
}

fn next_segment(state: &StateCell, from: FileNumber) -> Option<FileNumber> {
    let state = state.borrow();
    let settled = state.segments.values().filter(|segment| segment.is_settled());
    settled.map(|segment| segment.meta.file).filter(|file| *file >= from).min()
}

fn settled_segment(state: &StateCell, file: FileNumber) -> Option<SegmentMeta> {
    let state = state.borrow();
    let segment = state.segments.get(&file).filter(|segment| segment.is_settled());
    segment.map(|segment| segment.meta.clone())
}

async fn scrub_segment<B: Backend>(core: &Core<B>, file: FileNumber) -> CheckedSegment {
    let mut found = None;
    for _ in 0..READS {
        let Some(meta) = settled_segment(&core.state, file) else { return Ok(file) };
        match verify_segment(core, &meta).await {
            Ok(()) => return Ok(file),
            Err(flaw) => found = Some(flaw),
        }
    }
    // A segment that was removed meanwhile is not corrupt, and a merge verifies its own inputs.
    match found.filter(|_| settled_segment(&core.state, file).is_some()) {
        Some(flaw) => Err(DamagedSegment { shard: core.shard, file, flaw }),
        None => Ok(file),
    }
}

async fn verify_segment<B: Backend>(core: &Core<B>, meta: &SegmentMeta) -> Result<(), ReadError> {
    let open = core.files.open(core.path(meta.file), meta.file).await?;
    let trailer = open.trailer();
    if (trailer.file, trailer.footer_crc, open.len()) != (meta.file, meta.footer_crc, meta.file_bytes) {
        return Err(ReadError::new(open.len(), "the segment does not match its manifest entry"));
    }
    let reader = SegmentReader::new(&core.scheduler, Class::Maintenance, open.id(), open.len());
    let footer = reader.footer(trailer).await?;
    check_segment(&core.scheduler, open.id(), trailer, &footer).await
}
