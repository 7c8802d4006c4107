//! The log of one Raft group.

use std::ops::Range;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use thalweg::Offset;
use thalweg::detail::Priority;
use thalweg_io::mutex::lock;

use crate::log::disk::Disk;
use crate::log::saving::Saving;
use crate::log::snapshot::{Snapshot, SnapshotWriter};
use crate::log::state_log::Part;
use crate::log::terms::EntryId;
use crate::log::view::{Removal, View};
use crate::wait::wait;
use crate::{Applied, Entry, Error, HardState, RaftStore, Result};

/// Everything that a log holds.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Stored {
    /// The last hard state saved.
    pub hard_state: HardState,
    /// The last snapshot saved.
    pub snapshot: Option<Snapshot>,
    /// All entries that are not compacted.
    pub entries: Vec<Entry>,
}

/// One Raft group's entries, hard state and snapshot. Cheap to clone; threads share it freely.
///
/// Writes are stored in the order in which they start, and reads see them from then on. The methods block,
/// except [`start_save`](Self::start_save) and those that need no I/O.
#[derive(Clone)]
pub struct GroupLog {
    group: Arc<Group>,
    /// Keeps the store open, so that opening it again finds this group.
    _store: Option<RaftStore>,
}

#[derive(Default)]
pub(super) struct Group {
    pub view: Mutex<View>,
    /// None for a log in memory.
    pub disk: Option<Disk>,
}

impl GroupLog {
    /// An empty log that is kept only in memory, for tests. It follows the same rules.
    #[must_use]
    pub fn in_memory() -> GroupLog {
        GroupLog { group: Arc::default(), _store: None }
    }

    pub(super) fn new(group: Arc<Group>, store: RaftStore) -> GroupLog {
        GroupLog { group, _store: Some(store) }
    }

    pub(super) fn view(&self) -> MutexGuard<'_, View> {
        lock(&self.group.view)
    }

    pub(super) fn disk(&self) -> Option<&Disk> {
        self.group.disk.as_ref()
    }

    /// The last hard state saved.
    #[must_use]
    pub fn hard_state(&self) -> HardState {
        self.view().hard_state
    }

    /// The index of the first entry that is not compacted; 1 for a new log.
    #[must_use]
    pub fn first_index(&self) -> u64 {
        self.view().first_index()
    }

    /// The index of the last entry, compacted or not; 0 for a new log.
    #[must_use]
    pub fn last_index(&self) -> u64 {
        self.view().last_index()
    }

    /// The term of an entry, or of the last one that was compacted. It needs no I/O.
    ///
    /// # Errors
    /// [`Error::Compacted`], [`Error::NotFound`].
    pub fn term(&self, index: u64) -> Result<u64> {
        self.view().term(index)
    }

    /// The last snapshot saved.
    #[must_use]
    pub fn snapshot(&self) -> Option<Snapshot> {
        self.view().snapshot.clone()
    }

    /// The largest [`Entry::size`]: a little less than the engine's `limits.batch_bytes_max`, at most 32 MiB.
    #[must_use]
    pub fn entry_bytes_max(&self) -> u64 {
        self.disk().map_or(u64::MAX, |disk| disk.shared.entry_bytes_max)
    }

    /// Stores a hard state and entries, and waits until they are durable. The entries replace those from
    /// their first index on. A new log starts at index 0 or 1. The commit index never decreases.
    ///
    /// It takes one sync, which it shares with other groups, if it fits in the engine's
    /// `limits.batch_bytes_max`. A larger one takes several, and a crash may leave a prefix of its entries.
    /// While no other save is in flight, the calling thread makes the write itself, so it waits as long as
    /// the device hangs. Waiting for [`start_save`](Self::start_save) ends after `commit.io_timeout_ms`.
    ///
    /// # Errors
    /// [`Error::InvalidIndex`] for a gap, a committed entry that would be replaced, or a commit index beyond
    /// the log; [`Error::Compacted`], [`Error::TooLarge`], [`Error::Engine`].
    pub fn save(&self, state: Option<HardState>, entries: &[Entry]) -> Result<()> {
        thalweg::internal::burst_blocking(|| self.start_save(state, entries))?.wait()
    }

    /// As [`save`](Self::save), without waiting. Saves that are in flight together share syncs.
    ///
    /// # Errors
    /// As [`save`](Self::save).
    pub fn start_save(&self, state: Option<HardState>, entries: &[Entry]) -> Result<Saving> {
        self.start_save_from(state, entries, 1)
    }

    /// As [`start_save`](Self::start_save), where a new log may start at any index up to `start_max`.
    pub(crate) fn start_save_from(
        &self,
        state: Option<HardState>,
        entries: &[Entry],
        start_max: u64,
    ) -> Result<Saving> {
        let mut view = self.view();
        self.check_save(&view, state, entries, start_max)?;
        let removal = view.save(state, entries);
        Ok(self.submit(&mut view, removal, entries))
    }

    pub(super) fn check_save(
        &self,
        view: &View,
        state: Option<HardState>,
        entries: &[Entry],
        start_max: u64,
    ) -> Result<()> {
        entries
            .iter()
            .try_for_each(|entry| Error::check_size("an entry", entry.size(), self.entry_bytes_max()))?;
        view.terms.check_room(entries, self.entry_bytes_max() / 3)?;
        view.check_save(state, entries, start_max)
    }

    /// Raises the commit index without a write. The next write stores it: Raft can learn it again after a
    /// crash.
    ///
    /// # Errors
    /// [`Error::InvalidIndex`] if the log ends before it.
    pub fn set_commit(&self, commit: u64) -> Result<()> {
        let mut view = self.view();
        let state = HardState { commit, ..view.hard_state };
        view.check_save(Some(state), &[], 0).map(|()| view.set_hard_state(state))
    }

    /// Waits until all earlier writes, and the commit index, are durable.
    ///
    /// # Errors
    /// [`Error::Engine`].
    pub fn sync(&self) -> Result<()> {
        self.save(None, &[])
    }

    /// Removes the entries from `index` on.
    ///
    /// # Errors
    /// [`Error::InvalidIndex`] if one of them is committed; [`Error::Compacted`], [`Error::Engine`].
    pub fn truncate(&self, index: u64) -> Result<()> {
        let mut view = self.view();
        view.check_replaceable(index)?;
        let removal = view.truncate(index);
        let saving = self.submit(&mut view, removal, &[]);
        drop(view);
        saving.wait()
    }

    /// One entry.
    ///
    /// # Errors
    /// As [`entries`](Self::entries).
    pub fn entry(&self, index: u64) -> Result<Entry> {
        let entry = self.entries(index..index.saturating_add(1), 0)?.pop();
        entry.ok_or_else(|| Error::NotFound { index, last: self.last_index() })
    }

    /// The entries in `range`, as far as their sizes fit in `bytes_max`; the first whatever its size.
    ///
    /// # Errors
    /// [`Error::Compacted`] or [`Error::NotFound`] if the range is not inside the log;
    /// [`Error::ChecksumMismatch`], [`Error::CorruptRecord`], [`Error::Engine`].
    pub fn entries(&self, range: Range<u64>, bytes_max: u64) -> Result<Vec<Entry>> {
        loop {
            let mut found = Collector::new(&range, bytes_max);
            let mut view = self.view();
            view.check_range(&range)?;
            let removals = view.removals;
            // The cache may move on during a read from disk.
            while let Some(disk) = self.disk()
                && let cached_from = view.cache.first_index().unwrap_or(view.end).min(found.end)
                && found.next < cached_from
                && view.removals == removals
            {
                let is_stored = disk.durable.load(Ordering::Acquire) >= view.cache.evicted_version;
                drop(view);
                let synced = if is_stored { Ok(()) } else { self.sync() };
                let read = synced
                    .and_then(|()| disk.read(found.next..cached_from, found.room, |entry| found.take(entry)));
                view = self.view();
                if view.removals == removals {
                    read?;
                }
            }
            if view.removals == removals {
                view.cache.from(found.next).all(|entry| found.take(entry.clone()));
                return Ok(found.entries);
            }
        }
    }

    /// The hard state, the snapshot and all entries: what a node needs after a restart, if it fits in memory.
    ///
    /// # Errors
    /// As [`entries`](Self::entries).
    pub fn read_all(&self) -> Result<Stored> {
        let view = self.view();
        let (hard_state, snapshot) = (view.hard_state, view.snapshot.clone());
        let range = view.first_index()..view.last_index() + 1;
        drop(view);
        Ok(Stored { hard_state, snapshot, entries: self.entries(range, u64::MAX)? })
    }

    /// Starts a snapshot for this group. Several may be written at once.
    ///
    /// # Errors
    /// [`Error::Engine`].
    pub fn snapshot_writer(&self) -> Result<SnapshotWriter> {
        SnapshotWriter::new(self.disk())
    }

    /// Makes `snapshot` the group's, and raises the commit index to it. It is copied unless it comes from
    /// this group's [`snapshot_writer`](Self::snapshot_writer). If the log does not have the snapshot's last
    /// entry, all entries are dropped, and the log continues after it.
    ///
    /// # Errors
    /// [`Error::InvalidIndex`] if the group has a newer snapshot, or a committed entry contradicts it;
    /// [`Error::TooLarge`] for its membership; those of reading it; [`Error::Engine`].
    pub fn save_snapshot(&self, snapshot: &Snapshot) -> Result<()> {
        let Applied { index, term, membership } = snapshot.applied();
        Error::check_size("a membership", membership.len() as u64, self.entry_bytes_max() / 2)?;
        let (mut view, last) = (self.view(), EntryId { index: *index, term: *term });
        if !snapshot.is_written_for(self.disk()) {
            drop(view);
            let mut writer = self.snapshot_writer()?;
            std::io::copy(&mut snapshot.reader(), &mut writer)?;
            return self.save_snapshot(&writer.finish(snapshot.applied().clone())?);
        }
        if let Some(newer) = view.snapshot.as_ref().map(|it| it.applied().index).filter(|newer| newer > index)
        {
            return Err(Error::invalid_index(*index, format!("the group has a newer snapshot, at {newer}")));
        }
        let removal = if view.covers(last) { None } else { view.compact(last)? };
        // A log must not be ahead of the node's term, also if it crashes before its next save.
        let state = if *term > view.hard_state.term { HardState::new(*term, 0, 0) } else { view.hard_state };
        let commit = view.last_index().min(*index);
        view.set_hard_state(HardState { commit, ..state });
        snapshot.set_stored(true);
        let replaced = view.snapshot.replace(snapshot.clone());
        view.dirty.snapshot = true;
        let saving = self.submit_freeing(&mut view, removal);
        drop(view);
        saving.wait()?;
        replaced.inspect(|replaced| replaced.set_stored(false));
        Ok(())
    }

    /// Drops the entries up to and including `index`. The engine then frees their disk space.
    ///
    /// # Errors
    /// [`Error::InvalidIndex`] if the group's snapshot does not include them; [`Error::Engine`].
    pub fn compact(&self, index: u64) -> Result<()> {
        if self.snapshot().is_none_or(|snapshot| snapshot.applied().index < index) {
            return Err(Error::invalid_index(
                index,
                "only entries that are in the snapshot can be compacted",
            ));
        }
        match self.term(index) {
            Err(Error::Compacted { .. }) => Ok(()),
            term => self.purge(term?, index, None),
        }
    }

    /// As [`compact`](Self::compact), up to any entry. If the log does not have it, it continues after it.
    /// An adapter's `metadata` is stored atomically with that.
    pub(crate) fn purge(&self, term: u64, index: u64, metadata: Option<Bytes>) -> Result<()> {
        let mut view = self.view();
        let removal = view.compact(EntryId { index, term })?;
        metadata.into_iter().for_each(|metadata| view.set_metadata(metadata));
        let (saving, first) = (self.submit_freeing(&mut view, removal), view.first);
        drop(view);
        saving.wait()?;
        // After a crash before this, the next compaction frees these entries.
        self.disk().map_or(Ok(()), |disk| Ok(wait(disk.replica.partition().trim(Offset(first))).map(drop)?))
    }

    /// Turns a change of `view` into writes, and caches its entries.
    pub(super) fn stage(
        &self,
        view: &mut View,
        removal: Option<Removal>,
        entries: &[Entry],
        saving: &mut Saving,
    ) -> Vec<Part> {
        let (mut parts, mut cache_bytes) = (Vec::new(), u64::MAX);
        if let Some(disk) = self.disk() {
            let is_unchanged = removal.is_none() && entries.is_empty() && view.dirty == Default::default();
            if view.is_removed {
                // The engine refuses it, and no other group's write depends on it.
                saving.tickets.push(disk.replica.write(disk.epoch).submit());
            } else if !is_unchanged || disk.durable.load(Ordering::Acquire) < view.version {
                parts = disk.stage(view, removal, entries);
                saving.versions.push((disk.durable.clone(), view.version));
            }
            cache_bytes = disk.shared.cache_bytes_per_group();
        }
        view.cache.extend(entries, view.version);
        view.cache.evict(view.first, cache_bytes);
        parts
    }

    /// As [`submit`](Self::submit), for a change that leads to a trim. A full disk takes it too.
    fn submit_freeing(&self, view: &mut View, removal: Option<Removal>) -> Saving {
        let mut saving = Saving::default();
        let parts = self.stage(view, removal, &[], &mut saving).into_iter();
        let parts =
            Vec::from_iter(parts.map(|it| Part { write: it.write.with_priority(Priority::Critical), ..it }));
        if let Some(disk) = self.disk().filter(|_| !parts.is_empty()) {
            disk.submit_freeing(parts, &mut saving);
        }
        saving
    }

    pub(super) fn submit(&self, view: &mut View, removal: Option<Removal>, entries: &[Entry]) -> Saving {
        let mut saving = Saving::default();
        let parts = self.stage(view, removal, entries, &mut saving);
        if let Some(disk) = self.disk().filter(|_| !parts.is_empty()) {
            disk.submit(parts, &mut saving);
        }
        saving
    }
}

/// What the openraft adapters need besides.
#[cfg(any(feature = "openraft", feature = "openraft-0-9"))]
impl GroupLog {
    /// The indexes of the entries, the term of the last one compacted, and the term of the last one.
    pub(crate) fn bounds(&self) -> (Range<u64>, Option<u64>, Option<u64>) {
        let view = self.view();
        let last_term = if view.is_new() { None } else { view.term(view.last_index()).ok() };
        (view.first..view.end, view.terms.compacted.map(|last| last.term), last_term)
    }

    /// As [`entries`](Self::entries), if that needs no I/O.
    pub(crate) fn cached_entries(&self, range: Range<u64>, bytes_max: u64) -> Option<Vec<Entry>> {
        let view = self.view();
        view.cache.first_index().filter(|first| *first <= range.start && range.end <= view.end)?;
        let mut found = Collector::new(&range, bytes_max);
        view.cache.from(range.start).all(|entry| found.take(entry.clone()));
        Some(found.entries)
    }
}

#[cfg(any(feature = "openraft", feature = "raft-rs"))]
impl GroupLog {
    /// Runs `change` under the log's lock. A new identity is stored with the next write.
    pub(crate) fn with_identity<T>(
        &self,
        change: impl FnOnce(&mut super::IdentityState, HardState) -> T,
    ) -> T {
        let mut view = self.view();
        let (before, hard_state) = (view.identity.id, view.hard_state);
        let result = change(&mut view.identity, hard_state);
        view.dirty.identity |= view.identity.id != before;
        result
    }

    /// Whether the identity has changed since the last write.
    pub(crate) fn has_unsaved_identity(&self) -> bool {
        self.view().dirty.identity
    }
}

/// Takes consecutive entries within a limit.
struct Collector {
    entries: Vec<Entry>,
    room: u64,
    next: u64,
    /// Moves to `next` when an entry does not fit.
    end: u64,
}

impl Collector {
    fn new(range: &Range<u64>, bytes_max: u64) -> Collector {
        Collector { entries: Vec::new(), room: bytes_max, next: range.start, end: range.end }
    }

    /// Returns whether it wants more.
    fn take(&mut self, entry: Entry) -> bool {
        if self.next == self.end || (entry.size() > self.room && !self.entries.is_empty()) {
            self.end = self.next;
            return false;
        }
        (self.next, self.room) = (self.next + 1, self.room.saturating_sub(entry.size()));
        self.entries.push(entry);
        self.next < self.end
    }
}

impl std::fmt::Debug for GroupLog {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let name = self.disk().map_or("in memory", |disk| disk.replica.partition().name());
        write!(f, "GroupLog({name}, {}..={})", self.first_index(), self.last_index())
    }
}
