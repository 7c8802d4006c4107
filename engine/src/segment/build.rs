//! Writes a segment: as a new file from sorted batches, or by promoting a WAL file in place.

use std::marker::PhantomData;
use std::path::PathBuf;

use thalweg_io::{AlignedBuf, AnyBackend, BLOCK, Backend, FileId, Op, OpenMode};

use crate::ids::{FileNumber, Offset, PartitionId, ShardId};
use crate::manifest::{SegmentKind, SegmentMeta};
use crate::planted::{Planted, planted};
use crate::record::cut::{Piece, check_piece};
use crate::record::{BatchHeader, BatchKind, Oldest, RunTimes, Savings, Spread};
use crate::scheduler::{Class, Scheduler};
use crate::segment::encode::Steps;
use crate::segment::entry::IndexEntry;
use crate::segment::fault::ReadFault;
use crate::segment::footer::{Footer, Run, Trailer};
use crate::segment::read::{SegmentReader, Window, load_trailer};
use crate::segment::repack::Sink;

/// An index entry covers about so many bytes: one read finds a batch. A larger batch gets its own entry, so
/// that the index tells its size, and a fetch of the batch before it does not read it. Compressed units count
/// with their unpacked bytes, which bounds the memory that reading an entry takes.
pub(crate) const ENTRY_BYTES_MIN: u32 = 64 << 10;

/// Bytes of a footer that are checked at a time, and of a promotion's copies that are written at a time.
const STEP_BYTES: usize = 128 << 10;
/// Batches that a promotion indexes between two turns of the shard. Reading each header misses the caches.
const STEP_BATCHES: usize = 64;

/// A segment that is complete, durable and verified, but not yet in the manifest.
#[derive(Clone, Debug)]
pub(crate) struct Built {
    /// The segment's manifest entry.
    pub meta: SegmentMeta,
    /// When the segment, or the newest input of its merge, was created, ms since the Unix epoch.
    pub created_ms: i64,
    /// The segment's runs, one for each of its partitions.
    pub runs: Vec<Run>,
}

/// Builds a segment's index as its batches are added.
#[derive(Debug, Default)]
pub(crate) struct IndexBuilder {
    footer: Footer,
    open: bool,
    times: RunTimes,
    oldest: Oldest,
    saved_bytes: u64,
    /// The times of the last entry's own batches.
    entry_oldest: Oldest,
    entry_newest_ms: i64,
    entry_unpacked_bytes: u32,
}

impl IndexBuilder {
    /// Starts the run of a partition; partitions come in ascending order.
    pub(crate) fn begin_run(&mut self, partition: PartitionId, base_offset: Offset) {
        self.footer.runs.push(Run {
            partition,
            entry_count: 0,
            first_entry: self.footer.entries.len() as u32,
            compacted: false,
            base_offset,
            end_offset: base_offset,
            min_timestamp_ms: 0,
            max_timestamp_ms: i64::MIN,
            spread: Spread::UNKNOWN,
            bytes: 0,
            savings: Savings::default(),
            records: 0,
        });
        self.open = false;
        self.times = RunTimes::default();
        self.oldest = Oldest::default();
        self.saved_bytes = 0;
    }

    /// Adds the next batch of the run, which lies at `position`.
    pub(crate) fn add(&mut self, header: &BatchHeader, position: u64) {
        let Some(run) = self.footer.runs.last_mut() else { return };
        let stride = header.stride() as u32;
        // The log start offset may lie inside a batch, which is then kept whole.
        run.base_offset = run.base_offset.min(header.base_offset);
        run.end_offset = header.end_offset();
        self.times.add(header);
        (run.min_timestamp_ms, run.max_timestamp_ms) = self.times.finish();
        run.bytes += u64::from(stride);
        run.records += u64::from(header.record_count);
        let unpacked_bytes = header.unpacked_len().next_multiple_of(8);
        self.saved_bytes += u64::from(unpacked_bytes - stride);
        run.savings = Savings::of(self.saved_bytes);
        let continues = |entry: &IndexEntry| {
            self.entry_unpacked_bytes < ENTRY_BYTES_MIN
                && unpacked_bytes <= ENTRY_BYTES_MIN
                && entry.position + u64::from(entry.bytes) == position
        };
        if !self.open || !self.footer.entries.last().is_some_and(continues) {
            self.open = true;
            self.entry_oldest = Oldest::default();
            self.entry_newest_ms = i64::MIN;
            self.entry_unpacked_bytes = 0;
            run.entry_count += 1;
            self.footer.entries.push(IndexEntry {
                base_offset: header.base_offset,
                end_offset: header.base_offset,
                position,
                max_timestamp_ms: i64::MIN,
                bytes: 0,
                batches: 0,
                expansion: 0,
                spread: Spread::UNKNOWN,
                behind_s: 0,
            });
        }
        let entry = self.footer.entries.last_mut().expect("the run has an entry");
        entry.end_offset = header.end_offset();
        entry.max_timestamp_ms = run.max_timestamp_ms;
        entry.bytes += stride;
        entry.batches += 1;
        self.entry_unpacked_bytes += unpacked_bytes;
        entry.set_expansion(self.entry_unpacked_bytes);
        if header.record_count > 0 || header.kind == BatchKind::Opaque {
            self.oldest.add(header.max_timestamp_ms, header.spread);
            self.entry_oldest.add(header.max_timestamp_ms, header.spread);
            self.entry_newest_ms = self.entry_newest_ms.max(header.max_timestamp_ms);
        }
        run.spread = self.oldest.spread(run.max_timestamp_ms);
        entry.set_times(self.entry_oldest, self.entry_newest_ms);
    }

    pub(crate) fn into_footer(self) -> Footer {
        self.footer
    }

    /// Ends the run: it covers offsets up to `end_offset`, whether their records are kept or not.
    pub(crate) fn end_run(&mut self, end_offset: Offset, compacted: bool) {
        let Some(run) = self.footer.runs.last_mut() else { return };
        run.end_offset = run.end_offset.max(end_offset);
        run.compacted = compacted;
    }
}

/// The fields of a segment's trailer that identify the segment and its origin.
#[derive(Clone, Copy, Debug)]
pub struct SegmentIdentity {
    /// The segment's file number.
    pub file: FileNumber,
    /// Identity of the data directory.
    pub directory: u128,
    /// The shard.
    pub shard: ShardId,
    /// How the segment was created.
    pub kind: SegmentKind,
    /// When the segment, or the newest input of its merge, was created, ms since the Unix epoch.
    pub created_ms: i64,
    /// The sequence after the last WAL file whose batches it holds. 0 if it was not sealed from the WAL.
    pub sequence_end: u64,
}

impl SegmentIdentity {
    pub(super) fn trailer(&self, footer_position: u64, batch_bytes: u64) -> Trailer {
        Trailer {
            footer_crc: 0,
            footer_position,
            entry_count: 0,
            run_count: 0,
            file: self.file,
            directory: self.directory,
            shard: self.shard,
            kind: self.kind,
            created_ms: self.created_ms,
            batch_bytes,
            sequence_end: self.sequence_end,
        }
    }
}

/// Writes a new segment file.
pub(crate) struct SegmentWriter<'a, B: Backend = AnyBackend> {
    scheduler: &'a Scheduler,
    identity: SegmentIdentity,
    temporary: PathBuf,
    path: PathBuf,
    file: FileId,
    buf: AlignedBuf,
    filled: usize,
    written: u64,
    index: IndexBuilder,
    backend: PhantomData<fn() -> B>,
}

impl<'a> SegmentWriter<'a> {
    /// Starts a segment under a temporary name beside `path`.
    ///
    /// # Errors
    /// If the file can't be created.
    pub(crate) async fn create(
        scheduler: &'a Scheduler,
        path: PathBuf,
        identity: SegmentIdentity,
    ) -> std::io::Result<Self> {
        let reactor = scheduler.reactor();
        let temporary = path.with_extension("tmp");
        let (file, _) = reactor.open(&temporary, OpenMode::CreateNew).await?;
        Ok(SegmentWriter {
            scheduler,
            identity,
            temporary,
            path,
            file,
            buf: write_buffer(scheduler),
            filled: 0,
            written: 0,
            index: IndexBuilder::default(),
            backend: PhantomData,
        })
    }

    /// Starts the run of a partition; partitions come in ascending order.
    pub(crate) fn begin_run(&mut self, partition: PartitionId, base_offset: Offset) {
        self.index.begin_run(partition, base_offset);
    }

    /// Ends the run.
    pub(crate) fn end_run(&mut self, end_offset: Offset, compacted: bool) {
        self.index.end_run(end_offset, compacted);
    }

    /// Bytes of batches so far.
    pub(crate) fn bytes(&self) -> u64 {
        self.written + self.filled as u64
    }

    async fn flush_full(&mut self) -> std::io::Result<()> {
        if self.filled == self.buf.len() { self.flush(self.filled).await } else { Ok(()) }
    }

    async fn flush(&mut self, len: usize) -> std::io::Result<()> {
        let mut full = std::mem::replace(&mut self.buf, write_buffer(self.scheduler));
        full[self.filled..len].fill(0);
        full.set_len(len);
        self.scheduler.write(self.file, self.written, full).await?;
        (self.written, self.filled) = (self.written + len as u64, 0);
        Ok(())
    }

    /// Writes the footer, makes the file durable under its name, and reads it back to check it.
    ///
    /// # Errors
    /// If an I/O operation fails, or the data read back differs from the data written.
    pub(crate) async fn finish(mut self) -> std::io::Result<Built> {
        match self.write_footer().await {
            Ok(trailer) => Ok(built(&trailer, self.index.footer.runs)),
            Err(error) => {
                self.abandon().await;
                Err(error)
            }
        }
    }

    async fn write_footer(&mut self) -> std::io::Result<Trailer> {
        let batch_bytes = self.bytes();
        let len = self.filled.next_multiple_of(BLOCK);
        if len > 0 {
            self.flush(len).await?;
        }
        let mut trailer = self.identity.trailer(self.written, batch_bytes);
        write_footer(self.scheduler, self.file, &self.index.footer, &mut trailer).await?;
        let reactor = self.scheduler.reactor();
        if !planted(Planted::SegmentNotSynced) {
            reactor.run(Op::Sync { file: self.file }).await?;
        }
        let checked =
            check_segment(self.scheduler, self.file, &trailer, &self.index.footer, |_, _| false).await;
        let checked = if planted(Planted::SegmentNotReadBack) { Ok(()) } else { checked };
        checked.map_err(|error| std::io::Error::other(format!("reading it back: {error}")))?;
        let (from, to) = (self.temporary.clone(), self.path.clone());
        match planted(Planted::NoDirectorySyncOfSegment) {
            true => reactor.run(Op::Rename { from, to }).await?,
            false => self.scheduler.put(from, to).await?,
        }
        reactor.run(Op::Close { file: self.file }).await?;
        Ok(trailer)
    }

    /// Removes the unfinished segment. Errors are ignored, because the next open cleans up too.
    pub(crate) async fn abandon(self) {
        let reactor = self.scheduler.reactor();
        let _ = reactor.run(Op::Close { file: self.file }).await;
        let _ = reactor.run(Op::Remove { path: self.temporary }).await;
        // The file has its final name if `finish` failed after the rename. Nothing refers to it yet.
        let _ = reactor.run(Op::Remove { path: self.path }).await;
    }
}

impl Sink for SegmentWriter<'_> {
    async fn put(&mut self, header: &BatchHeader, batch: &[u8]) -> std::io::Result<()> {
        self.index.add(header, self.bytes());
        let mut rest = batch;
        while !rest.is_empty() {
            let take = rest.len().min(self.buf.len() - self.filled);
            self.buf[self.filled..self.filled + take].copy_from_slice(&rest[..take]);
            self.filled += take;
            rest = &rest[take..];
            self.flush_full().await?;
        }
        let padding = header.stride() - batch.len();
        // Batches are padded to 8 and the buffer's length is a multiple of 8, so padding never splits.
        self.buf[self.filled..self.filled + padding].fill(0);
        self.filled += padding;
        self.flush_full().await
    }
}

/// A buffer for one write request. The scheduler allows a larger one when maintenance is behind.
fn write_buffer(scheduler: &Scheduler) -> AlignedBuf {
    AlignedBuf::to_fill(scheduler.request_bytes(Class::Maintenance))
}

fn built(trailer: &Trailer, runs: Vec<Run>) -> Built {
    let meta = SegmentMeta {
        file: trailer.file,
        file_bytes: trailer.file_bytes(),
        footer_crc: trailer.footer_crc,
        runs: trailer.run_count,
        kind: trailer.kind,
        batch_bytes: trailer.batch_bytes,
    };
    Built { meta, created_ms: trailer.created_ms, runs }
}

/// Writes footer and trailer at `trailer.footer_position`.
async fn write_footer(
    scheduler: &Scheduler,
    file: FileId,
    footer: &Footer,
    trailer: &mut Trailer,
) -> std::io::Result<()> {
    let mut position = trailer.footer_position;
    for step in Steps::new(footer, trailer) {
        scheduler.write(file, position, AlignedBuf::padded(&step)).await?;
        position += step.len() as u64;
    }
    Ok(())
}

/// Reads a segment's trailer and footer, and checks that they are the ones written.
async fn check_footer(scheduler: &Scheduler, file: FileId, trailer: &Trailer) -> Result<(), ReadFault> {
    let len = trailer.file_bytes();
    let found = load_trailer(scheduler.reactor(), file, len).await?;
    if found != *trailer {
        return Err(ReadFault::data(len, "the trailer is not the one written"));
    }
    let reader = SegmentReader::new(scheduler, Class::Maintenance, file, len);
    let (mut at, end) = (trailer.footer_position, trailer.footer_position + trailer.footer_bytes());
    let mut crc = 0;
    while at < end {
        let step = (end - at).min(STEP_BYTES as u64);
        crc = crc32c::crc32c_append(crc, &reader.load(at, step as usize).await?);
        at += step;
    }
    if crc != trailer.footer_crc {
        return Err(ReadFault::data(trailer.footer_position, "the footer is not the one written"));
    }
    Ok(())
}

/// Reads a whole segment and checks every batch against the index, except those that are removed.
///
/// # Errors
/// [`ReadFault`] at the first read error or corruption.
pub(crate) async fn check_segment(
    scheduler: &Scheduler,
    file: FileId,
    trailer: &Trailer,
    footer: &Footer,
    is_removed: impl Fn(PartitionId, Offset) -> bool,
) -> Result<(), ReadFault> {
    check_footer(scheduler, file, trailer).await?;
    let reader = SegmentReader::new(scheduler, Class::Maintenance, file, trailer.file_bytes());
    let mut window = Window::default();
    let (entries, runs) = footer.in_file_order(is_removed);
    for (at, (entry, run)) in entries.iter().zip(runs).enumerate() {
        let bytes = reader.entry_bytes(&mut window, entry, &entries[at + 1..]).await?;
        let piece = Piece { bytes, position: entry.position };
        check_piece(&piece, &entry.expected(), run.partition).map_err(ReadFault::from)?;
    }
    Ok(())
}

/// Turns a full WAL file into a segment in place. As a [`Sink`], it takes copies of some runs, which go after
/// the file's last group.
pub(crate) struct Promotion<'a> {
    scheduler: &'a Scheduler,
    pub index: IndexBuilder,
    indexed: usize,
    /// Where the groups end.
    end: u64,
    copies: Vec<u8>,
}

impl<'a> Promotion<'a> {
    pub(crate) fn new(scheduler: &'a Scheduler, end: u64) -> Promotion<'a> {
        Promotion { scheduler, index: IndexBuilder::default(), indexed: 0, end, copies: Vec::new() }
    }

    /// Indexes the next batch of the run, which lies at `position`.
    pub(crate) async fn add(&mut self, header: &BatchHeader, position: u64) {
        self.index.add(header, position);
        self.indexed += 1;
        if self.indexed.is_multiple_of(STEP_BATCHES) {
            self.scheduler.reactor().yield_now().await;
        }
    }

    /// Writes the copies and the footer, and truncates the rest of the file. It reads back only what it has
    /// written, because the groups don't change.
    ///
    /// # Errors
    /// If an I/O operation fails, or the data read back differs from the data written.
    pub(crate) async fn finish(self, file: FileId, identity: SegmentIdentity) -> std::io::Result<Built> {
        let Promotion { scheduler, index, end, copies, .. } = self;
        let batch_bytes = index.footer.runs.iter().map(|run| run.bytes).sum();
        for (position, step) in (end..).step_by(STEP_BYTES).zip(copies.chunks(STEP_BYTES)) {
            scheduler.write(file, position, AlignedBuf::padded(step)).await?;
        }
        let mut trailer = identity.trailer(end + copies.len().next_multiple_of(BLOCK) as u64, batch_bytes);
        write_footer(scheduler, file, &index.footer, &mut trailer).await?;
        let reactor = scheduler.reactor();
        // Sync before truncating: recovery treats a short WAL file without an intact trailer as corrupt.
        reactor.run(Op::Sync { file }).await?;
        reactor.run(Op::Truncate { file, len: trailer.file_bytes() }).await?;
        reactor.run(Op::Sync { file }).await?;
        let Footer { entries, runs } = index.footer;
        let is_copy = |run: &Run| entries.get(run.first_entry as usize).is_some_and(|it| it.position >= end);
        let copied = Footer { runs: runs.iter().copied().filter(is_copy).collect(), entries };
        let checked = check_segment(scheduler, file, &trailer, &copied, |_, _| false).await;
        checked.map_err(|error| std::io::Error::other(format!("reading it back: {error}")))?;
        Ok(built(&trailer, runs))
    }
}

impl Sink for Promotion<'_> {
    async fn put(&mut self, header: &BatchHeader, stored: &[u8]) -> std::io::Result<()> {
        let at = self.copies.len();
        self.copies.extend_from_slice(stored);
        self.copies.resize(at + header.stride(), 0);
        self.add(header, self.end + at as u64).await;
        Ok(())
    }
}
