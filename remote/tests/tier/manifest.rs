//! An independent reader of manifest format 2, which follows `docs/internals/format.md` and uses no product
//! code.
//!
//! It keeps what a reader of records needs, and skips the state of garbage collection and of the scrub.

use std::collections::BTreeMap;

use bytes::{Buf, Bytes};

const HEADER_BYTES: usize = 72;

/// One partition's part of an object, or the summary of an index page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Run {
    pub(crate) file: u64,
    pub(crate) base: u64,
    pub(crate) end: u64,
    pub(crate) bytes: u64,
    pub(crate) records: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Partition {
    pub(crate) id: u32,
    pub(crate) name: String,
    pub(crate) start: u64,
    pub(crate) runs: Vec<Run>,
}

impl Partition {
    pub(crate) fn end(&self) -> u64 {
        self.runs.last().map_or(self.start, |last| last.end)
    }

    fn drop_trimmed(&mut self) {
        self.runs.retain(|run| run.end > self.start);
    }
}

/// The length and checksum of an object or a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Stored {
    pub(crate) bytes: u64,
    pub(crate) crc: u32,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Manifest {
    pub(crate) version: u64,
    crc: u32,
    /// By their numbers.
    pub(crate) partitions: BTreeMap<u32, Partition>,
    /// Objects and pages. It also has those that no run refers to any more.
    pub(crate) files: BTreeMap<u64, Stored>,
    /// For each page, the first of its runs that has not moved back to the root.
    pages: BTreeMap<u64, usize>,
}

/// The bytes that are left, and the bases of the differences in them.
#[derive(Default)]
struct Reader {
    rest: Bytes,
    file: u64,
    number: u64,
    end: u64,
}

impl Reader {
    fn n(&mut self) -> u64 {
        let byte = u64::from(self.rest.get_u8());
        if byte < 0x80 { byte } else { (byte & 0x7f) | (self.n() << 7) }
    }

    fn d(&mut self, base: u64) -> u64 {
        let zigzag = self.n();
        base.wrapping_add((zigzag >> 1) ^ (zigzag & 1).wrapping_neg())
    }

    fn skip(&mut self, varints: usize) {
        (0..varints).for_each(|_| _ = self.n());
    }

    fn list<T>(&mut self, mut item: impl FnMut(&mut Reader) -> T) -> Vec<T> {
        (0..self.n()).map(|_| item(self)).collect()
    }

    fn file(&mut self) -> u64 {
        self.file = self.d(self.file);
        self.file
    }

    fn number(&mut self) -> u32 {
        self.number = self.d(self.number);
        self.number.try_into().unwrap()
    }

    /// Skips a list whose items are a file and so many numbers.
    fn skip_files(&mut self, varints: usize) {
        self.list(|it| {
            it.file();
            it.skip(varints);
        });
    }

    fn run(&mut self, file: u64) -> Run {
        self.skip(3); // written_as, first_entry, entry_count
        let (base, offsets) = (self.d(self.end), self.n());
        self.end = base + offsets;
        self.skip(2); // timestamps
        Run { file, base, end: self.end, bytes: self.n(), records: self.d(offsets) }
    }

    fn partition(&mut self) -> (u32, Partition) {
        let (number, id, start) = (self.rest.get_u32_le(), self.rest.get_u32_le(), self.rest.get_u64_le());
        let optional_settings = (self.rest.get_u8() & 0b11_1110).count_ones() as usize;
        self.rest.advance(8 * optional_settings + 8 + 2 * 9); // and tombstone_age_ms, retention
        let length = self.n() as usize;
        let name = String::from_utf8(self.rest.split_to(length).into()).unwrap();
        (number, Partition { id, name, start, runs: Vec::new() })
    }
}

/// The latest snapshot up to this version.
pub(crate) fn snapshot_of(version: &[u8]) -> u64 {
    (&version[24..]).get_u64_le()
}

impl Manifest {
    /// Applies a snapshot to an empty manifest, or else the next version.
    pub(crate) fn apply(&mut self, number: u64, version: &Bytes) {
        let mut header = version.strip_prefix(b"TLWHIS\0").expect("a version");
        std::assert_matches!(header.get_u8(), 2 | 3, "its format");
        let (crc, previous) = (header.get_u32_le(), header.get_u32_le());
        assert_eq!((crc, header.get_u64_le()), (crc32c::crc32c(&version[12..]), number));
        let mut reader = Reader { rest: version.slice(HEADER_BYTES..), ..Reader::default() };
        if self.version == 0 {
            assert_eq!(snapshot_of(version), number, "it is a snapshot");
            self.read_snapshot(&mut reader);
        } else {
            assert_eq!((number, previous), (self.version + 1, self.crc), "it follows its predecessor");
            reader.list(|it| self.read_change(it));
        }
        assert!(reader.rest.is_empty(), "version {number} has bytes after its end");
        (self.version, self.crc) = (number, crc);
    }

    fn read_object(&mut self, from: &mut Reader) -> u64 {
        let (file, bytes) = (from.file(), from.n());
        from.skip(1); // footer_position
        self.files.insert(file, Stored { bytes, crc: from.rest.get_u32_le() });
        from.skip(1); // created_ms
        file
    }

    fn read_page(&mut self, from: &mut Reader) -> u64 {
        let file = from.file();
        self.files.insert(file, Stored { bytes: from.n(), crc: from.rest.get_u32_le() });
        self.pages.insert(file, 0);
        file
    }

    fn read_paged_runs(&mut self, from: &mut Reader) -> Vec<Run> {
        from.list(|it| {
            let file = self.read_object(it);
            it.run(file)
        })
    }

    fn read_snapshot(&mut self, from: &mut Reader) {
        from.skip(4); // next_partition, scrub_next, paged_objects, paged_bytes
        from.list(|it| {
            self.read_object(it);
            it.skip(2); // live_runs, live_bytes
        });
        from.skip_files(0); // dirty
        from.list(|it| {
            let (page, _, first) = (self.read_page(it), it.number(), it.n());
            self.pages.insert(page, first as usize);
            it.skip(4); // is_live, has_shared, scrubbed_at, scrub_next
        });
        from.skip_files(2); // garbage
        from.skip_files(1); // settled
        from.list(|it| {
            let (number, partition) = it.partition();
            let runs = it.list(|it| {
                let file = it.file();
                it.run(file)
            });
            self.partitions.insert(number, Partition { runs, ..partition });
        });
    }

    fn read_change(&mut self, from: &mut Reader) {
        match from.rest.get_u8() {
            1 => {
                let (number, mut partition) = from.partition();
                partition.runs = self.partitions.remove(&number).map(|old| old.runs).unwrap_or_default();
                partition.drop_trimmed();
                self.partitions.insert(number, partition);
            }
            2 => _ = self.partitions.remove(&from.number()).expect("the partition exists"),
            3 => {
                let (file, replaces) = (self.read_object(from), from.list(Reader::file));
                for (number, new) in from.list(|it| (it.number(), it.run(file))) {
                    let overlaps = |old: &Run| old.base < new.end && new.base < old.end || new.covers(old);
                    self.replace(number, new, |old| replaces.contains(&old.file) && overlaps(old));
                }
            }
            4 | 5 => _ = from.file(),
            6 => {
                let (number, page) = (from.number(), self.read_page(from));
                let summary = from.run(page);
                self.replace(number, summary, |old| summary.covers(old));
            }
            7 => {
                let (page, first) = (from.file(), from.n() as usize);
                let mut runs = self.read_paged_runs(from);
                assert_eq!(self.pages.insert(page, first + runs.len()), Some(first));
                runs.extend(from.list(|it| it.run(page)));
                self.replace_page(page, &runs);
            }
            8 => {
                from.skip_files(1); // ranges
                from.skip_files(2); // garbage
            }
            9 => from.skip_files(0),
            10 => {
                from.skip_files(0);
                from.skip(1);
            }
            change => panic!("there is no change {change}"),
        }
    }

    fn replace(&mut self, partition: u32, new: Run, is_replaced: impl Fn(&Run) -> bool) {
        let runs = &mut self.partitions.get_mut(&partition).expect("the partition exists").runs;
        runs.retain(|old| !is_replaced(old));
        runs.insert(runs.partition_point(|it| it.base < new.base), new);
    }

    /// It does nothing if the page has been dropped.
    fn replace_page(&mut self, page: u64, runs: &[Run]) {
        for partition in self.partitions.values_mut() {
            if let Some(at) = partition.runs.iter().position(|run| run.file == page) {
                partition.runs.splice(at..=at, runs.iter().copied());
                partition.drop_trimmed();
            }
        }
    }

    pub(crate) fn runs(&self) -> impl Iterator<Item = &Run> {
        self.partitions.values().flat_map(|partition| &partition.runs)
    }

    /// The pages that partitions refer to.
    pub(crate) fn live_pages(&self) -> Vec<u64> {
        self.runs().map(|run| run.file).filter(|file| self.pages.contains_key(file)).collect()
    }

    /// Replaces the summary of a page with the runs in its bytes.
    pub(crate) fn expand(&mut self, page: u64, bytes: &Bytes) {
        assert_eq!(Stored::of(bytes), self.files[&page], "page {page:x}");
        assert!(bytes.starts_with(b"TLWPAG\0") && matches!(bytes[7], 1 | 2));
        let runs = self.read_paged_runs(&mut Reader { rest: bytes.slice(8..), ..Reader::default() });
        self.replace_page(page, &runs[self.pages[&page]..]);
    }
}

impl Run {
    fn covers(&self, other: &Run) -> bool {
        self.base <= other.base && other.end <= self.end
    }
}

impl Stored {
    pub(crate) fn of(bytes: &[u8]) -> Stored {
        Stored { bytes: bytes.len() as u64, crc: crc32c::crc32c(bytes) }
    }
}
