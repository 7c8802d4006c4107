//! Log storage for a program on openraft 0.10 that has its own types, state machine and network.
//!
//! Pass a [`LogStore`] to `Raft::new`. The example `ledger` is a whole program.

use std::fmt::Debug;
use std::io;
use std::ops::RangeBounds;

use openraft::entry::RaftEntry;
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use openraft::type_config::TypeConfigExt;
use openraft::type_config::alias::{CommittedLeaderIdOf as LeaderOf, LogIdOf};
use openraft::{LogId, OptionalSend, RaftTypeConfig};

use crate::async_log::{self, REQUEST_BYTES_MAX, to_range};
use crate::typed_log::{TypedLog, declare_log_store};
use crate::{Codec, GroupLog, MessagePack};

declare_log_store!();

impl<C: RaftTypeConfig, F: Codec> RaftLogReader<C> for LogStore<C, F> {
    async fn try_get_log_entries<R>(&mut self, range: R) -> io::Result<Vec<C::Entry>>
    where
        R: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        Ok(self.0.read(to_range(&range), u64::MAX).await?)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<C::Entry>> {
        Ok(self.0.read(start..end, REQUEST_BYTES_MAX).await?)
    }

    async fn read_vote(&mut self) -> io::Result<Option<C::Vote>> {
        Ok(self.0.vote()?)
    }
}

impl<C: RaftTypeConfig, F: Codec> RaftLogStorage<C> for LogStore<C, F> {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<C>> {
        let [last_purged_log_id, last_log_id] = self.0.state().await?.map(log_id::<C>);
        Ok(LogState { last_purged_log_id, last_log_id })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &C::Vote) -> io::Result<()> {
        Ok(self.0.save_vote(vote).await?)
    }

    async fn save_committed(&mut self, committed: Option<LogIdOf<C>>) -> io::Result<()> {
        let Some(id) = committed else { return Ok(()) };
        Ok(self.0.save_committed(id.leader_id, id.index).await?)
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogIdOf<C>>> {
        Ok(log_id::<C>(self.0.committed().await?))
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<C>) -> io::Result<()>
    where
        I: IntoIterator<Item = C::Entry> + OptionalSend,
    {
        let saving = self.0.start_append(entries, RaftEntry::log_id_parts)?;
        drop(C::spawn(async { callback.io_completed(saving.await.map_err(io::Error::from)) }));
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogIdOf<C>>) -> io::Result<()> {
        Ok(async_log::truncate(&self.0.log, last.map_or(0, |last| last.index.saturating_add(1))).await?)
    }

    async fn purge(&mut self, last: LogIdOf<C>) -> io::Result<()> {
        Ok(self.0.purge(last.leader_id, last.index).await?)
    }
}

fn log_id<C: RaftTypeConfig>(id: Option<(LeaderOf<C>, u64)>) -> Option<LogIdOf<C>> {
    id.map(|(leader, index)| LogId::new(leader, index))
}
