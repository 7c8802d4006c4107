//! Reads the live batches of a rewrite's inputs. It skips the bytes between them, except for short gaps.

use std::collections::BTreeMap;
use std::mem::replace;
use std::ops::{ControlFlow, Range};

use thalweg_io::{Reactor, View};

use crate::ids::{FileNumber, Offset, PartitionId};
use crate::maintain::MaintainError;
use crate::maintain::layout::Stretch;
use crate::planted::{Planted, planted};
use crate::record::cut::{Piece, check_piece};
use crate::record::{BatchHeader, BatchView, unpack};
use crate::scheduler::Class;
use crate::segment::{Blocks, IndexEntry, Pieces, ReadFault, SegmentReader, Trailer, WINDOW_BYTES, Window};
use crate::state::Core;
use crate::state::runs::RunRef;

/// A merge's read buffers.
#[derive(Default)]
pub(super) struct Windows<'a> {
    /// The stretches that the merge copies.
    stretches: &'a [Stretch],
    inputs: BTreeMap<FileNumber, InputWindows>,
}

impl<'a> Windows<'a> {
    pub(super) fn new(stretches: &'a [Stretch]) -> Self {
        Windows { stretches, inputs: BTreeMap::new() }
    }

    pub(super) async fn release(self, reactor: &Reactor) {
        for live in self.inputs.into_values().filter_map(|input| input.live) {
            live.release(reactor).await;
        }
    }
}

/// The buffers of one input file. The next partition's index entries and batches are adjacent to this one's,
/// so the last read often holds them already.
#[derive(Default)]
struct InputWindows {
    index: Window,
    batches: Window,
    is_opened: bool,
    /// All live batches, if the segment is scattered: each partition has many small pieces in it.
    live: Option<Pieces>,
}

impl InputWindows {
    /// Reads what `stretches` need of a scattered segment in one pass, instead of one for each partition.
    async fn read_live(
        &mut self,
        reader: &SegmentReader<'_>,
        trailer: &Trailer,
        stretches: &[Stretch],
    ) -> Result<Pieces, ReadFault> {
        let mut blocks = Blocks::none(trailer.footer_position);
        for stretch in stretches {
            for run in stretch.runs.iter().filter(|run| run.file == trailer.file) {
                let entries =
                    reader.run_entries(&mut self.index, WINDOW_BYTES, trailer, &run.index()).await?;
                let is_live = |it: &&IndexEntry| holds_any(it, stretch.log_start, run.end_offset);
                entries.iter().filter(is_live).for_each(|entry| blocks.add(entry));
            }
        }
        Pieces::read(reader, blocks.extents(reader.gap_bytes_max())).await
    }

    /// The bytes of `entries[0]`. The other entries say how far a read from the disk may read ahead.
    async fn bytes(&mut self, reader: &SegmentReader<'_>, entries: &[IndexEntry]) -> Result<View, ReadFault> {
        let entry = &entries[0];
        let held = self.live.as_ref().and_then(|it| it.slice(entry.position as usize, entry.bytes as usize));
        match held {
            Some(bytes) => Ok(bytes),
            None => reader.entry_bytes(&mut self.batches, entry, &entries[1..]).await,
        }
    }
}

fn holds_any(entry: &IndexEntry, from: Offset, end: Offset) -> bool {
    entry.end_offset > from && entry.base_offset < end
}

/// A verified batch or compressed unit of an input.
pub(super) struct Stored {
    pub header: BatchHeader,
    pub bytes: View,
    position: u64,
    /// The offsets that are wanted. A unit may also have batches outside them.
    pub wanted: Range<Offset>,
}

impl Stored {
    /// Its batches that hold wanted offsets.
    pub(super) async fn batches(&self, reactor: &Reactor) -> Result<Vec<BatchView>, ReadFault> {
        if !self.header.is_unit() {
            return Ok(vec![BatchView::checked(self.header, self.bytes.clone())]);
        }
        reactor.yield_turn().await;
        let mut batches =
            unpack(&self.header, &self.bytes).map_err(|it| ReadFault::data(self.position, it))?;
        batches.retain(|it| it.end_offset() > self.wanted.start && it.base_offset() < self.wanted.end);
        Ok(batches)
    }
}

/// Passes the live batches of a run to `visit`, in order from offset `from`, until `visit` breaks.
pub(super) async fn for_each_batch(
    core: &Core,
    partition: PartitionId,
    run: &RunRef,
    from: Offset,
    windows: &mut Windows<'_>,
    mut visit: impl AsyncFnMut(BatchView) -> Result<ControlFlow<()>, MaintainError>,
) -> Result<(), MaintainError> {
    for_each_stored(core, partition, run, from, windows, async |stored: Stored| {
        for batch in stored.batches(&core.reactor).await? {
            if visit(batch).await?.is_break() {
                return Ok(ControlFlow::Break(()));
            }
        }
        Ok(ControlFlow::Continue(()))
    })
    .await
}

/// As [`for_each_batch`], without unpacking the units.
pub(super) async fn for_each_stored(
    core: &Core,
    partition: PartitionId,
    run: &RunRef,
    from: Offset,
    Windows { stretches, inputs }: &mut Windows<'_>,
    mut visit: impl AsyncFnMut(Stored) -> Result<ControlFlow<()>, MaintainError>,
) -> Result<(), MaintainError> {
    let failed = |partition, source| MaintainError::Segment { file: run.file, partition, source };
    let in_partition = |source| failed(Some(partition), source);
    let open = core.files.open(core.path(run.file), run.file).await.map_err(|it| failed(None, it))?;
    let reader = SegmentReader::new(&core.scheduler, Class::Maintenance, open.id(), open.len());
    if inputs.len() >= core.config.segment.merge_fan_in as usize && !inputs.contains_key(&run.file) {
        inputs.clear(); // a partition may have runs in thousands of files
    }
    let windows = inputs.entry(run.file).or_default();
    if !replace(&mut windows.is_opened, true) && core.state().segments.is_scattered(run.file) {
        // If this read fails, each partition reads its own batches: a bad sector may lie between them.
        windows.live = windows.read_live(&reader, open.trailer(), stretches).await.ok();
    }
    let entries = reader.run_entries(&mut windows.index, WINDOW_BYTES, open.trailer(), &run.index()).await;
    let entries = entries.map_err(in_partition)?;
    let end = if planted(Planted::MergeIgnoresClip) { Offset(u64::MAX) } else { run.end_offset };
    for (at, entry) in entries.iter().enumerate().filter(|(_, entry)| holds_any(entry, from, end)) {
        let bytes = windows.bytes(&reader, &entries[at..]).await;
        let piece = Piece { bytes: bytes.map_err(in_partition)?, position: entry.position };
        let found =
            check_piece(&piece, &entry.expected(), partition).map_err(|it| in_partition(it.into()))?;
        for (at, header) in found.into_iter().filter(|(_, it)| it.end_offset() > from && it.base_offset < end)
        {
            if core.abandons_rewrite() {
                return Err(MaintainError::Closing);
            }
            let (bytes, position) =
                (piece.bytes.slice(at..at + header.len as usize), piece.position + at as u64);
            let visited = visit(Stored { header, bytes, position, wanted: from..end }).await.map_err(
                |error| match error {
                    MaintainError::Read(source) => in_partition(source),
                    error => error,
                },
            );
            if visited?.is_break() {
                return Ok(());
            }
        }
    }
    Ok(())
}
