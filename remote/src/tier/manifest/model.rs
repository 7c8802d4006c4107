//! For tests: a manifest in memory whose versions pass through their bytes.

use std::collections::BTreeMap;

use thalweg::detail::FileNumber;

use super::catalog::{Catalog, Placed};
use super::edit::tests::{object, partition, run};
use super::edit::{Change, Edit, ObjectMeta, TieredPartition, TieredRun};
use super::file_set::epoch_start;
use super::op::Op;
use super::page::{self, PagedRun, summarize};
use super::proposal::{Draft, Proposal};
use super::version::{Body, Header, Version};

pub(in crate::tier) struct Model {
    pub root: Catalog,
    pub pages: BTreeMap<FileNumber, Vec<PagedRun>>,
    files: u64,
}

impl Model {
    /// With so many empty partitions that are kept for ever.
    pub(in crate::tier) fn new(partitions: u32) -> Model {
        let mut model = Model { root: Catalog::default(), pages: BTreeMap::new(), files: 0 };
        assert_eq!(model.commit(&[Proposal::for_epoch()]), [true]);
        let entry = |number| TieredPartition { retention: Default::default(), ..partition(number) };
        model.apply((0..partitions).map(|number| Change::Partition(entry(number)).into()).collect());
        model
    }

    /// As [`new`](Self::new), but in format 1, and with four objects that all partitions share.
    pub(in crate::tier) fn in_format_1(partitions: u32) -> Model {
        let entry = |number| TieredPartition { retention: Default::default(), ..partition(number) };
        let added = |at: u64| Change::Added {
            object: object(epoch_start(1) + 1 + at),
            runs: (0..partitions).map(|number| run(number, 10 * at, 10 * at + 10)).collect(),
            replaces: Vec::new(),
        };
        let changes = (0..partitions).map(entry).map(Change::Partition).chain((0..4).map(added)).collect();
        let edit = Edit { number: 1, snapshot: 1, previous: 0, epoch: 1, owner: 1, attempt: 1, changes };
        let mut root = Catalog::default();
        root.advance(Version::of(edit).unwrap(), 1).unwrap();
        Model { root, pages: BTreeMap::new(), files: 4 }
    }

    pub(in crate::tier) fn propose(&self, ops: Vec<Op>) -> Proposal {
        Proposal::new(&self.root, ops).unwrap()
    }

    #[track_caller]
    pub(in crate::tier) fn apply(&mut self, ops: Vec<Op>) {
        assert_eq!(self.commit(&[self.propose(ops)]), [true]);
    }

    /// Commits one version, and says which proposals are in it.
    pub(in crate::tier) fn commit(&mut self, proposals: &[Proposal]) -> Vec<bool> {
        let Draft { ops, epoch, first_epoch, verdicts } = Draft::new(&self.root, proposals, true);
        let (number, previous) = (self.root.number + 1, self.root.crc);
        let header = Header { number, snapshot: 1, previous, epoch, owner: 1, attempt: 1, first_epoch };
        let mut first = Catalog::default();
        first.enter_format(first_epoch);
        let body = if number == 1 { Body::Snapshot(Box::new(first)) } else { Body::Changes(ops) };
        let (version, crc) = Version::decode(&Version { header, body }.encode().0).unwrap();
        self.root.advance(version, crc).unwrap();
        verdicts.iter().map(Option::is_some).collect()
    }

    /// The root as a snapshot.
    pub(in crate::tier) fn snapshot(&self) -> Vec<u8> {
        let Catalog { number, epoch, owner, first_epoch, .. } = self.root;
        let header = Header { number, snapshot: number, previous: 0, epoch, owner, attempt: 1, first_epoch };
        Version { header, body: Body::Snapshot(Box::new(self.root.clone())) }.encode().0
    }

    fn next_file(&mut self) -> FileNumber {
        self.files += 1;
        FileNumber(epoch_start(self.root.epoch) + self.files)
    }

    /// Adds an object with these runs, in place of what their partitions have in `replaces`.
    pub(in crate::tier) fn added(&mut self, runs: Vec<TieredRun>, replaces: Vec<FileNumber>) -> Op {
        let bytes = runs.iter().map(|it| it.run.bytes).sum();
        let object = ObjectMeta { file: self.next_file(), bytes, footer_position: bytes, ..object(0) };
        Change::Added { object, runs, replaces }.into()
    }

    /// The runs that one of the root's stands for.
    pub(in crate::tier) fn runs_of(&self, placed: &Placed) -> Vec<PagedRun> {
        match self.root.pages.get(&placed.file) {
            Some(page) => self.pages[&placed.file][page.first as usize..].to_vec(),
            None => vec![PagedRun { object: self.root.objects[&placed.file].meta, run: placed.run }],
        }
    }

    pub(in crate::tier) fn paged_out(&mut self, partition: u32, items: &[Placed]) -> Op {
        let runs = Vec::from_iter(items.iter().flat_map(|placed| self.runs_of(placed)));
        let (meta, bytes) = page::encode(self.next_file(), &runs);
        self.pages.insert(meta.file, page::decode(&meta, &bytes).unwrap());
        Op::PageOut { partition, page: meta, summary: summarize(&runs).unwrap() }
    }

    pub(in crate::tier) fn paged_in(&self, page: FileNumber, count: usize) -> Op {
        let first = self.root.pages[&page].first;
        let live = &self.pages[&page][first as usize..];
        let (runs, rest) = live.split_at(count.min(live.len()));
        Op::PageIn { page, first, runs: runs.to_vec(), rest: summarize(rest) }
    }
}
