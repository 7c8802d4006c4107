//! Finds a shard's runs: in index files where those are valid, and otherwise in the segments' footers.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use thalweg_io::{BLOCK, FileId, Op, OpenMode, Reactor};

use crate::files::names::file_number;
use crate::files::reread::read;
use crate::ids::{FileNumber, PartitionId};
use crate::manifest::StoredManifest;
use crate::paging::format::{Header, IndexedSegment, RECORD_BYTES, index_number, index_path, read_run};
use crate::recovery::footer::read_footer;
use crate::recovery::recover::{RecoverError, ShardPlace};
use crate::recovery::replay::FoundSegment;
use crate::recovery::truncations::Truncations;
use crate::state::runs::{RunKind, RunRef};
use crate::wal::scan::FoundGroup;

/// The footers that were read before, by file and checksum.
pub(crate) type Footers = BTreeMap<(FileNumber, u32), FoundSegment>;

/// The summary of a valid index file.
pub(crate) struct FoundIndex {
    pub file: FileNumber,
    pub segments: Vec<IndexedSegment>,
    pub pages: Vec<(PartitionId, RunRef)>,
}

/// Every segment of the manifest, in exactly one of `footers` and `indexes`.
#[derive(Default)]
pub(crate) struct FoundRuns {
    pub footers: Vec<FoundSegment>,
    pub indexes: Vec<FoundIndex>,
    /// The other index files.
    pub unused: Vec<FileNumber>,
}

impl FoundRuns {
    pub(crate) fn of_footers(footers: Vec<FoundSegment>) -> FoundRuns {
        FoundRuns { footers, ..FoundRuns::default() }
    }

    /// Reuses footers from `known` instead of reading them. After an error, `known` keeps those read so far.
    pub(super) async fn read(
        reactor: &Reactor,
        place: &ShardPlace,
        loaded: &StoredManifest,
        known: &mut Footers,
    ) -> Result<FoundRuns, RecoverError> {
        let listed = reactor.list(&place.dir).await;
        let entries = listed.map_err(|source| RecoverError::Io { path: place.dir.clone(), source })?;
        let lengths =
            BTreeMap::from_iter(entries.iter().filter_map(|it| Some((file_number(&it.name)?, it.len))));
        let (mut found, mut covered) = (FoundRuns::default(), BTreeSet::new());
        // Newest first: a crash may have left an index file beside its replacement.
        for file in entries.iter().rev().filter_map(|entry| index_number(&entry.name)) {
            // Reading its footer reports a segment that is missing or has another length.
            let is_current = |segment: &IndexedSegment| {
                let meta = loaded.manifest.segments.get(&segment.file);
                let length = lengths.get(&segment.file).copied();
                meta.is_some_and(|meta| {
                    meta.footer_crc == segment.footer_crc && Some(meta.file_bytes) == length
                }) && !loaded.manifest.is_clipped(segment.file)
                    && !covered.contains(&segment.file)
            };
            match read_summary(reactor, place, file).await {
                // An older release does not know which numbers index files have taken.
                Some(index) if index.segments.iter().all(is_current) && !loaded.manifest.knows(file) => {
                    covered.extend(index.segments.iter().map(|segment| segment.file));
                    found.indexes.push(index);
                }
                _ => found.unused.push(file),
            }
        }
        found.indexes.reverse();
        let uncovered = || loaded.manifest.segments.values().filter(|meta| !covered.contains(&meta.file));
        for meta in uncovered() {
            if let Entry::Vacant(new) = known.entry((meta.file, meta.footer_crc)) {
                new.insert(read_footer(reactor, place, meta).await?);
            }
        }
        found.footers.extend(uncovered().filter_map(|meta| known.remove(&(meta.file, meta.footer_crc))));
        Ok(found)
    }

    /// Reads footers in place of the index files that a truncation affects: replay needs the runs to clip.
    pub(super) async fn discard_truncated(
        &mut self,
        reactor: &Reactor,
        place: &ShardPlace,
        loaded: &StoredManifest,
        groups: &[FoundGroup],
    ) -> Result<(), RecoverError> {
        let truncations = Truncations::collect(groups);
        let is_truncated = |(id, page): &(PartitionId, RunRef)| truncations.reach_below(*id, page.end_offset);
        self.discard(reactor, place, loaded, |index| index.pages.iter().any(is_truncated)).await
    }

    /// Reads footers in place of the index files for which `is_unusable` returns true.
    pub(super) async fn discard(
        &mut self,
        reactor: &Reactor,
        place: &ShardPlace,
        loaded: &StoredManifest,
        is_unusable: impl Fn(&FoundIndex) -> bool,
    ) -> Result<(), RecoverError> {
        for index in Vec::from_iter(self.indexes.extract_if(.., |index| is_unusable(index))) {
            self.unused.push(index.file);
            for segment in &index.segments {
                self.footers
                    .push(read_footer(reactor, place, &loaded.manifest.segments[&segment.file]).await?);
            }
        }
        Ok(())
    }
}

/// None if the index file is unreadable, is corrupt, or belongs to another shard.
async fn read_summary(reactor: &Reactor, place: &ShardPlace, file: FileNumber) -> Option<FoundIndex> {
    let (id, len) = reactor.open(index_path(&place.dir, file), OpenMode::Read).await.ok()?;
    let found = decode_summary(reactor, place, file, id, len).await;
    let _ = reactor.run(Op::Close { file: id }).await;
    found
}

async fn decode_summary(
    reactor: &Reactor,
    place: &ShardPlace,
    file: FileNumber,
    id: FileId,
    len: u64,
) -> Option<FoundIndex> {
    let header = Header::read(&read(reactor, id, 0, BLOCK).await.ok()?).ok()?;
    let is_ours =
        (header.directory, header.shard, header.file) == (place.superblock.directory, place.shard, file);
    if !is_ours || header.summary_bytes() > len {
        return None;
    }
    let bytes = read(reactor, id, 0, header.summary_bytes() as usize).await.ok()?;
    let summary = Some(&bytes[RECORD_BYTES..]).filter(|it| crc32c::crc32c(it) == header.summary_crc)?;
    let (segments, pages) = summary.split_at(header.segments as usize * RECORD_BYTES);
    // A CRC over records that end with their own CRCs is the same for any valid records, misplaced ones too.
    let mut next_entry = (bytes.len() / RECORD_BYTES) as u64;
    let page = |record| {
        let (id, page) = read_run(record, RunKind::Page).ok()?;
        let is_next = (page.file, page.first_entry.into()) == (file, next_entry);
        next_entry += u64::from(page.entry_count);
        is_next.then_some((id, page))
    };
    Some(FoundIndex {
        file,
        segments: segments
            .chunks(RECORD_BYTES)
            .map(|it| IndexedSegment::read(it).ok())
            .collect::<Option<_>>()?,
        pages: pages.chunks(RECORD_BYTES).map(page).collect::<Option<_>>()?,
    })
}
