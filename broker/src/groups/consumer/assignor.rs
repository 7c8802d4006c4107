//! The server-side assignors. Each returns its own result unchanged when it gets that as the previous one.

use std::collections::{BTreeSet, HashMap};

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::member::{Partition, Partitions};

/// Bounds the time for balancing. Equal subscriptions need one pass, and unequal ones a few.
const PASSES_MAX: usize = 100;

/// A way to divide partitions among members.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Assignor {
    /// Balances the number of partitions per member, and moves as few as it can.
    #[default]
    Uniform,
    /// Gives each member a contiguous range of each topic, so that co-partitioned topics can be joined.
    Range,
}

/// Topics that have the same subscribers.
#[derive(Debug)]
pub(super) struct Pool {
    /// Each topic's id and number of partitions.
    pub(super) topics: Vec<(Uuid, i32)>,
    /// Indexes of members, ascending and not empty.
    pub(super) subscribers: Vec<usize>,
}

impl Assignor {
    pub(crate) fn from_name(name: &str) -> Option<Assignor> {
        [Assignor::Uniform, Assignor::Range].into_iter().find(|assignor| assignor.name() == name)
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Assignor::Uniform => "uniform",
            Assignor::Range => "range",
        }
    }

    /// Each member's partitions. `previous` has an entry for each member, and may name a partition twice.
    pub(super) fn assign(self, pools: &[Pool], previous: &[&Partitions]) -> Vec<Partitions> {
        match self {
            Assignor::Uniform => uniform(pools, previous),
            Assignor::Range => range(pools, previous.len()),
        }
    }
}

fn range(pools: &[Pool], members: usize) -> Vec<Partitions> {
    let mut result = vec![Partitions::new(); members];
    for Pool { topics, subscribers } in pools {
        for &(id, count) in topics {
            let (each, extra) = (count as usize / subscribers.len(), count as usize % subscribers.len());
            let mut partitions = (0..count).map(|index| (id, index));
            for (rank, member) in subscribers.iter().enumerate().take(count as usize) {
                result[*member].extend(partitions.by_ref().take(each + usize::from(rank < extra)));
            }
        }
    }
    result
}

/// The partitions of one pool, by member. A member gives up its last ones first.
type Shares = HashMap<usize, Vec<Partition>>;

fn uniform(pools: &[Pool], previous: &[&Partitions]) -> Vec<Partitions> {
    let mut owners = HashMap::new();
    for (member, partitions) in previous.iter().enumerate() {
        owners.extend(partitions.iter().map(|partition| (*partition, member)));
    }
    let mut loads = vec![0; previous.len()];
    let mut all: Vec<_> = pools.iter().map(|pool| (pool, keep(pool, &owners, &mut loads))).collect();
    // Pools with few subscribers go first, because the others can still even out the result.
    all.sort_by_key(|(pool, _)| pool.subscribers.len());
    for (pool, (shares, unowned)) in &mut all {
        fill(pool, shares, unowned, &mut loads);
    }
    for _ in 0..PASSES_MAX {
        let moves = all.iter_mut().map(|(pool, (shares, _))| balance(pool, shares, &mut loads));
        if moves.sum::<usize>() == 0 {
            break;
        }
    }
    let mut result = vec![Partitions::new(); previous.len()];
    for (member, partitions) in all.into_iter().flat_map(|(_, (shares, _))| shares) {
        result[member].extend(partitions);
    }
    result
}

/// Leaves partitions with owners that still subscribe to them, and also returns the rest.
fn keep(pool: &Pool, owners: &HashMap<Partition, usize>, loads: &mut [usize]) -> (Shares, Vec<Partition>) {
    let (mut shares, mut unowned) = (Shares::new(), Vec::new());
    for partition in pool.topics.iter().flat_map(|&(id, count)| (0..count).map(move |index| (id, index))) {
        match owners.get(&partition).filter(|owner| pool.subscribers.binary_search(owner).is_ok()) {
            Some(&owner) => {
                shares.entry(owner).or_default().push(partition);
                loads[owner] += 1;
            }
            None => unowned.push(partition),
        }
    }
    // So that a member gives up some partitions of each topic, and not whole topics.
    shares.values_mut().for_each(|share| share.sort_unstable_by_key(|&(id, index)| (index, id)));
    (shares, unowned)
}

fn by_load(members: impl Iterator<Item = usize>, loads: &[usize]) -> BTreeSet<(usize, usize)> {
    members.map(|member| (loads[member], member)).collect()
}

fn fill(pool: &Pool, shares: &mut Shares, unowned: &[Partition], loads: &mut [usize]) {
    let mut takers = by_load(pool.subscribers.iter().copied(), loads);
    for partition in unowned {
        let Some((load, member)) = takers.pop_first() else { return };
        shares.entry(member).or_default().push(*partition);
        loads[member] += 1;
        takers.insert((load + 1, member));
    }
}

/// Moves partitions from the most loaded owners to the least loaded subscribers. Returns how many.
fn balance(pool: &Pool, shares: &mut Shares, loads: &mut [usize]) -> usize {
    let mut takers = by_load(pool.subscribers.iter().copied(), loads);
    let mut givers = by_load(shares.keys().copied(), loads);
    let mut moves = 0;
    while let (Some((most, giver)), Some(&(least, taker))) = (givers.pop_last(), takers.first()) {
        if most <= least + 1 {
            break;
        }
        let Some(partition) = shares.get_mut(&giver).and_then(Vec::pop) else { continue };
        shares.entry(taker).or_default().push(partition);
        for (member, load) in [(giver, most - 1), (taker, least + 1)] {
            for order in [&mut takers, &mut givers] {
                order.remove(&(loads[member], member));
                order.insert((load, member));
            }
            loads[member] = load;
        }
        moves += 1;
    }
    moves
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pool(first_id: u128, counts: &[i32], subscribers: impl IntoIterator<Item = usize>) -> Pool {
        let topics = (first_id..).zip(counts).map(|(id, count)| (Uuid::from_u128(id), *count));
        Pool { topics: topics.collect(), subscribers: subscribers.into_iter().collect() }
    }

    fn uniform_after(pools: &[Pool], previous: &[Partitions]) -> Vec<Partitions> {
        Assignor::Uniform.assign(pools, &previous.iter().collect::<Vec<_>>())
    }

    #[test]
    fn range_gives_a_member_the_same_partitions_of_equal_topics() {
        let result = range(&[pool(0, &[5, 5], 0..3)], 3);
        let indexes = |member: usize| result[member].iter().map(|it| it.1).collect::<Vec<_>>();
        assert_eq!([indexes(0), indexes(1), indexes(2)], [vec![0, 1, 0, 1], vec![2, 3, 2, 3], vec![4, 4]]);
    }

    #[test]
    fn uniform_moves_only_the_share_of_a_member_that_joins_or_leaves() {
        let mut before = Vec::new();
        for members in (1..=20).chain((1..20).rev()) {
            before.resize(members, Partitions::new());
            let after = uniform_after(&[pool(0, &[30, 17, 3], 0..members)], &before);
            assert!(after.iter().all(|it| [50 / members, 50_usize.div_ceil(members)].contains(&it.len())));
            let moved: usize = before.iter().zip(&after).map(|(old, new)| old.difference(new).count()).sum();
            let has_joined = members > 1 && before[members - 1].is_empty();
            assert_eq!(moved, if has_joined { 50 / members } else { 0 }, "{members} members");
            before = after;
        }
    }

    #[test]
    fn uniform_is_complete_balanced_and_stable_for_any_subscriptions() {
        for seed in 0..300 {
            let mut random = fastrand::Rng::with_seed(seed);
            let mut result = vec![Partitions::new(); 6];
            for _ in 0..4 {
                let mut draw = |id| {
                    let (count, mask) = (random.i32(1..20), random.usize(1..64));
                    pool(id, &[count], (0..6).filter(|member| (mask >> member) & 1 == 1))
                };
                let pools: Vec<_> = (0..4).map(&mut draw).collect();
                result = uniform_after(&pools, &result);
                let total: i32 = pools.iter().map(|pool| pool.topics[0].1).sum();
                assert_eq!(result.iter().map(Partitions::len).sum::<usize>(), total as usize);
                for Pool { topics, subscribers } in &pools {
                    let least = subscribers.iter().map(|member| result[*member].len()).min().unwrap();
                    for partition in (0..topics[0].1).map(|index| (topics[0].0, index)) {
                        let owner = subscribers.iter().find(|member| result[**member].contains(&partition));
                        assert!(result[*owner.unwrap()].len() <= least + 1, "seed {seed}");
                    }
                }
                assert_eq!(uniform_after(&pools, &result), result, "seed {seed}");
            }
        }
    }
}
