//! A node's [`LogStore`]: its members come from the state machine, and its snapshots are streamed.

use std::cell::RefCell;

use raft::eraftpb::{self, ConfState};
use raft::{GetEntriesContext, RaftState, StorageError};

use crate::raft_rs::log_store::LogStore;
use crate::{Error, GroupLog, Snapshot};

pub(super) struct Store {
    pub log: LogStore,
    /// At the start.
    members: ConfState,
    /// raft-rs panics on a failed read. It gets an empty answer instead, and the node stops before it acts on
    /// that.
    pub failure: RefCell<Option<Error>>,
    /// The snapshots of the messages that are not sent yet.
    pub offered: RefCell<Vec<Snapshot>>,
}

impl Store {
    pub(super) fn new(log: GroupLog, members: ConfState) -> Store {
        Store { log: LogStore::new(log), members, failure: RefCell::default(), offered: RefCell::default() }
    }
}

impl raft::Storage for Store {
    fn initial_state(&self) -> raft::Result<RaftState> {
        Ok(RaftState::new(self.log.hard_state(), self.members.clone()))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        _context: GetEntriesContext,
    ) -> raft::Result<Vec<eraftpb::Entry>> {
        match self.log.read(low, high, max_size.into()) {
            Ok(entries) => Ok(entries),
            Err(Error::Compacted { .. }) => Err(StorageError::Compacted.into()),
            Err(error) => {
                self.failure.borrow_mut().get_or_insert(error);
                Ok(Vec::new())
            }
        }
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        self.log.term(index)
    }

    fn first_index(&self) -> raft::Result<u64> {
        self.log.first_index()
    }

    fn last_index(&self) -> raft::Result<u64> {
        self.log.last_index()
    }

    fn snapshot(&self, request_index: u64, to: u64) -> raft::Result<eraftpb::Snapshot> {
        let (snapshot, described) = self.log.snapshot_for(request_index, to)?;
        self.offered.borrow_mut().push(snapshot);
        Ok(described)
    }
}
