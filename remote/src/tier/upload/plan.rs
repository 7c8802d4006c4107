//! Pure functions that decide when to upload, and which records go into which object.

use std::sync::Arc;

use thalweg::{Offset, PartitionId, UploadBacklog};

use crate::tier::config::TierConfig;

/// Records of one partition that go into an object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Part {
    pub partition: PartitionId,
    pub name: Arc<str>,
    /// The first offset. If `cut` is set, a batch that starts before it belongs to the previous object.
    pub from: Offset,
    /// Batches that start at or after this offset belong to the next object.
    pub to: Offset,
    /// Whether this continues a part in the previous object, so that `from` may be inside a batch.
    pub cut: bool,
}

/// The contents of one object, sorted by partition.
pub(crate) type Plan = Vec<Part>;

/// Whether a shard's backlog is large or old enough to upload. `waited_ms` is its age.
pub(crate) fn is_due(untiered: &[UploadBacklog], waited_ms: u64, config: &TierConfig) -> bool {
    let bytes: u64 = untiered.iter().map(|each| each.bytes).sum();
    !untiered.is_empty() && (bytes >= config.upload_bytes_min || waited_ms >= config.upload_age_max_ms)
}

/// A partition's position in the round-robin order, which starts after `last`.
fn place(partition: PartitionId, last: PartitionId) -> (bool, PartitionId) {
    (partition <= last, partition)
}

/// The partition that these plans reach last in the round-robin order.
pub(crate) fn last_turn(plans: &[Plan], last: PartitionId) -> PartitionId {
    let planned = plans.last().into_iter().flatten().map(|part| part.partition);
    planned.max_by_key(|partition| place(*partition, last)).unwrap_or(last)
}

/// Distributes a shard's backlog over at most `objects_max` objects of about `bytes_max`, starting with the
/// partition after `last`. Partitions that do not fit come first in the next round.
pub(crate) fn plan(
    mut untiered: Vec<UploadBacklog>,
    last: PartitionId,
    bytes_max: u64,
    objects_max: usize,
) -> Vec<Plan> {
    untiered.sort_unstable_by_key(|each| place(each.partition, last));
    let mut plans: Vec<Plan> = Vec::new();
    let mut room = 0;
    'full: for each in untiered {
        let UploadBacklog { partition, name, from, to, bytes } = each;
        let mut at = from;
        while at < to {
            if room == 0 {
                if plans.len() == objects_max {
                    break 'full;
                }
                plans.push(Plan::new());
                room = bytes_max;
            }
            let (offsets, left) = (to.0 - from.0, to.0 - at.0);
            // Estimate as if all records had the same size.
            let left_bytes = scaled(bytes, left, offsets).max(1);
            let fits = if left_bytes <= room { left } else { scaled(left, room, left_bytes).max(1) };
            let next = at.plus(fits);
            let part = Part { partition, name: name.clone(), from: at, to: next, cut: at > from };
            if let Some(plan) = plans.last_mut() {
                plan.push(part);
            }
            room = room.saturating_sub(left_bytes);
            at = next;
        }
    }
    plans.iter_mut().for_each(|plan| plan.sort_unstable_by_key(|part| part.partition));
    plans
}

fn scaled(value: u64, part: u64, whole: u64) -> u64 {
    (u128::from(value) * u128::from(part) / u128::from(whole.max(1))) as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    fn untiered(partition: u32, from: u64, to: u64, bytes: u64) -> UploadBacklog {
        let name = "p".into();
        UploadBacklog { partition: PartitionId(partition), name, from: Offset(from), to: Offset(to), bytes }
    }

    #[track_caller]
    fn check(all: &[UploadBacklog], objects_max: usize, want: &[&[(u32, u64, u64)]]) {
        let plans = plan(all.to_vec(), PartitionId(0), 100, objects_max);
        let found: Vec<Vec<_>> = plans
            .iter()
            .map(|plan| plan.iter().map(|part| (part.partition.0, part.from.0, part.to.0)).collect())
            .collect();
        assert_eq!(found, want);
        assert!(plans.iter().flatten().all(|part| part.cut == (part.from.0 % 1000 != 0)));
    }

    #[test]
    fn small_partitions_share_an_object() {
        check(&[untiered(4, 0, 10, 30), untiered(1, 2000, 2005, 30)], 9, &[&[(1, 2000, 2005), (4, 0, 10)]]);
    }

    #[test]
    fn a_large_one_is_cut_into_several_that_cover_it() {
        check(&[untiered(1, 0, 25, 250)], 9, &[&[(1, 0, 10)], &[(1, 10, 20)], &[(1, 20, 25)]]);
        check(&[untiered(1, 0, 25, 250)], 2, &[&[(1, 0, 10)], &[(1, 10, 20)]]);
        check(
            &[untiered(1, 0, 15, 150), untiered(2, 0, 1, 5)],
            9,
            &[&[(1, 0, 10)], &[(1, 10, 15), (2, 0, 1)]],
        );
    }

    #[test]
    fn what_did_not_fit_comes_first_the_next_time() {
        let all =
            [untiered(1, 0, 99, 990), untiered(2, 0, 1, 5), untiered(3, 0, 20, 200), untiered(4, 0, 1, 5)];
        let mut last = PartitionId(0);
        let rounds = [(); 4].map(|()| {
            let plans = plan(all.to_vec(), last, 100, 1);
            last = last_turn(&plans, last);
            plans[0].iter().map(|part| part.partition.0).collect::<Vec<_>>()
        });
        assert_eq!(rounds, [vec![1], vec![2, 3], vec![1, 4], vec![2, 3]]);
        assert_eq!(last_turn(&[], last), last);
    }

    #[test]
    fn one_record_larger_than_an_object_is_one_all_the_same() {
        check(&[untiered(1, 0, 2, 1000)], 9, &[&[(1, 0, 1)], &[(1, 1, 2)]]);
    }

    #[test]
    fn much_goes_at_once_and_little_when_it_is_old() {
        let config = TierConfig { upload_bytes_min: 100, upload_age_max_ms: 50, ..TierConfig::default() };
        assert!(!is_due(&[], 1000, &config));
        assert!(!is_due(&[untiered(1, 0, 9, 99)], 49, &config));
        assert!(is_due(&[untiered(1, 0, 9, 99)], 50, &config));
        assert!(is_due(&[untiered(1, 0, 9, 60), untiered(2, 0, 9, 40)], 0, &config));
    }
}
