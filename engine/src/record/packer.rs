//! Turns a stream of batches into compressed units, and leaves plain the batches that do not shrink.

use thalweg_io::Reactor;

use crate::record::batch::{BatchHeader, Codec};
use crate::record::encoder::{Encoder, at_once};
use crate::record::unit::Summary;

/// Packs batches into units. It keeps its codec's state and its buffers, so use one for many batches.
///
/// [`push`](Self::push) and [`flush`](Self::flush) return what to store, in order: each item is a header and
/// its bytes, without padding. Units need format version 4, which the caller checks.
pub struct Packer {
    encoder: Encoder,
    target_bytes: u32,
    /// The batches of the next unit.
    open: Batches,
    summary: Option<Summary>,
    /// Whether one of them comes from a unit.
    was_packed: bool,
    /// The batches of the last unit, which the caller borrows if they have not shrunk.
    closed: Batches,
}

#[derive(Default)]
struct Batches {
    headers: Vec<BatchHeader>,
    bytes: Vec<u8>,
}

impl Packer {
    /// A packer whose units hold up to `target_bytes` of batches, or one larger batch.
    #[must_use]
    pub fn new(codec: Codec, target_bytes: u32) -> Packer {
        Packer {
            encoder: Encoder::new(codec),
            target_bytes,
            open: Batches::default(),
            summary: None,
            was_packed: false,
            closed: Batches::default(),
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

    /// Whether the batch would join those that it holds, so that pushing it packs nothing.
    pub(crate) fn joins(&self, header: &BatchHeader) -> bool {
        let has_space = header.len <= self.target_bytes.saturating_sub(self.open.bytes.len() as u32);
        has_space && self.summary.is_some_and(|mut it| it.add(header))
    }

    /// As [`flush`](Self::flush), for a shard's background task: it yields before each block of zstd.
    pub(crate) async fn flush_in_steps(
        &mut self,
        shard: &Reactor,
    ) -> impl Iterator<Item = (BatchHeader, &[u8])> + use<'_> {
        self.closed.headers.clear();
        let unit = self.close_on(Some(shard)).await;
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
        unit.map(|header| (header, self.encoder.unit(&header))).into_iter().chain(plain)
    }

    fn close(&mut self) -> Option<BatchHeader> {
        at_once(self.close_on(None))
    }

    /// Packs the open batches into a unit, or else leaves them in `self.closed`.
    async fn close_on(&mut self, shard: Option<&Reactor>) -> Option<BatchHeader> {
        self.summary.take()?;
        std::mem::swap(&mut self.open, &mut self.closed);
        self.open.bytes.clear();
        let Batches { headers, bytes } = &mut self.closed;
        let was_packed = std::mem::take(&mut self.was_packed);
        self.encoder.pack_on(shard, headers, bytes, was_packed).await.inspect(|_| headers.clear())
    }
}

impl std::fmt::Debug for Packer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Packer").field("codec", &self.encoder.codec()).finish_non_exhaustive()
    }
}
