//! One partition's batches, from their first record to their acknowledgement.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::{Identity, NewRecord, ProducerOptions};
use crate::batch::{BatchBuilder, BatchHeader, Records, set_producer};
use crate::client::ClientError;

/// A broker recognizes a retry of an idempotent producer's last five batches.
const IN_FLIGHT_MAX: usize = 5;
/// A partition forgets an idle producer, by default after a day. It is trusted to remember one this long.
const REMEMBERED_FOR: Duration = Duration::from_secs(60);

struct Batch {
    bytes: Bytes,
    records: u32,
    since: Instant,
    has_sequence: bool,
}

/// What a queue does with responses and new records.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Phase {
    #[default]
    Sending,
    /// A batch has failed. Responses are ignored until [`Queue::rewind`], after which all is sent again.
    Failed,
    /// The broker has refused a record with an error that is not retriable. Later records are dropped.
    Stopped,
}

#[derive(Default)]
pub(super) struct Queue {
    /// The batch that takes the next record.
    open: Option<BatchBuilder>,
    batches: VecDeque<Batch>,
    batch_bytes: usize,
    /// How many of the batches are in flight.
    sent: usize,
    /// The sequence number of the oldest record.
    pub(super) sequence: i32,
    /// A broker takes any sequence number from a producer that it does not know, so a batch could overtake
    /// one that was refused. Until one is stored, only one is in flight.
    pub(super) may_pipeline: bool,
    /// When the last batch was acknowledged.
    stored_at: Option<Instant>,
    pub(super) phase: Phase,
    /// Whether the partition is in the producer's `unsent` list.
    pub(super) is_listed: bool,
}

fn unencodable(reason: impl ToString) -> ClientError {
    ClientError::Request { api: "a record batch".to_owned(), version: 2, reason: reason.to_string() }
}

/// Sequence numbers wrap around to 0.
fn advance(sequence: i32, records: u32) -> i32 {
    sequence.wrapping_add_unsigned(records) & i32::MAX
}

impl Queue {
    pub(super) fn bytes(&self) -> usize {
        self.batch_bytes + self.open.as_ref().map_or(0, BatchBuilder::len)
    }

    pub(super) fn has_unsent(&self) -> bool {
        self.open.is_some() || self.sent < self.batches.len()
    }

    pub(super) fn append(
        &mut self,
        record: &NewRecord<'_>,
        options: &ProducerOptions,
    ) -> Result<(), ClientError> {
        if self.open.as_ref().is_some_and(|open| open.len() + record.bytes() > options.batch_bytes) {
            self.close(options)?;
        }
        if self.phase != Phase::Stopped {
            let open = self.open.get_or_insert_with(BatchBuilder::new);
            open.push_record(open.count(), record.timestamp_ms, record.key, record.value, record.headers);
        }
        Ok(())
    }

    pub(super) fn close(&mut self, options: &ProducerOptions) -> Result<(), ClientError> {
        let Some(open) = self.open.take() else { return Ok(()) };
        self.push(open.finish_produced(options.compression).map_err(unencodable)?)
    }

    /// A batch that is not full waits only for the batches before it.
    pub(super) fn close_if_idle(&mut self, options: &ProducerOptions) -> Result<(), ClientError> {
        if self.batches.is_empty() { self.close(options) } else { Ok(()) }
    }

    pub(super) fn push(&mut self, bytes: Bytes) -> Result<(), ClientError> {
        if self.batches.is_empty() && self.stored_at.is_some_and(|at| at.elapsed() > REMEMBERED_FOR) {
            self.may_pipeline = false;
        }
        match self.phase {
            Phase::Sending | Phase::Failed => self.insert(self.batches.len(), bytes, Instant::now()),
            Phase::Stopped => Ok(()),
        }
    }

    fn insert(&mut self, at: usize, bytes: Bytes, since: Instant) -> Result<(), ClientError> {
        let records = BatchHeader::read(&bytes).map_err(unencodable)?.count.unsigned_abs();
        self.batch_bytes += bytes.len();
        self.batches.insert(at, Batch { bytes, records, since, has_sequence: false });
        Ok(())
    }

    /// The next batch, if it may be sent now.
    pub(super) fn take(&mut self, identity: Option<&Identity>) -> Option<Bytes> {
        if let Some(identity) = identity {
            if self.sent >= if self.may_pipeline { IN_FLIGHT_MAX } else { 1 } {
                return None;
            }
            let before = self.batches.iter().take(self.sent);
            let sequence = before.fold(self.sequence, |sequence, batch| advance(sequence, batch.records));
            let batch = self.batches.get_mut(self.sent)?;
            if !std::mem::replace(&mut batch.has_sequence, true) {
                let (bytes, transactional) =
                    (std::mem::take(&mut batch.bytes), identity.transactional.is_some());
                batch.bytes = set_producer(bytes, identity.producer, sequence, transactional);
            }
        }
        let bytes = self.batches.get(self.sent)?.bytes.clone();
        self.sent += 1;
        Some(bytes)
    }

    /// Removes the oldest batch, and all others if it was refused. Returns its record count and its age.
    pub(super) fn remove_oldest(&mut self, is_stored: bool) -> (u32, Duration) {
        let batch = self.batches.pop_front().expect("a response is for a batch in flight");
        if is_stored {
            self.batch_bytes -= batch.bytes.len();
            self.sent -= 1;
            self.sequence = advance(self.sequence, batch.records);
            self.may_pipeline = true;
            self.stored_at = Some(Instant::now());
        } else {
            *self = Queue { phase: Phase::Stopped, ..Queue::default() };
        }
        (batch.records, batch.since.elapsed())
    }

    /// Replaces the oldest batch by its halves, which keep its sequence numbers. Returns the size of the
    /// larger one before compression, or none if the batch has only one record.
    pub(super) fn split_oldest(&mut self, options: &ProducerOptions) -> Result<Option<usize>, ClientError> {
        let Some(batch) = self.batches.pop_front_if(|batch| batch.records > 1) else { return Ok(None) };
        self.batch_bytes -= batch.bytes.len();
        self.may_pipeline = false;
        let mut halves = [BatchBuilder::new(), BatchBuilder::new()];
        for (index, record) in (0..).zip(Records::open(&batch.bytes).map_err(unencodable)?.iter()) {
            let (record, half) =
                (record.map_err(unencodable)?, &mut halves[usize::from(index >= batch.records / 2)]);
            let headers = Vec::from_iter(record.headers());
            half.push_record(half.count(), record.timestamp_ms, record.key, record.value, &headers);
        }
        let half_bytes = halves[0].len().max(halves[1].len());
        for (at, half) in halves.into_iter().enumerate() {
            self.insert(at, half.finish_produced(options.compression).map_err(unencodable)?, batch.since)?;
        }
        Ok(Some(half_bytes))
    }

    pub(super) fn rewind(&mut self) {
        (self.sent, self.is_listed) = (0, false);
        if self.phase == Phase::Failed {
            self.phase = Phase::Sending;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const IDENTITY: Identity = Identity { producer: (7, 1), transactional: None };

    /// A queue with batches of so many records.
    fn queue(counts: &[usize]) -> Queue {
        let mut queue = Queue::default();
        fill(&mut queue, counts);
        queue
    }

    fn fill(queue: &mut Queue, counts: &[usize]) {
        let options = ProducerOptions::default();
        for count in counts {
            for _ in 0..*count {
                queue.append(&NewRecord::new(1, None, Some(b"v"), &[]), &options).unwrap();
            }
            queue.close(&options).unwrap();
        }
    }

    /// The sequence number and the count of each batch that may be sent.
    fn send(queue: &mut Queue) -> Vec<(i32, i32)> {
        let headers =
            std::iter::from_fn(|| queue.take(Some(&IDENTITY))).map(|it| BatchHeader::read(&it).unwrap());
        headers.map(|header| (header.base_sequence, header.count)).collect()
    }

    #[test]
    fn one_batch_is_in_flight_at_first_and_then_five() {
        let mut queue = queue(&[2; 8]);
        assert_eq!(send(&mut queue), [(0, 2)]);
        queue.remove_oldest(true);
        let window = [(2, 2), (4, 2), (6, 2), (8, 2), (10, 2)];
        assert_eq!(send(&mut queue), window);
        queue.rewind();
        assert_eq!(send(&mut queue), window);
    }

    #[tokio::test(start_paused = true)]
    async fn one_batch_is_in_flight_after_a_long_pause() {
        let mut queue = queue(&[1]);
        send(&mut queue);
        queue.remove_oldest(true);
        fill(&mut queue, &[1, 1]);
        assert_eq!(send(&mut queue), [(1, 1), (2, 1)]);
        queue.remove_oldest(true);
        queue.remove_oldest(true);
        tokio::time::advance(REMEMBERED_FOR * 2).await;
        fill(&mut queue, &[1, 1, 1]);
        assert_eq!(send(&mut queue), [(3, 1)]);
        queue.remove_oldest(true);
        assert_eq!(send(&mut queue), [(4, 1), (5, 1)]);
    }

    #[test]
    fn the_halves_of_a_batch_leave_later_sequence_numbers_alone() {
        let mut queue = queue(&[1, 5, 2]);
        send(&mut queue);
        queue.remove_oldest(true);
        assert_eq!(send(&mut queue), [(1, 5), (6, 2)]);
        assert!(queue.split_oldest(&ProducerOptions::default()).unwrap().is_some());
        queue.rewind();
        assert_eq!(send(&mut queue), [(1, 2)]);
        queue.remove_oldest(true);
        assert_eq!(send(&mut queue), [(3, 3), (6, 2)]);
    }

    #[test]
    fn sequence_numbers_wrap_around() {
        let mut queue = Queue { sequence: i32::MAX - 1, may_pipeline: true, ..queue(&[3, 1]) };
        assert_eq!(send(&mut queue), [(i32::MAX - 1, 3), (1, 1)]);
    }
}
