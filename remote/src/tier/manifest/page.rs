//! Index pages: immutable objects that list consecutive runs of one partition, each with its object.
//!
//! In the root, a page takes the place of its runs as one *summary* run.

use bytes::Bytes;
use thalweg::PartitionId;
use thalweg::detail::FileNumber;
use thalweg::internal::record::{Oldest, Savings};
use thalweg::internal::segment::Run;
use thalweg::internal::wire::{Malformed, check_crc};

use super::catalog::Placed;
use super::codec::{Decoder, Encoder};
use super::edit::ObjectMeta;

/// The most runs in a page, which then has about 40 kB.
pub(crate) const PAGE_RUNS_MAX: usize = 1024;
/// The prefix of the pages' objects.
pub(crate) const PAGES: &str = "index/";
const MAGIC: [u8; 8] = *b"TLWPAG\x00\x01";
/// That of a page in which a run has a spread.
const SPREADS_MAGIC: [u8; 8] = *b"TLWPAG\x00\x02";

pub(crate) fn page_name(file: FileNumber) -> String {
    format!("{PAGES}{:016x}", file.0)
}

pub(crate) fn page_file(name: &str) -> Option<FileNumber> {
    u64::from_str_radix(name.strip_prefix(PAGES)?, 16).ok().map(FileNumber)
}

/// A page's object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PageMeta {
    pub file: FileNumber,
    pub bytes: u64,
    /// CRC-32C of all its bytes.
    pub crc: u32,
}

/// What the root knows of a page, besides its summary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Page {
    pub meta: PageMeta,
    pub partition: u32,
    /// The runs before this one have moved back to the root.
    pub first: u32,
    /// Whether its partition refers to it. Otherwise its runs wait to be released.
    pub is_live: bool,
    /// Whether some of its objects have stayed in the root, because they have other runs too.
    pub has_shared: bool,
    /// The version at which it was written, or last scrubbed to its end.
    pub scrubbed_at: u64,
    /// The run at which the scrub continues.
    pub scrub_next: u32,
}

impl Page {
    pub(crate) fn new(meta: PageMeta, partition: u32) -> Page {
        Page { meta, partition, first: 0, is_live: true, has_shared: false, scrubbed_at: 0, scrub_next: 0 }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PagedRun {
    pub object: ObjectMeta,
    pub run: Run,
}

impl PagedRun {
    pub(crate) fn placed(&self) -> Placed {
        Placed { file: self.object.file, run: self.run }
    }

    pub(crate) fn newest_ms(&self) -> i64 {
        self.run.newest_ms(self.object.created_ms)
    }
}

/// The summary of consecutive runs, if there are any. Its entries are the runs, and both its timestamps are
/// that of the newest record, unless the first has a later arrival to record.
pub(crate) fn summarize(runs: &[PagedRun]) -> Option<Run> {
    let newest_ms = runs.iter().map(PagedRun::newest_ms).max()?.max(0);
    let mut oldest = Oldest::default();
    for run in runs.iter().map(|it| it.run).filter(|run| run.entry_count > 0) {
        oldest.add(run.max_timestamp_ms, run.spread);
    }
    Some(Run {
        partition: PartitionId(0),
        first_entry: 0,
        entry_count: runs.len() as u32,
        compacted: false,
        base_offset: runs.first()?.run.base_offset,
        end_offset: runs.last()?.run.end_offset,
        min_timestamp_ms: runs.iter().filter_map(|it| it.run.arrival_ms()).fold(newest_ms, i64::max),
        max_timestamp_ms: newest_ms,
        spread: oldest.spread(newest_ms),
        bytes: runs.iter().map(|it| it.run.bytes).sum(),
        savings: Savings::of(runs.iter().map(|it| it.run.savings.bytes()).fold(0, u64::saturating_add)),
        records: runs.iter().map(|it| it.run.records).sum(),
    })
}

pub(crate) fn encode(file: FileNumber, runs: &[PagedRun]) -> (PageMeta, Bytes) {
    let mut encoder = Encoder::default();
    encoder.out.extend_from_slice(&MAGIC);
    encoder.list(runs.iter(), Encoder::paged_run);
    let mut bytes = encoder.out;
    if encoder.needs_format_3 {
        bytes[..MAGIC.len()].copy_from_slice(&SPREADS_MAGIC);
    }
    (PageMeta { file, bytes: bytes.len() as u64, crc: crc32c::crc32c(&bytes) }, bytes.into())
}

pub(crate) fn decode(meta: &PageMeta, bytes: &[u8]) -> Result<Vec<PagedRun>, Malformed> {
    check_crc("index page", meta.crc, crc32c::crc32c(bytes))?;
    let body = bytes.strip_prefix(&MAGIC).or(bytes.strip_prefix(&SPREADS_MAGIC));
    let body = body.ok_or(Malformed::Impossible { field: "index page magic", value: 0 })?;
    Decoder::all(body, |it| it.list(Decoder::paged_run))
}
