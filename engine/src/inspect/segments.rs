//! Checks and salvages a segment, continuing past the first corruption.

use std::io;

use thalweg_io::{BLOCK, FileId, Reactor};

use crate::ids::{Offset, PartitionId};
use crate::inspect::salvage::Pool;
use crate::manifest::{Manifest, SegmentKind, SegmentMeta};
use crate::record::{BatchHeader, check_batch, unpack};
use crate::recovery::recover::ShardPlace;
use crate::scheduler::{Class, Scheduler};
use crate::segment::{
    Footer, IndexEntry, Origin, ReadFault, Run, SegmentReader, Trailer, Window, load_trailer,
};

/// What reading a whole segment found.
#[derive(Default)]
pub(super) struct Examined {
    pub trailer: Option<Trailer>,
    /// The segment's index, if it is intact.
    pub footer: Option<Footer>,
    /// The number of intact batches, in which a unit counts once.
    pub batches: u64,
    /// Every corruption that could be located.
    pub flaws: Vec<ReadFault>,
}

impl Examined {
    /// A failure that says nothing about the segment, and so leaves it unchecked.
    pub(super) fn host_error(&self) -> Option<io::Error> {
        self.flaws.iter().find(|flaw| flaw.origin == Origin::Host).cloned().map(io::Error::other)
    }
}

/// Reads every run and entry of a segment, continuing past corruption. `named` is the segment's manifest
/// entry and that manifest, if the segment is listed in one.
pub(super) async fn examine(
    reactor: &Reactor,
    place: &ShardPlace,
    named: Option<(&SegmentMeta, &Manifest)>,
    file: FileId,
    len: u64,
) -> Examined {
    let is_removed = &|id, end| named.is_some_and(|(_, manifest)| manifest.is_removed(id, end));
    let (scheduler, meta) = (&Scheduler::offline(reactor.clone()), named.map(|(meta, _)| meta));
    let examiner =
        Examiner { scheduler, class: Class::Maintenance, place, is_removed, depth: Depth::Unpacked };
    // Use minimal read-ahead, so that a bad sector fails as few entries as possible.
    let first = examiner.examine(meta, file, len, false).await;
    if first.flaws.is_empty() {
        return first;
    }
    // Retry, so that one failed or wrong read does not lose the segment's index.
    let second = examiner.examine(meta, file, len, false).await;
    std::cmp::min_by_key(first, second, |it| (it.footer.is_none(), it.trailer.is_none(), it.flaws.len()))
}

/// How much of a segment is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Depth {
    /// The trailer and the footer, which is all that opening reads.
    Index,
    /// Also the checksum of each stored batch and unit.
    Records,
    /// Also the batches inside the units.
    Unpacked,
}

/// Checks the segments of one shard.
pub(crate) struct Examiner<'a> {
    pub scheduler: &'a Scheduler,
    pub class: Class,
    pub place: &'a ShardPlace,
    /// Whether a partition's records before an offset are removed, and so may have been punched out.
    pub is_removed: &'a dyn Fn(PartitionId, Offset) -> bool,
    pub depth: Depth,
}

impl Examiner<'_> {
    /// The first corruption in a segment. It reads a second time before it reports any.
    pub(crate) async fn first_flaw(&self, meta: &SegmentMeta, file: FileId, len: u64) -> Option<ReadFault> {
        self.examine(Some(meta), file, len, true).await.flaws.first()?;
        self.examine(Some(meta), file, len, false).await.flaws.into_iter().next()
    }

    async fn examine(
        &self,
        meta: Option<&SegmentMeta>,
        file: FileId,
        len: u64,
        reads_ahead: bool,
    ) -> Examined {
        let mut examined = Examined::default();
        let trailer = match load_trailer(self.scheduler.reactor(), file, len).await {
            Ok(trailer) => trailer,
            Err(error) => {
                examined.flaws.push(first_only(error));
                return examined;
            }
        };
        let ours = (trailer.directory, trailer.shard) == (self.place.superblock.directory, self.place.shard);
        let the_one = meta.is_none_or(|meta| {
            (trailer.file, trailer.footer_crc, len) == (meta.file, meta.footer_crc, meta.file_bytes)
        });
        if !ours || !the_one {
            let foreign = ReadFault::data(len, "the segment does not match its manifest entry");
            examined.flaws.push(first_only(foreign));
            return examined;
        }
        examined.trailer = Some(trailer);
        let reader = SegmentReader::new(self.scheduler, self.class, file, len);
        let footer = match reader.load_footer(&trailer).await {
            Ok(footer) => footer,
            Err(error) => {
                examined.flaws.push(first_only(error));
                return examined;
            }
        };
        let mut window = Window::default();
        let (entries, runs) = footer.in_file_order(|_, _| self.depth == Depth::Index);
        for (at, (entry, run)) in entries.iter().zip(runs).enumerate() {
            let is_removed = (self.is_removed)(run.partition, entry.end_offset);
            let following = if reads_ahead { &entries[at + 1..] } else { &[] };
            match reader.entry_bytes(&mut window, entry, following).await {
                Ok(bytes) if is_removed && overlaps_hole(entry.position, &bytes) => {}
                Ok(bytes) => {
                    let mut whole = |_: usize, _: &BatchHeader| examined.batches += 1;
                    let flaws = walk_entry(&bytes, run, entry, self.depth, &mut whole);
                    examined.flaws.extend(flaws);
                }
                Err(error) => examined.flaws.push(error),
            }
        }
        examined.footer = Some(footer);
        examined
    }
}

/// Whether all of the bytes at `position` that lie in one block are zero, as where a hole was punched.
fn overlaps_hole(position: u64, bytes: &[u8]) -> bool {
    let (first, rest) = bytes.split_at((BLOCK - position as usize % BLOCK).min(bytes.len()));
    std::iter::once(first).chain(rest.chunks(BLOCK)).any(|part| part.iter().all(|byte| *byte == 0))
}

/// Notes that checking stopped at `error`: without the index, the rest of the segment cannot be checked.
fn first_only(error: ReadFault) -> ReadFault {
    if error.origin != Origin::Data {
        return error;
    }
    let reason = format!("{} (the first corruption in this file; the rest was not read)", error.reason);
    ReadFault { reason, ..error }
}

pub(super) fn entries<'a>(footer: &'a Footer, run: &Run) -> &'a [IndexEntry] {
    let first = run.first_entry as usize;
    footer.entries.get(first..first + run.entry_count as usize).unwrap_or_default()
}

/// Calls `whole` with each intact batch of an entry and its position in the entry, and returns the errors.
/// After a corrupt batch, continues at the end that its header gives, if an intact batch starts there.
/// Otherwise it [searches](find_rest) for the entry's later batches.
pub(super) fn walk_entry(
    bytes: &[u8],
    run: &Run,
    entry: &IndexEntry,
    depth: Depth,
    whole: &mut dyn FnMut(usize, &BatchHeader),
) -> Vec<ReadFault> {
    let mut flaws = Vec::new();
    let flaw = |at: usize, reason: String| ReadFault::data(entry.position + at as u64, reason);
    let (mut at, mut found) = (0, 0);
    let mut next = entry.base_offset;
    while at < bytes.len() {
        match check_batch(&bytes[at..]) {
            Ok(header) if header.partition == run.partition && header.base_offset >= next => {
                let stored = &bytes[at..at + header.len as usize];
                match (header.is_unit() && depth == Depth::Unpacked).then(|| unpack(&header, stored)) {
                    Some(Err(error)) => flaws.push(flaw(at, error.to_string())),
                    _ => whole(at, &header),
                }
                (next, found) = (header.end_offset(), found + 1);
                at += header.stride();
            }
            Ok(header) => {
                let BatchHeader { partition, base_offset, .. } = header;
                let reason = format!("found a batch of partition {partition} at offset {base_offset}");
                flaws.push(flaw(at, format!("{reason}, not expected here")));
                at += header.stride();
            }
            Err(error) => {
                flaws.push(flaw(at, error.to_string()));
                let claimed = BatchHeader::read(&bytes[at..]).ok().map(|claims| at + claims.stride());
                let claimed =
                    claimed.filter(|end| *end >= bytes.len() || check_batch(&bytes[*end..]).is_ok());
                at = claimed.unwrap_or_else(|| find_rest(bytes, at, run, entry));
            }
        }
    }
    if flaws.is_empty() && (found != u32::from(entry.batches) || next != entry.end_offset) {
        flaws.push(flaw(0, "the index entry does not match its batches".to_owned()));
    }
    flaws
}

/// The first position after `corrupt` from which intact batches lead exactly to the entry's last byte and
/// offset, or else the entry's end. A copy of a batch inside a record does not pass that test by chance.
fn find_rest(bytes: &[u8], corrupt: usize, run: &Run, entry: &IndexEntry) -> usize {
    let is_rest = |start: &usize| {
        let (mut at, mut next) = (*start, entry.base_offset);
        while let Some(Ok(header)) = bytes.get(at..).map(check_batch)
            && header.partition == run.partition
            && header.base_offset >= next
        {
            (at, next) = (at + header.stride(), header.end_offset());
        }
        (at, next) == (bytes.len(), entry.end_offset)
    };
    (corrupt + 8..bytes.len()).step_by(8).find(is_rest).unwrap_or(bytes.len())
}

/// A partition, a start offset and an exclusive end offset.
pub(super) type Range = (PartitionId, Offset, Offset);

/// The result of salvaging a corrupt segment.
#[derive(Default)]
pub(super) struct Salvaged {
    /// Bytes of lost batches whose offsets are unknown. 0 if the index is intact, because it gives them.
    pub missing: u64,
    /// If the index is intact: the offset ranges of its runs, excluding corrupt entries. Each such offset is
    /// either salvaged or was never in the segment, because of compaction or an earlier repair.
    pub accounted: Vec<Range>,
}

/// Adds the readable batches of a corrupt segment to `pool`.
pub(super) fn salvage(pool: &mut Pool, bytes: Vec<u8>, examined: &Examined, meta: &SegmentMeta) -> Salvaged {
    if let Some(footer) = &examined.footer {
        return Salvaged { missing: 0, accounted: pool.search_entries(bytes, footer) };
    }
    let missing = match meta.kind {
        SegmentKind::Promoted => {
            let end = examined.trailer.map_or(meta.file_bytes, |trailer| trailer.footer_position);
            let room = end.saturating_sub(BLOCK as u64);
            room.saturating_sub(pool.search_promoted(bytes)).min(meta.batch_bytes)
        }
        _ => meta.batch_bytes.saturating_sub(pool.search_segment(bytes)),
    };
    Salvaged { missing, accounted: Vec::new() }
}
