//! Ids for idempotent producers. A broker reserves them in blocks, so that most need no write to the metadata
//! log. The rest of a block is never used after a restart.

use std::ops::Range;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;

use crate::metadata::{Change, Command, CommitError, Draft, Found, Journal, JournalError};

const KEY: &str = "producer-ids";
const BLOCK_SIZE: i64 = 1000;
/// More than a broker gives out while its uploads lag: 100,000 a second through an outage of a day.
const SKIPPED_AFTER_LOSS: i64 = 10_000_000_000;

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Taken {
    /// Ids below it may have been given out.
    end: i64,
}

/// Gives out producer ids.
#[derive(Clone)]
pub(crate) struct ProducerIds {
    journal: Journal,
    /// The ids that this broker has taken and not given out.
    block: Arc<Mutex<Range<i64>>>,
}

impl ProducerIds {
    /// Continues after the ids that the metadata log has reserved.
    ///
    /// # Errors
    /// [`JournalError`].
    pub(crate) fn open(journal: Journal, found: &mut Found) -> Result<ProducerIds, JournalError> {
        for change in journal.adopt(found, &[KEY]) {
            change.parse::<Taken>()?;
        }
        Ok(ProducerIds { journal, block: Arc::default() })
    }

    /// Skips far past the ids in `found`, because a lost disk may have reserved more.
    ///
    /// # Errors
    /// [`JournalError`].
    pub(crate) fn leap(found: &mut Found) -> Result<Change, JournalError> {
        ProducerIds::first_after_loss(found).map(ProducerIds::taken_below)
    }

    /// The first id after those that [`leap`](Self::leap) skips.
    pub(crate) fn first_after_loss(found: &mut Found) -> Result<i64, JournalError> {
        let taken: Vec<(String, Taken)> = found.take(KEY)?;
        Ok(taken.first().map_or(0, |(_, taken)| taken.end) + SKIPPED_AFTER_LOSS)
    }

    /// The change that marks all ids below `end` as taken.
    pub(crate) fn taken_below(end: i64) -> Change {
        Change::put(KEY, &Taken { end })
    }

    /// The `end` of a record that [`taken_below`](Self::taken_below) has made. None for any other record.
    pub(crate) fn end_in(key: &str, value: &[u8]) -> Option<i64> {
        (key == KEY).then(|| serde_json::from_slice::<Taken>(value).ok())?.map(|taken| taken.end)
    }

    /// An id that no producer has had.
    pub(crate) async fn take(&self) -> Result<i64, CommitError> {
        let mut block = self.block.lock().await;
        loop {
            match block.next() {
                Some(id) => return Ok(id),
                None => *block = self.journal.execute(TakeProducerIds).await?,
            }
        }
    }
}

/// Takes the next block of ids.
#[derive(Serialize, Deserialize)]
pub(crate) struct TakeProducerIds;

impl Command for TakeProducerIds {
    const NAME: &'static str = "take-producer-ids";
    type Output = Range<i64>;

    fn validate(&self, draft: &mut Draft<'_>) -> Range<i64> {
        let start = draft.get::<Taken>(KEY).map_or(0, |taken| taken.end);
        draft.write(ProducerIds::taken_below(start + BLOCK_SIZE));
        start..start + BLOCK_SIZE
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use thalweg::{Config, Engine};

    use super::*;

    /// Pitfall: two producers with the same id corrupt each other's sequences.
    #[tokio::test]
    async fn no_id_is_given_out_twice_whatever_restarts() {
        let dir = tempfile::tempdir().unwrap();
        let mut given = HashSet::new();
        // The third start continues after ids that the second one took and did not give out.
        for count in [2, BLOCK_SIZE + 1, 2] {
            let mut config = Config::new(dir.path());
            (config.threads.pin, config.commit.strategy) = (false, thalweg::config::CommitSetting::Dsync);
            (config.wal.file_bytes, config.cache.bytes) = (4 << 20, 16 << 20);
            let engine = Engine::open(config).unwrap();
            let (journal, mut found) = Journal::open(&engine).unwrap();
            let ids = ProducerIds::open(journal, &mut found).unwrap();
            for _ in 0..count {
                let id = ids.take().await.unwrap();
                assert!(id >= 0 && given.insert(id), "{id} was given out before");
            }
        }
    }
}
