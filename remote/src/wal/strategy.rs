//! How long a partition's records wait for their flush, and how long they stay in memory afterwards.

use std::fmt::Debug;
use std::time::Duration;

use thalweg::internal::memory::Memory;

pub(crate) const RING_BYTES_DEFAULT: u64 = 100 << 20;

/// The buffering of one partition. Partitions that share an object get the strictest of their values.
pub trait BufferStrategy: Debug + Send + Sync + 'static {
    /// Its name, for people.
    fn name(&self) -> &'static str;

    /// A flush starts when this many bytes wait.
    fn batch_bytes(&self) -> u64;

    /// A flush also starts when a record has waited this long.
    fn timeout(&self) -> Duration;

    /// Flushes that may be in flight; at least 1.
    fn uploads_max(&self) -> usize;

    /// A merged record leaves the engine when this many bytes of newer ones are merged. `None` leaves that to
    /// the partition's retention.
    fn ring_bytes(&self) -> Option<u64> {
        None
    }
}

/// Every append starts a flush at once. Those that arrive meanwhile share the next.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct WriteThrough;

impl BufferStrategy for WriteThrough {
    fn name(&self) -> &'static str {
        "write-through"
    }

    fn batch_bytes(&self) -> u64 {
        1
    }

    fn timeout(&self) -> Duration {
        Duration::ZERO
    }

    fn uploads_max(&self) -> usize {
        usize::MAX
    }
}

/// Appends wait for a size or a timeout, so that the store gets few requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Batching {
    /// Default: 1 MiB.
    pub batch_bytes: u64,
    /// Default: 100 ms.
    pub timeout: Duration,
    /// Default: 4.
    pub uploads_max: usize,
}

impl Default for Batching {
    fn default() -> Batching {
        Batching { batch_bytes: 1 << 20, timeout: Duration::from_millis(100), uploads_max: 4 }
    }
}

impl BufferStrategy for Batching {
    fn name(&self) -> &'static str {
        "batching"
    }

    fn batch_bytes(&self) -> u64 {
        self.batch_bytes.max(1)
    }

    fn timeout(&self) -> Duration {
        // A deadline must not overflow.
        self.timeout.min(Duration::from_secs(3600))
    }

    fn uploads_max(&self) -> usize {
        self.uploads_max.max(1)
    }
}

/// As [`Batching`], and recent records stay in memory for readers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct BatchingWithRing {
    /// When to flush.
    pub batching: Batching,
    /// The size of the ring, which all partitions share. Default: 100 MiB, or less under a memory limit.
    pub ring_bytes: u64,
}

impl Default for BatchingWithRing {
    fn default() -> BatchingWithRing {
        BatchingWithRing { batching: Batching::default(), ring_bytes: RING_BYTES_DEFAULT }
    }
}

/// The size of a ring in a process with this memory limit, which only lowers the default.
pub(crate) fn ring_bytes_within(ring_bytes: u64, limit: Memory) -> u64 {
    if ring_bytes == RING_BYTES_DEFAULT { limit.share(64, 0, ring_bytes) } else { ring_bytes }
}

impl BufferStrategy for BatchingWithRing {
    fn name(&self) -> &'static str {
        "batching with a ring of recent records"
    }

    fn batch_bytes(&self) -> u64 {
        self.batching.batch_bytes()
    }

    fn timeout(&self) -> Duration {
        self.batching.timeout()
    }

    fn uploads_max(&self) -> usize {
        self.batching.uploads_max()
    }

    fn ring_bytes(&self) -> Option<u64> {
        Some(self.ring_bytes)
    }
}
