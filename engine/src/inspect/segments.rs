//! Reading a segment past its first damage.

use thalweg_io::{BLOCK, FileId, Reactor};

use crate::ids::{Offset, PartitionId};
use crate::inspect::salvage::Pool;
use crate::manifest::{Manifest, SegmentKind, SegmentMeta};
use crate::record::{BatchHeader, check_batch};
use crate::recovery::recover::ShardPlace;
use crate::scheduler::{Class, Scheduler};
use crate::segment::{Footer, IndexEntry, ReadError, Run, SegmentReader, Trailer, Window, read_trailer};

/// What reading a whole segment found.
#[derive(Default)]
pub(super) struct Examined {
    pub trailer: Option<Trailer>,
    /// Its index, if that is whole.
    pub footer: Option<Footer>,
    /// Whole batches.
    pub batches: u64,
    /// Everything that is wrong, as far as it can be told apart.
    pub flaws: Vec<ReadError>,
}

/// Reads every run and entry of a segment, past what is damaged. `named` is what the manifest says
/// of it, with that manifest, if it knows it.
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
        Examiner { scheduler, class: Class::Maintenance, place, is_removed, depth: Depth::Records };
    // No more read-ahead than the least: a bad sector should cost few entries.
    let first = examiner.examine(meta, file, len, false).await;
    if first.flaws.is_empty() {
        return first;
    }
    // One failed or wrong read must not cost a segment its index.
    let second = examiner.examine(meta, file, len, false).await;
    std::cmp::min_by_key(first, second, |it| (it.footer.is_none(), it.trailer.is_none(), it.flaws.len()))
}

/// How much of a segment is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Depth {
    /// The trailer and the footer, which is all that opening reads.
    Index,
    Records,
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
    pub(crate) async fn first_flaw(&self, meta: &SegmentMeta, file: FileId, len: u64) -> Option<ReadError> {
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
        let trailer = match read_trailer(self.scheduler.reactor(), file, len).await {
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
            let foreign = ReadError::new(len, "the segment does not match its manifest entry");
            examined.flaws.push(first_only(foreign));
            return examined;
        }
        examined.trailer = Some(trailer);
        let reader = SegmentReader::new(self.scheduler, self.class, file, len);
        let footer = match reader.footer(&trailer).await {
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
                    let flaws = walk_entry(&bytes, run, entry, &mut whole);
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

/// Without its index nothing says what else should be in a segment.
fn first_only(error: ReadError) -> ReadError {
    let ReadError { position, reason } = error;
    ReadError {
        position,
        reason: format!("{reason} (the first corruption in this file; the rest was not read)"),
    }
}

pub(super) fn entries<'a>(footer: &'a Footer, run: &Run) -> &'a [IndexEntry] {
    let first = run.first_entry as usize;
    footer.entries.get(first..first + run.entry_count as usize).unwrap_or_default()
}

/// Gives every whole batch of an entry to `whole`, with its byte in the entry; returns what is wrong.
/// Behind a broken batch it goes on where that batch says it ends, if a whole one starts there.
pub(super) fn walk_entry(
    bytes: &[u8],
    run: &Run,
    entry: &IndexEntry,
    whole: &mut dyn FnMut(usize, &BatchHeader),
) -> Vec<ReadError> {
    let mut flaws = Vec::new();
    let flaw = |at: usize, reason: String| ReadError { position: entry.position + at as u64, reason };
    let (mut at, mut found) = (0, 0);
    let mut next = entry.base_offset;
    while at < bytes.len() {
        match check_batch(&bytes[at..]) {
            Ok(header) if header.partition == run.partition && header.base_offset >= next => {
                whole(at, &header);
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
                let behind = BatchHeader::read(&bytes[at..]).map(|claims| at + claims.stride());
                let Ok(behind) = behind else { break };
                if behind < bytes.len() && check_batch(&bytes[behind..]).is_err() {
                    break;
                }
                at = behind;
            }
        }
    }
    if flaws.is_empty() && (found != entry.batches || next != entry.end_offset) {
        flaws.push(flaw(0, "the index entry does not match its batches".to_owned()));
    }
    flaws
}

/// Offsets of a partition, from the first up to the second.
pub(super) type Range = (PartitionId, Offset, Offset);

/// What a damaged segment left.
#[derive(Default)]
pub(super) struct Salvaged {
    /// Bytes of batches that are missing without a trace: with an index it tells what they were.
    pub missing: u64,
    /// With an index: all that its runs cover but what damaged entries held. It was never in the
    /// segment, as compaction and earlier repairs leave it, or is still there.
    pub accounted: Vec<Range>,
}

/// Puts what can be read of a damaged segment into the pool.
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
