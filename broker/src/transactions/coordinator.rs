//! The coordinator's operations. Each waits for its id's turn, and stores its result before it responds.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use kafka_protocol::ResponseError;
use thalweg::detail::Clock;
use thalweg::internal::record::is_ahead;
use tokio::sync::OwnedMutexGuard;
use tokio::time::{Instant, sleep, timeout_at};

use crate::metadata::CommitError;
use crate::producers::{Origin, ProducerEpoch, Stamp};
use crate::transactions::record::{Record, State, Step};
use crate::transactions::table::{Current, Entry, Partition};
use crate::transactions::usage::Weight;
use crate::transactions::{Participant, Participants, Transactions, markers};

/// How long a request waits for the markers of the previous transaction. The client then retries.
const TURN_TIMEOUT: Duration = Duration::from_secs(3);
const SWEEP_EVERY: Duration = Duration::from_secs(1);
/// The end of a transaction is stored after this long, unless the next one has replaced it. Until then a
/// successor would only repeat the markers.
const SAVE_AFTER_MS: i64 = 1000;
/// The most idle ids that a request looks at, to find one that it can forget.
const CANDIDATES_MAX: usize = 10_000;

/// Why a transaction ends; an index into the coordinator's counters.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    Committed,
    Aborted,
    TimedOut,
}

/// The exclusive right to change a transactional id.
pub(super) struct Turn {
    pub transactions: Arc<Transactions>,
    pub partition: Arc<Partition>,
    pub entry: Arc<Entry>,
    _guard: OwnedMutexGuard<()>,
}

impl Turn {
    /// Waits until no markers are due for the id. Only InitProducerId `may_add` one.
    async fn take(transactions: &Arc<Transactions>, id: &str, may_add: bool) -> Result<Turn, ResponseError> {
        let deadline = Instant::now() + TURN_TIMEOUT;
        loop {
            let partition = transactions.partition(id)?;
            let entry = if may_add { Some(partition.find_or_add(id)) } else { partition.find(id) };
            let entry = entry.ok_or(ResponseError::InvalidProducerIdMapping)?;
            let locking = timeout_at(deadline, entry.turn.clone().lock_owned());
            let guard = locking.await.map_err(|_| ResponseError::ConcurrentTransactions)?;
            let turn = Turn { transactions: transactions.clone(), partition, entry, _guard: guard };
            let is_gone = turn.entry.lock().is_removed || turn.partition.is_unloaded();
            match turn.state() {
                _ if is_gone => {}
                Some(State::Ending { .. }) => drop(tokio::spawn(markers::write_all(turn))),
                _ => return Ok(turn),
            }
        }
    }

    fn state(&self) -> Option<State> {
        self.entry.lock().record.as_ref().map(|record| record.state)
    }

    pub(super) fn record(&self) -> Result<Record, ResponseError> {
        self.entry.lock().record.clone().ok_or(ResponseError::InvalidProducerIdMapping)
    }

    /// Refuses a request that may belong to an earlier transaction of the producer's epoch.
    fn check_origin(&self, origin: &Origin) -> Result<(), ResponseError> {
        self.entry
            .lock()
            .connection
            .advance(origin)
            .then_some(())
            .ok_or(ResponseError::CoordinatorLoadInProgress)
    }

    /// The turn of the longest idle id that can be deleted now.
    fn of_longest_idle(transactions: &Arc<Transactions>) -> Option<Turn> {
        transactions.usage.idle.oldest_first().take(CANDIDATES_MAX).find_map(|(place, id)| {
            let partition = transactions.partition(&id).ok().filter(|it| !it.journal.lacks_replicas())?;
            let entry = partition.find(&id)?;
            let guard = entry.turn.clone().try_lock_owned().ok()?;
            let is_unchanged = entry.lock().idle == Some(place);
            is_unchanged.then(|| Turn { transactions: transactions.clone(), partition, entry, _guard: guard })
        })
    }

    /// Forgets idle ids, as if they had expired, until `next` fits the bounds. Refuses it if none is left.
    async fn make_room(&self, next: &Record) -> Result<(), ResponseError> {
        let (transactions, id) = (&self.transactions, &self.entry.id);
        let (change, mut freed) = ((self.entry.weight(), Weight::of(id, Some(next))), Weight::default());
        while let Some(excess) = transactions.usage.excess(&transactions.config(), change, freed) {
            if !excess.can_make_room {
                return Err(transactions.usage.refuse(id, excess));
            }
            // The other ids may all be busy for a moment. The client then retries.
            let idle = Turn::of_longest_idle(transactions).ok_or(ResponseError::ConcurrentTransactions)?;
            freed = freed.plus(idle.entry.weight());
            Duty::Expire.run(idle).await?;
            transactions.evicted.fetch_add(1, Ordering::Relaxed);
        }
        Ok(())
    }

    /// After a failure the record may be in the log all the same. Nothing was done on its account, and the
    /// next record replaces it.
    async fn store(&self, record: Record) -> Result<(), ResponseError> {
        let updated_ms = self.transactions.services.clock.now_ms();
        let writing = self.partition.write(&self.entry, Some(Record { updated_ms, ..record }));
        writing.await.map_err(|error| self.failed(&error))
    }

    fn failed(&self, error: &CommitError) -> ResponseError {
        if self.partition.journal.is_deposed() {
            return ResponseError::NotCoordinator;
        }
        tracing::warn!(transactional_id = &*self.entry.id, %error, "could not store a transaction's state");
        ResponseError::CoordinatorNotAvailable
    }

    /// The next epoch of the id's producer, or a new producer id.
    async fn successor(&self, record: Option<&Record>) -> Result<ProducerEpoch, ResponseError> {
        if let Some(bumped) = record.and_then(Record::bumped) {
            return Ok(bumped);
        }
        let id = self.transactions.services.producer_ids.take().await.map_err(|error| self.failed(&error))?;
        Ok(ProducerEpoch { id, epoch: 0 })
    }

    /// Stores a decision, and hands the turn to a task that writes its markers.
    async fn decide(self, ending: Record, outcome: Outcome) -> Result<(), ResponseError> {
        let unpaused = match outcome {
            Outcome::Committed => Some(self.transactions.commits.read().await),
            _ => None,
        };
        self.store(ending).await?;
        drop(unpaused);
        self.transactions.outcomes[outcome as usize].fetch_add(1, Ordering::Relaxed);
        tokio::spawn(markers::write_all(self));
        Ok(())
    }
}

/// Gives a transactional id's producer its next epoch, after aborting what the former one has left open.
pub(crate) async fn init(
    transactions: &Arc<Transactions>,
    id: &str,
    timeout_ms: u32,
    former: Option<ProducerEpoch>,
) -> Result<ProducerEpoch, ResponseError> {
    loop {
        let turn = Turn::take(transactions, id, true).await?;
        let record = turn.record().ok();
        if let Some(record) = &record
            && record.init(former)? == Step::Retry
        {
            return Ok(record.producer);
        }
        let producer = turn.successor(record.as_ref()).await?;
        if let Some(open) = record.filter(|record| record.state == State::Ongoing) {
            // Only a producer that has asked for the bump itself may go on.
            let ending = Record { previous: former, ..open.ending(false, Some(producer)) };
            turn.decide(ending, Outcome::Aborted).await?;
            continue;
        }
        let next = Record::new(producer, former, timeout_ms);
        turn.make_room(&next).await?;
        transactions.start_using().await.map_err(|error| turn.failed(&error))?;
        return turn.store(next).await.map(|()| producer);
    }
}

/// The stamp for a write to `participants`, if the producer's open transaction has them.
pub(super) fn verify(
    transactions: &Transactions,
    id: &str,
    producer: ProducerEpoch,
    participants: &Participants,
) -> Result<Stamp, ResponseError> {
    let partition = transactions.partition(id)?;
    let entry = partition.find(id).ok_or(ResponseError::InvalidProducerIdMapping)?;
    let current = entry.lock();
    let record = current.record.as_ref().ok_or(ResponseError::InvalidProducerIdMapping)?;
    record.check(producer)?;
    record.has(participants).then(|| partition.stamp(current.number)).ok_or(ResponseError::InvalidTxnState)
}

/// Adds participants to the producer's transaction, which begins if none is open. A producer that has a new
/// epoch for each transaction adds them through their leaders, without an `origin`.
pub(crate) async fn add(
    transactions: &Arc<Transactions>,
    id: &str,
    producer: ProducerEpoch,
    participants: &Participants,
    origin: Option<&Origin>,
) -> Result<Stamp, ResponseError> {
    let turn = Turn::take(transactions, id, false).await?;
    let record = turn.record()?;
    record.check(producer)?;
    origin.map_or(Ok(()), |origin| turn.check_origin(origin))?;
    if !record.has(participants) {
        // A topic that this node does not know yet would be taken for a deleted one, and get no marker.
        if !participants.iter().all(|it: Participant| markers::exists(transactions, &it)) {
            return Err(ResponseError::UnknownTopicOrPartition);
        }
        let next = record.with(participants, transactions.services.clock.now_ms());
        turn.make_room(&next).await?;
        turn.store(next).await?;
    }
    Ok(turn.partition.stamp(turn.entry.lock().number))
}

/// Commits or aborts. Returns who the producer is from now on, as soon as the decision is stored.
pub(crate) async fn end(
    transactions: &Arc<Transactions>,
    id: &str,
    producer: ProducerEpoch,
    is_commit: bool,
    bumps: bool,
    origin: &Origin,
) -> Result<ProducerEpoch, ResponseError> {
    // The producer of a forgotten id may be retrying a commit that has succeeded. After the mapping error,
    // librdkafka and Java would abort by taking a new epoch, and report success. This error is fatal in both.
    let fatal = |error| match error {
        ResponseError::InvalidProducerIdMapping => ResponseError::InvalidTxnState,
        error => error,
    };
    let turn = Turn::take(transactions, id, false).await.map_err(fatal)?;
    let record = turn.record().map_err(fatal)?;
    let step = record.end(producer, is_commit, bumps).map_err(fatal)?;
    if !bumps {
        turn.check_origin(origin)?;
    }
    if step == Step::Retry {
        return Ok(record.producer);
    }
    let successor = if bumps { Some(turn.successor(Some(&record)).await?) } else { None };
    let outcome = if is_commit { Outcome::Committed } else { Outcome::Aborted };
    turn.decide(record.ending(is_commit, successor), outcome).await.map(|()| successor.unwrap_or(producer))
}

/// What the coordinator does without a request.
#[derive(Clone, Copy)]
enum Duty {
    WriteMarkers,
    Abort,
    Save,
    Expire,
}

impl Duty {
    fn of(current: &mut Current, clock: &Clock, retention_ms: u64) -> Option<Duty> {
        let Some(record) = &current.record else { return (!current.is_removed).then_some(Duty::Expire) };
        let expiry_ms = clock.expiry_ms();
        let (mut idle_since_ms, now_ms) = (record.updated_ms, clock.now_ms());
        if is_ahead(record.updated_ms, now_ms) {
            // A clock that was ahead must not keep an id for ever.
            current.seen_ahead.take_if(|(updated_ms, _)| *updated_ms != record.updated_ms);
            let (_, at) = current.seen_ahead.get_or_insert((record.updated_ms, std::time::Instant::now()));
            idle_since_ms = now_ms.saturating_sub(at.elapsed().as_millis() as i64);
        }
        let idle_ms = expiry_ms.saturating_sub(idle_since_ms);
        match record.state {
            State::Ending { .. } => Some(Duty::WriteMarkers),
            State::Ongoing => {
                // An open transaction blocks consumers, so it also times out while the time is in doubt.
                current.seen_open.take_if(|(started_ms, _)| *started_ms != record.started_ms);
                let (started_ms, at) =
                    current.seen_open.get_or_insert((record.started_ms, std::time::Instant::now()));
                let reached_ms = started_ms.saturating_add(at.elapsed().as_millis() as i64);
                record.has_timed_out(expiry_ms.max(reached_ms)).then_some(Duty::Abort)
            }
            _ if current.is_unsaved
                && now_ms.saturating_sub(record.updated_ms).saturating_abs() >= SAVE_AFTER_MS =>
            {
                Some(Duty::Save)
            }
            _ => (idle_ms >= 0_i64.saturating_add_unsigned(retention_ms)).then_some(Duty::Expire),
        }
    }

    async fn run(self, turn: Turn) -> Result<(), ResponseError> {
        let record = turn.record().inspect_err(|_| turn.partition.remove(&turn.entry))?;
        match self {
            Duty::WriteMarkers => markers::write_all(turn).await,
            Duty::Abort => {
                let (id, timeout_ms) = (&*turn.entry.id, record.timeout_ms);
                tracing::info!(
                    transactional_id = id,
                    timeout_ms,
                    "aborting a transaction that has timed out"
                );
                let ending = record.ending(false, Some(turn.successor(Some(&record)).await?));
                turn.decide(ending, Outcome::TimedOut).await?;
            }
            Duty::Save => turn.store(record).await?,
            Duty::Expire => turn.partition.write(&turn.entry, None).await.map_err(|it| turn.failed(&it))?,
        }
        Ok(())
    }
}

/// Times out transactions, finishes those of a former coordinator, and forgets unused ids. It never returns.
pub(crate) async fn sweep(transactions: Arc<Transactions>) {
    loop {
        let (clock, retention_ms) =
            (&transactions.services.clock, transactions.config().id_retention_or_default_ms());
        for partition in transactions.partitions().into_iter().flatten() {
            for some in partition.entries().chunks(1000) {
                for entry in some {
                    let Ok(guard) = entry.turn.clone().try_lock_owned() else { continue };
                    let Some(duty) = Duty::of(&mut entry.lock(), clock, retention_ms) else { continue };
                    let (transactions, partition, entry) =
                        (transactions.clone(), partition.clone(), entry.clone());
                    // The next sweep retries after a failure.
                    tokio::spawn(duty.run(Turn { transactions, partition, entry, _guard: guard }));
                }
                tokio::task::yield_now().await;
            }
        }
        sleep(SWEEP_EVERY).await;
    }
}
