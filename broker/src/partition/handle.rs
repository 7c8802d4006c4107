//! A topic's partition: one of the engine's, and what idempotent producers did there.

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use kafka_protocol::ResponseError;
use thalweg::{Ack, BatchView, FetchError, FetchOptions, Offset, Partition, ReadFrom, Watermarks};
use thalweg_remote::modes::WalPartition;
use tokio::sync::{Notify, OnceCell};

use crate::batch::{self, BatchHeader};
use crate::clock::now_ms;
use crate::partition::{Appending, Commit, Leader, LeaderEpochs, offsets_records};
use crate::producers::{Producers, ProducersSnapshot, Stamp, Verdict};

/// Bytes appended to a partition after which its producers are noted again: so much is read at most to know
/// them after a crash.
const NOTED_EVERY_BYTES: u64 = 32 << 20;

/// The same bound in time for a hybrid or diskless partition, ms. Its next leader reads from the object
/// store, where each few seconds are another object.
const NOTED_EVERY_MS: i64 = 30_000;

/// An append that waits looks again after this long: the buffer that was full may have room by now.
const RECHECK_AFTER: Duration = Duration::from_millis(100);

/// A partition of a topic.
#[derive(Debug)]
pub struct TopicPartition {
    /// Its index in the topic.
    pub index: i32,
    /// None in a cluster while another node leads it.
    local: Option<(Partition, Watermarks)>,
    /// None if the local flush commits a record.
    pub(super) commit: Option<Commit>,
    /// None on a single broker.
    pub(crate) leader: Option<Leader>,
    /// Those of a single broker.
    pub(crate) epochs: LeaderEpochs,
    /// Each leader epoch has a new instance.
    pub(crate) opened_at: Instant,
    producers: Mutex<Producers>,
    /// Whether `producers` knows everything that is in the log.
    known: OnceCell<()>,
    /// An append has ended.
    pub(super) ended: Notify,
    /// Bytes since the producers were noted.
    pub(super) unnoted_bytes: AtomicU64,
    /// When they were last noted, or the partition was opened.
    noted_ms: AtomicI64,
    /// Whether the metadata log has something about its producers.
    noted: AtomicBool,
    /// Whether it belongs to `__consumer_offsets`. Clients must then never see the stored bytes.
    is_view: bool,
}

/// Where a batch went.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Placed {
    /// Offset of its first record.
    pub base_offset: u64,
    /// When it was appended, ms since the Unix epoch.
    pub appended_ms: i64,
}

impl TopicPartition {
    /// A partition as it is found when the broker starts, with what was noted of its producers.
    pub(crate) fn found(
        index: i32,
        log: Partition,
        extent: Watermarks,
        noted: Option<&ProducersSnapshot>,
    ) -> TopicPartition {
        // A repair may have cut the log.
        let kept = noted.map(|noted| Producers::restore(&noted.clone().cut(extent.log_end().0)));
        TopicPartition {
            local: Some((log, extent)),
            producers: Mutex::new(kept.unwrap_or_default()),
            noted: AtomicBool::new(noted.is_some()),
            ..TopicPartition::elsewhere(index)
        }
    }

    /// A partition that another node leads, or none.
    pub(crate) fn elsewhere(index: i32) -> TopicPartition {
        TopicPartition {
            index,
            local: None,
            commit: None,
            leader: None,
            epochs: LeaderEpochs::default(),
            opened_at: Instant::now(),
            producers: Mutex::default(),
            known: OnceCell::new(),
            ended: Notify::new(),
            unnoted_bytes: AtomicU64::new(0),
            noted_ms: AtomicI64::new(now_ms()),
            noted: AtomicBool::new(false),
            is_view: false,
        }
    }

    /// Makes it a partition of `__consumer_offsets`, which has no producers and no transactions to learn of.
    pub(crate) fn into_view(self) -> TopicPartition {
        TopicPartition { is_view: true, known: OnceCell::new_with(Some(())), ..self }
    }

    /// The Kafka batch that clients get for a stored one. An empty one stands for records that another
    /// replica has compacted.
    pub(crate) fn kafka_batch(&self, stored: &BatchView) -> Option<Bytes> {
        if self.is_view {
            return Some(offsets_records::translate(stored));
        }
        (!stored.body().is_empty()).then(|| stored.body_bytes())
    }

    /// Whether this broker leads it. A single broker does, except while it opens a hybrid or diskless one. If
    /// not, it has no records here: its offsets are 0, and appends fail.
    #[must_use]
    pub fn is_led(&self) -> bool {
        self.local.is_some()
    }

    /// The engine's partition.
    ///
    /// # Panics
    /// Unless this broker [leads](Self::is_led) the partition.
    #[must_use]
    pub fn log(&self) -> &Partition {
        &self.local.as_ref().expect("the broker leads the partition").0
    }

    pub(super) fn mark(&self, which: fn(&Watermarks) -> Offset) -> Offset {
        self.local.as_ref().map_or(Offset(0), |(_, marks)| which(marks))
    }

    /// First offset kept.
    #[must_use]
    pub fn log_start(&self) -> i64 {
        self.mark(Watermarks::log_start).0 as i64
    }

    /// First offset kept on disk.
    #[must_use]
    pub fn local_start(&self) -> i64 {
        self.mark(Watermarks::local_start).0 as i64
    }

    /// The end of what consumers see: everything before it survives a power cut, on every in-sync replica.
    #[must_use]
    pub fn high_watermark(&self) -> i64 {
        // The engine learns of a commit a moment after the producer.
        let committed = self.commit.as_ref().and_then(Commit::high_watermark);
        self.mark(Watermarks::high_watermark).max(committed.unwrap_or_default()).0 as i64
    }

    pub(crate) fn producers(&self) -> MutexGuard<'_, Producers> {
        self.producers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether an append can begin at once. Before the first one after a start the end of the log has to be
    /// read, to know which batches are there already.
    #[must_use]
    pub fn is_known(&self) -> bool {
        self.known.initialized()
    }

    /// Reads the end of the log, once, to learn of its producers.
    pub(crate) async fn know(&self) -> Result<(), ResponseError> {
        if !self.is_led() {
            return Err(ResponseError::NotLeaderOrFollower);
        }
        let read = || async {
            let noted_end = Offset(self.producers().snapshot().end_offset);
            let log_start = self.mark(Watermarks::log_start);
            if log_start > noted_end && self.may_hide_transactions() {
                return Err(ResponseError::NotLeaderOrFollower);
            }
            let unnoted_bytes = self.replay(noted_end.max(log_start)).await?;
            let compacts = self.log().describe().await.is_some_and(|info| info.config.compact);
            // A broker that is killed again and again would otherwise read more each time.
            self.unnoted_bytes.fetch_add(unnoted_bytes, Ordering::Relaxed);
            let mut producers = self.producers();
            producers.log_ends_at(self.mark(Watermarks::log_end).0);
            if compacts || log_start > noted_end {
                producers.allow_skips();
            }
            Ok(())
        };
        self.known.get_or_try_init(read).await.copied()
    }

    /// Learns of the producers from the log, including what is not committed yet. Returns the bytes read.
    async fn replay(&self, mut next: Offset) -> Result<u64, ResponseError> {
        let mut bytes = 0;
        while next < self.mark(Watermarks::flushed) {
            let fetching = match &self.commit {
                Some(commit) => commit.replica().fetch(next, FetchOptions::default()),
                None => self.log().fetch(next, FetchOptions::default()),
            };
            let fetched = match fetching.await {
                Err(FetchError::BelowLogStart { log_start, .. }) => {
                    thalweg::Fetched { next: log_start, ..Default::default() }
                }
                fetched => fetched.map_err(|error| self.fetch_failed(&error))?,
            };
            for found in &fetched.batches {
                bytes += found.body().len() as u64;
                // What is no batch of Kafka's was put there by hand, and has no producer.
                if let Ok(header) = BatchHeader::read(found.body()) {
                    // Not by its records' times: a producer of old ones would be forgotten before it
                    // sends again what it got no answer for.
                    self.producers().replay(&header, found.base_offset().0, now_ms());
                }
            }
            if std::mem::replace(&mut next, fetched.next) >= fetched.next {
                break;
            }
        }
        Ok(bytes)
    }

    /// Begins to append a checked batch. Where [`is_known`](Self::is_known) it is on its way when this
    /// returns, behind those that were before it. `now_ms` is the time, ms since the Unix epoch.
    pub fn append(self: &Arc<Self>, header: &BatchHeader, bytes: Bytes, ack: Ack, now_ms: i64) -> Appending {
        self.append_verified(header, bytes, ack, now_ms, None)
    }

    /// As [`append`](Self::append), with the verification that a batch needs to open a transaction.
    pub(crate) fn append_verified(
        self: &Arc<Self>,
        header: &BatchHeader,
        bytes: Bytes,
        ack: Ack,
        now_ms: i64,
        verified: Option<Stamp>,
    ) -> Appending {
        if !self.is_known() || self.in_store().is_some_and(WalPartition::should_wait) {
            return Appending::Waiting;
        }
        // The engine gives offsets in the order in which appends arrive: the lock makes it that of sequences.
        let mut producers = self.producers();
        if let Err(error) = producers.check_transaction(header, verified) {
            return Appending::Done(Err(error));
        }
        match producers.begin(header, now_ms) {
            Verdict::Append(place) => {
                if header.is_transactional() {
                    producers.open_transaction(header, &place, self.high_watermark() as u64);
                }
                let max_timestamp_ms =
                    if header.max_timestamp_ms < 0 { now_ms } else { header.max_timestamp_ms };
                let contents = (header.count.unsigned_abs(), max_timestamp_ms);
                Appending::UnderWay(self.submit(place, bytes, contents, ack))
            }
            Verdict::Duplicate { base_offset, appended_ms } => {
                Appending::Done(Ok(Placed { base_offset, appended_ms }))
            }
            Verdict::InFlight => Appending::Waiting,
            // The buffer was full. Told that it is out of order, librdkafka would start a new epoch, and
            // duplicate the batches that were appended but have timed out.
            Verdict::OutOfOrder { .. } if self.in_store().is_some() && producers.follows_failure(header) => {
                Appending::Done(Err(ResponseError::KafkaStorageError))
            }
            refused @ (Verdict::OutOfOrder { .. } | Verdict::Fenced { .. }) => {
                Appending::Done(Err(refused.code().unwrap_or(ResponseError::UnknownServerError)))
            }
        }
    }

    /// Appends a checked batch, however long it has to wait for others.
    ///
    /// # Errors
    /// What the client is told.
    pub async fn append_later(
        self: &Arc<Self>,
        header: &BatchHeader,
        bytes: &Bytes,
        ack: Ack,
    ) -> Result<Placed, ResponseError> {
        self.append_verified_later(header, bytes, ack, None).await
    }

    pub(crate) async fn append_verified_later(
        self: &Arc<Self>,
        header: &BatchHeader,
        bytes: &Bytes,
        ack: Ack,
        verified: Option<Stamp>,
    ) -> Result<Placed, ResponseError> {
        self.know().await?;
        loop {
            if let Some(wal) = self.in_store() {
                wal.room().await;
            }
            // Asked for before the look, so that an end in between is not missed.
            let ended = self.ended.notified();
            // The response must carry the time that the batch was stamped with.
            let now = if header.has_append_time() { header.max_timestamp_ms } else { now_ms() };
            match self.append_verified(header, bytes.clone(), ack, now, verified) {
                Appending::UnderWay(under_way) => return under_way.await,
                Appending::Done(done) => return done,
                Appending::Waiting if self.in_store().is_some_and(WalPartition::should_wait) => {}
                Appending::Waiting => drop(tokio::time::timeout(RECHECK_AFTER, ended).await),
            }
        }
    }

    /// Makes the next snapshot of the producers due.
    pub(super) fn request_note(&self) {
        self.unnoted_bytes.fetch_add(NOTED_EVERY_BYTES, Ordering::Relaxed);
    }

    /// What is to be noted of the producers, if it is time.
    pub(crate) fn take_note(&self, even_if_early: bool) -> Option<ProducersSnapshot> {
        let unnoted = self.unnoted_bytes.load(Ordering::Relaxed);
        let is_old =
            || self.in_store().is_some() && now_ms() - self.noted_ms.load(Ordering::Relaxed) > NOTED_EVERY_MS;
        if unnoted == 0 || !(unnoted >= NOTED_EVERY_BYTES || even_if_early || is_old()) || !self.is_known() {
            return None;
        }
        self.noted_ms.store(now_ms(), Ordering::Relaxed);
        self.unnoted_bytes.store(0, Ordering::Relaxed);
        self.noted.store(true, Ordering::Relaxed);
        let mut producers = self.producers();
        producers.expire(now_ms());
        // What was acknowledged before it was flushed may be gone after a crash, and this may not.
        // The replay has to find the transactions that are open.
        let stable_offset = producers.stable_offset(self.high_watermark() as u64);
        Some(producers.snapshot().cut(stable_offset))
    }

    /// Whether the metadata log has something about its producers.
    pub(crate) fn is_noted(&self) -> bool {
        self.noted.load(Ordering::Relaxed)
    }

    /// Offset and time of the first record with this time or a later one.
    ///
    /// # Errors
    /// What the client is told.
    pub async fn first_at_or_after(&self, timestamp_ms: i64) -> Result<Option<(i64, i64)>, ResponseError> {
        let (log, _) = self.local.as_ref().ok_or(ResponseError::NotLeaderOrFollower)?;
        let mut reader = log.read(ReadFrom::Timestamp(timestamp_ms)).to_end();
        while let Some(found) = reader.next_batch().await {
            let found = found.map_err(|error| self.fetch_failed(&error))?;
            let (base_offset, newest_ms) = (found.base_offset().0 as i64, found.header().max_timestamp_ms);
            if (0..timestamp_ms).contains(&newest_ms) {
                continue;
            }
            let Some(bytes) = self.kafka_batch(&found) else { continue };
            // A record before the log start offset is gone, though its batch is there.
            let first = batch::find_by_time(&bytes, timestamp_ms, self.log_start() - base_offset, newest_ms);
            if let Some((delta, time)) = first.map_err(|_| ResponseError::CorruptMessage)? {
                return Ok(Some((base_offset + i64::from(delta), time)));
            }
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use thalweg::PartitionConfig;

    use super::*;
    use crate::batch::tests::{batch, record};
    use crate::fixture::open_engine;

    async fn found(log: &Partition, noted: Option<&ProducersSnapshot>) -> Arc<TopicPartition> {
        let extent = log.watermarks().await.unwrap();
        Arc::new(TopicPartition::found(0, log.clone(), extent, noted))
    }

    #[tokio::test]
    async fn after_each_start_the_producers_are_known_and_soon_noted() {
        let (_dir, engine) = open_engine();
        let log = engine.start_create("orders", PartitionConfig::default()).await.unwrap();
        let bytes = batch(&[record(0, None, Some("first"))]);
        let header = BatchHeader::read(&bytes).unwrap();
        let placed = found(&log, None).await.append_later(&header, &bytes, Ack::Flushed).await.unwrap();

        // As after a kill: nothing was noted, all of it is in the log.
        let again = found(&log, None).await;
        again.know().await.unwrap();
        let noted =
            again.take_note(true).expect("what had to be read is noted, or the next start reads it too");
        assert_eq!((noted.end_offset, noted.producers.len()), (1, 1));
        let repeated = again.append_later(&header, &bytes, Ack::Flushed).await.unwrap();
        assert_eq!((repeated.base_offset, placed.base_offset), (0, 0));

        // As after a repair that cut the log: the note knows more than there is.
        let ahead = ProducersSnapshot { end_offset: 9, ..noted };
        let again = found(&log, Some(&ahead)).await;
        assert_eq!(again.append_later(&header, &bytes, Ack::Flushed).await.unwrap().base_offset, 0);
    }
}
