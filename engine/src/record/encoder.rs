//! Compresses given batches into one unit, unless they do not shrink.

use futures_util::FutureExt;
use lz4_flex::block::CompressTable;
use thalweg_io::Reactor;
use thalweg_io::priority::make_way;
use zstd::zstd_safe::zstd_sys::ZSTD_EndDirective::{ZSTD_e_end, ZSTD_e_flush};
use zstd::zstd_safe::{CCtx, CParameter, InBuffer, OutBuffer, ResetDirective, compress_bound};

use crate::record::batch::{BATCH_HEADER_BYTES, BatchHeader, Codec};
use crate::record::blocks;
use crate::record::unit::{Deltas, PREFIX_BYTES, Summary};

const ZSTD_LEVEL: i32 = 1;
/// zstd compresses this much at a time, which takes about 50 µs. Shorter blocks would shrink less.
const ZSTD_BLOCK_BYTES: usize = 32 << 10;
/// The same on a shard's thread, where a commit may have to wait for a block.
const SHARD_BLOCK_BYTES: usize = 12 << 10;
/// A unit must save one byte in this many, to be worth unpacking at every read.
const SAVED_ONE_IN: usize = 8;
/// A trial compresses one byte in this many, and at least `TRIAL_BYTES_MIN`.
const TRIED_ONE_IN: usize = 16;
const TRIAL_BYTES_MIN: usize = 4 << 10;
/// A trial passes with less than a unit must save, because a short sample has fewer repetitions.
const TRIAL_SAVED_ONE_IN: usize = 32;

/// A codec's state, and the last unit that it has made.
pub(crate) struct Encoder {
    compressor: Compressor,
    unit: Vec<u8>,
    /// Whether the last unit has shrunk. The next then needs no trial.
    has_shrunk: bool,
    /// Whether a sample has shrunk but its unit has not, since a unit last shrank. That happens if only the
    /// framing of small records repeats. A sample must then save as much as a unit.
    had_false_positive: bool,
}

impl Encoder {
    pub(crate) fn new(codec: Codec) -> Encoder {
        let compressor = match codec {
            Codec::Lz4 => Compressor::Lz4(Box::default()),
            Codec::Zstd => Compressor::Zstd(CCtx::create()),
        };
        Encoder { compressor, unit: Vec::new(), has_shrunk: false, had_false_positive: false }
    }

    pub(super) fn codec(&self) -> Codec {
        match self.compressor {
            Compressor::Lz4(_) => Codec::Lz4,
            Compressor::Zstd(_) => Codec::Zstd,
        }
    }

    /// Makes a [`unit`](Self::unit) of `bytes`, which hold these batches without padding, and returns its
    /// header. That overwrites the headers in `bytes`. If they do not shrink, or if no unit may hold them,
    /// it returns None and leaves them as they were.
    ///
    /// If a batch `was_packed`, any saving is enough.
    pub(crate) fn pack(
        &mut self,
        batches: &[BatchHeader],
        bytes: &mut [u8],
        was_packed: bool,
    ) -> Option<BatchHeader> {
        at_once(self.pack_on(None, batches, bytes, was_packed))
    }

    /// As [`pack`](Self::pack). A task on a `shard` yields before each block of zstd.
    pub(super) async fn pack_on(
        &mut self,
        shard: Option<&Reactor>,
        batches: &[BatchHeader],
        bytes: &mut [u8],
        was_packed: bool,
    ) -> Option<BatchHeader> {
        let (first, later) = batches.split_first()?;
        let mut summary = Summary::of(first)?;
        later.iter().all(|batch| summary.add(batch)).then_some(())?;
        let mut deltas = Deltas::new(first.base_offset);
        write_headers(batches, bytes, |header| deltas.encode(header));
        let len = self.compress(shard, batches, bytes, was_packed).await;
        self.has_shrunk = len.is_some();
        let Some(len) = len else {
            write_headers(batches, bytes, |header| *header);
            return None;
        };
        self.unit[BATCH_HEADER_BYTES..PREFIX_BYTES].copy_from_slice(&summary.digest.to_le_bytes());
        let header = summary.header(self.codec(), len as u32);
        Some(BatchHeader { crc: header.seal(&mut self.unit[..len]), ..header })
    }

    /// The bytes of the last unit, which has this header.
    pub(crate) fn unit(&self, header: &BatchHeader) -> &[u8] {
        &self.unit[..header.len as usize]
    }

    /// The memory that it keeps for its output, which is as much as its largest unit has needed.
    pub(crate) fn buffer_bytes(&self) -> usize {
        self.unit.len()
    }

    /// The length of the unit, if it saves enough.
    async fn compress(
        &mut self,
        shard: Option<&Reactor>,
        batches: &[BatchHeader],
        bytes: &[u8],
        was_packed: bool,
    ) -> Option<usize> {
        let tried = (bytes.len() / TRIED_ONE_IN).max(TRIAL_BYTES_MIN);
        let has_trial = !self.has_shrunk && !was_packed && bytes.len() >= 2 * tried;
        if has_trial {
            let saved_min = tried / if self.had_false_positive { SAVED_ONE_IN } else { TRIAL_SAVED_ONE_IN };
            let sample = &bytes[(bytes.len() - tried) / 2..][..tried];
            if self.run(shard, &[], sample).await? - PREFIX_BYTES > tried - saved_min {
                return None;
            }
        }
        let len = self.run(shard, batches, bytes).await?;
        let saved_min = if was_packed { 0 } else { bytes.len() / SAVED_ONE_IN };
        let shrinks = len.next_multiple_of(8) + saved_min < bytes.len();
        self.had_false_positive = !shrinks && (has_trial || self.had_false_positive);
        shrinks.then_some(len)
    }

    /// Compresses `input` into the unit, after its prefix, and returns the end. None if the codec fails.
    async fn run(&mut self, shard: Option<&Reactor>, batches: &[BatchHeader], input: &[u8]) -> Option<usize> {
        let unit = &mut self.unit;
        match &mut self.compressor {
            Compressor::Lz4(table) => blocks::compress(batches, input, unit, table),
            Compressor::Zstd(context) => {
                unit.resize(unit.len().max(PREFIX_BYTES + compress_bound(input.len())), 0);
                Some(PREFIX_BYTES + zstd_frame(shard, context, input, &mut unit[PREFIX_BYTES..]).await?)
            }
        }
    }
}

/// Completes packing that was given no shard.
pub(super) fn at_once<T>(packing: impl Future<Output = T>) -> T {
    packing.now_or_never().expect("packing waits only for a shard")
}

fn write_headers(
    batches: &[BatchHeader],
    bytes: &mut [u8],
    mut convert: impl FnMut(&BatchHeader) -> BatchHeader,
) {
    let mut at = 0;
    for header in batches {
        convert(header).write(&mut bytes[at..at + BATCH_HEADER_BYTES]);
        at += header.len as usize;
    }
}

enum Compressor {
    Lz4(Box<CompressTable>),
    Zstd(CCtx<'static>),
}

/// Compresses `input` as one frame. A background task or thread yields to commits between its blocks.
async fn zstd_frame(
    shard: Option<&Reactor>,
    context: &mut CCtx<'_>,
    input: &[u8],
    out: &mut [u8],
) -> Option<usize> {
    context.reset(ResetDirective::SessionOnly).ok()?;
    context.set_parameter(CParameter::CompressionLevel(ZSTD_LEVEL)).ok()?;
    context.set_pledged_src_size(Some(input.len() as u64)).ok()?;
    let block_bytes = if shard.is_some() { SHARD_BLOCK_BYTES } else { ZSTD_BLOCK_BYTES };
    let (mut out, mut blocks) = (OutBuffer::around(out), input.chunks(block_bytes));
    while let Some(block) = blocks.next() {
        match shard {
            Some(shard) => shard.yield_turn().await,
            None => make_way(),
        }
        let end = if blocks.len() == 0 { ZSTD_e_end } else { ZSTD_e_flush };
        let unwritten = context.compress_stream2(&mut out, &mut InBuffer::around(block), end).ok()?;
        if unwritten > 0 {
            return None;
        }
    }
    Some(out.pos())
}

#[cfg(test)]
mod tests {
    use thalweg_io::sim::SimRandom;

    use super::*;

    #[test]
    fn a_trial_that_has_passed_in_vain_makes_the_next_ones_stricter() {
        let (mut encoder, mut random) = (Encoder::new(Codec::Zstd), SimRandom::new(1, "noise"));
        // Returns whether the input has shrunk, and whether more than its sample was compressed.
        let mut compress = |noise_bytes: usize| {
            let byte = |at: usize| if at % 200 < noise_bytes { random.below(256) as u8 } else { 0 };
            let input = Vec::from_iter((0..128 << 10).map(byte));
            encoder.unit.clear();
            let len = at_once(encoder.compress(None, &[], &input, false));
            (len.is_some(), encoder.buffer_bytes() > input.len())
        };
        let outcomes = [200, 184, 184, 100, 184].map(&mut compress);
        assert_eq!(outcomes, [(false, false), (false, true), (false, false), (true, true), (false, true)]);
    }
}
