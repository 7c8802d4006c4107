//! I5: `log_start ≤ flushed ≤ log_end`; each of them, and every counter, only grows.

use std::collections::BTreeMap;

use thalweg::{PartitionInfo, ShardStats};

/// What was seen in this life.
#[derive(Debug, Default)]
pub(crate) struct Seen {
    infos: BTreeMap<u32, PartitionInfo>,
    stats: Vec<ShardStats>,
}

impl Seen {
    pub(crate) fn partition(&mut self, info: &PartitionInfo) {
        let in_order = info.log_start <= info.flushed && info.flushed <= info.log_end;
        assert!(in_order, "I5: {info:?}");
        let Some(before) = self.infos.insert(info.id.0, info.clone()) else { return };
        let grown = before.log_start <= info.log_start
            && before.flushed <= info.flushed
            && before.log_end <= info.log_end;
        assert!(grown, "I5: {before:?} became {info:?}");
    }

    pub(crate) fn shards(&mut self, stats: Vec<ShardStats>) {
        let counters = |stats: &ShardStats| {
            [
                stats.groups,
                stats.markers,
                stats.records,
                stats.group_bytes,
                stats.background_bytes,
                stats.files_sealed,
                stats.files_promoted,
                stats.files_recycled,
                stats.segments_merged,
                stats.segments_removed,
                stats.background_errors,
                stats.appends_throttled_ns,
                stats.reads_throttled_ns,
                stats.maintenance_throttled_ns,
            ]
        };
        for (before, now) in self.stats.iter().zip(&stats) {
            let grown = counters(before).iter().zip(counters(now)).all(|(before, now)| *before <= now);
            assert!(grown, "I5: {before:?} became {now:?}");
        }
        assert!(stats.iter().all(|stats| stats.markers <= stats.groups), "I5: {stats:?}");
        self.stats = stats;
    }
}
