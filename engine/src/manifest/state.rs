//! The manifest's state in memory, which results from applying all its edits.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::config::StoredSettings;
use crate::ids::{FileNumber, GroupNumber, Offset, PartitionId, WalSequence};
use crate::manifest::edit::{Change, Edit, SegmentMeta};
use crate::manifest::epochs::EpochTable;
use crate::manifest::history::History;
use crate::manifest::predicate::{self, Conflict};
use crate::manifest::prefix::TieredPrefix;

/// A partition's manifest entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionMeta {
    /// The partition's name.
    pub name: Arc<str>,
    /// The partition's settings. Consecutive partitions with equal settings share them.
    pub config: Arc<StoredSettings>,
    /// First offset kept.
    pub log_start: Offset,
    /// The offset after the last tombstone that compaction has dropped.
    pub tombstones_end: Offset,
}

/// The manifest of one shard at one revision.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Manifest {
    /// Grows by one with each edit, and with each opening that enters the history.
    pub revision: u64,
    /// Files of the WAL ring.
    pub wal_files: BTreeSet<FileNumber>,
    /// The least length of each WAL file that is shorter than the full size.
    pub wal_lengths: BTreeMap<FileNumber, u64>,
    /// The first WAL file still needed.
    pub floor: WalSequence,
    /// The first group of that file; every earlier group was durable.
    pub floor_group: GroupNumber,
    /// Segments by file.
    pub segments: BTreeMap<FileNumber, SegmentMeta>,
    /// Partitions by id.
    pub partitions: BTreeMap<PartitionId, PartitionMeta>,
    /// The next partition id to give out.
    pub next_partition: PartitionId,
    /// The next file number to give out.
    pub next_file: FileNumber,
    /// Atomic appends up to this number that have a part on this shard are resolved.
    pub joint_resolved: u64,
    /// Groups up to this one were durable when the log was last closed.
    pub durable: GroupNumber,
    /// Which opening wrote which groups.
    pub history: History,
    /// The partitions that are replicas, with their epochs.
    pub epochs: BTreeMap<PartitionId, EpochTable>,
    /// The tiered partitions that were trimmed, on disk or everywhere.
    pub prefixes: BTreeMap<PartitionId, TieredPrefix>,
    /// Where truncations have ended the runs of replicas.
    pub clips: BTreeMap<(FileNumber, PartitionId), Offset>,
}

impl Manifest {
    /// The last group that the manifest proves to have been durable.
    #[must_use]
    pub fn durable_group(&self) -> GroupNumber {
        GroupNumber(self.floor_group.0.saturating_sub(1)).max(self.durable)
    }

    /// The length that a WAL file must have at least, if full-size files have `file_bytes`.
    #[must_use]
    pub fn wal_file_bytes(&self, file: FileNumber, file_bytes: u64) -> u64 {
        self.wal_lengths.get(&file).map_or(file_bytes, |bytes| file_bytes.min(*bytes))
    }

    /// Applies an edit.
    ///
    /// # Errors
    /// Fails if the edit was made for another revision or breaks a rule; nothing has changed then.
    pub fn apply(&mut self, edit: &Edit) -> Result<(), Conflict> {
        let mut next = if edit.snapshot { Manifest::default() } else { std::mem::take(self) };
        if !edit.snapshot && Some(edit.revision) != next.revision.checked_add(1) {
            let expected = next.revision.saturating_add(1);
            let conflict = Conflict::Revision { expected, found: edit.revision };
            *self = next;
            return Err(conflict);
        }
        // Each change is checked against the state that the earlier ones produced, so they are applied one by
        // one. An undo log rolls them back if a later change is rejected.
        let mut undo = Vec::with_capacity(edit.changes.len());
        for change in &edit.changes {
            if let Err(conflict) = predicate::check(&next, change) {
                undo.into_iter().rev().for_each(|undo: Undo| undo.apply(&mut next));
                if !edit.snapshot {
                    *self = next;
                }
                return Err(conflict);
            }
            undo.push(next.change(change));
        }
        next.apply_to_replicas(&edit.changes);
        next.apply_to_prefixes(&edit.changes);
        next.apply_to_wal_lengths(&edit.changes);
        next.revision = edit.revision;
        *self = next;
        Ok(())
    }

    fn change(&mut self, change: &Change) -> Undo {
        match change {
            Change::WalFileAdded(file) => {
                self.wal_files.insert(*file);
                Undo::WalFileAdded(*file)
            }
            Change::WalFileRemoved(file) => {
                self.wal_files.remove(file);
                Undo::WalFileRemoved(*file)
            }
            Change::Floor { sequence, group } => {
                let undo = Undo::Floor(self.floor, self.floor_group);
                (self.floor, self.floor_group) = (*sequence, *group);
                undo
            }
            Change::SegmentAdded(meta) => {
                Undo::Segment(meta.file, self.segments.insert(meta.file, meta.clone()))
            }
            Change::SegmentRemoved(file) => Undo::Segment(*file, self.segments.remove(file)),
            Change::PartitionCreated { partition, config, log_start, name } => {
                let (name, config) = (name.clone(), self.share(config));
                let meta = PartitionMeta { name, config, log_start: *log_start, tombstones_end: Offset(0) };
                Undo::Partition(*partition, self.partitions.insert(*partition, meta))
            }
            Change::PartitionDeleted(partition) => {
                Undo::Partition(*partition, self.partitions.remove(partition))
            }
            Change::Trimmed { partition, log_start } => {
                let old = self.partitions.get(partition).cloned();
                if let Some(meta) = self.partitions.get_mut(partition) {
                    meta.log_start = *log_start;
                }
                Undo::Partition(*partition, old)
            }
            Change::Configured { partition, config } => {
                let old = self.partitions.get(partition).cloned();
                if let Some(meta) = self.partitions.get_mut(partition) {
                    meta.config = Arc::new(*config);
                }
                Undo::Partition(*partition, old)
            }
            Change::TombstonesDropped { partition, end } => {
                let old = self.partitions.get(partition).cloned();
                if let Some(meta) = self.partitions.get_mut(partition) {
                    meta.tombstones_end = meta.tombstones_end.max(*end);
                }
                Undo::Partition(*partition, old)
            }
            Change::NextPartition(next) => {
                Undo::NextPartition(std::mem::replace(&mut self.next_partition, *next))
            }
            Change::NextFile(next) => Undo::NextFile(std::mem::replace(&mut self.next_file, *next)),
            Change::JointResolved(last) => Undo::Atomic(std::mem::replace(&mut self.joint_resolved, *last)),
            Change::Durable(group) => Undo::Durable(std::mem::replace(&mut self.durable, *group)),
            Change::History(new) => Undo::History(std::mem::replace(&mut self.history, new.clone())),
            // They need no undo, because they are applied once the whole edit is accepted.
            Change::Replica(_) | Change::TieredPrefix(..) | Change::WalFileLength { .. } => Undo::Nothing,
        }
    }

    fn apply_to_wal_lengths(&mut self, changes: &[Change]) {
        for change in changes {
            match *change {
                Change::WalFileRemoved(file) | Change::WalFileLength { file, bytes: 0 } => {
                    self.wal_lengths.remove(&file);
                }
                Change::WalFileLength { file, bytes } => _ = self.wal_lengths.insert(file, bytes),
                _ => {}
            }
        }
    }

    fn apply_to_prefixes(&mut self, changes: &[Change]) {
        for change in changes {
            match *change {
                Change::TieredPrefix(id, new) if self.partitions.contains_key(&id) => {
                    self.prefixes.entry(id).and_modify(|it| *it = it.merged(new)).or_insert(new);
                }
                Change::PartitionDeleted(id) => _ = self.prefixes.remove(&id),
                _ => {}
            }
        }
    }

    /// The settings for a new partition, shared with the last partition if they are equal, as is usual.
    fn share(&self, config: &StoredSettings) -> Arc<StoredSettings> {
        let last = self.partitions.last_key_value().map(|(_, meta)| &meta.config);
        last.filter(|last| ***last == *config).cloned().unwrap_or_else(|| Arc::new(*config))
    }

    /// Whether the two differ at most by openings.
    pub(crate) fn has_contents_of(&self, other: &Manifest) -> bool {
        *other == Manifest { revision: other.revision, history: other.history.clone(), ..self.clone() }
    }

    /// Whether a file belongs to the shard, as WAL file or segment.
    #[must_use]
    pub fn knows(&self, file: FileNumber) -> bool {
        self.wal_files.contains(&file) || self.segments.contains_key(&file)
    }

    /// Whether all records of a partition before `end` are trimmed or deleted.
    pub(crate) fn is_removed(&self, partition: PartitionId, end: Offset) -> bool {
        let meta = self.partitions.get(&partition);
        meta.map_or(partition < self.next_partition, |meta| end <= meta.log_start)
    }

    /// The whole state as one edit, for a fresh manifest file.
    #[must_use]
    pub fn snapshot(&self) -> Edit {
        let files = self.wal_files.iter().map(|file| Change::WalFileAdded(*file));
        let lengths = self.wal_lengths.iter().map(|(&file, &bytes)| Change::WalFileLength { file, bytes });
        let files = files.chain(lengths);
        let segments = self.segments.values().map(|meta| Change::SegmentAdded(meta.clone()));
        let partitions = self.partitions.iter().map(|(partition, meta)| Change::PartitionCreated {
            partition: *partition,
            config: *meta.config,
            log_start: meta.log_start,
            name: meta.name.clone(),
        });
        let numbers = [
            Change::NextFile(self.next_file),
            Change::NextPartition(self.next_partition),
            Change::Floor { sequence: self.floor, group: self.floor_group },
            Change::JointResolved(self.joint_resolved),
            Change::Durable(self.durable),
        ];
        let history = (!self.history.openings().is_empty()).then(|| Change::History(self.history.clone()));
        let dropped = self.partitions.iter().filter(|(_, meta)| meta.tombstones_end > Offset(0));
        let dropped =
            dropped.map(|(id, meta)| Change::TombstonesDropped { partition: *id, end: meta.tombstones_end });
        let changes =
            numbers.into_iter().chain(history).chain(files).chain(segments).chain(partitions).chain(dropped);
        let prefixes = self.prefixes.iter().map(|(id, prefix)| Change::TieredPrefix(*id, *prefix));
        let changes = changes.chain(prefixes).chain(self.replica_changes()).collect();
        Edit { revision: self.revision, snapshot: true, changes }
    }
}

/// The information needed to roll back one change.
enum Undo {
    WalFileAdded(FileNumber),
    WalFileRemoved(FileNumber),
    Floor(WalSequence, GroupNumber),
    Segment(FileNumber, Option<SegmentMeta>),
    Partition(PartitionId, Option<PartitionMeta>),
    NextPartition(PartitionId),
    NextFile(FileNumber),
    Atomic(u64),
    Durable(GroupNumber),
    History(History),
    Nothing,
}

impl Undo {
    fn apply(self, manifest: &mut Manifest) {
        match self {
            Undo::WalFileAdded(file) => drop(manifest.wal_files.remove(&file)),
            Undo::WalFileRemoved(file) => drop(manifest.wal_files.insert(file)),
            Undo::Floor(sequence, group) => (manifest.floor, manifest.floor_group) = (sequence, group),
            Undo::Segment(file, Some(meta)) => drop(manifest.segments.insert(file, meta)),
            Undo::Segment(file, None) => drop(manifest.segments.remove(&file)),
            Undo::Partition(id, Some(meta)) => drop(manifest.partitions.insert(id, meta)),
            Undo::Partition(id, None) => drop(manifest.partitions.remove(&id)),
            Undo::NextPartition(next) => manifest.next_partition = next,
            Undo::NextFile(next) => manifest.next_file = next,
            Undo::Atomic(last) => manifest.joint_resolved = last,
            Undo::Durable(group) => manifest.durable = group,
            Undo::History(history) => manifest.history = history,
            Undo::Nothing => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn edit(revision: u64, changes: Vec<Change>) -> Edit {
        Edit { revision, snapshot: false, changes }
    }

    fn created(id: u32) -> Change {
        let config = StoredSettings::default();
        Change::PartitionCreated {
            partition: PartitionId(id),
            config,
            log_start: Offset(0),
            name: "p".into(),
        }
    }

    #[test]
    fn an_edit_for_another_revision_changes_nothing() {
        let mut manifest = Manifest::default();
        manifest.apply(&edit(1, vec![Change::NextPartition(PartitionId(1)), created(0)])).unwrap();
        let before = manifest.clone();
        assert!(matches!(manifest.apply(&edit(1, vec![])), Err(Conflict::Revision { .. })));
        assert!(matches!(manifest.apply(&edit(3, vec![])), Err(Conflict::Revision { .. })));
        assert_eq!(manifest, before);
    }

    #[test]
    fn a_refused_edit_is_undone_whole() {
        let mut manifest = Manifest::default();
        manifest
            .apply(&edit(1, vec![Change::NextPartition(PartitionId(2)), created(0), created(1)]))
            .unwrap();
        let before = manifest.clone();
        let changes = vec![
            Change::PartitionDeleted(PartitionId(0)),
            Change::Trimmed { partition: PartitionId(1), log_start: Offset(5) },
            Change::NextFile(FileNumber(3)),
            Change::SegmentRemoved(FileNumber(9)), // there is none
        ];
        assert!(manifest.apply(&edit(2, changes)).is_err());
        assert_eq!(manifest, before);
    }

    #[test]
    fn a_snapshot_says_everything() {
        let mut manifest = Manifest::default();
        let changes = vec![
            Change::NextPartition(PartitionId(4)),
            Change::NextFile(FileNumber(9)),
            Change::WalFileAdded(FileNumber(2)),
            Change::WalFileLength { file: FileNumber(2), bytes: 8192 },
            Change::Floor { sequence: WalSequence(1), group: GroupNumber(1) },
            created(3),
        ];
        manifest.apply(&edit(1, changes)).unwrap();
        let mut copy = Manifest::default();
        copy.apply(&manifest.snapshot()).unwrap();
        assert_eq!(copy, manifest);
    }
}
