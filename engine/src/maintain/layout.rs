//! Finds the live runs in a rewrite's inputs, and assigns them to new segments.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::config::sizes::Sizes;
use crate::config::{Retention, StoredSettings};
use crate::ids::{FileNumber, Offset, PartitionId};
use crate::mailbox::remote::RemoteRange;
use crate::maintain::dirty::ripe_runs;
use crate::maintain::pieces::piece_bytes;
use crate::maintain::walk::walk_partitions;
use crate::planted::{Planted, planted};
use crate::record::AgeRule;
use crate::state::lifetime::Lifetime;
use crate::state::partitions::Partition;
use crate::state::runs::RunRef;
use crate::state::{Core, State};

/// How many of the latest shared output segments a stretch may join. Earlier ones are almost certainly full.
const OPEN_ROUNDS_MAX: usize = 256;
/// See [`split_by_age`].
const SPAN_AGES_MAX: u64 = 4;

/// Consecutive runs of one partition that all lie in the rewrite's inputs.
pub(super) struct Stretch {
    pub partition: PartitionId,
    pub runs: Vec<RunRef>,
    pub log_start: Offset,
    pub config: Arc<StoredSettings>,
    /// The lifetime that the copy will have.
    pub lifetime: Lifetime,
    /// Whether to compact by key: the stretch starts the partition, and none of its records is too young.
    pub compact: bool,
    pub age: AgeRule,
    /// Offsets below it have been compacted.
    pub compacted_to: Offset,
    /// The same, up to the first batch that compaction could not decode.
    pub clean_to: Offset,
    /// Old tombstones before this offset may be removed.
    pub tombstones_to: Offset,
    /// See [`erasable_to`].
    pub erases_to: Offset,
    /// Where the partition ends for its readers.
    pub log_end: Offset,
    pub is_replica: bool,
}

impl Stretch {
    /// The first offset to keep.
    pub(super) fn start(&self) -> Option<Offset> {
        Some(self.runs.first()?.base_offset.max(self.log_start))
    }

    /// Whether the tombstone retention has grown since planning, as it does while a replica copies the log.
    pub(super) fn is_outdated(&self, state: &State) -> bool {
        let keeps_longer = |it: &Partition| it.config.tombstone_age_ms > self.config.tombstone_age_ms;
        self.compact && state.partitions.get(self.partition).is_some_and(keeps_longer)
    }

    /// Whether the rewrite removes any of the stretch's records.
    fn is_changing(&self) -> bool {
        let is_trimmed = self.runs.first().is_some_and(|first| first.base_offset < self.log_start);
        is_trimmed || self.compact && self.runs.last().is_some_and(|last| last.end_offset > self.compacted_to)
    }

    pub(super) fn bytes(&self) -> u64 {
        self.runs.iter().map(|run| run.bytes).sum()
    }

    /// The length of the runs that its copy is cut into.
    pub(super) fn piece_bytes(&self, sizes: &Sizes) -> u64 {
        let bytes = self.bytes();
        let wanted = piece_bytes(bytes, self.config.segment_bytes_max, sizes.config.dedicated_bytes_min);
        let pieces = bytes.div_ceil(sizes.segment_bytes_max);
        if pieces > 1 { wanted.min(bytes.div_ceil(pieces)) } else { wanted }
    }
}

/// The offset before which old tombstones may be removed. A deleted value may still be in tiered storage. It
/// would reappear if its tombstone were not uploaded too, or if the local log started between the two.
fn tombstones_to(state: &State, id: PartitionId, partition: &Partition) -> Offset {
    // The partition may become tiered during this compaction, and upload a value that is being removed. So
    // its tombstone waits for a later compaction. Values removed earlier can't be in any upload.
    let most = if partition.config.tiered { Offset(u64::MAX) } else { partition.compacted_to };
    let is_read = |kept: &&RemoteRange| !kept.range.is_empty() && kept.range.end >= partition.log_start;
    let Some(kept) = state.remote_ranges.get(&id).filter(is_read) else { return most };
    // A trim that is in flight does not account for a compaction that starts now.
    let leaves_disk = partition.config.retention != Retention::default();
    let stay = leaves_disk || state.has_remote_prefix(id, partition);
    if stay || !partition.config.compact {
        return Offset(0);
    }
    let stored_to = if partition.config.tiered { kept.by.clean_end(id) } else { Offset(u64::MAX) };
    kept.range.end.min(stored_to).min(most)
}

/// The offset before which an erasure removes tombstones, whatever their age.
pub(super) fn erasable_to(state: &State, id: PartitionId, partition: &Partition) -> Offset {
    match state.erasure.targets.get(&id).filter(|target| target.drops_tombstones) {
        // The erasure has compacted the store this far.
        Some(target) if target.is_stored => target.end,
        Some(target) => target.end.min(tombstones_to(state, id, partition)),
        None => Offset(0),
    }
}

/// Splits the runs of a partition that expires by age and has a `segment_age_max_ms`. Its first run is purged
/// that often while it expires, so a run that spans much more would be copied over and over.
fn split_by_age<'a>(
    state: &State,
    config: &StoredSettings,
    mut runs: &'a [RunRef],
) -> impl Iterator<Item = &'a [RunRef]> {
    let expires = config.retention.age_max_ms.is_some() && !config.compact;
    let span_ms = config.segment_age_max_ms.filter(|_| expires).map(|it| it.saturating_mul(SPAN_AGES_MAX));
    std::iter::from_fn(move || {
        let (first, later) = runs.split_first()?;
        let fits = |run: &&RunRef| {
            let sealed_ms = state.segments.get(run.file).map_or(i64::MIN, |segment| segment.created_ms);
            span_ms.is_none_or(|span_ms| sealed_ms <= first.oldest_ms.saturating_add_unsigned(span_ms))
        };
        runs.split_off(..=later.iter().take_while(fits).count())
    })
}

/// Adds the stretches of one partition.
fn add_stretches(
    state: &State,
    id: PartitionId,
    partition: &Partition,
    inputs: &BTreeSet<FileNumber>,
    now_ms: i64,
    stretches: &mut Vec<Stretch>,
) {
    let ripe = ripe_runs(state, id, partition, now_ms);
    let is_input = |run: &RunRef| !run.is_page() && inputs.contains(&run.file);
    // Ripe runs are not joined to younger ones, or they might never be compacted.
    let parts = <[_; 2]>::from(partition.runs.split_at(ripe.len())).into_iter();
    let adjacent = parts.flat_map(|part| part.split(|run| !is_input(run)));
    for runs in adjacent.flat_map(|runs| split_by_age(state, &partition.config, runs)) {
        let compact = ripe.starts_with(runs);
        stretches.push(Stretch {
            partition: id,
            runs: runs.to_vec(),
            log_start: partition.log_start,
            config: partition.config.clone(),
            lifetime: Lifetime::of(partition, compact),
            compact,
            age: state.age_rule(partition),
            compacted_to: partition.compacted_to,
            clean_to: partition.compacted_to.min(partition.clean_end()),
            tombstones_to: tombstones_to(state, id, partition),
            erases_to: erasable_to(state, id, partition),
            log_end: if partition.replica.is_some() { partition.high_watermark() } else { partition.log_end },
            is_replica: partition.replica.is_some(),
        });
    }
}

/// Lists the live stretches in `inputs`, by partition and then offset.
pub(super) async fn plan_stretches(core: &Core, inputs: &BTreeSet<FileNumber>) -> Vec<Stretch> {
    let mut stretches = Vec::new();
    let now_ms = core.reactor.wall_ms();
    walk_partitions(core, |id, partition| {
        add_stretches(&core.state(), id, partition, inputs, now_ms, &mut stretches);
    })
    .await;
    stretches
}

/// Groups stretches by output segment. A large stretch gets its own, and the others share as few as possible.
/// A segment holds only one run per partition, so a partition's second stretch goes to another.
///
/// Stretches of different lifetimes are kept apart, and so are those that this rewrite changes: they will
/// probably change again before the others do.
pub(super) fn rounds<'a>(stretches: &'a [Stretch], sizes: &Sizes) -> Vec<Vec<&'a Stretch>> {
    let mut own = Vec::new();
    let mut shared = BTreeMap::<_, Vec<(u64, Vec<&Stretch>)>>::new();
    for stretch in stretches {
        let bytes = stretch.bytes();
        let bytes_max = if stretch.lifetime.is_keyed() { sizes.pack_bytes } else { sizes.segment_bytes_max };
        if bytes >= sizes.config.dedicated_bytes_min.min(bytes_max) {
            own.push(vec![stretch]);
            continue;
        }
        let kind = (!planted(Planted::LifetimesMixed)).then_some((stretch.lifetime, stretch.is_changing()));
        let rounds = shared.entry(kind).or_default();
        let has_room = |(filled, round): &&mut (u64, Vec<&Stretch>)| {
            filled + bytes <= bytes_max && round.last().is_none_or(|last| last.partition < stretch.partition)
        };
        match rounds.iter_mut().rev().take(OPEN_ROUNDS_MAX).filter(has_room).last() {
            Some((filled, round)) => {
                *filled += bytes;
                round.push(stretch);
            }
            None => rounds.push((bytes, vec![stretch])),
        }
    }
    shared.into_values().flatten().map(|(_, round)| round).chain(own).collect()
}

/// Whether merging `inputs` segments at least halves their number, or that of their runs. Other segments may
/// lie between a partition's runs, which then stay apart.
pub(super) fn is_worth_merging(inputs: usize, stretches: &[Stretch], sizes: &Sizes) -> bool {
    let runs: usize = stretches.iter().map(|stretch| stretch.runs.len()).sum();
    let halves = |before: usize, after: usize| after < before && after <= before.div_ceil(2);
    let cuts = |stretch: &Stretch| (stretch.bytes().saturating_sub(1) / stretch.piece_bytes(sizes)) as usize;
    let cuts: usize = stretches.iter().map(cuts).sum();
    halves(inputs, rounds(stretches, sizes).len() + cuts) || halves(runs, stretches.len() + cuts)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Partitions 6 and 7 are compacted, of which only 7 is dirty, and 9 has a retention.
    fn stretch(&(partition, bytes): &(u32, u64)) -> Stretch {
        Stretch {
            age: AgeRule::Timestamp,
            partition: PartitionId(partition),
            runs: vec![RunRef::example(0..1, 0, bytes, 0)],
            log_start: Offset(0),
            config: Arc::default(),
            lifetime: match partition {
                6 | 7 => Lifetime::Compacted,
                9 => Lifetime::Retained { age_bits: 9, size_bits: 0 },
                _ => Lifetime::Permanent,
            },
            compact: matches!(partition, 6 | 7),
            compacted_to: Offset((partition == 6).into()),
            clean_to: Offset(0),
            tombstones_to: Offset(u64::MAX),
            erases_to: Offset(0),
            log_end: Offset(99),
            is_replica: false,
        }
    }

    #[track_caller]
    fn check(stretches: &[(u32, u64)], want: &[&[(u32, u64)]]) {
        let mut sizes = Sizes { segment_bytes_max: 150, pack_bytes: 20, ..Sizes::default() };
        sizes.config.dedicated_bytes_min = 100;
        let stretches = Vec::from_iter(stretches.iter().map(stretch));
        let each = |stretch: &&Stretch| (stretch.partition.0, stretch.bytes());
        let found =
            rounds(&stretches, &sizes).into_iter().map(|round| Vec::from_iter(round.iter().map(each)));
        assert_eq!(Vec::from_iter(found), want);
    }

    #[test]
    fn many_partitions_make_as_few_segments_as_one_of_them_needs() {
        check(&[], &[]);
        check(&[(1, 5), (2, 6), (3, 7)], &[&[(1, 5), (2, 6), (3, 7)]]);
        check(
            &[(1, 5), (1, 6), (2, 7), (3, 8), (3, 9), (3, 10), (4, 11)],
            &[&[(1, 5), (2, 7), (3, 8), (4, 11)], &[(1, 6), (3, 9)], &[(3, 10)]],
        );
    }

    #[test]
    fn a_merge_that_would_be_cut_into_as_many_pieces_is_not_worth_it() {
        let worth = |segment_bytes_max| {
            let runs = Vec::from_iter((0..16).map(|at| RunRef::example(at..at + 1, at, (4 << 20) - 9, 0)));
            let config =
                Arc::new(crate::config::PartitionSettings { segment_bytes_max, ..Default::default() }.into());
            let sizes = Sizes { segment_bytes_max: 96 << 20, ..Sizes::default() };
            is_worth_merging(16, &[Stretch { runs, config, ..stretch(&(1, 0)) }], &sizes)
        };
        assert!(worth(None) && worth(Some(16 << 20)) && !worth(Some(1 << 20)));
    }

    #[test]
    fn no_segment_exceeds_its_limit() {
        check(&[(1, 70), (2, 70), (3, 70), (4, 100)], &[&[(1, 70), (2, 70)], &[(3, 70)], &[(4, 100)]]);
        check(&[(1, 20), (7, 20)], &[&[(1, 20)], &[(7, 20)]]);
    }

    #[test]
    fn other_lifetimes_and_partitions_that_change_are_kept_apart() {
        check(
            &[(1, 5), (6, 7), (7, 8), (8, 10), (9, 1)],
            &[&[(1, 5), (8, 10)], &[(9, 1)], &[(6, 7)], &[(7, 8)]],
        );
    }
}
