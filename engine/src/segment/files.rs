//! Segment files kept open, at most `read.open_files_max` of them.

use std::cell::{Cell, RefCell};
use std::path::PathBuf;
use std::rc::Rc;

use rustc_hash::FxHashMap;
use thalweg_io::{BLOCK, FileId, Op, OpenMode, Reactor};

use crate::ids::FileNumber;
use crate::manifest::SegmentMeta;
use crate::planted::{Planted, planted};
use crate::scheduler::{Class, Scheduler};
use crate::segment::entry::{ENTRY_BYTES, IndexEntry};
use crate::segment::fault::ReadFault;
use crate::segment::footer::{Footer, Trailer};
use crate::segment::read::{RunIndex, SegmentReader, Window, load_trailer};

/// The most index entries cached with open files, at 40 B each. Beyond that, all are evicted.
const INDEX_ENTRIES_MAX: usize = 100_000;
/// Fetches leave this many open files to retention, rewriting, paging and the scrub, which read one each.
pub(crate) const MAINTENANCE_FILES: u32 = 4;

/// An open segment file. It is closed once it has been evicted or forgotten, and has no readers.
pub(crate) struct OpenSegment {
    reactor: Reactor,
    id: FileId,
    len: u64,
    trailer: Trailer,
    used: Cell<u64>,
    indexes: RefCell<Indexes>,
    /// The blocks of the last index read, if it is short. They hold neighbouring partitions' entries too.
    index_blocks: Cell<Window>,
}

/// The indexes of the runs that were read from a segment.
#[derive(Default)]
struct Indexes {
    by_first_entry: FxHashMap<u32, Rc<[IndexEntry]>>,
    /// Their entries, and two more for the overhead of each index.
    entries: usize,
}

impl OpenSegment {
    pub(crate) fn id(&self) -> FileId {
        self.id
    }

    pub(crate) fn len(&self) -> u64 {
        self.len
    }

    pub(crate) fn trailer(&self) -> &Trailer {
        &self.trailer
    }
}

impl Drop for OpenSegment {
    fn drop(&mut self) {
        // A reactor that is shut down closes everything itself, when its reads have ended.
        if !self.reactor.is_shut_down() {
            drop(self.reactor.start(Op::Close { file: self.id }));
        }
    }
}

/// A shard's cache of open segments, which evicts the least recently used first.
pub(crate) struct SegmentFiles {
    reactor: Reactor,
    open_max: usize,
    open: RefCell<FxHashMap<FileNumber, Rc<OpenSegment>>>,
    /// The segments that are being opened, with one entry for each open in flight.
    opening: RefCell<Vec<FileNumber>>,
    clock: Cell<u64>,
}

impl SegmentFiles {
    pub(crate) fn new(reactor: Reactor, open_max: usize) -> SegmentFiles {
        SegmentFiles {
            reactor,
            open_max,
            open: RefCell::default(),
            opening: RefCell::default(),
            clock: Cell::new(0),
        }
    }

    /// The segment `number`, opened if it is not open yet.
    pub(crate) async fn open(&self, path: PathBuf, number: FileNumber) -> Result<Rc<OpenSegment>, ReadFault> {
        self.clock.set(self.clock.get() + 1);
        if let Some(open) = self.open.borrow().get(&number) {
            open.used.set(self.clock.get());
            return Ok(open.clone());
        }
        self.make_room();
        self.opening.borrow_mut().push(number);
        let opened = self.open_file(path).await;
        let at = self.opening.borrow().iter().position(|opening| *opening == number);
        // Don't cache a segment that was forgotten meanwhile: its number may now name a new segment.
        let is_kept = at.map(|at| self.opening.borrow_mut().swap_remove(at)).is_some();
        let opened = Rc::new(opened?);
        if is_kept {
            // If two fetches opened it at once, the later one uses its own handle, which is not cached.
            self.open.borrow_mut().entry(number).or_insert_with(|| opened.clone());
        }
        Ok(opened)
    }

    /// Opens a segment and reads its whole footer, as maintenance. Both are checked against the manifest.
    pub(crate) async fn footer(
        &self,
        scheduler: &Scheduler,
        path: PathBuf,
        meta: &SegmentMeta,
    ) -> Result<(Rc<OpenSegment>, Footer), ReadFault> {
        let open = self.open(path, meta.file).await?;
        let Trailer { file, footer_crc, .. } = open.trailer;
        if (file, footer_crc, open.len) != (meta.file, meta.footer_crc, meta.file_bytes) {
            return Err(ReadFault::data(open.len, "the segment does not match its manifest entry"));
        }
        let reader = SegmentReader::new(scheduler, Class::Maintenance, open.id, open.len);
        let footer = reader.load_footer(&open.trailer).await?;
        Ok((open, footer))
    }

    /// The index entries of a run. They are cached with the open file.
    pub(crate) async fn index(
        &self,
        opened: &OpenSegment,
        reader: &SegmentReader<'_>,
        run: &RunIndex,
    ) -> Result<Rc<[IndexEntry]>, ReadFault> {
        if let Some(entries) = opened.indexes.borrow().by_first_entry.get(&run.first_entry)
            && entries.len() == run.entry_count as usize
        {
            return Ok(entries.clone());
        }
        let mut blocks = opened.index_blocks.take();
        let entries = reader.run_entries(&mut blocks, 0, &opened.trailer, run).await?;
        if entries.len() * ENTRY_BYTES <= BLOCK {
            opened.index_blocks.set(blocks);
        }
        let entries: Rc<[IndexEntry]> = entries.into();
        let open = self.open.borrow();
        if open.values().map(|file| file.indexes.borrow().entries).sum::<usize>() > INDEX_ENTRIES_MAX {
            open.values().for_each(|file| drop(file.indexes.take()));
        }
        let mut indexes = opened.indexes.borrow_mut();
        indexes.entries += entries.len() + 2;
        indexes.by_first_entry.insert(run.first_entry, entries.clone());
        Ok(entries)
    }

    async fn open_file(&self, path: PathBuf) -> Result<OpenSegment, ReadFault> {
        let (id, len) = self.reactor.open(path, OpenMode::Read).await.map_err(|e| ReadFault::io(0, &e))?;
        let trailer = match load_trailer(&self.reactor, id, len).await {
            Ok(trailer) => trailer,
            Err(error) => {
                let _ = self.reactor.run(Op::Close { file: id }).await;
                return Err(error);
            }
        };
        Ok(OpenSegment {
            reactor: self.reactor.clone(),
            id,
            len,
            trailer,
            used: Cell::new(self.clock.get()),
            indexes: RefCell::default(),
            index_blocks: Cell::default(),
        })
    }

    fn make_room(&self) {
        let mut open = self.open.borrow_mut();
        while open.len() + self.opening.borrow().len() >= self.open_max && !planted(Planted::SegmentsStayOpen)
        {
            let oldest = open.iter().filter(|(_, file)| Rc::strong_count(file) == 1);
            let Some(number) = oldest.min_by_key(|(_, file)| file.used.get()).map(|(number, _)| *number)
            else {
                break;
            };
            open.remove(&number);
        }
    }

    /// Forgets a segment that is no longer part of the log. Returns true if it has no readers.
    pub(crate) fn forget(&self, number: FileNumber) -> bool {
        let mut opening = self.opening.borrow_mut();
        let before = opening.len();
        opening.retain(|opening| *opening != number);
        let idle = self.open.borrow_mut().remove(&number).is_none_or(|file| Rc::strong_count(&file) == 1);
        idle && opening.len() == before
    }

    /// Closes each file as soon as it has no readers.
    pub(crate) fn close_all(&self) {
        self.open.borrow_mut().clear();
    }

    /// Closes the files that have no readers.
    pub(crate) fn close_idle(&self) {
        self.open.borrow_mut().retain(|_, file| Rc::strong_count(file) > 1);
    }

    /// Files open at present.
    pub(crate) fn len(&self) -> usize {
        self.open.borrow().len()
    }
}
