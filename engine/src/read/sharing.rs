//! Decides which reads use the [shared blocks](crate::state::blocks), add to them, and read ahead for the
//! following partitions.

use thalweg_io::{BLOCK, View};

use crate::ids::FileNumber;
use crate::mailbox::fetch::FetchRequest;
use crate::manifest::SegmentKind;
use crate::read::extents::{Extent, Place};
use crate::segment::{ReadFault, SegmentReader, Trailer, WINDOW_BYTES};
use crate::state::Core;
use crate::state::blocks::Contents;

/// A read with more of its own partition's bytes has little to share.
const OWN_BYTES_MAX: u64 = WINDOW_BYTES as u64 / 2;

/// A file that a fetch has opened.
pub(super) struct Source<'a> {
    pub file: FileNumber,
    pub reader: SegmentReader<'a>,
    pub contents: Contents,
    /// The file is sorted by partition up to this byte, so reading ahead finds the next partition's run.
    pub sorted_end: u64,
}

impl<'a> Source<'a> {
    pub(super) fn of_segment(file: FileNumber, reader: SegmentReader<'a>, trailer: &Trailer) -> Source<'a> {
        let contents = Contents::Segment { file, footer_crc: trailer.footer_crc };
        let is_sorted = trailer.kind != SegmentKind::Promoted;
        let sorted_end = if is_sorted { trailer.footer_position } else { 0 };
        Source { file, reader, contents, sorted_end }
    }

    /// The bytes of `place`, if another partition's fetch has read them. They are a copy, so that the reader
    /// holds no more memory than it asked for. A retry gets none: only the disk can prove corruption.
    pub(super) fn find(&self, core: &Core, request: &FetchRequest, place: &Place) -> Option<View> {
        let found = core.blocks.find(request.partition, self.contents, place.position, place.len as usize);
        found.filter(|_| !request.attempts.has_failed()).map(|bytes| View::copy_of(&bytes))
    }

    /// Reads `extent`, and keeps its blocks if other partitions may need them.
    pub(super) async fn read(
        &self,
        core: &Core,
        request: &FetchRequest,
        extent: &Extent,
    ) -> Result<View, ReadFault> {
        let (start, len) = (extent.start, (extent.end - extent.start) as usize);
        let own_bytes: u64 = extent.places.iter().map(|place| u64::from(place.len)).sum();
        let is_lookup = (request.bytes_max as usize) < BLOCK;
        // A retry reads only its own blocks, so that a neighbour's bad sector can't fail it.
        if own_bytes > OWN_BYTES_MAX || is_lookup || request.attempts.has_failed() {
            return self.reader.load(start, len).await;
        }
        let wanted = len.max(self.window_bytes(core, request, extent));
        let bytes = self.reader.load(start, wanted).await?;
        core.blocks.keep(self.contents, start, bytes.clone(), (wanted == len).then_some(request.partition));
        Ok(if wanted == len { bytes } else { View::copy_of(&bytes[..len]) })
    }

    /// How much to read from the start of `extent`. A read that continues a neighbour's takes twice as much
    /// as that did, so little is wasted if the program stops, or if the blocks are evicted before their use.
    fn window_bytes(&self, core: &Core, request: &FetchRequest, extent: &Extent) -> usize {
        let continued =
            core.blocks.continued_bytes(request.partition, self.contents, extent.places[0].position);
        let bytes = (2 * continued.unwrap_or(0)).min(WINDOW_BYTES);
        let bytes = bytes.min(core.scheduler.request_bytes(request.class()));
        self.sorted_end.next_multiple_of(BLOCK as u64).saturating_sub(extent.start).min(bytes as u64) as usize
    }
}
