//! One shard of a log that is followed: the stable groups of its WAL, and how they change its state.
//!
//! New groups are applied to the state as it is. A new manifest gives a new state, on which the groups are
//! replayed from memory.

use std::collections::BTreeMap;
use std::sync::Arc;

use rustc_hash::{FxHashMap, FxHashSet};
use thalweg_io::{BLOCK, FileId, Reactor};

use crate::config::sizes::Sizes;
use crate::ids::{FileNumber, GroupNumber, Offset, PartitionId, WalPosition, WalSequence};
use crate::manifest::{HistoryPoint, Manifest, StoredManifest};
use crate::recovery::cursor::ReadGroup;
use crate::recovery::follow::Setback;
use crate::recovery::indexes::{Footers, FoundRuns};
use crate::recovery::recover::{RecoverError, ShardPlace};
use crate::recovery::replay::{check_coverage, replay_control, replay_group, sealed_state};
use crate::recovery::shard_failure::ShardFailure;
use crate::recovery::truncations::Truncations;
use crate::state::State;
use crate::state::cache::TailCache;
use crate::state::partitions::Partition;
use crate::wal::control::Control;
use crate::wal::file_header::FileHeader;
use crate::wal::group::GroupHeader;
use crate::wal::ring::WalFile;
use crate::wal::scan::FoundGroup;

/// A group is cached in pieces of about this size, which leave little of a chunk unused.
const CACHED_PIECE_BYTES: usize = 32 << 10;

/// A manifest, and the runs of its segments.
pub(super) struct Sealed {
    loaded: StoredManifest,
    runs: FoundRuns,
}

/// Identifies the manifest that a state was built from.
#[derive(Clone, Copy)]
struct Base {
    last_crc: u32,
    floor_group: GroupNumber,
}

/// When to apply a trim or deletion that follows new records of the same partition.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Removals {
    Now,
    /// With the next groups, so that a reader at the partition's end gets those records first.
    AfterReaders,
}

pub(super) struct LiveShard {
    place: ShardPlace,
    /// The stable groups before `next`, without a gap. The state has the first `applied` of them.
    groups: Vec<FoundGroup>,
    applied: usize,
    next: GroupNumber,
    /// The checksum of the group before `next`, unless that was skipped.
    last_crc: Option<u32>,
    /// The last group with records whose writer is known.
    point: HistoryPoint,
    /// Where the last group begins.
    last_position: WalPosition,
    /// The files of `groups`.
    files: BTreeMap<WalSequence, FileNumber>,
    /// None if the remaining groups cannot be applied, so that the state must be rebuilt.
    base: Option<Base>,
    /// The trims and deletions of applied groups that were postponed, each with its write time, ms.
    postponed: Vec<(Control, i64)>,
    footers: Footers,
    /// Whether the groups that are read before the next new state stay out of the cache.
    pub skips_cache: bool,
    /// The partitions' ids by name. May include deleted partitions.
    pub names: FxHashMap<Arc<str>, PartitionId>,
    /// The partitions whose waiting fetches are served once all shards have changed.
    pub changed: Vec<PartitionId>,
    /// The partitions that have changed, for the readers of many partitions.
    pub unreported: Vec<PartitionId>,
    /// Why the shard is excluded from the view, if it is. Its state then stays as it was.
    pub failure: Option<ShardFailure>,
}

impl LiveShard {
    pub(super) fn new(place: ShardPlace) -> LiveShard {
        LiveShard {
            place,
            groups: Vec::new(),
            applied: 0,
            next: GroupNumber(0),
            last_crc: None,
            point: HistoryPoint::default(),
            last_position: WalPosition(0),
            files: BTreeMap::new(),
            base: None,
            postponed: Vec::new(),
            footers: Footers::new(),
            skips_cache: false,
            names: FxHashMap::default(),
            changed: Vec::new(),
            unreported: Vec::new(),
            failure: None,
        }
    }

    pub(super) fn next(&self) -> GroupNumber {
        self.next
    }

    /// The group that has the record before `end`, and the manifest revision under which it was written. For
    /// a sealed record, it is the last sealed group.
    pub(super) fn group_before(&self, state: &State, id: PartitionId, end: Offset) -> (GroupNumber, u64) {
        let found = state.partitions.get(id).and_then(|partition| {
            let batches = partition.tail.partition_point(|batch| batch.base_offset < end);
            let place = partition.tail[batches.checked_sub(1)?].position.split(state.wal.stride());
            let groups = self.groups.partition_point(|it| (it.header.sequence, it.header.position) <= place);
            Some(self.groups[groups.checked_sub(1)?].header)
        });
        let sealed = GroupNumber(if end == Offset(0) { 0 } else { self.first().0.saturating_sub(1) });
        found.map_or((sealed, 0), |header| (header.number, header.revision))
    }

    /// Fails if `manifest` shows that the files were overwritten with an earlier copy of themselves.
    pub(super) fn check_history(&mut self, manifest: &Manifest) -> Result<(), Setback> {
        if manifest.history.has_replaced(self.point) {
            return Err(Setback::Replaced);
        }
        let is_known = |it: &&GroupHeader| !it.is_marker() && it.revision <= manifest.revision;
        let last = self.groups.iter().rev().map(|group| &group.header).find(is_known);
        let sealed = GroupNumber(manifest.floor_group.0.saturating_sub(1));
        let group = last.map_or(sealed, |header| header.number);
        if group.0 > self.point.group {
            self.point = manifest.history.point_at(group);
        }
        Ok(())
    }

    /// Whether the state can take the new groups.
    pub(super) fn can_apply(&self) -> bool {
        self.base.is_some()
    }

    /// Whether the state was built from `loaded`, and can take the new groups.
    pub(super) fn is_based_on(&self, loaded: &StoredManifest) -> bool {
        self.base.is_some_and(|base| base.last_crc == loaded.last_crc)
    }

    /// Whether the state can take the new groups, and has none that `loaded` has sealed.
    pub(super) fn can_follow(&self, loaded: &StoredManifest) -> bool {
        self.base.is_some_and(|base| base.floor_group == loaded.manifest.floor_group)
    }

    /// Skips the groups before `next`, which were sealed, possibly before they could be read.
    pub(super) fn skip_to(&mut self, next: GroupNumber) {
        if next > self.next {
            (self.groups, self.applied, self.next) = (Vec::new(), 0, next);
            (self.last_crc, self.base) = (None, None);
        }
    }

    /// Drops the groups before `floor`, which no later state of an excluded shard needs.
    pub(super) fn forget_sealed(&mut self, floor: GroupNumber) {
        let sealed = self.groups.partition_point(|group| group.header.number < floor);
        if sealed > 0 {
            self.groups.drain(..sealed);
            (self.applied, self.base) = (0, None);
        }
    }

    /// Keeps a stable group, and caches its bytes. Readers do not see it yet.
    pub(super) fn keep(&mut self, state: &mut State, group: ReadGroup) -> Result<(), Setback> {
        let ReadGroup { found, file, bytes, .. } = group;
        let header = found.header;
        if header.number < self.next {
            // The cursor was rewound. Checksums are chained, so comparing the last one covers all groups.
            let differs =
                header.number.next() == self.next && self.last_crc.is_some_and(|it| it != header.crc);
            if differs {
                return Err(Setback::Replaced);
            }
            if self.groups.last().is_none_or(|last| last.header.number < header.number) {
                self.base = None;
                self.push(found, file);
            }
            return Ok(());
        }
        self.skip_to(header.number);
        let position = WalPosition::new(header.sequence, header.position, state.wal.stride());
        // The cache may have another group at this position.
        if position <= std::mem::replace(&mut self.last_position, position) {
            return Err(Setback::Replaced);
        }
        if !bytes.is_empty() {
            cache_group(&mut state.cache, position, &found, &bytes);
        }
        // A truncation may need runs that the state has only in index files.
        if !found.replica_controls.is_empty() {
            self.base = None;
        }
        (self.next, self.last_crc) = (header.number.next(), Some(header.crc));
        self.push(found, file);
        Ok(())
    }

    fn push(&mut self, group: FoundGroup, file: FileNumber) {
        if self.groups.last().is_some_and(|last| last.header.number.next() != group.header.number) {
            (self.groups, self.applied, self.base) = (Vec::new(), 0, None);
        }
        self.files.insert(group.header.sequence, file);
        self.groups.push(group);
    }

    fn first(&self) -> GroupNumber {
        self.groups.first().map_or(self.next, |first| first.header.number)
    }

    /// Returns whether the groups must be read again from `floor`. The floor can move back, because a read
    /// may see an edit of the manifest whose write is in flight, and a later read may miss it.
    pub(super) fn restart_at(&mut self, floor: GroupNumber) -> bool {
        let is_needed = floor < self.first();
        if is_needed {
            (self.groups, self.applied, self.base) = (Vec::new(), 0, None);
        }
        is_needed
    }

    /// Reads the runs of the segments in `loaded`, reusing the footers that were read before.
    pub(super) async fn read_sealed(
        &mut self,
        reactor: &Reactor,
        loaded: StoredManifest,
    ) -> Result<Sealed, RecoverError> {
        let runs = FoundRuns::read(reactor, &self.place, &loaded, &mut self.footers).await?;
        let key = |file| (file, loaded.manifest.segments[&file].footer_crc);
        self.footers = runs.footers.iter().map(|footer| (key(footer.file), footer.clone())).collect();
        Ok(Sealed { loaded, runs })
    }

    /// Builds the successor of `old`. It may fail if `sealed` reflects groups that the shard lacks.
    pub(super) async fn build(
        &self,
        reactor: &Reactor,
        sealed: &mut Sealed,
        old: &State,
    ) -> Result<State, Setback> {
        let (Sealed { loaded, runs }, place) = (sealed, &self.place);
        let (floor, failed) = (loaded.manifest.floor_group, Setback::of(place.shard));
        let end = self.groups.last().map_or(self.next, |last| last.header.number.next());
        if floor < self.first() || floor > self.next || (floor < self.next && end < self.next) {
            return Err(Setback::Overtaken(place.shard));
        }
        let groups = &self.groups[self.groups.partition_point(|group| group.header.number < floor)..];
        let build = |runs: &FoundRuns| {
            let mut state = sealed_state(place, loaded, runs, &Sizes::default(), old.cache.region().clone());
            self.replay(&mut state, groups)?;
            check_coverage(place, &state).map(|()| state)
        };
        runs.discard_truncated(reactor, place, loaded, groups).await.map_err(&failed)?;
        let state = match build(runs) {
            // An index file lacks the runs that were trimmed, and a repair may have undone the trim.
            Err(_) if !runs.indexes.is_empty() => {
                runs.discard(reactor, place, loaded, |_| true).await.map_err(&failed)?;
                build(runs)
            }
            built => built,
        };
        let state = state.map_err(failed)?;
        let has_shrunk = state.partitions.iter().any(|(id, new)| {
            new.replica.is_none() && old.partitions.get(id).is_some_and(|old| new.flushed < old.flushed)
        });
        if has_shrunk { Err(Setback::Replaced) } else { Ok(state) }
    }

    /// Replaces `state` with the result of [`build`](Self::build).
    pub(super) fn install(&mut self, state: &mut State, sealed: &Sealed, new: State) {
        let mut old = std::mem::replace(state, new);
        std::mem::swap(&mut state.cache, &mut old.cache);
        (state.view, state.waiting, state.waiting_count) = (old.view, old.waiting, old.waiting_count);
        assert!(old.disk_fetches == 0 && old.disk_queue.is_empty(), "no read is in flight during an update");
        (state.deferred_fetches, state.archive) = (old.deferred_fetches, old.archive);
        self.postponed.clear();
        self.skips_cache = false;
        self.names.clear();
        for (id, partition) in state.partitions.iter_mut() {
            self.names.insert(partition.name.clone(), id);
            old.partitions.get(id).into_iter().for_each(|earlier| partition.succeed(earlier));
            let facts = |it: &Partition| {
                (it.log_start, it.flushed, it.tombstones_end, it.clean_end(), it.is_compacted())
            };
            if old.partitions.get(id).map(facts) != Some(facts(partition)) {
                self.unreported.push(id);
            }
        }
        let deleted = old.partitions.iter().filter(|(id, _)| state.partitions.get(*id).is_none());
        self.unreported.extend(deleted.map(|(id, _)| id));
        let manifest = &sealed.loaded.manifest;
        self.groups.retain(|group| group.header.number >= manifest.floor_group);
        self.files.retain(|sequence, _| *sequence >= manifest.floor);
        self.applied = self.groups.len();
        self.base = Some(Base { last_crc: sealed.loaded.last_crc, floor_group: manifest.floor_group });
        self.changed.extend(state.waiting.keys());
    }

    /// Shows the new groups to readers. Returns whether a partition was deleted or configured.
    pub(super) fn apply(&mut self, state: &mut State, removals: Removals) -> Result<bool, Setback> {
        let due = std::mem::take(&mut self.postponed);
        for (control, written_ms) in &due {
            replay_control(state, control, self.place.superblock.shards, *written_ms);
        }
        let mut groups = self.groups[self.applied..].to_vec();
        self.unreported.extend(due.iter().filter_map(|(control, _)| controlled_partition(control)));
        self.unreported.extend(groups.iter().flat_map(changed_partitions));
        if removals == Removals::AfterReaders {
            self.postponed = take_removals_of_new_records(&mut groups);
        }
        // After an error the state holds only some of the groups, so `base` must stay None.
        let base = self.base.take();
        self.replay(state, &groups).map_err(Setback::of(self.place.shard))?;
        let mut changed = Vec::from_iter(groups.iter().flat_map(|it| &it.placed).map(|it| it.partition));
        let mut has_changed_catalog = false;
        for control in due.iter().map(|(control, _)| control).chain(groups.iter().flat_map(|it| &it.controls))
        {
            match control {
                // A manifest that is ahead of the groups may have given the name to a later partition.
                Control::Create { partition, name, .. } if state.partitions.get(*partition).is_some() => {
                    _ = self.names.insert(name.as_str().into(), *partition)
                }
                Control::Trim { partition, .. } | Control::TieredTrim { partition, .. } => {
                    changed.push(*partition)
                }
                Control::Delete { partition } | Control::Configure { partition, .. } => {
                    changed.push(*partition);
                    has_changed_catalog = true;
                }
                Control::Create { .. } | Control::Joint { .. } => {}
            }
        }
        changed.dedup();
        for id in changed {
            state.partitions.get(id).into_iter().for_each(|partition| partition.show());
            self.changed.push(id);
        }
        (self.base, self.applied) = (base, self.groups.len());
        Ok(has_changed_catalog)
    }

    fn replay(&self, state: &mut State, groups: &[FoundGroup]) -> Result<(), RecoverError> {
        let truncations = Truncations::collect(groups);
        for group in groups {
            let (header, number) = (&group.header, self.files[&group.header.sequence]);
            if state.wal.full.back().is_none_or(|file| file.sequence != header.sequence) {
                let file = FileHeader {
                    shard: header.shard,
                    sequence: header.sequence,
                    salt: header.salt,
                    first_group: header.number,
                    previous: header.previous,
                    directory: state.wal.directory,
                    started_ms: header.written_ms,
                    file_bytes: state.wal.file_bytes,
                };
                // Each fetch of a view opens the file itself.
                let len = file.file_bytes;
                state.wal.full.push_back(WalFile::found(number, FileId(u32::MAX), &file, len, len));
            }
            state.wal.full.back_mut().into_iter().for_each(|file| file.position = group.end);
            replay_group(&self.place, state, number, group, &truncations)?;
        }
        // These changes are queued for the manifest, which a view never writes.
        state.catalog.clear();
        state.replica_changes.clear();
        Ok(())
    }
}

/// The partitions that a group appends to, or changes otherwise.
pub(super) fn changed_partitions(group: &FoundGroup) -> impl Iterator<Item = PartitionId> {
    let controlled = group.controls.iter().filter_map(controlled_partition);
    group.placed.iter().map(|placed| placed.partition).chain(controlled)
}

fn controlled_partition(control: &Control) -> Option<PartitionId> {
    match *control {
        Control::Create { partition, .. }
        | Control::Delete { partition }
        | Control::Trim { partition, .. }
        | Control::TieredTrim { partition, .. }
        | Control::Configure { partition, .. } => Some(partition),
        Control::Joint { .. } => None,
    }
}

/// Leaves out the group's padding, so that following small commits seldom takes a page fault. A large group
/// is cut between its batches, because a buffer of its own would take a fault for each page.
fn cache_group(cache: &mut TailCache, position: WalPosition, group: &FoundGroup, bytes: &[u8]) {
    let len = group.header.len as usize;
    let mut start = 0;
    for end in group.placed.iter().map(|batch| (batch.position.0 - position.0) as usize).chain([len]) {
        if end - start < CACHED_PIECE_BYTES && end < len {
            continue;
        }
        let piece = &bytes[start..end];
        let piece_position = WalPosition(position.0 + start as u64);
        if piece.len() <= cache.chunk_bytes() {
            cache.add_recovered(piece_position, piece);
        } else if cache.reserve(piece_position, piece.len().next_multiple_of(BLOCK)) {
            cache.spare()[..piece.len()].copy_from_slice(piece);
            cache.publish(piece.len().next_multiple_of(BLOCK));
        }
        start = end;
    }
}

fn take_removals_of_new_records(groups: &mut [FoundGroup]) -> Vec<(Control, i64)> {
    let (mut appended, mut taken) = (FxHashSet::default(), Vec::new());
    for group in groups {
        let removals = group.controls.extract_if(.., |control| match control {
            Control::Trim { partition, .. }
            | Control::TieredTrim { partition, .. }
            | Control::Delete { partition } => appended.contains(&*partition),
            _ => false,
        });
        taken.extend(removals.map(|control| (control, group.header.written_ms)));
        appended.extend(group.placed.iter().map(|placed| placed.partition));
    }
    taken
}
