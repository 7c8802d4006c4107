//! Pure functions that decide when to upload, and which records go into which object.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use thalweg::internal::UploadBacklog;
use thalweg::{Offset, PartitionId};

use crate::tier::config::TierConfig;
use crate::tier::lifetime::Lifetime;

/// Records get an object of their own if they have at least an object's size divided by this number. They are
/// then not rewritten.
pub(crate) const OWN_ONE_IN: u64 = 4;
/// With more lifetimes than this on a shard, similar retentions share objects. A lifetime that has less than
/// the backlog divided by this number is uploaded only when it is old enough.
const LIFETIMES_MAX: u64 = 8;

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
    /// An estimate of the most bytes that it takes.
    pub bytes: u64,
}

/// The contents of one object, sorted by partition.
pub(crate) type Plan = Vec<Part>;

pub(crate) type Lifetimes = BTreeMap<PartitionId, Lifetime>;

pub(crate) fn classify(untiered: &[UploadBacklog], lifetime: impl Fn(PartitionId) -> Lifetime) -> Lifetimes {
    let mut lifetimes =
        Lifetimes::from_iter(untiered.iter().map(|it| (it.partition, lifetime(it.partition))));
    if BTreeSet::from_iter(lifetimes.values()).len() as u64 > LIFETIMES_MAX {
        lifetimes.values_mut().for_each(|lifetime| *lifetime = lifetime.rounded());
    }
    lifetimes
}

/// Keeps the part of a shard's backlog that is large or old enough to upload. `waited_ms` is its age. Returns
/// whether any partition is left out.
pub(crate) fn retain_due(
    untiered: &mut Vec<UploadBacklog>,
    lifetimes: &Lifetimes,
    waited_ms: u64,
    config: &TierConfig,
) -> bool {
    let (count, mut bytes) = (untiered.len(), BTreeMap::new());
    untiered.iter().for_each(|it| *bytes.entry(lifetimes[&it.partition]).or_insert(0) += it.bytes);
    if waited_ms < config.upload_age_max_ms {
        let (total, largest) = (bytes.values().sum::<u64>(), bytes.values().copied().max().unwrap_or(0));
        let least = largest.min(total / LIFETIMES_MAX);
        untiered.retain(|it| total >= config.upload_bytes_min && bytes[&lifetimes[&it.partition]] >= least);
    }
    untiered.len() < count
}

/// Puts a backlog in the order in which it is planned, which starts with the partition after `last`.
pub(crate) fn sort_by_turn(untiered: &mut [UploadBacklog], last: PartitionId) {
    untiered.sort_unstable_by_key(|each| (each.partition <= last, each.partition));
}

/// Distributes a shard's backlog over at most `objects_max` objects of about `bytes_max`, starting with the
/// partition after `last`. Each object comes with the value of `last` for the next round, in case this round
/// ends with that object.
///
/// It counts unpacked bytes. Those bound an object's memory, whether its records shrink or not.
pub(crate) fn plan(
    mut untiered: Vec<UploadBacklog>,
    lifetimes: &Lifetimes,
    last: PartitionId,
    bytes_max: u64,
    objects_max: usize,
) -> Vec<(Plan, PartitionId)> {
    sort_by_turn(&mut untiered, last);
    let mut plans: Vec<(Plan, PartitionId)> = Vec::new();
    // For each lifetime, the object that takes short runs, and its room.
    let mut shared: BTreeMap<Option<Lifetime>, (usize, u64)> = BTreeMap::new();
    'full: for UploadBacklog { partition, name, from, to, unpacked_bytes: bytes, .. } in untiered {
        let (is_short, lifetime) = (bytes < bytes_max / OWN_ONE_IN, lifetimes.get(&partition).copied());
        let part =
            |at, to, bytes| Part { partition, name: name.clone(), from: at, to, cut: at > from, bytes };
        if let Some((at, room)) = shared.get_mut(&lifetime).filter(|(_, room)| is_short && bytes <= *room) {
            plans[*at].0.push(part(from, to, bytes));
            plans.last_mut().into_iter().for_each(|(_, turn)| *turn = partition);
            *room -= bytes;
            continue;
        }
        // Estimate as if all records had the same size.
        let (offsets, mut at) = (to.0 - from.0, from);
        let count = bytes.div_ceil(bytes_max).max(1).min(offsets);
        for index in 1..=count {
            if plans.len() == objects_max {
                break 'full;
            }
            let next = from.plus(scaled(offsets, index, count));
            shared.extend(is_short.then(|| (lifetime, (plans.len(), bytes_max - bytes))));
            plans.push((vec![part(at, next, bytes / count)], partition));
            at = next;
        }
    }
    plans.iter_mut().for_each(|(plan, _)| plan.sort_unstable_by_key(|part| part.partition));
    plans
}

/// The buffer size for a plan's object. Large objects all get the same size, so that they can reuse buffers.
/// A small object asks for less, because the pool releases only buffers that stay unused.
pub(crate) fn buffer_bytes(plan: &Plan, bytes_max: u64) -> u64 {
    let bytes = plan.iter().map(|part| part.bytes).sum();
    if bytes < bytes_max / OWN_ONE_IN { bytes } else { bytes_max }
}

fn scaled(value: u64, part: u64, whole: u64) -> u64 {
    (u128::from(value) * u128::from(part) / u128::from(whole.max(1))) as u64
}

#[cfg(test)]
mod tests {
    use thalweg::Retention;

    use super::*;

    fn untiered(partition: u32, from: u64, to: u64, bytes: u64) -> UploadBacklog {
        let name = "p".into();
        UploadBacklog {
            partition: PartitionId(partition),
            name,
            from: Offset(from),
            to: Offset(to),
            bytes,
            unpacked_bytes: bytes,
        }
    }

    /// Partitions from 10 on have a retention.
    fn lifetimes(all: &[UploadBacklog]) -> Lifetimes {
        let retention =
            |id: PartitionId| Retention { age_max_ms: (id.0 >= 10).then_some(id.0.into()), bytes_max: None };
        classify(all, |id| Lifetime::new(retention(id), false, false))
    }

    #[track_caller]
    fn check(all: &[UploadBacklog], objects_max: usize, want: &[&[(u32, u64, u64)]]) {
        let plans = plan(all.to_vec(), &lifetimes(all), PartitionId(0), 100, objects_max);
        let parts =
            |plan: &Plan| Vec::from_iter(plan.iter().map(|part| (part.partition.0, part.from.0, part.to.0)));
        assert_eq!(Vec::from_iter(plans.iter().map(|(plan, _)| parts(plan))), want);
        assert!(plans.iter().flat_map(|it| &it.0).all(|part| part.cut == (part.from.0 % 1000 != 0)));
    }

    #[test]
    fn small_partitions_share_an_object_if_they_are_kept_alike() {
        check(&[untiered(4, 0, 10, 20), untiered(1, 2000, 2005, 20)], 9, &[&[(1, 2000, 2005), (4, 0, 10)]]);
        let mixed = [1, 2, 10, 11].map(|id| untiered(id, 0, 1, 5));
        check(&mixed, 9, &[&[(1, 0, 1), (2, 0, 1)], &[(10, 0, 1)], &[(11, 0, 1)]]);
        let many = Vec::from_iter((16..32).map(|id| untiered(id, 0, 1, 5)));
        assert_eq!(
            plan(many.clone(), &lifetimes(&many), PartitionId(0), 100, 99).len(),
            1,
            "similar ones share"
        );
    }

    #[test]
    fn a_large_one_gets_equal_objects_of_its_own_that_cover_it() {
        check(&[untiered(1, 0, 24, 240)], 9, &[&[(1, 0, 8)], &[(1, 8, 16)], &[(1, 16, 24)]]);
        check(&[untiered(1, 0, 24, 240)], 2, &[&[(1, 0, 8)], &[(1, 8, 16)]]);
        let all = [untiered(1, 0, 1, 5), untiered(2, 0, 3, 30), untiered(3, 0, 1, 5)];
        check(&all, 9, &[&[(1, 0, 1), (3, 0, 1)], &[(2, 0, 3)]]);
    }

    #[test]
    fn records_that_are_compressed_on_disk_count_unpacked() {
        let packed = UploadBacklog { bytes: 2, ..untiered(1, 0, 20, 200) };
        check(&[packed], 9, &[&[(1, 0, 10)], &[(1, 10, 20)]]);
    }

    #[test]
    fn only_large_objects_take_full_buffers() {
        let all = [untiered(1, 0, 1, 5), untiered(2, 0, 12, 120), untiered(3, 0, 1, 7)];
        let plans = plan(all.to_vec(), &lifetimes(&all), PartitionId(0), 100, 9);
        assert_eq!(Vec::from_iter(plans.iter().map(|(plan, _)| buffer_bytes(plan, 100))), [12, 100, 100]);
    }

    #[test]
    fn what_did_not_fit_comes_first_the_next_time() {
        let all =
            [untiered(1, 0, 99, 990), untiered(2, 0, 1, 5), untiered(3, 0, 1, 5), untiered(10, 0, 1, 5)];
        let mut last = PartitionId(0);
        let rounds = [(); 4].map(|()| {
            let (object, turn) = plan(all.to_vec(), &lifetimes(&all), last, 100, 1).remove(0);
            last = turn;
            object.iter().map(|part| part.partition.0).collect::<Vec<_>>()
        });
        assert_eq!(rounds, [vec![1], vec![2, 3], vec![10], vec![1]]);
    }

    #[test]
    fn one_record_larger_than_an_object_is_one_all_the_same() {
        check(&[untiered(1, 0, 2, 1000)], 9, &[&[(1, 0, 1)], &[(1, 1, 2)]]);
    }

    #[test]
    fn much_goes_at_once_and_little_when_it_is_old() {
        let config = TierConfig { upload_bytes_min: 100, upload_age_max_ms: 50, ..TierConfig::default() };
        let due = |bytes: &[(u32, u64)], waited_ms| {
            let mut all = Vec::from_iter(bytes.iter().map(|&(id, bytes)| untiered(id, 0, 9, bytes)));
            let lifetimes = lifetimes(&all);
            assert_eq!(retain_due(&mut all, &lifetimes, waited_ms, &config), all.len() < bytes.len());
            all.len()
        };
        assert_eq!([due(&[], 1000), due(&[(1, 99)], 49), due(&[(1, 99)], 50)], [0, 0, 1]);
        assert_eq!([due(&[(1, 99), (2, 1)], 0), due(&[(1, 60), (10, 40)], 0)], [2, 2]);
        assert_eq!(
            [due(&[(1, 99), (10, 1)], 0), due(&[(1, 99), (10, 1)], 50)],
            [1, 2],
            "no object for a byte"
        );
    }
}
