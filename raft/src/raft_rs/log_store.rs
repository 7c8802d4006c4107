//! raft-rs's storage on a [`GroupLog`].

use std::io::Read;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use raft::eraftpb::{self, ConfState};
use raft::{GetEntriesContext, RaftState, Ready, StorageError};

use crate::entries::ENTRIES_MAX;
use crate::raft_rs::convert::{describe_snapshot, from_stored, to_stored};
use crate::raft_rs::members::{decode_members, encode_members};
use crate::{Applied, Error, GroupLog, HardState, Result, Saving, Snapshot};

const MAGIC: [u8; 4] = *b"TLWR";

/// A [`raft::Storage`] for a program that drives its own `RawNode`. Cheap to clone; threads share it freely.
///
/// As with any storage, raft-rs panics if a read fails. The program makes these calls:
///
/// - Before `RawNode::new`: `set_conf_state(0, &founders)`, which is ignored on a restart.
/// - For each `Ready`: `persist(&ready)`. For many groups, `apply_snapshot` and `start_save` let the saves
///   share a sync.
/// - When a `LightReady` has a commit index: `log().set_commit(index)`, which is stored with the next write.
/// - After `apply_conf_change`: `set_conf_state(entry.index, &members)`, which syncs.
/// - A committed change at or below `conf_index()`: skip it, because the node has started with its result.
/// - If `take_snapshot_request()` is true or the log is long: `create_snapshot(applied, &members, data)`,
///   then `compact(first)`. Keep the entries after a snapshot in transit.
/// - On a restart: restore `log().snapshot()` if your state machine is behind it. Call
///   `log().set_commit(applied)` if the machine keeps its own state.
#[derive(Clone, Debug)]
pub struct LogStore {
    log: GroupLog,
    wants_snapshot: Arc<AtomicBool>,
}

impl LogStore {
    /// Stores raft-rs's entries, hard state, members and snapshot in `log`.
    #[must_use]
    pub fn new(log: GroupLog) -> LogStore {
        LogStore { log, wants_snapshot: Arc::default() }
    }

    /// The log, for its [snapshot](GroupLog::snapshot) and to [set the commit index](GroupLog::set_commit).
    #[must_use]
    pub fn log(&self) -> &GroupLog {
        &self.log
    }

    /// Stores the snapshot, entries and hard state of `ready`, and waits until they are durable. A new commit
    /// index alone is stored with the next write. Call it before you take the entries out of `ready`.
    ///
    /// # Errors
    /// As [`apply_snapshot`](Self::apply_snapshot) and [`GroupLog::save`].
    pub fn persist(&self, ready: &Ready) -> Result<()> {
        if !ready.snapshot().is_empty() {
            self.apply_snapshot(ready.snapshot())?;
        }
        if ready.must_sync() {
            return thalweg::internal::burst_blocking(|| self.start_save(ready.hs(), ready.entries()))?
                .wait();
        }
        ready.hs().map_or(Ok(()), |state| self.log.set_commit(state.commit))
    }

    /// [`GroupLog::start_save`] for raft-rs's types. The saves of many groups that are in flight share syncs.
    ///
    /// # Errors
    /// As [`GroupLog::save`].
    pub fn start_save(
        &self,
        state: Option<&eraftpb::HardState>,
        entries: &[eraftpb::Entry],
    ) -> Result<Saving> {
        let entries: Vec<_> = entries.iter().cloned().map(to_stored).collect();
        self.log.start_save(state.map(|state| HardState::new(state.term, state.vote, state.commit)), &entries)
    }

    /// Durably stores the members that result from the change at `index`, and that the change is committed.
    /// The founding members have the index 0. It does nothing if the store has members as recent as these.
    ///
    /// # Errors
    /// [`Error::InvalidIndex`] if the log ends before `index`; [`Error::Refused`] for invalid members;
    /// [`Error::Engine`].
    pub fn set_conf_state(&self, index: u64, members: &ConfState) -> Result<()> {
        let (stored_index, stored) = self.members()?;
        if index <= stored_index && !stored.is_empty() {
            return Ok(());
        }
        let metadata = self.log.encode_metadata(MAGIC, &(index, checked(members)?))?;
        self.log.set_commit(index)?;
        self.log.start_save_metadata(None, metadata).wait()
    }

    /// The index up to which the stored members include all changes. A `RawNode` starts with those members,
    /// so skip these changes if it returns them again after a restart.
    ///
    /// # Errors
    /// [`Error::CorruptRecord`]; [`Error::Refused`] if the log is openraft's.
    pub fn conf_index(&self) -> Result<u64> {
        Ok(self.members()?.0)
    }

    /// The newer of the members that were set and those of the snapshot, with their index.
    pub(super) fn members(&self) -> Result<(u64, Bytes)> {
        let set: (u64, Bytes) = self.log.decode_metadata(MAGIC)?;
        let newer = self.log.snapshot().filter(|snapshot| snapshot.applied().index > set.0);
        Ok(newer.map_or(set, |snapshot| (snapshot.applied().index, snapshot.applied().membership.clone())))
    }

    /// Stores a leader's snapshot with its data. The log continues after it.
    ///
    /// # Errors
    /// [`Error::Compacted`] if the log starts later; those of [`GroupLog::save_snapshot`].
    pub fn apply_snapshot(&self, snapshot: &eraftpb::Snapshot) -> Result<()> {
        let (metadata, first) = (snapshot.get_metadata(), self.log.first_index());
        if metadata.index.saturating_add(1) < first {
            return Err(Error::Compacted { index: metadata.index, first });
        }
        let applied = Applied::new(metadata.term, metadata.index, checked(metadata.get_conf_state())?);
        self.log.save_snapshot(&Snapshot::new(applied, snapshot.data.clone()))?;
        self.log.compact(metadata.index)
    }

    /// Stores the state machine's `data` and the members as of the applied entry `index`, for the followers
    /// that are behind the log.
    ///
    /// # Errors
    /// Those of [`GroupLog::term`] and [`GroupLog::save_snapshot`].
    pub fn create_snapshot(&self, index: u64, members: &ConfState, data: impl Into<Bytes>) -> Result<()> {
        let applied = Applied::new(self.log.term(index)?, index, checked(members)?);
        self.log.save_snapshot(&Snapshot::new(applied, data))
    }

    /// Whether a follower has needed a newer snapshot since the last call. It waits until you
    /// [create](Self::create_snapshot) one.
    #[must_use]
    pub fn take_snapshot_request(&self) -> bool {
        self.wants_snapshot.swap(false, Ordering::Relaxed)
    }

    /// Drops the entries before `first`. The snapshot or a durable state machine must include them.
    ///
    /// # Errors
    /// [`Error::InvalidIndex`] if one of them is not committed; [`Error::Engine`].
    pub fn compact(&self, first: u64) -> Result<()> {
        if first <= self.log.first_index() {
            return Ok(());
        }
        let (last, commit) = (first - 1, self.log.hard_state().commit);
        if last > commit {
            return Err(Error::invalid_index(last, format!("the commit index is only {commit}")));
        }
        self.log.purge(self.log.term(last)?, last, None)
    }

    pub(super) fn hard_state(&self) -> eraftpb::HardState {
        let HardState { term, vote, commit } = self.log.hard_state();
        eraftpb::HardState { term, vote, commit, ..Default::default() }
    }

    pub(super) fn read(&self, low: u64, high: u64, bytes_max: Option<u64>) -> Result<Vec<eraftpb::Entry>> {
        let limit = bytes_max.filter(|limit| *limit != raft::NO_LIMIT);
        // raft-rs may add the entries that it has not stored yet to a message.
        let high = if limit.is_some() { high.min(low.saturating_add(ENTRIES_MAX as u64 / 2)) } else { high };
        Ok(self.log.entries(low..high, limit.unwrap_or(u64::MAX))?.into_iter().map(from_stored).collect())
    }

    /// The snapshot and its metadata, if it lets node `to` continue with the log.
    pub(super) fn snapshot_for(
        &self,
        index_min: u64,
        to: u64,
    ) -> raft::Result<(Snapshot, eraftpb::Snapshot)> {
        let index_min = index_min.max(self.log.first_index().saturating_sub(1));
        if let Some(snapshot) = self.log.snapshot().filter(|it| it.applied().index >= index_min)
            && let Ok(described) = describe_snapshot(snapshot.applied())
            && let members = described.get_metadata().get_conf_state()
            // A node refuses a snapshot from before it joined.
            && let lists = [&members.voters, &members.learners, &members.voters_outgoing]
            && (to == raft::INVALID_ID || lists.iter().any(|ids| ids.contains(&to)))
        {
            return Ok((snapshot, described));
        }
        self.wants_snapshot.store(true, Ordering::Relaxed);
        Err(StorageError::SnapshotTemporarilyUnavailable.into())
    }
}

/// Encodes members, unless they could not be read back.
fn checked(members: &ConfState) -> Result<Bytes> {
    let bytes = encode_members(members);
    match decode_members(&bytes) {
        Err(Error::CorruptRecord(_)) => Err(Error::Refused(format!("invalid members: {{{members:?}}}"))),
        decoded => decoded.map(|_| bytes),
    }
}

fn storage_error(error: Error) -> raft::Error {
    raft::Error::Store(match error {
        Error::Compacted { .. } => StorageError::Compacted,
        Error::NotFound { .. } => StorageError::Unavailable,
        error => StorageError::Other(error.into()),
    })
}

impl raft::Storage for LogStore {
    fn initial_state(&self) -> raft::Result<RaftState> {
        let members = self.members().and_then(|(_, members)| decode_members(&members));
        Ok(RaftState::new(self.hard_state(), members.map_err(storage_error)?))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        _context: GetEntriesContext,
    ) -> raft::Result<Vec<eraftpb::Entry>> {
        let max_size = max_size.into();
        let mut entries = self.read(low, high, max_size).map_err(storage_error)?;
        // The log counts only data and context, and raft-rs the whole encoding.
        raft::util::limit_size(&mut entries, max_size);
        Ok(entries)
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        self.log.term(index).map_err(storage_error)
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.log.first_index())
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.log.last_index())
    }

    fn snapshot(&self, request_index: u64, to: u64) -> raft::Result<eraftpb::Snapshot> {
        let ((snapshot, described), mut data) = (self.snapshot_for(request_index, to)?, Vec::new());
        snapshot.reader().read_to_end(&mut data).map_err(|error| storage_error(error.into()))?;
        Ok(eraftpb::Snapshot { data: data.into(), ..described })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// These bytes are stored: they never change.
    #[test]
    fn members_have_the_documented_bytes() {
        let store = LogStore::new(GroupLog::in_memory());
        store.set_conf_state(0, &ConfState::from(([7], [8]))).unwrap();
        assert_eq!(store.log.metadata(), b"TLWR\0\x07\x01\x07\x01\x08\0\0\0"[..]);
    }
}
