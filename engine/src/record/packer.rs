//! Turns a stream of batches into compressed units, and leaves plain the batches that do not shrink.

use lz4_flex::block::{CompressTable, compress_into_with_table, get_maximum_output_size};
use zstd::zstd_safe::{CCtx, compress_bound};

use crate::record::batch::{BATCH_HEADER_BYTES, BatchHeader, Codec};
use crate::record::unit::{Deltas, PREFIX_BYTES, Summary};

const ZSTD_LEVEL: i32 = 1;
/// A unit must save one byte in this many, to be worth unpacking at every read.
const SAVED_ONE_IN: usize = 8;
/// A trial compresses one byte in this many, and at least `TRIAL_BYTES_MIN`.
const TRIED_ONE_IN: usize = 16;
const TRIAL_BYTES_MIN: usize = 4 << 10;
/// A trial passes with less than a unit must save, because a short sample has fewer repetitions.
const TRIAL_SAVED_ONE_IN: usize = 32;

/// Packs batches into units. It keeps its codec's state and its buffers, so use one for many batches.
///
/// [`push`](Self::push) and [`flush`](Self::flush) return what to store, in order: each item is a header and
/// its bytes, without padding. Units need format version 4, which the caller checks.
pub struct Packer {
    compressor: Compressor,
    target_bytes: u32,
    /// The batches of the next unit.
    open: Batches,
    summary: Option<Summary>,
    /// Whether one of them comes from a unit.
    was_packed: bool,
    /// The batches of the last unit, which the caller borrows if they have not shrunk.
    closed: Batches,
    unit: Vec<u8>,
    /// Whether the last unit has shrunk. The next then needs no trial.
    has_shrunk: bool,
}

#[derive(Default)]
struct Batches {
    headers: Vec<BatchHeader>,
    bytes: Vec<u8>,
}

impl Batches {
    fn write_headers(&mut self, mut convert: impl FnMut(&BatchHeader) -> BatchHeader) {
        let mut at = 0;
        for header in &self.headers {
            convert(header).write(&mut self.bytes[at..at + BATCH_HEADER_BYTES]);
            at += header.len as usize;
        }
    }
}

impl Packer {
    /// A packer whose units hold up to `target_bytes` of batches, or one larger batch.
    #[must_use]
    pub fn new(codec: Codec, target_bytes: u32) -> Packer {
        Packer {
            compressor: match codec {
                Codec::Lz4 => Compressor::Lz4(Box::default()),
                Codec::Zstd => Compressor::Zstd(CCtx::create()),
            },
            target_bytes,
            open: Batches::default(),
            summary: None,
            was_packed: false,
            closed: Batches::default(),
            unit: Vec::new(),
            has_shrunk: false,
        }
    }

    /// Takes the next batch, with its final header. If it cannot join the earlier ones, returns those.
    /// A batch that no unit may hold, such as a gap, a control batch or a unit, follows them unchanged.
    ///
    /// If the batch `was_packed`, any saving is enough, so that a rewrite keeps it compressed.
    pub fn push<'a>(
        &'a mut self,
        header: &BatchHeader,
        bytes: &'a [u8],
        was_packed: bool,
    ) -> impl Iterator<Item = (BatchHeader, &'a [u8])> + use<'a> {
        debug_assert_eq!((BatchHeader::read(bytes), bytes.len()), (Ok(*header), header.len as usize));
        let room = self.target_bytes.saturating_sub(self.open.bytes.len() as u32);
        let mut unit = None;
        self.closed.headers.clear();
        if !self.summary.as_mut().is_some_and(|it| header.len <= room && it.add(header)) {
            unit = self.close();
            self.summary = Summary::of(header);
        }
        if self.summary.is_some() {
            self.open.headers.push(*header);
            self.open.bytes.extend_from_slice(bytes);
            self.was_packed |= was_packed;
        }
        self.output(unit).chain(self.summary.is_none().then_some((*header, bytes)))
    }

    /// Returns the batches that it still holds. Call it at the end of each run.
    pub fn flush(&mut self) -> impl Iterator<Item = (BatchHeader, &[u8])> {
        self.closed.headers.clear();
        let unit = self.close();
        self.output(unit)
    }

    /// The unpacked bytes of the batches that it holds.
    #[must_use]
    pub fn held_bytes(&self) -> usize {
        self.open.bytes.len()
    }

    fn output(&self, unit: Option<BatchHeader>) -> impl Iterator<Item = (BatchHeader, &[u8])> {
        let mut rest = &self.closed.bytes[..];
        let plain =
            self.closed.headers.iter().map_while(move |it| Some((*it, rest.split_off(..it.len as usize)?)));
        unit.map(|header| (header, &self.unit[..header.len as usize])).into_iter().chain(plain)
    }

    /// Packs the open batches into `self.unit`, or else leaves them in `self.closed`.
    fn close(&mut self) -> Option<BatchHeader> {
        let summary = self.summary.take()?;
        std::mem::swap(&mut self.open, &mut self.closed);
        self.open.bytes.clear();
        let mut deltas = Deltas::new(self.closed.headers[0].base_offset);
        self.closed.write_headers(|header| deltas.encode(header));
        let len = self.compress();
        (self.has_shrunk, self.was_packed) = (len.is_some(), false);
        let Some(len) = len else {
            self.closed.write_headers(|header| *header);
            return None;
        };
        self.closed.headers.clear();
        self.unit[BATCH_HEADER_BYTES..PREFIX_BYTES].copy_from_slice(&summary.digest.to_le_bytes());
        let header = summary.header(self.compressor.codec(), len as u32);
        Some(BatchHeader { crc: header.seal(&mut self.unit[..len]), ..header })
    }

    /// The length of the unit, if it saves enough.
    fn compress(&mut self) -> Option<usize> {
        let bytes = &self.closed.bytes;
        let tried = (bytes.len() / TRIED_ONE_IN).max(TRIAL_BYTES_MIN);
        if !self.has_shrunk && !self.was_packed && bytes.len() >= 2 * tried {
            let sample = &bytes[(bytes.len() - tried) / 2..][..tried];
            if self.compressor.run(sample, &mut self.unit)? > tried - tried / TRIAL_SAVED_ONE_IN {
                return None;
            }
        }
        let len = PREFIX_BYTES + self.compressor.run(bytes, &mut self.unit)?;
        let saved_min = if self.was_packed { 0 } else { bytes.len() / SAVED_ONE_IN };
        (len.next_multiple_of(8) + saved_min < bytes.len()).then_some(len)
    }
}

impl std::fmt::Debug for Packer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Packer").field("codec", &self.compressor.codec()).finish_non_exhaustive()
    }
}

enum Compressor {
    Lz4(Box<CompressTable>),
    Zstd(CCtx<'static>),
}

impl Compressor {
    fn codec(&self) -> Codec {
        match self {
            Compressor::Lz4(_) => Codec::Lz4,
            Compressor::Zstd(_) => Codec::Zstd,
        }
    }

    /// Compresses `input` into `unit`, after its prefix, and returns the length. None if the codec fails.
    fn run(&mut self, input: &[u8], unit: &mut Vec<u8>) -> Option<usize> {
        let len_max = PREFIX_BYTES + get_maximum_output_size(input.len()).max(compress_bound(input.len()));
        unit.resize(unit.len().max(len_max), 0);
        let out = &mut unit[PREFIX_BYTES..];
        match self {
            Compressor::Lz4(table) => compress_into_with_table(input, out, table).ok(),
            Compressor::Zstd(context) => context.compress(out, input, ZSTD_LEVEL).ok(),
        }
    }
}
