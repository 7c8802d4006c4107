//! The compressed unit: a stored batch that wraps whole batches of one partition, and how it is unpacked.
//!
//! Its header describes those batches together, and its checksum covers the stored bytes. So code that only
//! moves, indexes or checks stored bytes treats it as any other batch. A [`BatchView`] is never a unit.
//!
//! Source: `docs/internals/format.md`, "Compressed units".

use std::cell::RefCell;

use thalweg_io::View;
use zstd::zstd_safe::DCtx;

use crate::ids::Offset;
use crate::record::batch::{BATCH_HEADER_BYTES, BatchHeader, BatchKind, Codec, Packing, UNPACKED_BYTES_MAX};
use crate::record::{BatchView, Oldest, Spread, blocks};
use crate::wire::{Fields, Malformed, check_crc};

/// The bytes of a unit before its compressed ones: the header, and the digest of its batches' checksums.
pub(super) const PREFIX_BYTES: usize = BATCH_HEADER_BYTES + 4;

/// What a unit's header and digest say about its batches. The packer writes it, and unpacking checks it.
#[derive(Clone, Copy)]
pub(super) struct Summary {
    first: BatchHeader,
    /// The sum of their lengths.
    pub bytes: u32,
    pub digest: u32,
    end: Offset,
    records: u32,
    base_ms: i64,
    newest_ms: i64,
    oldest_batch_ms: i64,
    oldest: Oldest,
}

impl Summary {
    /// The summary of one batch. None if no unit may hold it.
    pub(super) fn of(first: &BatchHeader) -> Option<Summary> {
        let mut summary = Summary {
            first: *first,
            bytes: 0,
            digest: 0,
            end: first.base_offset,
            records: 0,
            base_ms: i64::MIN,
            newest_ms: i64::MIN,
            oldest_batch_ms: i64::MAX,
            oldest: Oldest::default(),
        };
        summary.add(first).then_some(summary)
    }

    /// Adds the next batch, and returns true, if the same unit may hold it.
    pub(super) fn add(&mut self, batch: &BatchHeader) -> bool {
        // A search by time cannot skip a batch without a timestamp, so no other batch may hide it.
        let class = |it: &BatchHeader| (it.partition, it.leader_epoch, it.max_timestamp_ms < 0);
        let fits = matches!(batch.kind, BatchKind::Records | BatchKind::Opaque)
            && (1..=batch.offset_span).contains(&batch.record_count)
            && class(batch) == class(&self.first)
            && batch.base_offset >= self.end
            && batch.end_offset().0 - self.first.base_offset.0 <= u32::MAX.into()
            && batch.len <= UNPACKED_BYTES_MAX - self.bytes;
        if fits {
            self.bytes += batch.len;
            self.digest = crc32c::crc32c_append(self.digest, &batch.crc.to_le_bytes());
            self.end = batch.end_offset();
            self.records += batch.record_count;
            self.base_ms = self.base_ms.max(batch.base_timestamp_ms);
            self.newest_ms = self.newest_ms.max(batch.max_timestamp_ms);
            self.oldest_batch_ms = self.oldest_batch_ms.min(batch.oldest_batch_ms());
            self.oldest.add(batch.max_timestamp_ms, batch.spread);
        }
        fits
    }

    /// The header of the unit, without its checksum.
    pub(super) fn header(&self, codec: Codec, len: u32) -> BatchHeader {
        // A unit always has a spread, which gives whatever holds it a version that 0.2.0 refuses.
        let spread = Some(self.oldest.spread(self.newest_ms)).filter(|it| it.is_known());
        let packing = Packing { codec, unpacked_len: self.bytes, oldest_batch_ms: self.oldest_batch_ms };
        BatchHeader {
            crc: 0,
            len,
            offset_span: (self.end.0 - self.first.base_offset.0) as u32,
            record_count: self.records,
            base_timestamp_ms: self.base_ms,
            max_timestamp_ms: self.newest_ms,
            spread: spread.unwrap_or(Spread::between(i64::MIN, self.newest_ms)),
            kind: BatchKind::Unit(packing),
            ..self.first
        }
    }
}

/// Converts the headers inside a unit, which are stored without checksums and as differences. Those of small
/// batches are then nearly equal, and take a few bytes each.
pub(super) struct Deltas {
    end: Offset,
    base_ms: i64,
}

impl Deltas {
    pub(super) fn new(unit_base: Offset) -> Deltas {
        Deltas { end: unit_base, base_ms: 0 }
    }

    pub(super) fn encode(&mut self, batch: &BatchHeader) -> BatchHeader {
        let stored = BatchHeader {
            crc: 0,
            base_offset: Offset(batch.base_offset.0 - self.end.0),
            base_timestamp_ms: batch.base_timestamp_ms.wrapping_sub(self.base_ms),
            max_timestamp_ms: batch.max_timestamp_ms.wrapping_sub(batch.base_timestamp_ms),
            ..*batch
        };
        (self.end, self.base_ms) = (batch.end_offset(), batch.base_timestamp_ms);
        stored
    }

    /// None if the offsets overflow.
    fn decode(&mut self, stored: &BatchHeader) -> Option<BatchHeader> {
        let end = Offset(self.end.0.checked_add(stored.end_offset().0)?);
        let base_offset = self.end.plus(stored.base_offset.0);
        (self.end, self.base_ms) = (end, self.base_ms.wrapping_add(stored.base_timestamp_ms));
        let max_timestamp_ms = self.base_ms.wrapping_add(stored.max_timestamp_ms);
        Some(BatchHeader { base_offset, base_timestamp_ms: self.base_ms, max_timestamp_ms, ..*stored })
    }
}

/// The batches that a stored batch stands for: those in it if it is a unit, and otherwise itself. `stored`
/// is its header and body, whose checksum the caller has verified.
///
/// # Errors
/// [`Malformed`] if a unit does not hold exactly what its header says.
pub fn unpack(header: &BatchHeader, stored: &[u8]) -> Result<Vec<BatchView>, Malformed> {
    let BatchKind::Unit(Packing { codec, unpacked_len, .. }) = header.kind else {
        return Ok(vec![BatchView::checked(*header, View::copy_of(stored))]);
    };
    let mut fields = Fields::new(stored);
    fields.take(BATCH_HEADER_BYTES, "unit header")?;
    let digest = fields.u32("unit digest")?;
    let mut headers = Vec::new();
    let bytes = View::filled(unpacked_len as usize, |out| {
        if decompress(codec, &stored[PREFIX_BYTES..], out) != Some(out.len()) {
            return Err(Malformed::Impossible { field: "unit unpacked_len", value: unpacked_len.into() });
        }
        let summary = restore(header.base_offset, out, &mut headers)?;
        check_crc("the batches of a unit", digest, summary.digest)?;
        match summary.header(codec, header.len) == (BatchHeader { crc: 0, ..*header }) {
            true => Ok(()),
            false => {
                Err(Malformed::Impossible { field: "unit header at offset", value: header.base_offset.0 })
            }
        }
    })?;
    let mut end = 0;
    let view = |batch: BatchHeader| {
        end += batch.len as usize;
        BatchView::checked(batch, bytes.slice(end - batch.len as usize..end)).unpacked_from(codec)
    };
    Ok(headers.into_iter().map(view).collect())
}

/// Gives the batches in `bytes` their original headers, and adds those to `headers`.
fn restore(base: Offset, bytes: &mut [u8], headers: &mut Vec<BatchHeader>) -> Result<Summary, Malformed> {
    let (mut deltas, mut at, mut summary) = (Deltas::new(base), 0, None::<Summary>);
    loop {
        let misfit = Malformed::Impossible { field: "position of a batch in a unit", value: at as u64 };
        let mut batch = deltas.decode(&BatchHeader::read(&bytes[at..])?).ok_or(misfit)?;
        batch.crc = batch.seal(&mut bytes[at..at + batch.len as usize]);
        let so_far = match summary {
            Some(mut summary) => summary.add(&batch).then_some(summary),
            None => Summary::of(&batch),
        };
        let so_far = so_far.ok_or(misfit)?;
        headers.push(batch);
        at += batch.len as usize;
        if at == bytes.len() {
            return Ok(so_far);
        }
        summary = Some(so_far);
    }
}

/// Returns the number of bytes written. None if the input is invalid, or does not fit.
fn decompress(codec: Codec, input: &[u8], out: &mut [u8]) -> Option<usize> {
    thread_local! {
        static ZSTD: RefCell<DCtx<'static>> = RefCell::new(DCtx::create());
    }
    match codec {
        Codec::Lz4 => blocks::decompress(input, out),
        Codec::Zstd => {
            let mut run = |context: &mut DCtx<'_>| context.decompress(out, input).ok();
            // The context is gone if the destructor of another thread-local value reads the log.
            ZSTD.try_with(|it| run(&mut it.borrow_mut())).unwrap_or_else(|_| run(&mut DCtx::create()))
        }
    }
}
