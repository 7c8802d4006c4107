//! Decides which batches are compressed on their way to a segment, and compresses them with zstd.
//!
//! | Input | If the partition has `compress` | Otherwise |
//! |---|---|---|
//! | A plain batch | Packed | Copied |
//! | A whole unit | Copied, unless [packing it again](Repacker::is_worth_repacking) pays | Copied |
//! | What remains of a unit | Packed | Packed |
//!
//! So compressed records stay compressed, and a rewrite that frees a full disk needs no more than its input.

use std::io;

use crate::ids::Offset;
use crate::record::{BatchHeader, BatchKind, Codec, Packer, Packing, unpack};
use crate::scheduler::Scheduler;

/// The unpacked size of a unit, unless one batch is larger. A `get` unpacks a whole unit, and larger ones
/// shrink only a few percent more. Two full batches of an appender fit, and two units fill an index entry.
const UNIT_BYTES: u32 = 36 << 10;
/// Unpacking cannot yield. An LZ4 unit of this size takes about as long as a commit to a fast disk.
const UNPACKED_BESIDE_COMMITS_MAX: u64 = 128 << 10;

/// Takes the stored batches of a run, in order.
pub(crate) trait Sink {
    /// Appends a checked batch or unit to the current run.
    async fn put(&mut self, header: &BatchHeader, stored: &[u8]) -> io::Result<()>;
}

/// Stands between the batches that a seal, a rewrite or a repair copies and their [`Sink`].
pub(crate) struct Repacker<'a> {
    scheduler: &'a Scheduler,
    packer: Option<Packer>,
    /// Whether the disk is so full that no unit may grow.
    lacks_space: bool,
    /// The setting of the current run's partition.
    compress: bool,
}

impl<'a> Repacker<'a> {
    pub(crate) fn new(scheduler: &'a Scheduler, lacks_space: bool) -> Repacker<'a> {
        Repacker { scheduler, packer: None, lacks_space, compress: false }
    }

    /// Starts a run of a partition with this setting. The previous run must have been flushed.
    pub(crate) fn begin_run(&mut self, compress: bool) {
        assert!(self.packer.as_ref().is_none_or(|packer| packer.held_bytes() == 0));
        self.compress = compress;
    }

    /// Adds a whole stored batch or unit, whose checksum the caller has verified.
    pub(crate) async fn add(
        &mut self,
        sink: &mut impl Sink,
        header: &BatchHeader,
        stored: &[u8],
    ) -> io::Result<()> {
        match header.kind {
            BatchKind::Unit(packing) if self.is_worth_repacking(packing) => {
                self.scheduler.reactor().yield_turn().await;
                // A unit that cannot be unpacked is copied, so that it blocks nothing. Readers report it.
                if let Ok(batches) = unpack(header, stored) {
                    for batch in batches {
                        self.pack(sink, batch.header(), batch.bytes(), true).await?;
                    }
                    return Ok(());
                }
            }
            BatchKind::Unit(_) => {}
            _ if self.compress => return self.pack(sink, header, stored, false).await,
            _ => {}
        }
        self.flush(sink).await?;
        sink.put(header, stored).await
    }

    /// Adds a batch that remains of the stored batch or unit `source`.
    pub(crate) async fn add_part(
        &mut self,
        sink: &mut impl Sink,
        source: &BatchHeader,
        header: &BatchHeader,
        batch: &[u8],
    ) -> io::Result<()> {
        match source.is_unit() {
            true => self.pack(sink, header, batch, true).await,
            false => self.add(sink, header, batch).await,
        }
    }

    /// Adds the batches of a unit whose first offsets are `wanted`.
    pub(crate) async fn add_some(
        &mut self,
        sink: &mut impl Sink,
        header: &BatchHeader,
        unit: &[u8],
        wanted: impl Fn(Offset) -> bool,
    ) -> io::Result<()> {
        for batch in unpack(header, unit).map_err(io::Error::other)? {
            if wanted(batch.base_offset()) {
                self.pack(sink, batch.header(), batch.bytes(), true).await?;
            }
        }
        Ok(())
    }

    /// Passes on the batches that it holds. Call it at the end of each run.
    pub(crate) async fn flush(&mut self, sink: &mut impl Sink) -> io::Result<()> {
        let Some(packer) = &mut self.packer else { return Ok(()) };
        for (header, stored) in packer.flush_in_steps(self.scheduler.reactor()).await {
            sink.put(&header, stored).await?;
        }
        Ok(())
    }

    /// Whether a unit would shrink further, as LZ4 units and small ones do, at no cost to commits.
    fn is_worth_repacking(&self, Packing { codec, unpacked_len, .. }: Packing) -> bool {
        // Maintenance that lags slows the appends down, so it does no optional work.
        if !self.compress || self.lacks_space || self.scheduler.backpressure.is_maintenance_urgent() {
            return false;
        }
        match (codec, self.scheduler.commit_bytes()) {
            (Codec::Zstd, _) => unpacked_len < UNIT_BYTES / 2,
            (Codec::Lz4, 0) => true,
            (Codec::Lz4, commit) => u64::from(unpacked_len) <= commit.max(UNPACKED_BESIDE_COMMITS_MAX),
        }
    }

    async fn pack(
        &mut self,
        sink: &mut impl Sink,
        header: &BatchHeader,
        batch: &[u8],
        was_packed: bool,
    ) -> io::Result<()> {
        if self.packer.as_ref().is_some_and(|packer| !packer.joins(header)) {
            self.flush(sink).await?;
        }
        let packer = self.packer.get_or_insert_with(|| Packer::new(Codec::Zstd, UNIT_BYTES));
        for (header, stored) in packer.push(header, batch, was_packed) {
            sink.put(&header, stored).await?;
        }
        Ok(())
    }
}
