//! Brings a replica's producer state to the end of its log.
//!
//! That normally means reading what was appended since the last snapshot, once after a start. Every step
//! continues from where the state is, so loads may overlap or be cancelled.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use thalweg::{ControlError, FetchError, Fetched, Offset};
use thalweg_remote::internal::tier::TierExt;
use thalweg_remote::tier::TierError;
use tokio::time::Instant;

use crate::partition::state::corruption::{end_of_corruption, fetch};
use crate::partition::state::replica::{Committed, ReplicaState, Role, decode};
use crate::partition::state::tail::arrived_ms;
use crate::planted::{Planted, planted};
use crate::producers::Producers;

/// Corrupt records are skipped only after this long, in which an intact replica can take over.
const CORRUPT_AFTER: Duration = Duration::from_secs(10);

#[derive(Debug, thiserror::Error)]
pub(crate) enum LoadError {
    #[error("the replica lacks batches that no snapshot covers")]
    Missing,
    #[error(transparent)]
    Read(#[from] FetchError),
    #[error(transparent)]
    Store(#[from] TierError),
    #[error("cannot store a producer snapshot: {0}")]
    Save(#[from] ControlError),
}

/// Which batches a read may do without.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Reach {
    /// It stops at the first that is not on this node.
    Local,
    /// It reads the object store too, and skips those that exist nowhere.
    Anywhere,
}

impl Committed {
    /// No other node makes up for the batches that a leader lacks.
    fn is_leader(&self) -> bool {
        matches!(self.role, Role::Leader(_))
    }
}

impl ReplicaState {
    /// A replica without a snapshot waits for its role, whose seed saves reading the whole log.
    pub(super) fn may_read(&self) -> bool {
        let committed = self.committed();
        !matches!(committed.role, Role::Unassigned) || committed.table.end() > 0
    }

    pub(super) fn needs_load(&self) -> bool {
        let is_shortened = |committed: &Committed| committed.is_leader() && self.is_ahead(committed);
        if self.is_behind() { self.may_read() } else { is_shortened(&self.committed()) }
    }

    /// Accounts for every batch that is flushed now.
    pub(in crate::partition) async fn load(&self) -> Result<(), LoadError> {
        self.rewind().await?;
        match self.read_local().await {
            Err(LoadError::Missing) => {}
            read => return read,
        }
        let Role::Leader(tier) = self.committed().role.clone() else { return Err(LoadError::Missing) };
        let seed = self.committed().seed.as_ref().map(Producers::restore);
        self.advance_to(seed)?;
        let local_start = self.marks.local_start();
        if self.tail().end() < local_start.0
            && let Some(tier) = tier.holding(&self.log).await
        {
            let snapshot = tier.state_snapshot(&self.log, local_start).await?;
            self.advance_to(snapshot.and_then(|snapshot| decode(&self.log, &snapshot)))?;
        }
        self.read(Reach::Anywhere).await?;
        let mut committed = self.committed();
        committed.seed = None;
        self.wanted.fetch_max(committed.table.end(), Relaxed);
        Ok(())
    }

    /// Starts over if the log has lost committed batches, in a repair or an unclean election.
    async fn rewind(&self) -> Result<(), LoadError> {
        let is_stale = {
            let mut committed = self.committed();
            if committed.is_leader() && self.is_ahead(&committed) {
                tracing::warn!(
                    partition = self.log.name(),
                    "rebuilding the producer state of a shortened log"
                );
                let table = committed.table.rewound(self.marks.log_start().0);
                self.replace(&mut committed, table);
                committed.revision += 1;
            }
            self.has_stale_snapshot(&committed)
        };
        if is_stale {
            ReplicaState::save_all(&[self]).await?;
        }
        Ok(())
    }

    /// Continues from a table that reaches further. A follower waits until its log does too.
    fn advance_to(&self, table: Option<Producers>) -> Result<(), LoadError> {
        let mut committed = self.committed();
        let Some(table) = table.filter(|table| table.end() > self.tail().end()) else { return Ok(()) };
        if !committed.is_leader() {
            return Err(LoadError::Missing);
        } else if table.end() <= self.marks.flushed().0 {
            self.replace(&mut committed, table);
        }
        Ok(())
    }

    pub(super) async fn read_local(&self) -> Result<(), LoadError> {
        self.read(Reach::Local).await
    }

    async fn read(&self, reach: Reach) -> Result<(), LoadError> {
        let end = self.marks.flushed();
        loop {
            let (from, generation) = {
                let tail = self.tail();
                (Offset(tail.end()), tail.generation)
            };
            if from >= end.min(self.marks.flushed()) {
                self.committed().corrupt_since = None;
                return Ok(());
            } else if reach == Reach::Local && from < self.marks.local_start() {
                return Err(LoadError::Missing);
            }
            match fetch(&self.log, from).await {
                Ok(fetched) => {
                    let mut committed = self.committed();
                    let may_skip = reach == Reach::Anywhere && committed.is_leader();
                    self.take(&mut committed.table, &fetched, generation, may_skip)?;
                }
                Err(_) if self.tail().generation != generation => {}
                Err(FetchError::BelowLogStart { .. }) if reach == Reach::Local => {
                    return Err(LoadError::Missing);
                }
                Err(error) => {
                    let to = self.end_of_loss(from, &error).await?.filter(|to| *to > from).ok_or(error)?;
                    let mut committed = self.committed();
                    if committed.is_leader() && self.tail().generation == generation {
                        self.skip(&mut committed.table, to);
                    }
                }
            }
        }
    }

    /// The end of the lost records that a read has failed on, unless a retry or the leader can supply them.
    async fn end_of_loss(&self, from: Offset, error: &FetchError) -> Result<Option<Offset>, LoadError> {
        let Role::Leader(tier) = self.committed().role.clone() else {
            return Ok(None);
        };
        let has_lasted =
            || self.committed().corrupt_since.get_or_insert_with(Instant::now).elapsed() >= CORRUPT_AFTER;
        let limit = match (error, tier.get()) {
            (FetchError::BelowLogStart { log_start, .. }, _) => return Ok(Some(*log_start)),
            (FetchError::History { .. }, Some(tier)) => {
                let end = tier.end_of_lost_run(self.log.id(), from).await?;
                return Ok(end.map(|end| end.min(self.marks.local_start())));
            }
            (FetchError::CorruptHistory { .. }, _) => self.marks.local_start(),
            _ if error.is_corrupt() && has_lasted() => self.marks.high_watermark(),
            _ => return Ok(None),
        };
        Ok(Some(end_of_corruption(&self.log, from, limit).await))
    }

    /// Adds the batches of a read to the tail. The gaps between them are what compaction has removed.
    fn take(
        &self,
        table: &mut Producers,
        fetched: &Fetched,
        generation: u64,
        may_skip: bool,
    ) -> Result<(), LoadError> {
        let batches = fetched.batches.iter().filter(|batch| batch.header().record_count > 0);
        let batches = batches.map(|batch| {
            (batch.base_offset().0..batch.end_offset().0, batch.body(), Some(arrived_ms(batch.header())))
        });
        let mut skipped_to = None;
        for (offsets, body, arrived_ms) in batches.chain([(fetched.next.0..fetched.next.0, &[][..], None)]) {
            let mut tail = self.tail();
            if tail.generation != generation {
                break;
            } else if offsets.start > tail.end() {
                if !may_skip {
                    return Err(LoadError::Missing);
                }
                tail.skip_to(*skipped_to.insert(offsets.start));
            }
            tail.push(offsets, if planted(Planted::TailNotReplayed) { &[] } else { body }, arrived_ms);
        }
        if let Some(end) = skipped_to {
            // Only committed batches are ever removed.
            self.commit(table, end);
            table.allow_skips();
            table.forget_aborts();
        }
        Ok(())
    }

    /// Gives up on batches that are deleted or corrupt.
    fn skip(&self, table: &mut Producers, to: Offset) {
        let from = self.tail().end();
        if from >= to.0 {
            return;
        }
        tracing::warn!(
            partition = self.log.name(),
            from,
            to = to.0,
            "no producer snapshot covers these unreadable offsets, so retries of them are not recognized"
        );
        self.tail().skip_to(to.0);
        self.commit(table, to.0);
        table.allow_skips();
        table.forget_aborts();
        if to <= self.marks.log_start() {
            table.forget_transactions();
        }
    }
}
