//! When compacting a partition is worth the I/O: a pure decision.

/// The default of [`CompactionTrigger::dirty_ratio_min`]: each byte is then rewritten about twice.
const DIRTY_RATIO_DEFAULT: f64 = 0.5;

/// A partition below its dirty ratio is compacted at most this often, ms,
const QUIET_INTERVAL_MS_MIN: u64 = 5000;
/// and so rarely that rewriting it costs at most 1 MB/s on average.
const QUIET_BYTES_PER_MS: u64 = 1000;

/// When a compacted partition is compacted again. Sealed records that compaction has not seen are *dirty*.
///
/// It is not stored: call [`set_compaction_trigger`](crate::Partition::set_compaction_trigger) after each
/// opening.
#[derive(Clone, Copy, Debug, Default, PartialEq, serde::Serialize, serde::Deserialize)]
#[non_exhaustive]
pub struct CompactionTrigger {
    /// Compact when this share of the sealed bytes is dirty, 0 to 1.
    ///
    /// The default is one half. With the default, a partition that has a
    /// [`segment_age_max_ms`](crate::config::PartitionSettings::segment_age_max_ms) is also compacted when a
    /// record has been dirty for that long, for 5 s, and for a second per MB that would be rewritten.
    pub dirty_ratio_min: Option<f64>,
    /// Compact when a record has been dirty for this long, ms, whatever the ratio.
    pub dirty_age_max_ms: Option<u64>,
}

/// The sealed bytes of a partition that compaction could process.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Backlog {
    pub clean_bytes: u64,
    pub dirty_bytes: u64,
    /// The time since the oldest dirty record was sealed.
    pub dirty_age_ms: u64,
}

impl CompactionTrigger {
    pub(crate) fn is_due(&self, backlog: Backlog, segment_age_max_ms: Option<u64>) -> bool {
        let Backlog { clean_bytes, dirty_bytes, dirty_age_ms } = backlog;
        if dirty_bytes == 0 {
            return false;
        }
        let ratio = dirty_bytes as f64 / (clean_bytes + dirty_bytes) as f64;
        let quiet_ms = segment_age_max_ms
            .filter(|_| self.dirty_ratio_min.is_none())
            .map(|age_ms| age_ms.max(QUIET_INTERVAL_MS_MIN).max(clean_bytes / QUIET_BYTES_PER_MS));
        ratio >= self.dirty_ratio_min.unwrap_or(DIRTY_RATIO_DEFAULT)
            || [self.dirty_age_max_ms, quiet_ms].into_iter().flatten().any(|age_ms| dirty_age_ms >= age_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn backlog(clean_bytes: u64, dirty_bytes: u64, dirty_age_ms: u64) -> Backlog {
        Backlog { clean_bytes, dirty_bytes, dirty_age_ms }
    }

    #[test]
    fn the_dirty_ratio_triggers_compaction() {
        let default = CompactionTrigger::default();
        assert!(default.is_due(backlog(100, 100, 0), None));
        assert!(!default.is_due(backlog(101, 100, u64::MAX), None));
        let eager = CompactionTrigger { dirty_ratio_min: Some(0.0), ..default };
        assert!(eager.is_due(backlog(1 << 40, 1, 0), None));
        assert!(!eager.is_due(backlog(100, 0, 0), None));
        let lazy = CompactionTrigger { dirty_ratio_min: Some(0.9), ..default };
        assert!(!lazy.is_due(backlog(100, 800, u64::MAX), Some(1000)));
    }

    #[test]
    fn the_dirty_age_overrides_the_ratio() {
        let trigger = CompactionTrigger { dirty_ratio_min: Some(1.0), dirty_age_max_ms: Some(500) };
        assert!(!trigger.is_due(backlog(1 << 40, 1, 499), None));
        assert!(trigger.is_due(backlog(1 << 40, 1, 500), None));
    }

    #[test]
    fn a_quiet_partition_with_a_segment_age_is_compacted_at_a_bounded_cost() {
        let due = |clean_bytes, age_ms| {
            CompactionTrigger::default().is_due(backlog(clean_bytes, 1, age_ms), Some(1000))
        };
        assert!(!due(1000, 4999) && due(1000, 5000));
        assert!(!due(1_000_000_000, 999_999) && due(1_000_000_000, 1_000_000));
    }
}
