//! A partition's start and end offsets, shared so that frequent readers need not query the shard.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};

use crate::ids::Offset;
use crate::mailbox::hold::RetentionHold;

/// Where a partition's log starts and ends, kept up to date by its shard. Reading an offset costs an atomic
/// load. It takes 64 B for each partition whose watermarks were requested. The offsets stop changing when the
/// partition is deleted or the engine is closed.
///
/// All of them only ever move forward, except that [`log_start`](Watermarks::log_start) goes back once when
/// the remote range is set after opening. Read the lower one first to get a consistent pair. A truncation
/// moves [`flushed`](Watermarks::flushed) and [`log_end`](Watermarks::log_end) of a
/// [`Replica`](crate::Replica) back.
#[derive(Clone, Debug)]
pub struct Watermarks(Arc<Ends>);

#[derive(Debug)]
struct Ends {
    log_start: AtomicU64,
    high_watermark: AtomicU64,
    flushed: AtomicU64,
    log_end: AtomicU64,
    /// The first offset on disk or in tiered storage, if the partition has a remote range.
    first: AtomicU64,
    is_unreadable: AtomicBool,
    /// An index into [`RetentionHold::ALL`], or past its end.
    hold: AtomicU8,
}

impl Watermarks {
    /// `offsets` as for [`show`](Self::show).
    pub(crate) fn new(offsets: [Offset; 4]) -> Watermarks {
        let [log_start, high_watermark, flushed, log_end] = offsets.map(|at| AtomicU64::new(at.0));
        let (first, is_unreadable) = (AtomicU64::new(u64::MAX), AtomicBool::new(false));
        let hold = AtomicU8::new(u8::MAX);
        Watermarks(Arc::new(Ends { log_start, high_watermark, flushed, log_end, first, is_unreadable, hold }))
    }

    /// First offset kept.
    #[must_use]
    pub fn log_start(&self) -> Offset {
        self.local_start().min(Offset(self.0.first.load(Ordering::Acquire)))
    }

    /// First offset kept on disk: a tiered partition has older records in remote storage.
    #[must_use]
    pub fn local_start(&self) -> Offset {
        Offset(self.0.log_start.load(Ordering::Acquire))
    }

    /// The end of the records that readers see: [`flushed`](Self::flushed), unless the partition is a
    /// [`Replica`](crate::Replica).
    #[must_use]
    pub fn high_watermark(&self) -> Offset {
        Offset(self.0.high_watermark.load(Ordering::Acquire))
    }

    /// Offset after the last record that survives a power cut.
    #[must_use]
    pub fn flushed(&self) -> Offset {
        Offset(self.0.flushed.load(Ordering::Acquire))
    }

    /// The next offset to be assigned.
    #[must_use]
    pub fn log_end(&self) -> Offset {
        Offset(self.0.log_end.load(Ordering::Acquire))
    }

    /// Whether a rewrite has met a corrupt segment of the partition since the last call. The partition
    /// is not compacted past that place, so a replica should be copied again. Each retry reports it again.
    #[must_use]
    pub fn take_read_failure(&self) -> bool {
        self.0.is_unreadable.swap(false, Ordering::Relaxed)
    }

    pub(crate) fn show_read_failure(&self) {
        self.0.is_unreadable.store(true, Ordering::Relaxed);
    }

    pub(crate) fn show_retention_hold(&self, hold: Option<RetentionHold>) {
        let index = hold.map_or(u8::MAX, |hold| hold as u8);
        // Other threads read the offsets in this cache line, and the hold seldom changes.
        if self.0.hold.load(Ordering::Relaxed) != index {
            self.0.hold.store(index, Ordering::Relaxed);
        }
    }

    /// Publishes the first offset on disk or in tiered storage.
    pub(crate) fn show_first(&self, first: Offset) {
        self.0.first.store(first.0, Ordering::Release);
    }

    /// Publishes the offsets, highest first, so that a reader that sees a new lower one sees the higher too.
    pub(crate) fn show(&self, [log_start, high_watermark, flushed, log_end]: [Offset; 4]) {
        self.0.log_end.store(log_end.0, Ordering::Release);
        self.0.flushed.store(flushed.0, Ordering::Release);
        self.0.high_watermark.store(high_watermark.0, Ordering::Release);
        self.0.log_start.store(log_start.0, Ordering::Release);
    }
}

/// What holds back the partition's retention on disk, if that has lasted.
#[must_use]
pub fn retention_hold(watermarks: &Watermarks) -> Option<RetentionHold> {
    RetentionHold::ALL.get(usize::from(watermarks.0.hold.load(Ordering::Relaxed))).copied()
}
