//! Lets appenders wake their shard only when it would not look at their buffers anyway. A model checks the
//! interleavings.
//!
//! A shard with a write in flight looks when the next commit may start, and a shard that polls looks on each
//! turn. Before it sleeps with neither, it arms the doorbell and then looks once more. An appender publishes
//! its record and then reads the doorbell. The two fences ensure that at least one sees the other's store.
//!
//! The shard stops looking at an idle appender in the same way, with a [`Bell`] of that appender's own. The
//! appender's next record then sets a bit in the doorbell, by which the shard finds it again.

use std::sync::atomic::Ordering::{Acquire, Relaxed, Release, SeqCst};

use thalweg_io::spsc::Padded;

use super::{AtomicBool, AtomicU64, fence};

const WORD_BITS: u32 = u64::BITS;

/// The bit that the appender of this partition sets. Partitions 4,096 apart share one, which costs the shard
/// a needless look.
pub(crate) fn bit_of(partition: u32) -> u32 {
    partition % (WORD_BITS * WORD_BITS)
}

/// Whether a shard has asked to be told of the next record.
#[derive(Default)]
pub(crate) struct Bell(AtomicBool);

impl Bell {
    /// Asks to be told, and returns `has_records`, which sees every record that the shard is not told of.
    pub(crate) fn arm(&self, has_records: impl FnOnce() -> bool) -> bool {
        self.0.store(true, Relaxed);
        fence(SeqCst);
        has_records()
    }

    /// The caller must look at the buffers, or arm it again, before the shard sleeps without a write.
    pub(crate) fn disarm(&self) {
        // Every append reads this cache line, so write to it only for a change.
        if self.0.load(Relaxed) {
            self.0.store(false, Relaxed);
        }
    }

    #[inline]
    fn take(&self) -> bool {
        self.0.load(Relaxed) && self.0.swap(false, Relaxed)
    }
}

/// Whether a shard needs to be woken for its appenders' next record, and which idle appenders have one.
pub(crate) struct Doorbell {
    pub shard: Bell,
    /// Which of `words` have a bit set, so that the shard checks all idle appenders with one load.
    summary: Padded<AtomicU64>,
    words: [AtomicU64; WORD_BITS as usize],
}

impl Default for Doorbell {
    fn default() -> Doorbell {
        let words = std::array::from_fn(|_| AtomicU64::new(0));
        Doorbell { shard: Bell::default(), summary: Padded::default(), words }
    }
}

impl Doorbell {
    /// Whether the appender that has just published a record must wake the shard.
    #[inline]
    pub(crate) fn ring(&self, own: &Bell, partition: u32) -> bool {
        fence(SeqCst);
        if own.take() {
            self.set(bit_of(partition));
        }
        self.shard.take()
    }

    #[cold]
    fn set(&self, bit: u32) {
        self.words[(bit / WORD_BITS) as usize].fetch_or(1 << (bit % WORD_BITS), Release);
        self.summary.0.fetch_or(1 << (bit / WORD_BITS), Release);
        // For the shard's bell, the bit stands for the record.
        fence(SeqCst);
    }

    /// Whether an idle appender has rung.
    pub(crate) fn has_bits(&self) -> bool {
        self.summary.0.load(Relaxed) != 0
    }

    /// Clears the bits that idle appenders have set, and yields them.
    pub(crate) fn take_bits(&self) -> impl Iterator<Item = u32> {
        let summary = if self.has_bits() { self.summary.0.swap(0, Acquire) } else { 0 };
        ones(summary).flat_map(|word| {
            ones(self.words[word as usize].swap(0, Acquire)).map(move |bit| word * WORD_BITS + bit)
        })
    }
}

/// The positions of the bits that are set.
fn ones(mut bits: u64) -> impl Iterator<Item = u32> {
    std::iter::from_fn(move || {
        let lowest = (bits != 0).then(|| bits.trailing_zeros())?;
        bits &= bits - 1;
        Some(lowest)
    })
}
