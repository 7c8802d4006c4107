//! Forwards one route: takes it over, commits transactions, and stands by while another forwarder has it.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use anyhow::{anyhow, ensure};
use kafka_protocol::error::ResponseError;
use thalweg::RecordView;
use thalweg_broker::client::{ClientError, NewRecord, Producer, TopicClient, is_transient};
use tokio::time::sleep;

use crate::broker::Connector;
use crate::commands::log::forward::loss::{self, END, Lost, Missing, how_to_resend};
use crate::commands::log::forward::options::Options;
use crate::commands::log::forward::outage::Outage;
use crate::commands::log::forward::pace::Pace;
use crate::commands::log::forward::position::{Commit, OFFSET_HEADER, Position};
use crate::commands::log::forward::shared::Shared;
use crate::commands::log::forward::source::{Mismatch, Stretch, records};
use crate::records::reading::Place;
use crate::terminal::errors::{Hint, WithHint};
use crate::terminal::output::remark;

/// How often an idle route checks that the topic still has its records.
const CHECK_EVERY: Duration = Duration::from_secs(5);
/// An idle route commits its position this often, because Kafka lets old commits expire.
const RENEW_EVERY: Duration = Duration::from_secs(60);
/// How often a standby looks at the position.
const WATCH_EVERY: Duration = Duration::from_millis(250);
/// A standby takes over when records have waited this long for the other forwarder. The time doubles with
/// each fencing, so that two on a slow link do not abort each other's transactions for ever.
const TAKE_OVER_AFTER: (Duration, Duration) = (Duration::from_secs(3), Duration::from_secs(60));
/// It also does if nothing has happened for this long, in case nobody renews the position.
const TAKE_OVER_IDLE: Duration = Duration::from_secs(3600);
/// The bound on the producer's queue, so that a transaction can end soon when the link slows down.
const QUEUED_BYTES_MAX: usize = 1 << 20;
/// The approximate size of a record in a batch, without its key, value and headers.
const RECORD_OVERHEAD_BYTES: usize = 8;

pub(super) struct Forwarder {
    shared: Arc<Shared>,
    connector: Connector,
    producer: Producer,
    options: Options,
    /// The offset at which to end.
    limit: Option<u64>,
    outage: Option<Outage>,
    /// Whether the position was compared with the topic. Until then, a lag of 0 proves nothing.
    is_checked: bool,
    is_standby: bool,
    take_over_after: Duration,
}

impl Forwarder {
    pub(super) fn new(
        shared: Arc<Shared>,
        connector: Connector,
        producer: Producer,
        options: Options,
        limit: Option<u64>,
    ) -> Forwarder {
        let (outage, is_checked, is_standby, take_over_after) = (None, false, false, TAKE_OVER_AFTER.0);
        Forwarder {
            shared,
            connector,
            producer,
            options,
            limit,
            outage,
            is_checked,
            is_standby,
            take_over_after,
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
        let mut done = self.look().await;
        while let Err(error) = done {
            self.handle(error).await.map_err(|error| self.explain(error))?;
            done = match self.producer.topic().reconnect().await {
                Ok(()) => self.look().await,
                Err(error) => Err(error.into()),
            };
        }
        Ok(())
    }

    async fn look(&mut self) -> anyhow::Result<()> {
        // This command line lacks the forwarder's other flags, such as --offset-header.
        let hint = "to send them again, run the forwarder's command with `--once --resend`";
        if self.shows_no_loss().await? { Ok(()) } else { Err(anyhow!("{Lost}")).hint(hint) }
    }

    /// Compares the position with the topic, without fencing another forwarder.
    async fn shows_no_loss(&mut self) -> anyhow::Result<bool> {
        let Some(commit) = self.committed(false).await? else { return Ok(true) };
        Ok(!self.is_lost(&commit, false).await?)
    }

    fn explain(&self, mut error: anyhow::Error) -> anyhow::Error {
        let code = error.downcast_ref::<ClientError>().and_then(ClientError::code);
        let hint = match error.downcast_ref() {
            Some(Mismatch::OtherLog(_)) => Some(format!(
                "give each log its own partition of the topic, or its own --id; to replace the old log, {}",
                self.shared.how_to_restart("earliest")
            )),
            Some(Mismatch::NotInStore { next, local_start, .. }) => Some(format!(
                "if this log was recovered from that one's store, it went on at offset {local_start}, or \
                 earlier if records have left its disk since; to forward only its new records, {}; if it is \
                 an unrelated log, give it its own --id",
                self.shared.how_to_restart(local_start.min(next))
            )),
            Some(Mismatch::Trimmed { start, .. } | Mismatch::Tiered { start, .. }) => {
                Some(format!("to go on without those records, {}", self.shared.how_to_restart(start)))
            }
            Some(Mismatch::MissedTombstones { next, .. }) => Some(format!(
                "the topic may keep deleted keys; to go on all the same, {}",
                self.shared.how_to_restart(next)
            )),
            Some(_) => Some(format!(
                "find the first offset that the topic lacks, {}",
                self.shared.how_to_restart("OFFSET")
            )),
            // The client's error for a topic that was created again.
            None if code == Some(ResponseError::InvalidTopicException) => {
                if let (Ok(log_start), Some(next)) = (self.shared.source.start(), self.shared.next()) {
                    error =
                        error.context(Missing { offsets: 0..next, is_exact: true, log_start }.to_string());
                }
                Some(how_to_resend(true))
            }
            None => code.and_then(|code| self.shared.remedy(code)),
        };
        let error = error.context(format!("cannot forward {}", self.shared.route));
        hint.into_iter().fold(error, |error, hint| error.context(Hint(hint)))
    }

    fn is_done(&self) -> bool {
        let is_at_limit = self.limit.zip(self.shared.next()).is_some_and(|(end, next)| next >= end);
        is_at_limit && self.is_checked || self.shared.is_stopping.load(Ordering::Relaxed)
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
        // The next epoch aborts what is open, and then decides whether records are lost.
        if error.is::<Lost>() || matches!(error.downcast_ref(), Some(thalweg::FetchError::History { .. })) {
            return self.back_off(error).await;
        }
        let Some(cause) = error.downcast_ref::<ClientError>() else { return Err(error) };
        match cause.code() {
            // A transaction that has timed out looks the same, so this is no reason to exit.
            Some(E::ProducerFenced | E::InvalidProducerEpoch) => {
                let route = &self.shared.route;
                remark(format_args!("{route}: fenced by another forwarder or a timeout; standing by"));
                self.is_standby = true;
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
            _ if is_transient(cause) || cause.is_authentication() => {}
            _ => {
                // An open transaction would hold consumers back until its timeout.
                _ = self.producer.end_transaction(false).await;
                return Err(error);
            }
        }
        self.back_off(error).await
    }

    /// Pauses after a failure, unless the failures have lasted too long.
    async fn back_off(&mut self, error: anyhow::Error) -> anyhow::Result<()> {
        let (outage, timeout) = (self.outage.get_or_insert_with(Outage::new), self.connector.timeout());
        let retry_for = if self.limit.is_some() { timeout } else { self.options.retry_for };
        if let Some(limit) = outage.passed_limit(error.downcast_ref(), retry_for, timeout) {
            return Err(error.context(format!("still failing after {}", humantime::format_duration(limit))));
        }
        if outage.take_warning() {
            let (route, end) = (&self.shared.route, self.shared.source.describe()?.flushed.0);
            let lag = self.shared.next().map(|next| format!(", with a lag of {}", end.saturating_sub(next)));
            remark(format_args!("warning: {route}: {error}; retrying{}", lag.unwrap_or_default()));
        }
        sleep(outage.backoff()).await;
        Ok(())
    }

    fn end_outage(&mut self) {
        if self.outage.take().is_some_and(|outage| outage.warnings > 0) {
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
        self.is_checked = false;
        let is_first = self.shared.next().is_none();
        // A forwarder of the wrong log must not fence the right one.
        if is_first {
            self.starting_point(false).await?;
        } else {
            // A missing position is no error yet: the first commit may still be waiting for its marker.
            self.committed(false).await?;
        }
        let timeout = self.producer.make_transactional(&self.shared.id).await?;
        let mut commit = self.starting_point(true).await?;
        if self.is_lost(&commit, true).await? {
            commit = self.rewind(&commit).await?;
        }
        // So a topic never has a forwarder's records, even aborted ones, without its position.
        self.commit(&commit).await?;
        self.is_checked = true;
        if std::mem::take(&mut self.is_standby) || is_first {
            let (route, next, end) =
                (&self.shared.route, commit.0.next, self.shared.source.describe()?.flushed.0);
            remark(format_args!(
                "forwarding {route} from offset {next}, with a lag of {}",
                end.saturating_sub(next)
            ));
        }
        self.follow(commit, Pace::new(timeout)).await
    }

    /// Forwards records as they come.
    async fn follow(&mut self, mut commit: Commit, mut pace: Pace) -> anyhow::Result<()> {
        let now = Instant::now();
        let (mut sent_at, mut committed_at, mut checked_at) = (now, now, now);
        let (mut interval, mut topic_end) = (Duration::ZERO, commit.1);
        while !self.is_done() {
            if checked_at.elapsed() >= CHECK_EVERY {
                self.producer.refresh().await?;
                let end = self.producer.topic().offset(self.shared.route.partition, END).await?;
                ensure!(end == topic_end || !self.is_lost(&commit, true).await?, Lost);
                (topic_end, checked_at) = (end, Instant::now());
            }
            if committed_at.elapsed() >= RENEW_EVERY {
                self.commit(&commit).await?;
                committed_at = Instant::now();
            }
            if let Some(left) = interval.checked_sub(sent_at.elapsed()) {
                sleep(left.min(WATCH_EVERY)).await;
                continue;
            }
            let stretch = self.shared.source.read(commit.0.next, pace.bytes).await?;
            if stretch.next > commit.0.next {
                commit.0.since = self.shared.source.check_read(&commit.0, &stretch).await?;
                let start = Instant::now();
                let bytes = self.transfer(&stretch, &mut commit, &pace).await?;
                let (has_backlog, now) = (commit.0.next < stretch.end, Instant::now());
                pace.adapt(bytes, now - start, has_backlog);
                interval = if has_backlog { Duration::ZERO } else { self.options.commit_interval };
                (sent_at, committed_at, checked_at, topic_end) = (now, now, now, commit.1);
            }
            self.end_outage();
        }
        if self.limit.is_some() {
            // A transaction waits for the markers of the one before, so consumers now see every record.
            self.commit(&commit).await?;
        }
        Ok(())
    }

    /// Returns when it is time to take over, or to end.
    async fn stand_by(&mut self) -> anyhow::Result<()> {
        // The other forwarder may have stopped at a loss, which a lag of 0 would hide.
        self.is_checked = self.shows_no_loss().await?;
        let (mut changed_at, mut idle_at) = (Instant::now(), Instant::now());
        while self.is_checked && !self.is_done() {
            let before = self.shared.next();
            self.committed(false).await?;
            // Only progress ends an outage, because a route's own transactions may keep timing out.
            if self.shared.next() != before {
                changed_at = Instant::now();
                self.end_outage();
            }
            if self.shared.next() >= Some(self.shared.source.describe()?.flushed.0) {
                idle_at = Instant::now();
                self.end_outage();
            }
            if changed_at.max(idle_at).elapsed()
                >= self.take_over_after.saturating_add(self.options.commit_interval)
            {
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
        let Shared { id, route, source, .. } = &*self.shared;
        let Some(found) = self.producer.topic().committed(id, route.partition, stable).await? else {
            return Ok(None);
        };
        let mut position: Position = serde_json::from_str(&found.metadata)
            .map_err(|_| anyhow!("the offset of group {id:?} was not committed by a forwarder"))
            .hint(format!(
                "choose another --id; if the group was reset, {}",
                self.shared.how_to_restart("OFFSET")
            ))?;
        source.check(&mut position)?;
        self.shared.set_next(position.next);
        Ok(Some((position, found.offset)))
    }

    /// The position in the broker, or the first one of a new route.
    async fn starting_point(&mut self, stable: bool) -> anyhow::Result<Commit> {
        // In this order, because another forwarder commits its position before its first record.
        let topic_end = self.producer.topic().offset(self.shared.route.partition, END).await?;
        if let Some(commit) = self.committed(stable).await? {
            return Ok(commit);
        }
        let id = &self.shared.id;
        let place = match (self.shared.next(), self.options.from) {
            (Some(next), _) => {
                let hint = "give the first offset that the topic lacks with --from";
                return Err(anyhow!("group {id:?} has lost its position, last seen at {next}")).hint(hint);
            }
            (None, Some(place)) => place,
            (None, None) if topic_end == 0 => Place::Earliest,
            (None, None) => {
                let hint = "if none of them came from this log, or the topic was created again, add `--from \
                            earliest`; otherwise the position has expired or was deleted: give the first \
                            offset that the topic lacks, which follows its last thalweg-offset header";
                return Err(anyhow!("the topic has had records, but group {id:?} has no position"))
                    .hint(hint);
            }
        };
        Ok((self.shared.source.position_at(place)?, topic_end))
    }

    async fn is_lost(&mut self, commit: &Commit, is_marker_written: bool) -> Result<bool, ClientError> {
        loss::is_lost(self.producer.topic(), &self.shared, commit, is_marker_written).await
    }

    /// After a loss, fails with the missing offsets. With `--resend`, returns the position before them.
    async fn rewind(&mut self, commit: &Commit) -> anyhow::Result<Commit> {
        let Shared { route, source, .. } = &*self.shared;
        // The loss may have cut a transaction off from its marker. This aborts the part that is left.
        self.producer.add_to_transaction(route.partition).await?;
        self.producer.end_transaction(false).await?;
        let timeout = self.connector.timeout();
        let mut topic = TopicClient::open(self.connector.connect().await?, &route.topic, timeout).await?;
        let epoch = self.producer.topic().leader_epoch(route.partition);
        topic.cluster().raise_leader_epoch(&route.topic, route.partition, epoch);
        let id = self.producer.id().0;
        let producers = [id, commit.0.batch.map_or(id, |(earlier_id, ..)| earlier_id)];
        let missing = loss::find_missing(
            (topic, route.partition),
            source,
            commit,
            producers,
            self.options.offset_header,
        )
        .await
        .map_err(|error| anyhow!("{Lost}, and the search for them has failed: {error:#}"))
        .hint("start again; `thalweg txn describe --topic` shows whether a transaction holds readers back")?;
        if !self.options.resend {
            return Err(anyhow!("{missing}")).hint(how_to_resend(false));
        }
        remark(format_args!("warning: {route}: {missing}; sending them again"));
        let position = source.position_at(Place::Offset(missing.offsets.start.max(missing.log_start)))?;
        Ok((position, self.producer.topic().offset(route.partition, END).await?))
    }

    /// Queues a record, and returns about how many bytes it takes.
    fn append(&mut self, record: &RecordView<'_>) -> Result<usize, ClientError> {
        let offset = self.options.offset_header.then(|| record.offset.0.to_string());
        let mut headers = Vec::new();
        headers.extend(record.headers());
        headers.extend(offset.as_ref().map(|offset| (OFFSET_HEADER, Some(offset.as_bytes()))));
        let new = NewRecord::new(record.timestamp_ms, record.key(), record.value(), &headers);
        self.producer.append(self.shared.route.partition, &new)?;
        Ok(new.bytes() + RECORD_OVERHEAD_BYTES)
    }

    /// Writes as many records as `pace` allows in one transaction, and returns their size. If the broker
    /// refuses one, those before it are committed.
    async fn transfer(
        &mut self,
        stretch: &Stretch,
        commit: &mut Commit,
        pace: &Pace,
    ) -> anyhow::Result<usize> {
        let (start, before, (id, epoch)) = (Instant::now(), commit.clone(), self.producer.id());
        self.producer.add_to_transaction(self.shared.route.partition).await?;
        let (mut unsent, mut bytes) = (records(&stretch.batches), 0);
        let (mut stored, mut first_offset, mut refusal) = (0, None, None);
        loop {
            let age = start.elapsed();
            while refusal.is_none()
                && self.producer.queued_bytes() < QUEUED_BYTES_MAX
                && pace.has_room(bytes, age)
                && let Some(record) = unsent.next()
            {
                bytes += self.append(&record?)?;
            }
            let Some(delivery) = self.producer.deliver().await? else { break };
            match delivery.result {
                Ok(base_offset) => {
                    stored += delivery.records as usize;
                    first_offset = first_offset.or(base_offset);
                    if let Some(base) = base_offset {
                        commit.1 = base + i64::from(delivery.records) + 1;
                        commit.0.batch = Some((id, epoch, delivery.sequence));
                    }
                }
                Err(error) => refusal = Some(error),
            }
        }
        // An unexpected offset means a loss or another producer. After the commit, nothing would tell which.
        ensure!(first_offset == Some(before.1) || !self.is_lost(&before, true).await?, Lost);
        let mut all = records(&stretch.batches);
        let last = all.by_ref().take(stored).last().transpose()?;
        commit.0.last = last.as_ref().map(Into::into).or(commit.0.last);
        commit.0.next = all.next().transpose()?.map_or(stretch.next, |record| record.offset.0);
        commit.0.point = Some(self.shared.source.point_at(commit.0.next)?);
        self.commit(commit).await?;
        self.shared.forwarded.fetch_add(stored as u64, Ordering::Relaxed);
        let Some(error) = refusal else { return Ok(bytes) };
        let (offset, skip) = (commit.0.next, self.shared.how_to_restart(commit.0.next + 1));
        // As text, so that no error code is taken for a reason to retry.
        Err(anyhow!("the broker has refused the record at offset {offset}: {error}"))
            .hint(format!("change the topic's settings and start again; to skip the record, {skip}"))
    }

    /// Commits the position, and the records of the transaction if it has any.
    async fn commit(&mut self, (position, offset): &Commit) -> anyhow::Result<()> {
        let Shared { id, route, .. } = &*self.shared;
        self.producer.add_offset(id, route.partition, *offset, serde_json::to_string(position)?).await?;
        self.producer.end_transaction(true).await?;
        self.shared.set_next(position.next);
        Ok(())
    }
}
