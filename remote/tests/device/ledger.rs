//! The oracle: which acknowledged records must still exist, and where.

use std::collections::{BTreeMap, BTreeSet};

use thalweg::{Offset, Partition, ReadFrom};
use thalweg_remote::tier::Held;

/// The directory that acknowledges a record, and how often the store had changed hands when it got the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Writer {
    pub directory: u32,
    pub term: u32,
}

#[derive(Clone, Copy, Debug)]
struct Entry {
    partition: &'static str,
    offset: Offset,
    writer: Writer,
}

/// A record's value starts with its index in `entries`.
#[derive(Default)]
pub(crate) struct Ledger {
    entries: Vec<Entry>,
    /// The records that were not trimmed, lost with a disk, or named as lost.
    required: BTreeSet<usize>,
    /// The records that the store has had.
    stored: BTreeSet<usize>,
    by_offset: BTreeMap<(&'static str, Offset), Vec<usize>>,
}

impl Ledger {
    pub(crate) fn next_value(&self, bytes: usize) -> String {
        format!("{:<bytes$}", self.entries.len())
    }

    /// Only a directory that has not learned of a takeover may share an offset with its successor. One of the
    /// two records must later be named as lost.
    pub(crate) fn acknowledge(&mut self, writer: Writer, partition: &'static str, offset: Offset) {
        let id = self.entries.len();
        let sharing = self.by_offset.entry((partition, offset)).or_default();
        for other in sharing.iter().filter(|it| self.required.contains(it)) {
            let first = self.entries[*other].writer;
            let is_fork =
                first.term > writer.term || first.term < writer.term && !self.stored.contains(other);
            assert!(is_fork, "{writer:?} gave out offset {offset} of {partition} again, after {first:?}");
        }
        sharing.push(id);
        self.entries.push(Entry { partition, offset, writer });
        self.required.insert(id);
    }

    fn release(&mut self, is_released: impl Fn(&Entry, bool) -> bool) {
        self.required.retain(|id| !is_released(&self.entries[*id], self.stored.contains(id)));
    }

    pub(crate) fn trim(&mut self, partition: &str, start: Offset) {
        self.release(|it, _| it.partition == partition && it.offset < start);
    }

    pub(crate) fn lose_disk(&mut self, directory: u32) {
        self.release(|it, is_stored| it.writer.directory == directory && !is_stored);
    }

    /// A takeover may give up only what the store lacks.
    pub(crate) fn accept(&mut self, lost: &[Held]) {
        let names = |it: &Entry, lost: &Held| {
            lost.partition == it.partition && (lost.from..lost.to).contains(&it.offset)
        };
        self.release(|it, is_stored| !is_stored && lost.iter().any(|lost| names(it, lost)));
    }

    /// Reads a partition, whose records must lie at their acknowledged offsets, without a gap.
    pub(crate) fn read(&self, partition: &Partition, from: ReadFrom) -> BTreeSet<usize> {
        let (mut ids, mut next) = (BTreeSet::new(), None);
        for record in partition.read(from).to_end().records() {
            let (offset, record) = record.unwrap();
            let id: usize = str::from_utf8(&record.value.unwrap()).unwrap().trim_end().parse().unwrap();
            assert_eq!((self.entries[id].partition, self.entries[id].offset), (partition.name(), offset));
            assert!(next.replace(offset.0 + 1).is_none_or(|it| it == offset.0), "a gap before {offset}");
            ids.insert(id);
        }
        ids
    }

    /// Takes what the store has now. It must not have lost a record.
    pub(crate) fn see_store(&mut self, found: &BTreeSet<usize>) {
        self.stored.extend(found);
        self.require("the store", found, |_, is_stored| is_stored);
    }

    /// The directory must have its own records that the store lacks.
    pub(crate) fn check_disk(&self, directory: u32, found: &BTreeSet<usize>) {
        self.require("the disk", found, |it, is_stored| it.writer.directory == directory && !is_stored);
    }

    /// The store's owner must also read all that the store has.
    pub(crate) fn check_owner(&self, directory: u32, found: &BTreeSet<usize>) {
        self.require("the owner", found, |it, is_stored| it.writer.directory == directory || is_stored);
    }

    /// The store must have all of this directory's records, or with `None` all records.
    pub(crate) fn check_uploaded(&self, directory: Option<u32>) {
        self.require("the upload", &self.stored, |it, _| directory.is_none_or(|d| it.writer.directory == d));
    }

    fn require(&self, place: &str, found: &BTreeSet<usize>, belongs: impl Fn(&Entry, bool) -> bool) {
        let mut missing =
            self.required.difference(found).map(|id| (self.entries[*id], self.stored.contains(id)));
        if let Some((entry, _)) = missing.find(|(entry, is_stored)| belongs(entry, *is_stored)) {
            panic!("{place} lacks {entry:?}");
        }
    }
}
