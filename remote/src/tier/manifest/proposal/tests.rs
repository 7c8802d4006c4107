//! Proposals that were planned on the same version, or on a much older one.

use thalweg::Retention;

use super::*;
use crate::tier::manifest::edit::tests::{partition, run};
use crate::tier::manifest::file_set::epoch_start;
use crate::tier::manifest::forward::Request;
use crate::tier::manifest::model::Model;
use crate::tier::manifest::op::Garbage;
use crate::tier::manifest::version::Version;

impl Model {
    fn append(&mut self, partitions: &[u32]) -> Proposal {
        let next = |number: &u32| {
            self.root.partitions.get(number).map(|it| run(*number, it.end().0, it.end().0 + 10))
        };
        let added = self.added(partitions.iter().filter_map(next).collect(), Vec::new());
        self.propose(vec![added])
    }

    fn join(&mut self, number: u32, range: std::ops::Range<usize>) -> Proposal {
        let runs = &self.root.partitions[&number].runs[range];
        let joined = run(number, runs[0].run.base_offset.0, runs[runs.len() - 1].run.end_offset.0);
        let files = Vec::from_iter(runs.iter().map(|it| it.file));
        let added = self.added(vec![joined], files.clone());
        self.propose(
            [added].into_iter().chain(files.into_iter().map(|it| Change::Removed(it).into())).collect(),
        )
    }

    fn edit(&self, number: u32, change: impl FnOnce(&mut TieredPartition)) -> Proposal {
        let mut meta = self.root.partitions[&number].meta.clone();
        change(&mut meta);
        self.propose(vec![Change::Partition(meta).into()])
    }
}

/// Two partitions with four runs each, in four objects.
fn filled() -> Model {
    let mut model = Model::new(2);
    for _ in 0..4 {
        let append = model.append(&[0, 1]);
        model.commit(&[append]);
    }
    model
}

#[test]
fn only_a_change_to_the_same_runs_conflicts() {
    let mut model = filled();
    let proposals = [
        model.append(&[0, 1]),
        model.edit(0, |meta| meta.start = Offset(10)),
        model.join(0, 0..3),
        model.join(1, 0..2),
        model.join(1, 1..3),
        model.join(1, 2..4),
        model.append(&[1]),
    ];
    assert_eq!(model.commit(&proposals), [true, true, true, true, false, true, false]);
    assert_eq!(model.root.garbage.len(), 3, "the objects that both partitions have left");
    assert_eq!(model.commit(&proposals[..1]), [false], "a proposal that arrives twice adds its objects once");
}

#[test]
fn an_old_change_of_settings_keeps_the_start_and_a_trim_keeps_the_settings() {
    let (mut model, retention) = (filled(), Retention { bytes_max: Some(7), age_max_ms: None });
    let trim = |to| model.edit(0, |meta| meta.start = Offset(to));
    let proposals = [trim(20), model.edit(0, |meta| meta.retention = retention), trim(10)];
    assert_eq!(model.commit(&proposals), [true; 3]);
    let meta = &model.root.partitions[&0].meta;
    assert_eq!((meta.start, meta.retention), (Offset(20), retention));
}

#[test]
fn nodes_that_add_partitions_at_once_get_their_own_numbers_and_none_is_used_again() {
    let mut model = filled();
    let create = |model: &mut Model, name: &str| {
        let number = model.root.next_partition();
        let added = model.added(vec![run(number, 0, 10)], Vec::new());
        model.propose(vec![
            Change::Partition(TieredPartition { name: name.into(), ..partition(number) }).into(),
            added,
        ])
    };
    let proposals = ["a", "b", "a"].map(|name| create(&mut model, name));
    assert_eq!(model.commit(&proposals), [true, true, false]);
    assert_eq!(
        ["a", "b"].map(|name| model.root.of_name(name).map(|it| (it.meta.number, it.runs.len()))),
        [Some((2, 1)), Some((3, 1))]
    );
    model.apply(vec![Change::Dropped(3).into()]);
    assert_eq!(model.root.next_partition(), 4);
}

#[test]
fn an_object_is_either_committed_or_garbage() {
    for is_sweep_first in [false, true] {
        let mut model = filled();
        let append = model.append(&[0]);
        let file = append.new_files().next().unwrap();
        let (ranges, found) =
            (model.root.settled.gaps(0..epoch_start(2)), vec![(file, Garbage { bytes: 1, is_page: false })]);
        let mut proposals = [append, model.propose(vec![Op::Settle { ranges, found }])];
        proposals.rotate_left(is_sweep_first.into());
        assert_eq!(model.commit(&proposals), [true, false]);
        assert_eq!(
            [model.root.garbage.contains_key(&file), !model.root.objects.contains_key(&file)],
            [is_sweep_first; 2]
        );
    }
}

#[test]
fn an_older_release_may_have_deleted_the_objects_of_an_earlier_epoch() {
    let mut model = Model::in_format_1(2);
    let append = model.append(&[0]);
    assert_eq!(model.commit(&[append]), [false]);
    let append = model.append(&[0]);
    assert_eq!(model.commit(&[append]), [true]);
}

/// Each offset is in one run, and each object is known exactly as long as a run or a page refers to it.
fn check(model: &Model) {
    let (root, mut counts) = (&model.root, BTreeMap::new());
    for kept in root.partitions.values() {
        let runs = Vec::from_iter(kept.runs.iter().flat_map(|placed| model.runs_of(placed)));
        assert!(runs.first().is_none_or(|first| first.run.base_offset <= kept.meta.start));
        assert!(runs.is_sorted_by(|a, b| a.run.end_offset == b.run.base_offset), "{runs:?}");
        assert_eq!(root.run_count(&kept.runs), runs.len() as u64);
        runs.iter().for_each(|it| *counts.entry(it.object.file).or_insert(0) += 1);
    }
    for (file, page) in &root.pages {
        assert_eq!(page.is_live, root.partitions.values().flat_map(|it| &it.runs).any(|it| it.file == *file));
        let dead = model.pages[file].iter().skip(page.first as usize).filter(|_| !page.is_live);
        dead.for_each(|it| *counts.entry(it.object.file).or_insert(0) += 1);
    }
    assert!(root.objects.values().all(|it| it.live_runs == counts.get(&it.meta.file).copied().unwrap_or(0)));
    assert!(
        counts
            .keys()
            .chain(root.pages.keys())
            .all(|file| !root.garbage.contains_key(file) && root.may_know(*file))
    );
    let only_paged = Vec::from_iter(counts.iter().filter(|(file, _)| !root.objects.contains_key(file)));
    assert!(only_paged.iter().all(|(_, count)| **count == 1));
    assert_eq!(root.paged_objects, only_paged.len() as u64);
}

fn any_proposal(model: &mut Model, random: &mut fastrand::Rng) -> Option<Proposal> {
    let kept = random.choice(model.root.partitions.values())?.clone();
    let (number, from) = (kept.meta.number, random.usize(..=kept.runs.len()));
    let range = from..kept.runs.len().min(from + random.usize(1..5));
    let (has_runs, is_paged) = (!range.is_empty(), model.root.first_epoch.is_some());
    Some(match random.u32(..200) {
        0 => model.propose(vec![Change::Dropped(number).into()]),
        1..12 => model.edit(number, |meta| meta.start = kept.end().min(meta.start.plus(random.u64(..40)))),
        12..40 if has_runs && !kept.runs[range.clone()].iter().any(|it| model.root.is_page(it)) => {
            model.join(number, range)
        }
        40..80 if has_runs && is_paged => {
            let op = model.paged_out(number, &kept.runs[range]);
            model.propose(vec![op])
        }
        80..100 => {
            model.propose(vec![model.paged_in(*random.choice(model.root.pages.keys())?, random.usize(1..6))])
        }
        100..110 => model.propose(model.root.objects.keys().map(|it| Change::Removed(*it).into()).collect()),
        110..115 => {
            let known = model
                .root
                .objects
                .keys()
                .copied()
                .chain(model.pages.values().flatten().map(|it| it.object.file));
            let found = known.map(|file| (file, Garbage { bytes: 1, is_page: false })).collect();
            is_paged.then(|| {
                model.propose(vec![Op::Settle { ranges: model.root.settled.gaps(0..epoch_start(2)), found }])
            })?
        }
        115..160 => model.append(&[number]),
        _ => model.append(&[0, 1, 2, 3]),
    })
}

#[test]
fn proposals_that_are_late_repeated_or_reordered_lose_nothing() {
    let (mut committed, mut pages) = (0, 0);
    for seed in 0..60 {
        let (mut model, mut random, mut sent) =
            (Model::in_format_1(4), fastrand::Rng::with_seed(seed), Vec::new());
        for _ in 0..120 {
            sent.extend((0..3).filter_map(|_| any_proposal(&mut model, &mut random)));
            let mut batch = Vec::from_iter(sent.extract_if(.., |_| random.u32(..4) > 0));
            sent.extend(batch.iter().filter(|_| random.u32(..8) == 0).cloned());
            random.shuffle(&mut batch);
            batch = Request::decode(&Request::encode(1, (1, 1), &batch)).unwrap().proposals;
            committed += model.commit(&batch).iter().filter(|is_in| **is_in).count();
            check(&model);
        }
        pages += model.root.pages.len();
        let (mut copy, (version, _)) = (Catalog::default(), Version::decode(&model.snapshot()).unwrap());
        copy.advance(version, model.root.crc).unwrap();
        assert_eq!(Catalog { snapshot: 1, ..copy }, model.root, "seed {seed}");
    }
    assert!(
        committed > 10_000 && pages > 200,
        "{committed} proposals were committed, and {pages} pages are left"
    );
}
