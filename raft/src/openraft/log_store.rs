//! openraft's log storage on a [`GroupLog`].

use std::fmt::Debug;
use std::io;
use std::ops::{Range, RangeBounds};

use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use openraft::type_config::alias::{EntryOf, LogIdOf, VoteOf};

use crate::async_log::{self, REQUEST_BYTES_MAX, to_range};
use crate::encoding::{decode, encode};
use crate::openraft::types::{TypeConfig, check_membership, from_stored, log_id, to_stored};
use crate::{GroupLog, Result};

/// openraft's log storage and log reader.
#[derive(Clone, Debug)]
pub struct LogStore(GroupLog);

impl LogStore {
    /// Stores openraft's entries, vote and commit index in `log`.
    #[must_use]
    pub fn new(log: GroupLog) -> LogStore {
        LogStore(log)
    }

    async fn read(&self, wanted: Range<u64>, bytes_max: u64) -> Result<Vec<EntryOf<TypeConfig>>> {
        async_log::read(&self.0, wanted, bytes_max).await?.into_iter().map(from_stored).collect()
    }
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<R>(&mut self, range: R) -> io::Result<Vec<EntryOf<TypeConfig>>>
    where
        R: RangeBounds<u64> + Clone + Debug + Send,
    {
        Ok(self.read(to_range(&range), u64::MAX).await?)
    }

    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> io::Result<Vec<EntryOf<TypeConfig>>> {
        Ok(self.read(start..end, REQUEST_BYTES_MAX).await?)
    }

    async fn read_vote(&mut self) -> io::Result<Option<VoteOf<TypeConfig>>> {
        let stored = Some(self.0.metadata()).filter(|bytes| !bytes.is_empty());
        Ok(stored.map(|bytes| decode("a vote", &bytes)).transpose()?)
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = LogStore;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let (present, purged_term, last_term) = self.0.bounds();
        Ok(LogState {
            last_purged_log_id: purged_term.map(|term| log_id(term, present.start - 1)),
            last_log_id: last_term.map(|term| log_id(term, present.end - 1)),
        })
    }

    async fn get_log_reader(&mut self) -> LogStore {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &VoteOf<TypeConfig>) -> io::Result<()> {
        let leader = (vote.leader_id.term, vote.leader_id.voted_for);
        Ok(self.0.start_save_metadata(Some(leader), encode(vote)).await?)
    }

    async fn save_committed(&mut self, committed: Option<LogIdOf<TypeConfig>>) -> io::Result<()> {
        // The last entry of a snapshot is committed before the log has it.
        let is_in_log =
            |id: &LogIdOf<TypeConfig>| self.0.term(id.index).is_ok_and(|term| term == id.leader_id.term);
        Ok(committed.filter(is_in_log).map_or(Ok(()), |id| self.0.set_commit(id.index))?)
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogIdOf<TypeConfig>>> {
        let commit = Some(self.0.hard_state().commit).filter(|commit| *commit > 0);
        Ok(commit.and_then(|index| Some(log_id(self.0.term(index).ok()?, index))))
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = EntryOf<TypeConfig>> + Send,
    {
        let entries: Vec<_> = entries.into_iter().map(to_stored).collect();
        entries.iter().try_for_each(|entry| check_membership(entry, &self.0))?;
        let saving = self.0.start_save_from(None, &entries, u64::MAX)?;
        tokio::spawn(async { callback.io_completed(saving.await.map_err(io::Error::from)) });
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogIdOf<TypeConfig>>) -> io::Result<()> {
        Ok(async_log::truncate(&self.0, last.map_or(0, |last| last.index.saturating_add(1))).await?)
    }

    async fn purge(&mut self, last: LogIdOf<TypeConfig>) -> io::Result<()> {
        Ok(async_log::purge(&self.0, last.leader_id.term, last.index, None).await?)
    }
}
