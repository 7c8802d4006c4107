//! The partitions whose retention is held back.

use std::collections::{BTreeMap, BTreeSet};

use thalweg::internal::RetentionHold;

use crate::admin::exposition::Family;
use crate::admin::families::{ALL, gauge};

/// The most partitions that get a series of their own for one reason. A wrong clock can hold back all.
const NAMED_MAX: u64 = 500;

pub(super) fn family(holds: &BTreeSet<(String, u32, RetentionHold)>) -> Family {
    let labels = |topic: &str, partition: String, reason: &str| {
        vec![("topic", topic.to_owned()), ("partition", partition), ("reason", reason.to_owned())]
    };
    let (mut series, mut counts) = (Vec::new(), BTreeMap::<_, u64>::new());
    for (topic, partition, hold) in holds {
        let count = counts.entry(hold).or_default();
        *count += 1;
        if *count <= NAMED_MAX {
            series.push((labels(topic, partition.to_string(), hold.name()), 1));
        }
    }
    let others = counts.into_iter().filter(|(_, count)| *count > NAMED_MAX);
    series.extend(others.map(|(hold, count)| (labels(ALL, ALL.to_owned(), hold.name()), count - NAMED_MAX)));
    gauge("retention_held", "Present for each partition whose retention is held back.", None, series)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::exposition::Value;

    #[test]
    fn a_reason_that_affects_every_partition_neither_floods_nor_hides_another() {
        let mut holds =
            BTreeSet::from_iter((0..100_000).map(|it| ("t".to_owned(), it, RetentionHold::Clock)));
        holds.insert(("t".to_owned(), 99_999, RetentionHold::Upload));
        let series = family(&holds).series;
        let values = |at: usize| Vec::from_iter(series[at].0.iter().map(|(_, value)| value.as_str()));
        assert_eq!(series.len(), 502);
        assert_eq!([values(500), values(501)], [["t", "99999", "upload"], ["all", "all", "clock"]]);
        assert!(matches!(series[501].1, Value::Level(99_500)));
    }
}
