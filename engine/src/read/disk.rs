//! Step 2, from disk: reads the planned batches, with concurrent requests if they are in several places.

use futures_util::future::join_all;
use thalweg_io::{BLOCK, Op, OpenMode, Reactor};

use crate::files::reread;
use crate::ids::{FileNumber, Offset};
use crate::mailbox::fetch::{FetchError, FetchRequest, Unchecked};
use crate::manifest::SegmentKind;
use crate::planted::{Planted, planted};
use crate::read::extents::{Extent, Place, extents};
use crate::read::locate::{Target, may_reach};
use crate::read::sharing::Source;
use crate::record::cut::{Bounds, Piece};
use crate::record::{BatchView, TimeRange};
use crate::segment::files::OpenSegment;
use crate::segment::{IndexEntry, ReadFault, SegmentReader, load_trailer};
use crate::state::Core;
use crate::state::blocks::Contents;
use crate::state::partitions::TailEntry;
use crate::state::runs::RunRef;
use crate::wal::file_header::FileHeader;

/// The bytes read from disk, and the offset at which the next fetch starts.
pub(crate) struct Read {
    pub pieces: Vec<Unchecked>,
    pub next: Offset,
    /// The file of the first piece. A fetch that the shard checks reads from no other.
    pub file: FileNumber,
    /// Why a strict fetch has read nothing.
    pub too_large: Option<FetchError>,
}

impl Read {
    pub(super) fn empty(next: Offset, file: FileNumber) -> Read {
        Read { pieces: Vec::new(), next, file, too_large: None }
    }
}

/// A read that has failed, and its file.
pub(super) type Failure = (FileNumber, ReadFault);

/// Reads entries of the tail from one WAL file. The file may be recycled meanwhile, and then hold valid
/// batches of the same partition at the same positions, so each batch is checked against its entry.
pub(super) async fn read_wal(
    core: &Core,
    request: &FetchRequest,
    entries: &[TailEntry],
    bounds: &Bounds,
) -> Result<Read, Failure> {
    let Some(first) = entries.first() else {
        return Err((FileNumber(0), ReadFault::data(0, "nothing to read")));
    };
    let found =
        core.state().wal.locate(first.position).map(|(file, byte)| (file.number, file.id, file.len, byte));
    let Some((file, id, len, byte)) = found else {
        let (_, position) = first.position.split(core.state().wal.stride());
        return Err((FileNumber(0), ReadFault::data(position, "the WAL file is gone")));
    };
    let place = |entry: &TailEntry| Place {
        file,
        position: byte + (entry.position.0 - first.position.0),
        len: entry.len,
        unpacked_len: entry.unpacked_len,
        expected: entry.expected(),
        next: entry.end_offset(),
    };
    // A view keeps no WAL file open, because that would hold its space after the writer has removed it.
    let is_view = core.state().view.is_some();
    let (id, len) = if is_view {
        let opened = core.reactor.open(core.path(file), OpenMode::Read).await;
        opened.map_err(|error| (file, ReadFault::io(byte, &error)))?
    } else {
        (id, len)
    };
    let _lease = core.leases.take(id);
    let reader = SegmentReader::new(&core.scheduler, request.class(), id, len);
    let contents = Contents::Wal(first.position.split(core.state().wal.stride()).0);
    let files = [Source { file, reader, contents, sorted_end: 0 }];
    let nothing = Read::empty(bounds.from, file);
    let read = read_places(core, request, entries.iter().map(place), &files, bounds, nothing).await;
    if is_view {
        let _ = core.reactor.run(Op::Close { file: id }).await;
    }
    read
}

/// Reads from runs, starting at `target` in the first. Only the first can fail the fetch.
pub(super) async fn read_runs(
    core: &Core,
    request: &FetchRequest,
    runs: &[RunRef],
    target: Target,
    bounds: &Bounds,
) -> Result<Read, Failure> {
    if core.state().segments.needs_regrouping_for(&runs[0]) {
        let before = core.state_mut().scattered.last_read.replace((runs[0].file, core.reactor.now()));
        if before.is_none_or(|(file, _)| file != runs[0].file) {
            core.maintain.notify(usize::MAX);
        }
    }
    let open = async |run: &RunRef| {
        let failure = |fault| (run.file, fault);
        let segment = core.files.open(core.path(run.file), run.file).await.map_err(failure)?;
        let reader = SegmentReader::new(&core.scheduler, request.class(), segment.id(), segment.len());
        let index = core.files.index(&segment, &reader, &run.index()).await;
        if core.is_read_only {
            check_not_recycled(core, run.file, &segment).await.map_err(failure)?;
        }
        let source = Source::of_segment(run.file, reader, segment.trailer());
        Ok(((*run, index.map_err(failure)?, segment), source))
    };
    let (opened, files): (Vec<_>, Vec<_>) =
        until_failure(join_all(runs.iter().map(open)).await)?.into_iter().unzip();
    let places =
        opened.iter().flat_map(|(run, index, _)| places_of(run, index, target, request.time_range()));
    let next = opened.last().map_or(bounds.from, |(run, ..)| run.end_offset);
    let nothing = Read::empty(next, runs[0].file);
    match read_places(core, request, places, &files, bounds, nothing).await {
        // The first run had nothing left to read. The next fetch starts in the one that failed.
        Err((file, _)) if file != runs[0].file => Ok(Read::empty(runs[0].end_offset, runs[0].file)),
        read => read,
    }
}

/// Fails if a writer has recycled the file: its index would be another segment's, and missing records would
/// look compacted. Only promoted segments are recycled, and their WAL header is overwritten before the index.
async fn check_not_recycled(core: &Core, file: FileNumber, segment: &OpenSegment) -> Result<(), ReadFault> {
    let meta = core.state().segments.get(file).map(|it| (it.meta.kind, it.meta.footer_crc));
    let Some((SegmentKind::Promoted, footer_crc)) = meta else { return Ok(()) };
    let trailer = load_trailer(&core.reactor, segment.id(), segment.len()).await?;
    let block = reread::read(&core.reactor, segment.id(), 0, BLOCK).await.unwrap_or_default();
    let is_reused = FileHeader::read(&block).is_ok_and(|header| header.sequence.0 >= trailer.sequence_end);
    match footer_crc == trailer.footer_crc && !is_reused {
        true => Ok(()),
        false => Err(ReadFault::data(segment.len(), "the segment does not match its manifest entry")),
    }
}

/// The entries of a run's index from `target` on that may have records of these times.
fn places_of(
    run: &RunRef,
    index: &[IndexEntry],
    target: Target,
    times: TimeRange,
) -> impl Iterator<Item = Place> {
    // The index cannot be searched by time if it lacks the timestamps of some batches.
    let has_untimed = index.last().is_some_and(|last| last.max_timestamp_ms < run.max_timestamp_ms);
    let target = match target {
        Target::Timestamp(_, from) if has_untimed => Target::Offset(from),
        target => target,
    };
    // A truncation may have shortened the run.
    let index = &index[..index.partition_point(|entry| entry.base_offset < run.end_offset)];
    (target.first_of(index)..index.len()).filter(move |at| index[*at].may_overlap(times)).map(move |at| {
        let IndexEntry { end_offset: end, position, bytes, .. } = index[at];
        // Compaction may have removed records after the run's last entry.
        let next = if at + 1 == index.len() { run.end_offset } else { end };
        let unpacked_len = index[at].unpacked_bytes_max();
        Place { file: run.file, position, len: bytes, unpacked_len, expected: index[at].expected(), next }
    })
}

/// Reads as many of `places` as the fetch takes, from the open `files`, into `read`.
async fn read_places(
    core: &Core,
    request: &FetchRequest,
    places: impl Iterator<Item = Place>,
    files: &[Source<'_>],
    bounds: &Bounds,
    mut read: Read,
) -> Result<Read, Failure> {
    let extent_max = core.scheduler.request_bytes(request.class()) as u64;
    let source = |file| {
        let found = files.iter().find(|source| source.file == file);
        found.expect("the caller has opened the file of every place")
    };
    let find = |place: &Place| source(place.file).find(core, request, place);
    let places = places.take_while(|place| place.expected.base < request.until);
    let extents = extents(places, find, extent_max, request.bytes_max.into());
    if let Some(first) = extents.first().map(|extent| &extent.places[0])
        && let Err(error) = request.check_size(first.len, first.unpacked_len, first.expected.batches)
    {
        return Ok(Read { too_large: Some(error), ..read });
    }
    if let Some(promise) = &request.promise
        && let Some(last) = extents.last().and_then(|extent| extent.places.last())
    {
        let bytes = extents.iter().flat_map(|it| &it.places).map(|place| u64::from(place.unpacked_len)).sum();
        promise.set(last.next.min(bounds.end), bytes, &core.ahead);
    }
    let read_extent = async |extent: &Extent| {
        source(extent.file).read(core, request, extent).await.map_err(|fault| (extent.file, fault))
    };
    let unread = extents.iter().filter(|extent| extent.shared.is_none());
    let mut results = join_all(unread.map(read_extent)).await.into_iter();
    let results =
        extents.iter().filter_map(|extent| extent.shared.clone().map(Ok).or_else(|| results.next()));
    let views = until_failure(results.collect())?;
    for (extent, view) in extents.into_iter().zip(views) {
        for Place { position, len, expected, next, .. } in extent.places {
            let at = (position - extent.start) as usize;
            let piece = Piece { bytes: view.slice(at..at + len as usize), position };
            let end = if planted(Planted::ReadIgnoresClip) { bounds.end } else { bounds.end.min(next) };
            read.pieces.push(Unchecked { piece, expected, bounds: Bounds { end, ..*bounds } });
            read.next = next;
        }
    }
    Ok(read)
}

/// Returns the results before the first failure, or the failure if it is the first result. A later failure is
/// reported to the fetch that begins there.
fn until_failure<T>(results: Vec<Result<T, Failure>>) -> Result<Vec<T>, Failure> {
    let mut results = results.into_iter();
    let first = results.next().transpose()?;
    Ok(first.into_iter().chain(results.map_while(Result::ok)).collect())
}

/// Verifies the pieces and splits them into batches, yielding after each piece.
pub(super) async fn check_pieces(
    reactor: &Reactor,
    read: &Read,
    target: Option<Target>,
) -> Result<Vec<BatchView>, Failure> {
    let mut batches = Vec::new();
    for unchecked in &read.pieces {
        let mut found = unchecked.cut().map_err(|flaw| (read.file, flaw.into()))?;
        if let Some(Target::Timestamp(wanted, _)) = target
            && batches.is_empty()
        {
            // Older batches that follow the first match belong to the read.
            let first = found.iter().position(|batch| may_reach(batch.header().max_timestamp_ms, wanted));
            found.drain(..first.unwrap_or(found.len()));
        }
        batches.append(&mut found);
        reactor.yield_now().await;
    }
    Ok(batches)
}
