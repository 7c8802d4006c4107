//! The partitions whose retention is held back.

use std::collections::BTreeMap;

use crate::admin::exposition::Family;
use crate::admin::families::{ALL, gauge};
use crate::admin::survey::TopicFigures;

/// The most partitions that get a series of their own for one reason. A wrong clock can hold back all.
const NAMED_MAX: u64 = 500;

pub(super) fn family(topics: &[TopicFigures]) -> Family {
    let labels = |topic: &str, partition: String, reason: &str| {
        vec![("topic", topic.to_owned()), ("partition", partition), ("reason", reason.to_owned())]
    };
    let (mut series, mut counts) = (Vec::new(), BTreeMap::<_, u64>::new());
    for topic in topics {
        for partition in &topic.partitions {
            for hold in partition.retention_holds.into_iter().flatten() {
                let count = counts.entry(hold).or_default();
                *count += 1;
                if *count <= NAMED_MAX {
                    series.push((labels(&topic.name, partition.index.to_string(), hold.name()), 1));
                }
            }
        }
    }
    let others = counts.into_iter().filter(|(_, count)| *count > NAMED_MAX);
    series.extend(others.map(|(hold, count)| (labels(ALL, ALL.to_owned(), hold.name()), count - NAMED_MAX)));
    let help = "Present for each led partition whose retention is held back. Beyond 500 for a reason, the \
                partition `all` counts the rest.";
    gauge("retention_held", help, None, series)
}

#[cfg(test)]
mod tests {
    use thalweg::RetentionHold::{Clock, Upload};
    use thalweg_remote::modes::StorageMode;

    use super::*;
    use crate::admin::exposition::Value;
    use crate::admin::survey::PartitionFigures;

    #[test]
    fn a_reason_that_affects_every_partition_neither_floods_nor_hides_another() {
        let partition = |index| PartitionFigures {
            index,
            log_start: 0,
            log_end: 0,
            bytes: None,
            store_bytes: None,
            retention_holds: [Some(Clock), (index == 99_999).then_some(Upload)],
        };
        let partitions = (0..100_000).map(partition).collect();
        let series =
            family(&[TopicFigures { name: "t".into(), mode: StorageMode::Local, partitions }]).series;
        let values = |at: usize| Vec::from_iter(series[at].0.iter().map(|(_, value)| value.as_str()));
        assert_eq!(series.len(), 502);
        assert_eq!([values(500), values(501)], [["t", "99999", "upload"], ["all", "all", "clock"]]);
        assert!(matches!(series[501].1, Value::Level(99_500)));
    }
}
