//! Reads a segment's trailer, index entries and batch bytes. Trailers and entries are verified here.

use std::io;
use std::ops::Range;

use thalweg_io::{AlignedBuf, BLOCK, Backend, FileId, Reactor, View};

use crate::ids::Offset;
use crate::planted::{Planted, planted};
use crate::scheduler::{Class, Resource, Scheduler};
use crate::segment::entry::{ENTRY_BYTES, IndexEntry};
use crate::segment::fault::ReadFault;
use crate::segment::footer::{Footer, Run, TRAILER_BYTES, Trailer, decode_footer};

/// A segment is unreadable or corrupt.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("byte {position}: {reason}")]
pub struct ReadError {
    /// Byte in the file.
    pub position: u64,
    /// What is wrong.
    pub reason: String,
}

impl ReadError {
    pub(crate) fn new(position: u64, reason: impl ToString) -> ReadError {
        ReadError { position, reason: reason.to_string() }
    }
}

/// Reads and checks the trailer of a file of `len` bytes.
///
/// # Errors
/// [`ReadError`] if the read fails, or the file does not end with a valid trailer for its length.
pub(crate) async fn read_trailer<B: Backend>(
    reactor: &Reactor<B>,
    file: FileId,
    len: u64,
) -> Result<Trailer, ReadError> {
    Ok(load_trailer(reactor, file, len).await?)
}

/// As [`read_trailer`], with the origin of a failure.
pub(crate) async fn load_trailer<B: Backend>(
    reactor: &Reactor<B>,
    file: FileId,
    len: u64,
) -> Result<Trailer, ReadFault> {
    if len < BLOCK as u64 || !len.is_multiple_of(BLOCK as u64) {
        return Err(ReadFault::data(0, format!("{len} B is not a valid segment length")));
    }
    let position = len - BLOCK as u64;
    let (buf, read) = reactor.read(file, position, AlignedBuf::zeroed(BLOCK)).await;
    let whole =
        read.and_then(|read| if read == BLOCK { Ok(()) } else { Err(io::ErrorKind::UnexpectedEof.into()) });
    whole.map_err(|error| ReadFault::io(position, &error))?;
    let trailer = Trailer::read(&buf[BLOCK - TRAILER_BYTES..])
        .map_err(|error| ReadFault::data(len - TRAILER_BYTES as u64, error))?;
    if trailer.file_bytes() != len {
        let reason = format!("the file has {len} B, its trailer says {}", trailer.file_bytes());
        return Err(ReadFault::data(len - TRAILER_BYTES as u64, reason));
    }
    Ok(trailer)
}

/// The size of a read-ahead, for reads that are mostly sequential.
pub(crate) const WINDOW_BYTES: usize = 128 << 10;
/// The bounds of what one request is taken to cost, in bytes. Cloud volumes count a larger one as several.
const REQUEST_COST_BYTES: (u64, u64) = (32 << 10, 256 << 10);

/// Where a run's index entries are, and what they should describe.
pub(crate) struct RunIndex {
    pub first_entry: u32,
    pub entry_count: u32,
    pub offsets: Range<Offset>,
    pub bytes: u64,
}

impl RunIndex {
    /// Whether these can be the entries of the run, if it was written with the end offset `end`.
    fn matches(&self, entries: &[IndexEntry], end: Offset) -> bool {
        entries.iter().all(|entry| self.offsets.start <= entry.base_offset && entry.end_offset <= end)
            && entries.is_sorted_by(|before, after| before.end_offset <= after.base_offset)
            && entries.iter().map(|entry| u64::from(entry.bytes)).sum::<u64>() == self.bytes
    }
}

/// The cached bytes around the last read.
#[derive(Debug, Default)]
pub(crate) struct Window {
    bytes: Option<(u64, View)>,
}

impl Window {
    fn find(&self, position: u64, len: usize) -> Option<View> {
        let (start, bytes) = self.bytes.as_ref()?;
        let at = usize::try_from(position.checked_sub(*start)?).ok()?;
        (at + len <= bytes.len()).then(|| bytes.slice(at..at + len))
    }
}

/// Reads from one open segment.
pub(crate) struct SegmentReader<'a> {
    scheduler: &'a Scheduler,
    class: Class,
    file: FileId,
    len: u64,
}

impl<'a> SegmentReader<'a> {
    /// Reads from `file` of `len` bytes, through the scheduler.
    pub(crate) fn new(scheduler: &'a Scheduler, class: Class, file: FileId, len: u64) -> Self {
        SegmentReader { scheduler, class, file, len }
    }

    /// Reads `len` bytes at `position`, in the largest requests that the scheduler allows.
    ///
    /// # Errors
    /// [`ReadFault`] if a read fails or the file is shorter.
    pub(crate) async fn load(&self, position: u64, len: usize) -> Result<View, ReadFault> {
        let start = position / BLOCK as u64 * BLOCK as u64;
        let lead = (position - start) as usize;
        if position.checked_add(len as u64).is_none_or(|end| end > self.len) {
            return Err(ReadFault::data(
                position,
                format!("a read of {len} B extends past the end at byte {}", self.len),
            ));
        }
        let total = (lead + len).next_multiple_of(BLOCK);
        let read = self.scheduler.read(self.class, self.file, start, AlignedBuf::to_fill(total)).await;
        let buf = read.map_err(|(position, error)| ReadFault::io(position, &error))?;
        Ok(View::of(buf, lead + len).slice(lead..lead + len))
    }

    /// As [`load`](Self::load), from `window` if it has them. Otherwise it reads at least `window_bytes`,
    /// and keeps them in `window`.
    async fn bytes_near(
        &self,
        window: &mut Window,
        window_bytes: usize,
        position: u64,
        len: usize,
    ) -> Result<View, ReadFault> {
        if let Some(found) = window.find(position, len) {
            return Ok(found);
        }
        let start = position / BLOCK as u64 * BLOCK as u64;
        let want = (position - start) as usize + len;
        let rest = usize::try_from(self.len.saturating_sub(start)).unwrap_or(want);
        let size = want.max(window_bytes).next_multiple_of(BLOCK).min(rest);
        if size < want {
            return self.load(position, len).await; // reports the read past the end
        }
        window.bytes = Some((start, self.load(start, size).await?));
        window.find(position, len).ok_or_else(|| ReadFault::data(position, "the window is too small"))
    }

    /// The widest gap that is cheaper to read than to skip. Skipping it takes another request, which costs
    /// an operation of the device's limit, and its latency, in which half of the bandwidth could be used.
    pub(crate) fn gap_bytes_max(&self) -> usize {
        let estimate = self.scheduler.budget().estimate;
        // The result is 0 if the limit on operations is unknown.
        let per_operation = (estimate.limit(Resource::Bytes) / estimate.limit(Resource::Operations)) as u64;
        let (least, most) = REQUEST_COST_BYTES;
        per_operation.max(estimate.bytes_per_latency() / 2).clamp(least, most) as usize
    }

    /// The bytes of an index entry. Reads ahead into `window` as many of `following` as fit one request,
    /// up to the first [wide gap](Self::gap_bytes_max).
    ///
    /// # Errors
    /// As [`load`](Self::load).
    pub(crate) async fn entry_bytes(
        &self,
        window: &mut Window,
        entry: &IndexEntry,
        following: &[IndexEntry],
    ) -> Result<View, ReadFault> {
        if let Some(found) = window.find(entry.position, entry.bytes as usize) {
            return Ok(found);
        }
        let (start, limit) =
            (entry.position / BLOCK as u64 * BLOCK as u64, self.scheduler.request_bytes(self.class));
        let (mut count, mut ahead) = (0, (entry.position - start) as usize + entry.bytes as usize);
        let gap_max = self.gap_bytes_max();
        for next in following {
            let from = next.position.checked_sub(start).filter(|from| *from <= (ahead + gap_max) as u64);
            let end = from.map(|from| from as usize + next.bytes as usize);
            let Some(end) = end.filter(|end| *end <= limit) else { break };
            (count, ahead) = (count + 1, ahead.max(end));
        }
        // The next partition's run follows the last entry, and a merge probably reads it next.
        let ahead = if count == following.len() { ahead.max(WINDOW_BYTES) } else { ahead };
        self.bytes_near(window, ahead, entry.position, entry.bytes as usize).await
    }

    /// Reads a run's entries, and checks that they belong to it. A misdirected read returns entries with
    /// valid checksums too, and the records that they omit would look as if compaction had removed them.
    pub(crate) async fn run_entries(
        &self,
        window: &mut Window,
        window_bytes: usize,
        trailer: &Trailer,
        run: &RunIndex,
    ) -> Result<Vec<IndexEntry>, ReadFault> {
        let entries =
            self.entries_near(window, window_bytes, trailer, run.first_entry, run.entry_count).await?;
        if run.matches(&entries, run.offsets.end) || planted(Planted::IndexUnchecked) {
            return Ok(entries);
        }
        *window = Window::default();
        // A truncation may have shortened the run. The footer has its original end.
        let footer = self.load_footer(trailer).await?;
        let entries = &footer.entries[run.first_entry as usize..][..entries.len()];
        let is_original = |it: &Run| {
            (it.first_entry, it.base_offset) == (run.first_entry, run.offsets.start)
                && run.matches(entries, it.end_offset)
        };
        match footer.runs.iter().any(is_original) {
            true => Ok(entries.to_vec()),
            false => {
                Err(ReadFault::data(trailer.footer_position, "the index has the entries of another run"))
            }
        }
    }

    /// Reads and verifies `count` index entries from `first` on, through a window of at least `window_bytes`.
    async fn entries_near(
        &self,
        window: &mut Window,
        window_bytes: usize,
        trailer: &Trailer,
        first: u32,
        count: u32,
    ) -> Result<Vec<IndexEntry>, ReadFault> {
        if u64::from(first) + u64::from(count) > u64::from(trailer.entry_count) {
            return Err(ReadFault::data(trailer.footer_position, "the index has fewer entries"));
        }
        let position = trailer.footer_position + u64::from(first) * ENTRY_BYTES as u64;
        let bytes = self.bytes_near(window, window_bytes, position, count as usize * ENTRY_BYTES).await?;
        let each = bytes.as_chunks::<ENTRY_BYTES>().0.iter().map(|entry| IndexEntry::read(entry));
        each.collect::<Result<_, _>>().map_err(|error| ReadFault::data(position, error))
    }

    /// The whole footer.
    ///
    /// # Errors
    /// [`ReadFault`] if a read fails or the footer is corrupt.
    pub(crate) async fn load_footer(&self, trailer: &Trailer) -> Result<Footer, ReadFault> {
        let len = usize::try_from(trailer.footer_bytes())
            .map_err(|error| ReadFault::data(trailer.footer_position, error))?;
        let bytes = self.load(trailer.footer_position, len).await?;
        decode_footer(&bytes, trailer).map_err(|error| ReadFault::data(trailer.footer_position, error))
    }
}
