//! The task that builds objects, uploads several at a time, and commits them in order.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use thalweg::{BatchView, FetchOptions};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use super::WalError;
use super::fence::StreamEnd;
use super::format::{Progress, StreamId, encode_records};
use super::handle::{Ownership, Shared};
use super::hedge::{self, Latencies};
use super::partition::Attached;
use super::planted::{Planted, planted};
use super::unmerged::{Object, Run, Unmerged};
use crate::store::PutOutcome;

/// How often the writer looks for merged objects while there are unmerged ones.
const CHECK_EVERY: Duration = Duration::from_millis(50);
/// After this long without a flush, an empty object records the floor, so that the others can be deleted.
const RECORD_FLOOR_AFTER: Duration = Duration::from_secs(5);
const RETRY_AFTER: Duration = Duration::from_secs(1);
/// The most that one partition adds to an object, about.
const RUN_BYTES_MAX: usize = 32 << 20;
/// The most objects in flight, whatever the settings.
const UPLOADS_MAX: usize = 16;

/// An object that is not committed yet.
struct Flight {
    object: Object,
    floor: u64,
    /// The bytes of the buffer that its commit releases.
    reserved: u64,
}

pub(super) struct Writer {
    wal: Arc<Shared>,
    stream: StreamId,
    /// The sequence number of the oldest object that is not committed.
    confirmed: u64,
    flights: VecDeque<Flight>,
    uploads: JoinSet<(u64, usize, (PutOutcome, Duration))>,
    /// Whether each finished upload has created its object.
    outcomes: BTreeMap<u64, bool>,
    latencies: Latencies,
    unmerged: Unmerged,
    record_floor_at: Option<Instant>,
}

impl Writer {
    pub(super) fn new(wal: Arc<Shared>, stream: StreamId) -> Writer {
        let (flights, uploads, outcomes, latencies, unmerged) = Default::default();
        Writer {
            wal,
            stream,
            confirmed: 0,
            flights,
            uploads,
            outcomes,
            latencies,
            unmerged,
            record_floor_at: None,
        }
    }

    pub(super) async fn run(mut self) {
        loop {
            let is_fenced = !self.commit();
            if is_fenced && self.wal.ownership == Ownership::Exclusive {
                return self.wal.set_fenced();
            }
            self.check_merged();
            if is_fenced || self.needs_new_stream() {
                self.start_new_stream().await;
            }
            let (now, due_at) = (Instant::now(), self.due_at());
            if due_at.is_some_and(|at| at <= now) {
                self.flush().await;
                continue;
            }
            let check_at = self.unmerged.is_waiting().then(|| now + CHECK_EVERY);
            let wake_at = due_at.into_iter().chain(check_at).min();
            tokio::select! {
                biased;
                Some(joined) = self.uploads.join_next() => {
                    // An upload ends only with its outcome, or when the runtime shuts down.
                    let Ok((sequence, bytes, (outcome, latency))) = joined else { return };
                    self.latencies.record(latency, bytes);
                    self.outcomes.insert(sequence, outcome == PutOutcome::Ours);
                }
                () = self.wal.wake_writer.notified() => {}
                () = sleep_until(wake_at.unwrap_or(now)), if wake_at.is_some() => {}
            }
        }
    }

    /// Commits the objects that are stored, in order. Returns false at a fence.
    fn commit(&mut self) -> bool {
        if planted(Planted::CommitOutOfOrder) {
            let stored = self
                .flights
                .iter()
                .zip(self.confirmed..)
                .filter(|it| self.outcomes.get(&it.1) == Some(&true));
            stored.flat_map(|it| &it.0.object.runs).for_each(|run| run.partition.commit(run.end));
        }
        while let Some(is_ours) = self.outcomes.remove(&self.confirmed) {
            if !is_ours && !planted(Planted::WriterIgnoresFence) {
                return false;
            }
            let Flight { object, floor, reserved } =
                self.flights.pop_front().expect("an upload has a flight");
            assert_eq!(object.sequence, Some(self.confirmed), "objects are committed in order");
            let recorded = *self.wal.floor.borrow();
            assert!(recorded <= (self.stream, floor), "the floor falls from {recorded:?} to {floor}");
            self.confirmed += 1;
            let StreamId { writer, number: stream } = self.stream;
            self.wal.committed.send_replace(Some(StreamEnd { writer, stream, objects: self.confirmed }));
            object.runs.iter().for_each(|run| run.partition.commit(run.end));
            self.unmerged.push(object);
            self.wal.buffer().committed_at = Some(Instant::now());
            self.release(reserved);
            self.wal.count(|stats| stats.flushes += 1);
            self.wal.floor.send_if_modified(|it| std::mem::replace(it, (self.stream, floor)) != *it);
        }
        true
    }

    fn release(&self, bytes: u64) {
        self.wal.buffer().release(bytes);
        self.wal.released.notify_waiters();
    }

    fn check_merged(&mut self) {
        let replayed = std::mem::take(&mut *self.wal.replayed());
        if !replayed.runs.is_empty() {
            self.unmerged.push(replayed);
        }
        if self.unmerged.advance(&self.wal) {
            self.record_floor_at.get_or_insert(Instant::now() + RECORD_FLOOR_AFTER);
        }
        let ((objects, bytes), limits) = (self.unmerged.size(), &self.wal.limits);
        self.wal.count(|stats| stats.unmerged_objects = objects as u64);
        if 4 * objects >= limits.unmerged_objects_max || 4 * bytes >= limits.unmerged_bytes_max {
            self.wal.wake_merger.notify_one();
        }
    }

    /// When the next object is due. None if there is nothing to write, or no room for it.
    fn due_at(&self) -> Option<Instant> {
        let ((objects, bytes), limits) = (self.unmerged.size(), &self.wal.limits);
        let bytes = bytes + self.flights.iter().map(|flight| flight.object.bytes).sum::<u64>();
        let (due_at, uploads_max) = match &self.wal.buffer().waiting {
            Some(waiting) => (waiting.due_at, waiting.uploads_max.min(UPLOADS_MAX)),
            None => (self.record_floor_at?, 1),
        };
        let has_room = self.flights.len() < uploads_max
            && objects + self.flights.len() < limits.unmerged_objects_max
            && bytes < limits.unmerged_bytes_max;
        has_room.then_some(due_at)
    }

    async fn flush(&mut self) {
        let waiting = self.wal.buffer().waiting.take();
        self.wal.buffer().flushed_at = Some(Instant::now());
        let (partitions, reserved) = waiting.map(|it| (it.partitions, it.bytes)).unwrap_or_default();
        let mut read = join_all(partitions.into_values().map(|it| read_unsent(&self.wal, it))).await;
        read.retain(|(_, batches)| !batches.is_empty());
        if self.record_floor_at.take().is_none() && read.is_empty() {
            // An earlier object already includes these records.
            return self.release(reserved);
        }
        let floor = self.unmerged.first_sequence().unwrap_or(self.confirmed);
        assert!(floor <= self.confirmed, "object {floor} is merged before it is committed");
        let runs = Vec::from_iter(read.iter().map(|(partition, batches)| (partition.name(), &batches[..])));
        let bytes = encode_records(Progress { floor, confirmed: self.confirmed }, &runs);
        let (sequence, len) = (self.confirmed + self.flights.len() as u64, bytes.len());
        let runs = read.into_iter().map(|(partition, _)| Run { end: partition.sent(), partition }).collect();
        let object = Object { sequence: Some(sequence), bytes: len as u64, runs };
        self.flights.push_back(Flight { object, floor, reserved });
        let (name, hedge_after) = (self.stream.object(sequence), self.latencies.hedge_after(len));
        let uploading = hedge::upload(self.wal.clone(), name, bytes, hedge_after);
        self.uploads.spawn(async move { (sequence, len, uploading.await) });
    }

    /// A stream that holds records of a partition that has moved is left to that partition's new leader.
    fn needs_new_stream(&self) -> bool {
        self.wal.ownership == Ownership::Shared
            && (self.unmerged.waits_for_ended()
                || self.wal.claims.try_lock().is_ok_and(|it| it.needs_new_stream()))
    }

    /// Claims the partitions for a new stream, ends those that another process has taken, and queues again
    /// what was in flight. If the old stream stores some of that too, the copies are identical.
    async fn start_new_stream(&mut self) {
        (self.uploads, self.outcomes, self.confirmed) = Default::default();
        self.unmerged.end_stream();
        let (wal, flights) = (self.wal.clone(), std::mem::take(&mut self.flights));
        let mut claims = wal.claims.lock().await;
        claims.next_stream();
        self.stream = claims.own();
        let partitions = Vec::from_iter(wal.attached().values().filter(|it| it.ended().is_none()).cloned());
        // The partitions are in the order of their attachment, so the map keeps the latest epoch of each.
        let claimed = BTreeMap::from_iter(partitions.iter().map(|it| (it.name().to_owned(), it.epoch)));
        while let Err(error) = claims.claim(&*wal.store, claimed.clone()).await {
            wal.warn("claim its partitions", &error);
            sleep(RETRY_AFTER).await;
        }
        let lost = partitions.iter().filter(|it| claims.is_superseded(it.name(), it.epoch));
        lost.filter(|_| !planted(Planted::LaterClaimIgnored)).for_each(|it| it.end(WalError::Fenced));
        let (mut buffer, now) = (wal.buffer(), Instant::now());
        for Flight { object, mut reserved, .. } in flights {
            buffer.bytes -= reserved;
            for Run { partition, .. } in object.runs {
                partition.set_sent(partition.committed());
                buffer.add(&partition, std::mem::take(&mut reserved), now);
            }
        }
        buffer.hurry(now);
        wal.wake_cleanup.notify_one();
    }
}

/// The batches of a partition that no object has yet. They count as sent afterwards.
async fn read_unsent(wal: &Shared, partition: Arc<Attached>) -> (Arc<Attached>, Vec<BatchView>) {
    let read = async {
        partition.ended().map_or(Ok(()), Err)?;
        let (end, mut batches, mut bytes) = (partition.flushed_end().await?, Vec::new(), 0);
        while partition.sent() < end && bytes < RUN_BYTES_MAX {
            let options = FetchOptions { bytes_max: 4 << 20, ..FetchOptions::default() };
            let fetched = partition.replica.fetch(partition.sent(), options).await?;
            partition.set_sent(fetched.batches.last().ok_or(WalError::Closed)?.end_offset());
            bytes += fetched.batches.iter().map(|batch| batch.bytes().len()).sum::<usize>();
            batches.extend(fetched.batches);
        }
        if partition.sent() < end {
            wal.buffer().add(&partition, 0, Instant::now());
            wal.buffer().hurry(Instant::now());
        }
        // The replica may belong to a later attachment by now.
        partition.ended().map_or(Ok(batches), Err)
    };
    let batches = read.await.map_err(|error| partition.end(error)).unwrap_or_default();
    (partition, batches)
}
