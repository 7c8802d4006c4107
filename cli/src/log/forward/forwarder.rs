//! Forwards one route: takes it over, commits transactions, and stands by while another forwarder has it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow};
use kafka_protocol::error::ResponseError;
use thalweg_broker::client::{ClientError, Isolation, Lookup, NewRecord, Producer, is_transient};
use tokio::time::sleep;

use crate::errors::{Hint, WithHint};
use crate::log::forward::position::Position;
use crate::log::forward::route::Route;
use crate::log::forward::source::{Mismatch, Source, Stretch, records};
use crate::log::records::Place;
use crate::output::remark;

/// The pause before a retry is a quarter of the outage's age, within these bounds.
const BACKOFF: (Duration, Duration) = (Duration::from_millis(20), Duration::from_secs(1));
/// How often an outage is reported.
const WARN_EVERY: Duration = Duration::from_secs(60);
/// An idle route commits its position this often, because a broker lets old commits expire.
const RENEW_EVERY: Duration = Duration::from_secs(60);
/// How often a standby looks at the position.
const WATCH_EVERY: Duration = Duration::from_millis(250);
/// A standby takes over when records have waited this long for the other forwarder. The time doubles with
/// each fencing, so that two on a slow link do not abort each other's transactions for ever.
const TAKE_OVER_AFTER: (Duration, Duration) = (Duration::from_secs(3), Duration::from_secs(60));
/// It also does if nothing has happened for this long, in case nobody renews the position.
const TAKE_OVER_IDLE: Duration = Duration::from_secs(3600);
/// The most that one transaction takes, apart from its last batch.
const STRETCH_BYTES_MAX: u32 = 4 << 20;
/// After a transfer that took less, one of twice the size is still far from a timeout.
const QUICK_TRANSFER: Duration = Duration::from_secs(5);

/// What a forwarder shares with the command.
pub(super) struct Shared {
    pub route: Route,
    /// The consumer group, and the transactional id.
    pub id: String,
    pub source: Source,
    /// The committed position as it was last seen, or `u64::MAX`.
    next: AtomicU64,
    /// The records that this process has seen committed.
    pub forwarded: AtomicU64,
    pub is_stopping: AtomicBool,
}

impl Shared {
    pub(super) fn new(route: Route, id: String, source: Source) -> Shared {
        Shared { route, id, source, next: u64::MAX.into(), forwarded: 0.into(), is_stopping: false.into() }
    }

    pub(super) fn next(&self) -> Option<u64> {
        Some(self.next.load(Ordering::Relaxed)).filter(|next| *next != u64::MAX)
    }

    /// Says how to go on from another offset.
    fn how_to_restart(&self, from: &str) -> String {
        format!("run `thalweg group delete {}`, and then forward with --from {from}", self.id)
    }
}

pub(super) struct Forwarder {
    shared: Arc<Shared>,
    producer: Producer,
    /// Where to start if the broker has no position.
    from: Option<Place>,
    /// The offset at which to end, and how long an outage may then last.
    limit: Option<(u64, Duration)>,
    /// When the present outage began, and how often it has been reported.
    outage: Option<(Instant, u32)>,
    /// When TLS or the login first failed in that outage.
    refused_at: Option<Instant>,
    is_standby: bool,
    take_over_after: Duration,
    /// How much the next transaction takes. It has at least one batch.
    stretch_bytes: u32,
}

/// A position, and the offset of the topic that is committed with it.
type Commit = (Position, i64);

/// The size of a stretch after a transfer that took so long, or has failed. On a slow link, a stretch that
/// kept its size would time out at every attempt.
fn next_stretch_bytes(bytes: u32, took: Option<Duration>) -> u32 {
    match took {
        None => bytes.div_ceil(2),
        Some(took) if took < QUICK_TRANSFER => (bytes * 2).min(STRETCH_BYTES_MAX),
        Some(_) => bytes,
    }
}

impl Forwarder {
    pub(super) fn new(
        shared: Arc<Shared>,
        producer: Producer,
        from: Option<Place>,
        limit: Option<(u64, Duration)>,
    ) -> Forwarder {
        Forwarder {
            shared,
            producer,
            from,
            limit,
            outage: None,
            refused_at: None,
            is_standby: false,
            take_over_after: TAKE_OVER_AFTER.0,
            stretch_bytes: STRETCH_BYTES_MAX,
        }
    }

    /// Forwards until it is stopped or has reached its limit.
    pub(super) async fn run(mut self) -> anyhow::Result<()> {
        let mut done = self.forward().await;
        while let Err(error) = done {
            done = match self.handle(error).await {
                Ok(()) if self.is_done() => Ok(()),
                Ok(()) => match self.producer.topic().reconnect().await {
                    Ok(()) => self.forward().await,
                    Err(error) => Err(error.into()),
                },
                Err(error) => return Err(self.explain(error)),
            };
        }
        Ok(())
    }

    /// Reads and checks the position, without disturbing a forwarder.
    pub(super) async fn observe(mut self) -> anyhow::Result<()> {
        let mut done = self.committed(false).await;
        while let Err(error) = done {
            self.handle(error).await.map_err(|error| self.explain(error))?;
            done = match self.producer.topic().reconnect().await {
                Ok(()) => self.committed(false).await,
                Err(error) => Err(error.into()),
            };
        }
        Ok(())
    }

    fn explain(&self, error: anyhow::Error) -> anyhow::Error {
        let hint = match error.downcast_ref() {
            Some(Mismatch::OtherLog(_)) => Some(format!(
                "give each log its own partition of the topic, or its own --id; to replace the old log, {}",
                self.shared.how_to_restart("earliest")
            )),
            Some(Mismatch::Trimmed { .. } | Mismatch::Tiered { .. }) => {
                Some(format!("to go on without those records, {}", self.shared.how_to_restart("earliest")))
            }
            Some(_) => Some(format!(
                "find the first offset that the topic lacks, {}",
                self.shared.how_to_restart("OFFSET")
            )),
            None => None,
        };
        let error = error.context(format!("cannot forward {}", self.shared.route));
        hint.into_iter().fold(error, |error, hint| error.context(Hint(hint)))
    }

    fn is_done(&self) -> bool {
        let is_at_limit = self.limit.zip(self.shared.next()).is_some_and(|((end, _), next)| next >= end);
        is_at_limit || self.shared.is_stopping.load(Ordering::Relaxed)
    }

    /// Waits before the next attempt, or returns an error that no attempt can overcome.
    async fn handle(&mut self, error: anyhow::Error) -> anyhow::Result<()> {
        use ResponseError as E;
        // Another forwarder may have passed those records before they were deleted.
        if matches!(error.downcast_ref(), Some(Mismatch::Trimmed { .. } | Mismatch::Tiered { .. }))
            && matches!(self.committed(false).await, Ok(Some(_)))
        {
            self.is_standby = true;
            return Ok(());
        }
        let Some(cause) = error.downcast_ref::<ClientError>() else { return Err(error) };
        match cause.code() {
            // A transaction that has timed out looks the same, so this is no reason to exit.
            Some(E::ProducerFenced | E::InvalidProducerEpoch) => {
                let route = &self.shared.route;
                remark(format_args!("{route}: fenced by another forwarder or a timeout; standing by"));
                self.is_standby = true;
                return Ok(());
            }
            // A new epoch ends these.
            Some(
                E::ConcurrentTransactions
                | E::InvalidProducerIdMapping
                | E::InvalidTxnState
                | E::OutOfOrderSequenceNumber
                | E::TransactionAbortable
                | E::TransactionCoordinatorFenced
                | E::UnknownProducerId
                | E::UnknownServerError,
            ) => {}
            // A renewal may be a little late. After that, only an operator can help.
            _ if cause.is_authentication() => {
                let timeout = self.producer.topic().cluster().request_timeout();
                if self.refused_at.get_or_insert_with(Instant::now).elapsed() >= timeout {
                    return Err(error);
                }
            }
            _ if is_transient(cause) => {}
            _ => {
                // An open transaction would hold consumers back until its timeout.
                _ = self.producer.end_transaction(false).await;
                return Err(error);
            }
        }
        let (since, warnings) = self.outage.get_or_insert_with(|| (Instant::now(), 0));
        let age = since.elapsed();
        if self.limit.is_some_and(|(_, timeout)| age > timeout) {
            return Err(error);
        }
        if age >= BACKOFF.1 + WARN_EVERY * *warnings {
            *warnings += 1;
            let (route, end) = (&self.shared.route, self.shared.source.describe()?.flushed.0);
            let lag = self.shared.next().map(|next| format!(", with a lag of {}", end.saturating_sub(next)));
            remark(format_args!("warning: {route}: {cause}; retrying{}", lag.unwrap_or_default()));
        }
        sleep((age / 4).clamp(BACKOFF.0, BACKOFF.1)).await;
        Ok(())
    }

    fn end_outage(&mut self) {
        self.refused_at = None;
        if self.outage.take().is_some_and(|(_, warnings)| warnings > 0) {
            remark(format_args!("{}: the broker responds again", self.shared.route));
        }
    }

    /// Works with one epoch of the transactional id, up to the first error.
    async fn forward(&mut self) -> anyhow::Result<()> {
        if self.is_standby {
            self.stand_by().await?;
        }
        if self.is_done() {
            return Ok(());
        }
        let is_first = self.shared.next().is_none();
        // A forwarder of the wrong log must not fence the right one.
        if is_first {
            self.starting_point(false).await?;
        } else {
            // A missing position is no error yet: the first commit may still be waiting for its marker.
            self.committed(false).await?;
        }
        self.producer.make_transactional(&self.shared.id).await?;
        let mut commit = self.starting_point(true).await?;
        // So a topic never has a forwarder's records, even aborted ones, without its position.
        self.commit(&commit).await?;
        if std::mem::take(&mut self.is_standby) || is_first {
            let (route, next, end) =
                (&self.shared.route, commit.0.next, self.shared.source.describe()?.flushed.0);
            remark(format_args!(
                "forwarding {route} from offset {next}, with a lag of {}",
                end.saturating_sub(next)
            ));
        }
        let mut committed_at = Instant::now();
        while !self.is_done() {
            let stretch = self.shared.source.read(commit.0.next, self.stretch_bytes).await?;
            if stretch.next > commit.0.next {
                let start = Instant::now();
                let done = self.transfer(&stretch, &mut commit).await;
                let took = done.is_ok().then(|| start.elapsed());
                self.stretch_bytes = next_stretch_bytes(self.stretch_bytes, took);
                done?;
            } else if committed_at.elapsed() >= RENEW_EVERY {
                self.commit(&commit).await?;
            } else {
                self.end_outage();
                continue;
            }
            self.end_outage();
            committed_at = Instant::now();
        }
        if self.limit.is_some() {
            // A transaction waits for the markers of the one before, so consumers now see every record.
            self.commit(&commit).await?;
        }
        Ok(())
    }

    /// Returns when it is time to take over, or to end.
    async fn stand_by(&mut self) -> anyhow::Result<()> {
        let (mut changed_at, mut idle_at) = (Instant::now(), Instant::now());
        while !self.is_done() {
            let before = self.shared.next();
            self.committed(false).await?;
            self.end_outage();
            if self.shared.next() != before {
                changed_at = Instant::now();
            }
            if self.shared.next() >= Some(self.shared.source.describe()?.flushed.0) {
                idle_at = Instant::now();
            }
            if changed_at.max(idle_at).elapsed() >= self.take_over_after {
                self.take_over_after = (self.take_over_after * 2).min(TAKE_OVER_AFTER.1);
                break;
            } else if changed_at.elapsed() >= TAKE_OVER_IDLE {
                break;
            }
            sleep(WATCH_EVERY).await;
        }
        Ok(())
    }

    /// The position in the broker, checked against the log.
    async fn committed(&mut self, stable: bool) -> anyhow::Result<Option<Commit>> {
        let Shared { id, route, source, next, .. } = &*self.shared;
        let Some(found) = self.producer.topic().committed(id, route.partition, stable).await? else {
            return Ok(None);
        };
        let position: Position = serde_json::from_str(&found.metadata)
            .map_err(|_| anyhow!("the offset of group {id:?} was not committed by a forwarder"))
            .hint(format!(
                "choose another --id; if the group was reset, {}",
                self.shared.how_to_restart("OFFSET")
            ))?;
        source.check(&position).await?;
        next.store(position.next, Ordering::Relaxed);
        Ok(Some((position, found.offset)))
    }

    /// The position in the broker, or the first one of a new route.
    async fn starting_point(&mut self, stable: bool) -> anyhow::Result<Commit> {
        // In this order, because another forwarder commits its position before its first record.
        let lookup = Lookup::End(Isolation::ReadUncommitted);
        let topic_end = self.producer.topic().offset(self.shared.route.partition, lookup).await?;
        if let Some(commit) = self.committed(stable).await? {
            return Ok(commit);
        }
        let id = &self.shared.id;
        let place = match (self.shared.next(), self.from) {
            (Some(next), _) => {
                let hint = "give the first offset that the topic lacks with --from";
                return Err(anyhow!("group {id:?} has lost its position, last seen at {next}")).hint(hint);
            }
            (None, Some(place)) => place,
            (None, None) if topic_end == 0 => Place::Earliest,
            (None, None) => {
                let hint = "if none of them came from this log, add `--from earliest`; otherwise the \
                            position has expired or was deleted: give the first offset that the topic lacks";
                return Err(anyhow!("the topic has had records, but group {id:?} has no position"))
                    .hint(hint);
            }
        };
        Ok((self.shared.source.position_at(place)?, topic_end))
    }

    /// Writes records in one transaction. If the broker refuses one, those before it are committed.
    async fn transfer(&mut self, stretch: &Stretch, commit: &mut Commit) -> anyhow::Result<()> {
        let partition = self.shared.route.partition;
        let (mut headers, mut last) = (Vec::new(), None);
        for record in records(&stretch.batches) {
            let record = record?;
            headers.clear();
            headers.extend(record.headers());
            let new = NewRecord::new(record.timestamp_ms, record.key(), record.value(), &headers);
            self.producer.append(partition, &new)?;
            last = Some(record);
        }
        self.producer.add_to_transaction(partition).await?;
        let (mut stored, mut refusal) = (0, None);
        while let Some(delivery) = self.producer.deliver().await? {
            match delivery.result {
                Ok(base_offset) => {
                    stored += delivery.records as usize;
                    // The transaction's marker takes an offset too.
                    commit.1 = base_offset.map_or(commit.1, |base| base + i64::from(delivery.records) + 1);
                }
                Err(error) => refusal = Some(error),
            }
        }
        commit.0.next = stretch.next;
        if refusal.is_some() {
            let mut all = records(&stretch.batches).flatten();
            last = all.by_ref().take(stored).last();
            commit.0.next = all.next().context("the broker has refused more records than it got")?.offset.0;
        }
        commit.0.last = last.as_ref().map(Into::into).or(commit.0.last);
        self.commit(commit).await?;
        self.shared.forwarded.fetch_add(stored as u64, Ordering::Relaxed);
        let Some(error) = refusal else { return Ok(()) };
        let (offset, skip) = (commit.0.next, self.shared.how_to_restart(&(commit.0.next + 1).to_string()));
        // As text, so that no error code is taken for a reason to retry.
        Err(anyhow!("the broker has refused the record at offset {offset}: {error}"))
            .hint(format!("change the topic's settings and start again; to skip the record, {skip}"))
    }

    /// Commits the position, and the records of the transaction if it has any.
    async fn commit(&mut self, (position, offset): &Commit) -> anyhow::Result<()> {
        let Shared { id, route, next, .. } = &*self.shared;
        self.producer.add_offset(id, route.partition, *offset, serde_json::to_string(position)?).await?;
        self.producer.end_transaction(true).await?;
        next.store(position.next, Ordering::Relaxed);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stretch_shrinks_after_failures_and_grows_after_quick_transfers() {
        let after = |bytes, took, times| (0..times).fold(bytes, |bytes, _| next_stretch_bytes(bytes, took));
        assert_eq!(after(STRETCH_BYTES_MAX, None, 1), STRETCH_BYTES_MAX / 2);
        assert_eq!(after(STRETCH_BYTES_MAX, None, 40), 1);
        assert_eq!(after(1000, Some(QUICK_TRANSFER), 1), 1000);
        assert_eq!(after(1000, Some(Duration::ZERO), 1), 2000);
        assert_eq!(after(1, Some(Duration::ZERO), 40), STRETCH_BYTES_MAX);
    }
}
