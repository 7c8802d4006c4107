//! What the policy and the choice of pages make of a steady load, without the objects themselves.

use std::collections::BTreeSet;

use thalweg::internal::segment::Run;
use thalweg::{Offset, Retention};

use super::*;
use crate::tier::maintenance::paging::choose;
use crate::tier::manifest::edit::tests::run;
use crate::tier::manifest::edit::{Change, TieredPartition, TieredRun};
use crate::tier::manifest::model::Model;

const MIB: u64 = 1 << 20;

struct Bucket {
    model: Model,
    config: TierConfig,
    now_ms: i64,
    uploaded: u64,
    rewritten: u64,
}

impl Bucket {
    fn new(partitions: u32) -> Bucket {
        Bucket {
            model: Model::new(partitions),
            config: TierConfig::default().resolved(),
            now_ms: 0,
            uploaded: 0,
            rewritten: 0,
        }
    }

    /// One object, with so many bytes of each partition.
    fn upload(&mut self, mut bytes: impl FnMut(u32) -> u64) {
        let next = self.model.root.partitions.iter().map(|(number, kept)| {
            let (next, ms) = (run(*number, kept.end().0, kept.end().0 + 1), self.now_ms);
            TieredRun {
                run: Run { bytes: bytes(*number), min_timestamp_ms: ms, max_timestamp_ms: ms, ..next.run },
                ..next
            }
        });
        let runs = Vec::from_iter(next.filter(|it| it.run.bytes > 0));
        self.uploaded += runs.iter().map(|it| it.run.bytes).sum::<u64>();
        let added = self.model.added(runs, Vec::new());
        self.model.apply(vec![added]);
    }

    fn layouts(&self) -> Vec<Layout> {
        let root = &self.model.root;
        let lifetime = |meta: &TieredPartition| Lifetime::new(meta.retention, false, false);
        let layout = |kept| {
            Layout::new(
                (root, kept),
                lifetime(&kept.meta),
                &self.config,
                &BTreeSet::new(),
                Default::default(),
                self.now_ms,
            )
        };
        root.partitions.values().map(layout).collect()
    }

    fn maintain(&mut self) {
        for round in 0.. {
            assert!(round < 8, "rewriting does not end");
            let objects = plan(|| self.layouts().into_iter(), &self.config, |_, _| false);
            if objects.is_empty() {
                break;
            }
            objects.iter().for_each(|pieces| self.rewrite(pieces));
        }
        for layout in self.layouts() {
            for range in choose(&layout, &self.config, Offset(u64::MAX)) {
                let op = self.model.paged_out(
                    layout.number,
                    &Vec::from_iter(layout.items[range].iter().map(|it| it.placed)),
                );
                self.model.apply(vec![op]);
            }
        }
    }

    fn rewrite(&mut self, pieces: &[Piece]) {
        let joined = |piece: &Piece| {
            let (first, last) = (piece.runs[0].run, piece.runs[piece.runs.len() - 1].run);
            let run = Run {
                base_offset: first.base_offset,
                min_timestamp_ms: first.min_timestamp_ms,
                bytes: piece.bytes(),
                ..last
            };
            TieredRun { partition: piece.partition, run }
        };
        let bytes = pieces.iter().map(Piece::bytes).sum::<u64>();
        assert!(bytes <= self.config.object_bytes_max && pieces.is_sorted_by(|a, b| a.id < b.id));
        self.rewritten += bytes;
        let files = BTreeSet::from_iter(pieces.iter().flat_map(|it| &it.runs).map(|it| it.file));
        let added = self.model.added(pieces.iter().map(joined).collect(), files.iter().copied().collect());
        self.model.apply(
            [added].into_iter().chain(files.into_iter().map(|it| Change::Removed(it).into())).collect(),
        );
    }

    /// Uploads so many objects, and returns the most runs that a partition has had in the root.
    fn run(&mut self, objects: usize, mut bytes: impl FnMut(u32) -> u64) -> usize {
        let mut most = 0;
        for object in 1..=objects {
            self.upload(&mut bytes);
            if object % 8 == 0 {
                let root = &self.model.root;
                most = root.partitions.values().map(|it| it.runs.len()).fold(most, usize::max);
                self.maintain();
                let (root, live) =
                    (&self.model.root, self.model.root.partitions.values().map(|it| it.bytes()).sum::<u64>());
                assert!(root.object_bytes() <= live + live / 4, "{} B hold {live} B", root.object_bytes());
            }
        }
        most
    }

    fn copies(&self) -> f64 {
        self.rewritten as f64 / self.uploaded as f64
    }
}

#[test]
fn short_runs_become_long_ones_with_two_copies_and_leave_the_root() {
    let mut bucket = Bucket::new(4);
    bucket.config.object_bytes_max = 64 << 10;
    let most = bucket.run(6000, |number| if number == 0 { 15 << 10 } else { 200 });
    let root = &bucket.model.root;
    assert!(most < 130 && bucket.copies() < 2.1, "{most} runs, {} copies", bucket.copies());
    assert!(root.partitions.values().all(|kept| kept.runs.iter().any(|it| root.is_page(it))));
    assert!(
        root.pages.values().all(|page| !page.has_shared) && root.objects.len() < 200,
        "{}",
        root.objects.len()
    );
    assert!(root.pages.keys().flat_map(|it| &bucket.model.pages[it]).all(|it| it.run.bytes >= 16 << 10));
}

#[test]
fn uneven_and_bursty_partitions_stay_within_the_bounds() {
    let (mut bucket, mut random) = (Bucket::new(12), fastrand::Rng::with_seed(1));
    let most = bucket.run(1500, |number| match number {
        0 => 100 << 10,
        _ if random.u32(..12) < number => 0,
        _ => 64 << random.u32(..16),
    });
    assert!(most < 200 && bucket.copies() < 3.0, "{most} runs, {} copies", bucket.copies());
}

#[test]
fn long_runs_are_never_copied() {
    let mut bucket = Bucket::new(1);
    assert!(bucket.run(2500, |_| 8 * MIB) < 48);
    assert_eq!((bucket.rewritten, bucket.model.root.pages.len()), (0, 3));
}

#[test]
fn a_run_joins_an_eighth_of_its_retention_at_most() {
    let mut bucket = Bucket::new(2);
    let retentions = [
        Retention { age_max_ms: Some(8000), bytes_max: None },
        Retention { age_max_ms: None, bytes_max: Some(8000) },
    ];
    for (number, retention) in (0..).zip(retentions) {
        let meta = TieredPartition { retention, ..bucket.model.root.partitions[&number].meta.clone() };
        bucket.model.apply(vec![Change::Partition(meta).into()]);
    }
    for _ in 0..60 {
        bucket.now_ms += 100;
        bucket.run(8, |_| 10);
    }
    let [by_age, by_size] = [0, 1].map(|number| &bucket.model.root.partitions[&number].runs);
    assert!(
        by_age.len() < 100
            && by_age.iter().all(|it| it.run.max_timestamp_ms - it.run.min_timestamp_ms < 1000)
    );
    assert!(by_size.len() < 30 && by_size.iter().all(|it| it.run.bytes <= 1000));
    let is_alone = |it: &Placed| bucket.model.root.objects.get(&it.file).is_none_or(|it| it.live_runs == 1);
    assert!(by_age.iter().filter(|it| it.run.bytes > 10).all(is_alone));
}

#[test]
fn an_object_is_emptied_once_a_fifth_of_it_is_dead() {
    let mut bucket = Bucket::new(10);
    bucket.upload(|_| MIB);
    for (dropped, rewritten) in [(0, 0), (1, 8 * MIB)] {
        bucket.model.apply(vec![Change::Dropped(dropped).into()]);
        bucket.maintain();
        assert_eq!(bucket.rewritten, rewritten);
    }
}
