//! The state that holds compaction back, mainly the grace period in which readers can see a tombstone.

use thalweg_io::Nanos;

use crate::ids::Offset;

/// What compaction remembers of a partition while the log is open.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CompactionState {
    /// The partition has opaque batches and no format is configured, so it is not compacted.
    pub is_disabled: bool,
    /// A transaction has no marker before this offset, so the next compaction needs later records.
    pub searched_to: Offset,
    /// No tombstone lies before this offset.
    pub erased_to: Offset,
    /// Tombstones before this offset have existed long enough for readers to see them.
    seen_to: Offset,
    /// The next value of `seen_to`, and when its grace period started.
    next: (Offset, Nanos),
    /// Whether a grace period has passed since the log was opened.
    pub has_waited: bool,
}

impl CompactionState {
    /// The state of a partition that ends at `log_end`. Tombstones before `compacted_to` count as seen.
    pub(crate) fn new(compacted_to: Offset, log_end: Offset, now: Nanos) -> CompactionState {
        CompactionState {
            is_disabled: false,
            searched_to: Offset(0),
            erased_to: Offset(0),
            seen_to: compacted_to,
            next: (log_end, now),
            has_waited: false,
        }
    }

    /// The offset before which tombstones have existed for `age_ms`, or for up to twice as long. Their
    /// timestamps do not tell this, because a producer may backdate a record.
    pub(crate) fn seen_to(&mut self, log_end: Offset, now: Nanos, age_ms: u64) -> Offset {
        if age_ms == 0 {
            self.has_waited = true;
            return log_end;
        }
        let (end, since) = self.next;
        if now.since(since) / 1_000_000 >= age_ms {
            (self.seen_to, self.has_waited) = (end, true);
            self.next = (log_end, now);
        }
        self.seen_to
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tombstones_are_there_for_their_age_at_least() {
        let at = |ms: u64| Nanos(ms * 1_000_000);
        let mut grace = CompactionState::new(Offset(5), Offset(10), at(0));
        let mut seen = |log_end, ms| grace.seen_to(Offset(log_end), at(ms), 100).0;
        assert_eq!(seen(10, 0), 5);
        assert_eq!(seen(20, 99), 5);
        assert_eq!(seen(20, 100), 10);
        assert_eq!(seen(30, 199), 10);
        assert_eq!(seen(30, 200), 20, "it ended there at 100 ms");
        assert_eq!(grace.seen_to(Offset(40), at(201), 0), Offset(40), "without an age they go at once");
    }
}
