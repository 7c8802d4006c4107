//! Proposals: changes that a task has planned on one version, and that are committed in a later one.
//!
//! A proposal conflicts only with a change to the same runs, or to the end of a partition that it extends.
//! Otherwise it is fitted to the current state.

use std::collections::{BTreeMap, BTreeSet};

use thalweg::Offset;
use thalweg::detail::FileNumber;

use super::apply::Replacement;
use super::catalog::{Catalog, Conflict};
use super::edit::{Change, TieredPartition, TieredRun};
use super::op::Op;

/// A run or a page: its partition, its file and its end.
pub(super) type Replaced = (u32, FileNumber, Offset);

/// Changes that are committed together or not at all.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Proposal {
    pub(super) ops: Vec<Op>,
    /// The entries that the proposal changes, as the proposer saw them. Any other entry in `ops` is new.
    pub(super) seen: BTreeMap<u32, TieredPartition>,
    /// The runs that the proposal expects to replace.
    pub(super) replaced: BTreeSet<Replaced>,
    /// Whether the proposer wants an epoch to name its objects by.
    pub(super) takes_epoch: bool,
}

/// The runs that these changes would replace.
fn replaced_by(catalog: &Catalog, ops: &[Op]) -> BTreeSet<Replaced> {
    let mut replaced = BTreeSet::new();
    for op in ops {
        match op {
            Op::Change(Change::Added { runs, replaces, .. }) if !replaces.is_empty() => {
                let replacement = Replacement::new(catalog, replaces);
                for TieredRun { partition, run } in runs {
                    let all = catalog.partitions.get(partition).into_iter().flat_map(|kept| &kept.runs);
                    let gone = all.filter(|it| replacement.includes(it, run));
                    replaced.extend(gone.map(|it| (*partition, it.file, it.run.end_offset)));
                }
            }
            Op::PageOut { partition, summary, .. } => {
                let gone = catalog
                    .partitions
                    .get(partition)
                    .into_iter()
                    .flat_map(|it| &it.runs[it.covered_by(summary)]);
                replaced.extend(gone.map(|it| (*partition, it.file, it.run.end_offset)));
            }
            _ => {}
        }
    }
    replaced
}

/// `now` with the fields that differ between `seen` and `wanted`. The start only moves forward.
fn merge(now: &TieredPartition, seen: &TieredPartition, wanted: &TieredPartition) -> TieredPartition {
    TieredPartition {
        id: if wanted.id == seen.id { now.id } else { wanted.id },
        config: if wanted.config == seen.config { now.config } else { wanted.config },
        retention: if wanted.retention == seen.retention { now.retention } else { wanted.retention },
        start: now.start.max(wanted.start),
        tombstones_end: now.tombstones_end.max(wanted.tombstones_end),
        clean_end: if wanted.clean_end == seen.clean_end { now.clean_end } else { wanted.clean_end },
        cursors: if wanted.cursors == seen.cursors { &now.cursors } else { &wanted.cursors }.clone(),
        ..now.clone()
    }
}

impl Proposal {
    /// Changes that were planned on `catalog`.
    ///
    /// # Errors
    /// [`Conflict`] if they break a rule even there.
    pub(crate) fn new(catalog: &Catalog, ops: Vec<Op>) -> Result<Proposal, Conflict> {
        let numbers = ops.iter().filter_map(|op| match op {
            Op::Change(Change::Partition(TieredPartition { number, .. }) | Change::Dropped(number)) => {
                Some(*number)
            }
            _ => None,
        });
        let seen = numbers.filter_map(|it| Some((it, catalog.partitions.get(&it)?.meta.clone())));
        let (seen, replaced) = (seen.collect(), replaced_by(catalog, &ops));
        let proposal = Proposal { ops, seen, replaced, takes_epoch: false };
        // Garbage collection may have abandoned the proposal's objects. That is not a bug in the proposer,
        // and the commit refuses the proposal later.
        let mut excerpt = catalog.excerpt(&proposal.ops);
        if proposal.new_files().all(|file| excerpt.accepts(file)) {
            proposal.fit(&mut excerpt, |_| false)?;
        }
        Ok(proposal)
    }

    /// A request for a new epoch.
    pub(crate) fn for_epoch() -> Proposal {
        Proposal { takes_epoch: true, ..Proposal::default() }
    }

    fn new_files(&self) -> impl Iterator<Item = FileNumber> {
        self.ops.iter().filter_map(|op| match op {
            Op::Change(Change::Added { object, .. }) => Some(object.file),
            Op::PageOut { page, .. } => Some(page.file),
            _ => None,
        })
    }

    /// Checks that the entries and runs that the proposal relies on have not changed. Runs that a trim has
    /// dropped need no replacement.
    fn check_unchanged(&self, state: &Catalog) -> Result<(), Conflict> {
        let is_gone = |it: &&TieredPartition| {
            state.partitions.get(&it.number).is_none_or(|now| now.meta.name != it.name)
        };
        if let Some(meta) = self.seen.values().find(is_gone) {
            return Err(Conflict::Partition(meta.number));
        }
        let is_trimmed = |(number, _, end): &&Replaced| {
            state.partitions.get(number).is_some_and(|it| *end <= it.meta.start)
        };
        match replaced_by(state, &self.ops).symmetric_difference(&self.replaced).find(|it| !is_trimmed(it)) {
            Some((_, file, _)) => Err(Conflict::Object(*file)),
            None => Ok(()),
        }
    }

    /// Applies it to an excerpt of the current state, and returns the changes that did so. After an error
    /// the excerpt is of no use. `is_taken` says whether another node has added a partition of that name.
    fn fit(&self, state: &mut Catalog, is_taken: impl Fn(&str) -> bool) -> Result<Vec<Op>, Conflict> {
        self.check_unchanged(state)?;
        let ends = Vec::from_iter(state.partitions.iter().map(|(number, kept)| (*number, kept.end())));
        // The numbers that new partitions get, by those that the proposer chose.
        let (mut numbers, mut fitted) = (BTreeMap::new(), Vec::new());
        for op in &self.ops {
            let first = fitted.len();
            match op {
                Op::Change(Change::Partition(wanted)) => {
                    let meta = match self.seen.get(&wanted.number).zip(state.partitions.get(&wanted.number)) {
                        Some((seen, now)) => merge(&now.meta, seen, wanted),
                        None if is_taken(&wanted.name) => return Err(Conflict::Partition(wanted.number)),
                        None => {
                            numbers.insert(wanted.number, state.next_partition());
                            TieredPartition { number: state.next_partition(), ..wanted.clone() }
                        }
                    };
                    fitted.push(Change::Partition(meta).into());
                }
                Op::Change(Change::Added { object, runs, replaces }) => {
                    let renumber = |it: &TieredRun| TieredRun {
                        partition: *numbers.get(&it.partition).unwrap_or(&it.partition),
                        ..*it
                    };
                    let is_kept = |it: &TieredRun| {
                        state
                            .partitions
                            .get(&it.partition)
                            .is_none_or(|kept| it.run.end_offset > kept.meta.start)
                    };
                    let kept = Vec::from_iter(runs.iter().map(renumber).filter(is_kept));
                    let dirty = (kept.len() < runs.len()).then_some(Op::Dirty(object.file));
                    if !kept.is_empty() {
                        fitted.push(
                            Change::Added { object: *object, runs: kept, replaces: replaces.clone() }.into(),
                        );
                        fitted.extend(dirty);
                    }
                }
                Op::Change(Change::Removed(file))
                    if state.objects.get(file).is_none_or(|it| it.live_runs > 0) => {}
                // The proposer takes the whole ranges for garbage.
                Op::Settle { ranges, .. } if !ranges.iter().all(|range| state.settled.lacks(range)) => {
                    return Err(Conflict::Object(FileNumber(ranges[0].start)));
                }
                other => fitted.push(other.clone()),
            }
            fitted[first..].iter().try_for_each(|op| state.apply_op(op))?;
        }
        state.check_seams(&fitted)?;
        // An upload in flight would take a lower end for a trim.
        match ends.iter().find(|(number, end)| state.partitions.get(number).is_some_and(|it| it.end() < *end))
        {
            Some((number, _)) => Err(Conflict::Partition(*number)),
            None => Ok(fitted),
        }
    }
}

/// The next version, made of the proposals that fit.
pub(super) struct Draft {
    pub ops: Vec<Op>,
    pub epoch: u32,
    pub first_epoch: Option<u32>,
    /// For each proposal that is included, the epoch after it.
    pub verdicts: Vec<Option<u32>>,
}

impl Draft {
    /// It has format 2, even if `catalog` does not. With `is_shared`, no two partitions have one name.
    pub(super) fn new(catalog: &Catalog, proposals: &[Proposal], is_shared: bool) -> Draft {
        let first_epoch = catalog.first_epoch.or(Some(catalog.epoch + 1));
        let mut draft = Draft { ops: Vec::new(), epoch: catalog.epoch, first_epoch, verdicts: Vec::new() };
        let mut state = catalog.excerpt(proposals.iter().flat_map(|it| &it.ops));
        state.enter_format(first_epoch);
        for proposal in proposals {
            let is_taken =
                |name: &str| is_shared && [catalog, &state].iter().any(|it| it.of_name(name).is_some());
            let fitted = proposal.fit(&mut state.excerpt(&proposal.ops), is_taken).ok();
            draft.epoch += u32::from(fitted.is_some() && proposal.takes_epoch);
            draft.verdicts.push(fitted.as_ref().map(|_| draft.epoch));
            for op in fitted.into_iter().flatten() {
                // The change has succeeded on the excerpt, and the version is checked again as a whole.
                let _ = state.apply_op(&op);
                draft.ops.push(op);
            }
        }
        draft.epoch = draft.epoch.max(first_epoch.unwrap_or(0));
        draft
    }
}

#[cfg(test)]
mod tests;
