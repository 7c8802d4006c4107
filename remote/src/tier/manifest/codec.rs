//! The parts of formats 2 and 3 of the remote manifest. A number is stored as its difference from a similar
//! one, so a run takes about 17 bytes, 5 more with a spread, and 2 more if it is compressed.
//!
//! Source: `docs/internals/format.md`, "Tiered storage in an object store".

use std::ops::Range;

use thalweg::detail::FileNumber;
use thalweg::internal::record::{Savings, Spread};
use thalweg::internal::segment::Run;
use thalweg::internal::wire::{Fields, Malformed, push_uvarint, zigzag};
use thalweg::{Offset, PartitionId};

use super::edit::{self, Change, ObjectMeta, TieredPartition, TieredRun};
use super::op::{Garbage, Op};
use super::page::{PageMeta, PagedRun};

/// The values from which the next ones are stored as differences.
#[derive(Default)]
struct Previous {
    file: u64,
    partition: u64,
    written_as: u64,
    entry_end: u64,
    offset_end: u64,
    timestamp: u64,
    created: u64,
}

#[derive(Default)]
pub(super) struct Encoder {
    pub out: Vec<u8>,
    /// Whether a run has a spread or savings, or a partition needs that format.
    pub needs_format_3: bool,
    previous: Previous,
}

impl Encoder {
    pub(super) fn number(&mut self, value: impl Into<u64>) {
        push_uvarint(&mut self.out, value.into());
    }

    pub(super) fn crc(&mut self, crc: u32) {
        self.out.extend_from_slice(&crc.to_le_bytes());
    }

    fn difference(&mut self, value: u64, from: u64) -> u64 {
        self.number(zigzag(value.wrapping_sub(from).cast_signed()));
        value
    }

    pub(super) fn list<T>(
        &mut self,
        all: impl ExactSizeIterator<Item = T>,
        mut each: impl FnMut(&mut Self, T),
    ) {
        self.number(all.len() as u64);
        all.for_each(|item| each(self, item));
    }

    pub(super) fn file(&mut self, file: FileNumber) {
        self.previous.file = self.difference(file.0, self.previous.file);
    }

    pub(super) fn range(&mut self, range: Range<u64>) {
        self.file(FileNumber(range.start));
        self.number(range.end - range.start);
    }

    pub(super) fn partition_number(&mut self, number: u32) {
        self.previous.partition = self.difference(number.into(), self.previous.partition);
    }

    pub(super) fn partition(&mut self, meta: &TieredPartition) {
        self.needs_format_3 |= meta.needs_format_3();
        edit::push_partition(&mut self.out, meta);
    }

    pub(super) fn run(&mut self, run: &Run) {
        let (min, max) = (run.min_timestamp_ms.cast_unsigned(), run.max_timestamp_ms.cast_unsigned());
        let offsets = run.end_offset.0 - run.base_offset.0;
        self.previous.written_as = self.difference(run.partition.0.into(), self.previous.written_as);
        self.difference(run.first_entry.into(), self.previous.entry_end);
        let extra = u64::from(run.savings.0) << 16 | u64::from(run.spread.0);
        self.number(extra << 32 | u64::from(run.entry_count));
        self.needs_format_3 |= extra > 0;
        self.difference(run.base_offset.0, self.previous.offset_end);
        self.number(offsets);
        self.difference(min, self.previous.timestamp);
        self.previous.timestamp = self.difference(max, min);
        self.number(run.bytes);
        self.difference(run.records, offsets);
        self.previous.entry_end = u64::from(run.first_entry) + u64::from(run.entry_count);
        self.previous.offset_end = run.end_offset.0;
    }

    pub(super) fn object(&mut self, object: &ObjectMeta) {
        self.file(object.file);
        self.number(object.bytes);
        self.difference(object.footer_position, object.bytes);
        self.crc(object.crc);
        self.previous.created = self.difference(object.created_ms.cast_unsigned(), self.previous.created);
    }

    pub(super) fn paged_run(&mut self, paged: &PagedRun) {
        self.object(&paged.object);
        self.run(&paged.run);
    }

    pub(super) fn page(&mut self, page: &PageMeta) {
        self.file(page.file);
        self.number(page.bytes);
        self.crc(page.crc);
    }

    pub(super) fn garbage(&mut self, file: FileNumber, garbage: Garbage) {
        self.file(file);
        self.number(garbage.bytes);
        self.number(garbage.is_page);
    }

    pub(super) fn op(&mut self, op: &Op) {
        match op {
            Op::Change(Change::Partition(meta)) => {
                self.out.push(1);
                self.partition(meta);
            }
            Op::Change(Change::Dropped(number)) => {
                self.out.push(2);
                self.partition_number(*number);
            }
            Op::Change(Change::Added { object, runs, replaces }) => {
                self.out.push(3);
                self.object(object);
                self.list(replaces.iter().copied(), Self::file);
                self.list(runs.iter(), |out, TieredRun { partition, run }| {
                    out.partition_number(*partition);
                    out.run(run);
                });
            }
            Op::Change(Change::Removed(file)) => {
                self.out.push(4);
                self.file(*file);
            }
            Op::Dirty(file) => {
                self.out.push(5);
                self.file(*file);
            }
            Op::PageOut { partition, page, summary } => {
                self.out.push(6);
                self.partition_number(*partition);
                self.page(page);
                self.run(summary);
            }
            Op::PageIn { page, first, runs, rest } => {
                self.out.push(7);
                self.file(*page);
                self.number(*first);
                self.list(runs.iter(), Self::paged_run);
                self.list(rest.iter(), Self::run);
            }
            Op::Settle { ranges, found } => {
                self.out.push(8);
                self.list(ranges.iter().cloned(), Self::range);
                self.list(found.iter(), |out, (file, garbage)| out.garbage(*file, *garbage));
            }
            Op::Deleted(files) => {
                self.out.push(9);
                self.list(files.iter().copied(), Self::file);
            }
            Op::Scrubbed { page, next } => {
                self.out.push(10);
                self.list(page.iter().copied(), Self::file);
                self.number(*next);
            }
        }
    }
}

pub(super) struct Decoder<'a> {
    fields: Fields<'a>,
    /// As that of an [`Encoder`], for what has been decoded so far.
    pub needs_format_3: bool,
    previous: Previous,
}

fn narrow(value: u64) -> Result<u32, Malformed> {
    u32::try_from(value).map_err(|_| Malformed::Impossible { field: "32-bit number", value })
}

fn add(start: u64, length: u64) -> Result<u64, Malformed> {
    start.checked_add(length).ok_or(Malformed::Impossible { field: "length", value: length })
}

impl<'a> Decoder<'a> {
    /// Decodes all of `bytes`.
    pub(super) fn all<T>(
        bytes: &'a [u8],
        decode: impl FnOnce(&mut Self) -> Result<T, Malformed>,
    ) -> Result<T, Malformed> {
        let mut decoder =
            Decoder { fields: Fields::new(bytes), needs_format_3: false, previous: Previous::default() };
        let decoded = decode(&mut decoder)?;
        match decoder.fields.remaining() {
            0 => Ok(decoded),
            left => Err(Malformed::Impossible { field: "bytes after the end", value: left as u64 }),
        }
    }

    pub(super) fn number(&mut self) -> Result<u64, Malformed> {
        self.fields.uvarint("number")
    }

    pub(super) fn small(&mut self) -> Result<u32, Malformed> {
        narrow(self.number()?)
    }

    pub(super) fn flag(&mut self) -> Result<bool, Malformed> {
        Ok(self.number()? != 0)
    }

    pub(super) fn crc(&mut self) -> Result<u32, Malformed> {
        self.fields.u32("crc32c")
    }

    fn difference(&mut self, from: u64) -> Result<u64, Malformed> {
        Ok(from.wrapping_add_signed(self.fields.ivarint("difference")?))
    }

    /// It allocates as it reads, so a wrong count takes no memory.
    pub(super) fn list<T>(
        &mut self,
        mut each: impl FnMut(&mut Self) -> Result<T, Malformed>,
    ) -> Result<Vec<T>, Malformed> {
        let mut all = (0..self.number()?).map(|_| each(self)).collect::<Result<Vec<_>, _>>()?;
        all.shrink_to_fit();
        Ok(all)
    }

    pub(super) fn file(&mut self) -> Result<FileNumber, Malformed> {
        self.previous.file = self.difference(self.previous.file)?;
        Ok(FileNumber(self.previous.file))
    }

    pub(super) fn range(&mut self) -> Result<Range<u64>, Malformed> {
        let start = self.file()?.0;
        Ok(start..add(start, self.number()?)?)
    }

    pub(super) fn partition_number(&mut self) -> Result<u32, Malformed> {
        self.previous.partition = self.difference(self.previous.partition)?;
        narrow(self.previous.partition)
    }

    pub(super) fn partition(&mut self) -> Result<TieredPartition, Malformed> {
        let meta = edit::read_partition(&mut self.fields)?;
        self.needs_format_3 |= meta.needs_format_3();
        Ok(meta)
    }

    pub(super) fn run(&mut self) -> Result<Run, Malformed> {
        self.previous.written_as = self.difference(self.previous.written_as)?;
        let first_entry = narrow(self.difference(self.previous.entry_end)?)?;
        let packed = self.number()?;
        let (entry_count, extra) = (packed as u32, packed >> 32);
        self.needs_format_3 |= extra > 0;
        let (base, offsets) = (self.difference(self.previous.offset_end)?, self.number()?);
        let min = self.difference(self.previous.timestamp)?;
        self.previous.timestamp = self.difference(min)?;
        self.previous.entry_end = u64::from(first_entry) + u64::from(entry_count);
        self.previous.offset_end = add(base, offsets)?;
        Ok(Run {
            partition: PartitionId(narrow(self.previous.written_as)?),
            first_entry,
            entry_count,
            compacted: false,
            base_offset: Offset(base),
            end_offset: Offset(self.previous.offset_end),
            min_timestamp_ms: min.cast_signed(),
            max_timestamp_ms: self.previous.timestamp.cast_signed(),
            spread: Spread(extra as u16),
            bytes: self.number()?,
            savings: Savings((extra >> 16) as u16),
            records: self.difference(offsets)?,
        })
    }

    pub(super) fn object(&mut self) -> Result<ObjectMeta, Malformed> {
        let (file, bytes) = (self.file()?, self.number()?);
        let (footer_position, crc) = (self.difference(bytes)?, self.crc()?);
        self.previous.created = self.difference(self.previous.created)?;
        Ok(ObjectMeta { file, bytes, footer_position, crc, created_ms: self.previous.created.cast_signed() })
    }

    pub(super) fn paged_run(&mut self) -> Result<PagedRun, Malformed> {
        Ok(PagedRun { object: self.object()?, run: self.run()? })
    }

    pub(super) fn page(&mut self) -> Result<PageMeta, Malformed> {
        Ok(PageMeta { file: self.file()?, bytes: self.number()?, crc: self.crc()? })
    }

    pub(super) fn garbage(&mut self) -> Result<(FileNumber, Garbage), Malformed> {
        Ok((self.file()?, Garbage { bytes: self.number()?, is_page: self.flag()? }))
    }

    pub(super) fn op(&mut self) -> Result<Op, Malformed> {
        let tiered = |it: &mut Self| Ok(TieredRun { partition: it.partition_number()?, run: it.run()? });
        Ok(match self.fields.u8("change")? {
            1 => Change::Partition(self.partition()?).into(),
            2 => Change::Dropped(self.partition_number()?).into(),
            3 => Op::Change(Change::Added {
                object: self.object()?,
                replaces: self.list(Self::file)?,
                runs: self.list(tiered)?,
            }),
            4 => Change::Removed(self.file()?).into(),
            5 => Op::Dirty(self.file()?),
            6 => {
                Op::PageOut { partition: self.partition_number()?, page: self.page()?, summary: self.run()? }
            }
            7 => Op::PageIn {
                page: self.file()?,
                first: self.small()?,
                runs: self.list(Self::paged_run)?,
                rest: self.list(Self::run)?.pop(),
            },
            8 => Op::Settle { ranges: self.list(Self::range)?, found: self.list(Self::garbage)? },
            9 => Op::Deleted(self.list(Self::file)?),
            10 => Op::Scrubbed { page: self.list(Self::file)?.pop(), next: self.number()? },
            tag => return Err(Malformed::Impossible { field: "change", value: tag.into() }),
        })
    }
}
