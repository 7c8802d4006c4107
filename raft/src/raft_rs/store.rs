//! raft-rs's view of a [`GroupLog`].

use std::cell::{Cell, RefCell};

use raft::eraftpb::{self, ConfState};
use raft::{GetEntriesContext, RaftState, StorageError};

use crate::entries::ENTRIES_MAX;
use crate::raft_rs::members::decode_members;
use crate::{Applied, Entry, EntryType, Error, GroupLog, Result, Snapshot};

pub(super) fn to_stored(entry: eraftpb::Entry) -> Entry {
    let entry_type = match entry.get_entry_type() {
        eraftpb::EntryType::EntryNormal => EntryType::Normal,
        eraftpb::EntryType::EntryConfChange => EntryType::ConfChange,
        eraftpb::EntryType::EntryConfChangeV2 => EntryType::ConfChangeV2,
    };
    Entry { term: entry.term, index: entry.index, entry_type, data: entry.data, context: entry.context }
}

pub(super) fn from_stored(entry: Entry) -> eraftpb::Entry {
    let Entry { term, index, entry_type, data, context } = entry;
    let entry_type = match entry_type {
        EntryType::Normal => eraftpb::EntryType::EntryNormal,
        EntryType::ConfChange => eraftpb::EntryType::EntryConfChange,
        EntryType::ConfChangeV2 => eraftpb::EntryType::EntryConfChangeV2,
    };
    eraftpb::Entry { entry_type, term, index, data, context, ..eraftpb::Entry::default() }
}

/// A snapshot without its data, which travels beside the message.
pub(super) fn describe_snapshot(applied: &Applied) -> Result<eraftpb::Snapshot> {
    let mut snapshot = eraftpb::Snapshot::default();
    let metadata = snapshot.mut_metadata();
    (metadata.index, metadata.term) = (applied.index, applied.term);
    metadata.set_conf_state(decode_members(&applied.membership)?);
    Ok(snapshot)
}

pub(super) struct Store {
    log: GroupLog,
    /// At the start.
    members: ConfState,
    /// raft-rs panics on a failed read. It gets an empty answer instead, and the node stops before it acts on
    /// that.
    pub failure: RefCell<Option<Error>>,
    /// The snapshots of the messages that are not sent yet.
    pub offered: RefCell<Vec<Snapshot>>,
    /// Whether a peer needs a newer snapshot than the log has.
    pub wants_snapshot: Cell<bool>,
}

impl Store {
    pub(super) fn new(log: GroupLog, members: ConfState) -> Store {
        Store {
            log,
            members,
            failure: RefCell::default(),
            offered: RefCell::default(),
            wants_snapshot: Cell::new(false),
        }
    }
}

impl raft::Storage for Store {
    fn initial_state(&self) -> raft::Result<RaftState> {
        let crate::HardState { term, vote, commit } = self.log.hard_state();
        Ok(RaftState::new(
            eraftpb::HardState { term, vote, commit, ..Default::default() },
            self.members.clone(),
        ))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        _context: GetEntriesContext,
    ) -> raft::Result<Vec<eraftpb::Entry>> {
        let limit = max_size.into().filter(|limit| *limit != raft::NO_LIMIT);
        // raft-rs may add the entries that it has not stored yet to a message.
        let high = if limit.is_some() { high.min(low + ENTRIES_MAX as u64 / 2) } else { high };
        match self.log.entries(low..high, limit.unwrap_or(u64::MAX)) {
            Ok(entries) => Ok(entries.into_iter().map(from_stored).collect()),
            Err(Error::Compacted { .. }) => Err(StorageError::Compacted.into()),
            Err(error) => {
                self.failure.borrow_mut().get_or_insert(error);
                Ok(Vec::new())
            }
        }
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        self.log.term(index).map_err(|error| match error {
            Error::Compacted { .. } => StorageError::Compacted.into(),
            _ => StorageError::Unavailable.into(),
        })
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.log.first_index())
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.log.last_index())
    }

    fn snapshot(&self, request_index: u64, to: u64) -> raft::Result<eraftpb::Snapshot> {
        if let Some(snapshot) = self.log.snapshot().filter(|it| it.applied().index >= request_index)
            && let Ok(described) = describe_snapshot(snapshot.applied())
            && let members = described.get_metadata().get_conf_state()
            // A node refuses a snapshot from before it joined.
            && let lists = [&members.voters, &members.learners, &members.voters_outgoing]
            && lists.iter().any(|ids| ids.contains(&to))
        {
            self.offered.borrow_mut().push(snapshot);
            return Ok(described);
        }
        self.wants_snapshot.set(true);
        Err(StorageError::SnapshotTemporarilyUnavailable.into())
    }
}
