//! Log storage for a program on openraft 0.9 that has its own types, state machine and network.
//!
//! Pass a [`LogStore`] to `Raft::new`. This turns on openraft's features `serde` and `storage-v2`.

use std::fmt::Debug;
use std::ops::RangeBounds;

use openraft_0_9::storage::{LogFlushed, LogState, RaftLogReader, RaftLogStorage};
use openraft_0_9::{
    CommittedLeaderId, LogId, OptionalSend, RaftLogId, RaftTypeConfig, StorageError, StorageIOError, Vote,
};

use crate::async_log::{self, REQUEST_BYTES_MAX, to_range};
use crate::typed_log::{TypedLog, declare_log_store};
use crate::{Codec, GroupLog, MessagePack};

type LeaderOf<C> = CommittedLeaderId<<C as RaftTypeConfig>::NodeId>;
type Result<T, C> = std::result::Result<T, StorageError<<C as RaftTypeConfig>::NodeId>>;

declare_log_store!();

impl<C: RaftTypeConfig, F: Codec> RaftLogReader<C> for LogStore<C, F> {
    async fn try_get_log_entries<R>(&mut self, range: R) -> Result<Vec<C::Entry>, C>
    where
        R: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        self.0.read(to_range(&range), u64::MAX).await.map_err(read_error::<C>)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<C::Entry>, C> {
        self.0.read(start..end, REQUEST_BYTES_MAX).await.map_err(read_error::<C>)
    }
}

impl<C: RaftTypeConfig, F: Codec> RaftLogStorage<C> for LogStore<C, F> {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<C>, C> {
        let [last_purged_log_id, last_log_id] =
            self.0.state().await.map_err(read_error::<C>)?.map(log_id::<C>);
        Ok(LogState { last_purged_log_id, last_log_id })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote<C::NodeId>) -> Result<(), C> {
        self.0.save_vote(vote).await.map_err(write_error::<C>)
    }

    async fn read_vote(&mut self) -> Result<Option<Vote<C::NodeId>>, C> {
        self.0.vote().map_err(read_error::<C>)
    }

    async fn save_committed(&mut self, committed: Option<LogId<C::NodeId>>) -> Result<(), C> {
        let Some(id) = committed else { return Ok(()) };
        self.0.save_committed(id.leader_id, id.index).await.map_err(write_error::<C>)
    }

    async fn read_committed(&mut self) -> Result<Option<LogId<C::NodeId>>, C> {
        self.0.committed().await.map(log_id::<C>).map_err(read_error::<C>)
    }

    async fn append<I>(&mut self, entries: I, callback: LogFlushed<C>) -> Result<(), C>
    where
        I: IntoIterator<Item = C::Entry> + OptionalSend,
    {
        let saving = self.0.start_append(entries, |entry| (entry.leader_id(), entry.get_log_id().index));
        // This version does nothing else until the callback, so a task would gain nothing.
        callback.log_io_completed(saving.map_err(write_error::<C>)?.await.map_err(std::io::Error::from));
        Ok(())
    }

    async fn truncate(&mut self, first: LogId<C::NodeId>) -> Result<(), C> {
        async_log::truncate(&self.0.log, first.index).await.map_err(write_error::<C>)
    }

    async fn purge(&mut self, last: LogId<C::NodeId>) -> Result<(), C> {
        self.0.purge(last.leader_id, last.index).await.map_err(write_error::<C>)
    }
}

fn log_id<C: RaftTypeConfig>(id: Option<(LeaderOf<C>, u64)>) -> Option<LogId<C::NodeId>> {
    id.map(|(leader_id, index)| LogId { leader_id, index })
}

fn read_error<C: RaftTypeConfig>(error: crate::Error) -> StorageError<C::NodeId> {
    StorageIOError::read(&error).into()
}

fn write_error<C: RaftTypeConfig>(error: crate::Error) -> StorageError<C::NodeId> {
    StorageIOError::write(&error).into()
}
