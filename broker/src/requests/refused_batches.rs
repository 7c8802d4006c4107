//! Gives a retriable error to the batches that a producer has in flight behind a refused one.
//!
//! If the partition becomes ready between two batches, the second must not reach it. A partition that does
//! not know the producer would store it first. One that does would report it as out of order, and librdkafka
//! would then start a new epoch and duplicate every batch that is stored but not acknowledged.
//!
//! There is no timeout, because the second batch can wait behind other requests for any time. If the first
//! has been stored elsewhere meanwhile, the second is retried once without need.

use std::collections::HashMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use kafka_protocol::ResponseError;

use crate::batch::BatchHeader;
use crate::producers::sequence_after;
use crate::refusal::Refusal;

/// Bounds a connection's memory. A producer needs about one entry for each partition.
const ENTRIES_MAX: usize = 50_000;

/// The sequence numbers of an idempotent producer's batch.
#[derive(Clone, Copy)]
pub(super) struct Sequences {
    producer: (i64, i16),
    first: i32,
    /// The first of the following batch.
    next: i32,
}

impl Sequences {
    pub(super) fn of(header: &BatchHeader) -> Option<Sequences> {
        (header.is_idempotent() && header.count > 0).then(|| Sequences {
            producer: (header.producer_id, header.producer_epoch),
            first: header.base_sequence,
            next: sequence_after(header.base_sequence, header.count),
        })
    }

    pub(super) fn read(batch: &[u8]) -> Option<Sequences> {
        Sequences::of(&BatchHeader::read(batch).ok()?)
    }

    /// A hash keeps entries small, whatever the topic's name. A collision costs one retry.
    fn key(&self, partition: (&str, i32), sequence: i32) -> u64 {
        BuildHasherDefault::<DefaultHasher>::new().hash_one((partition, self.producer, sequence))
    }
}

struct State {
    /// The error of each refused batch, under the key of the batch that follows it.
    errors: HashMap<u64, ResponseError>,
    drained_at: Instant,
}

/// The batches that one connection was refused.
pub(super) struct RefusedBatches(Mutex<State>);

impl Default for RefusedBatches {
    fn default() -> RefusedBatches {
        RefusedBatches(Mutex::new(State { errors: HashMap::new(), drained_at: Instant::now() }))
    }
}

impl RefusedBatches {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// All requests that began before this time have recorded their failures. A batch for a partition that
    /// was opened later must wait for its turn: its predecessor may have been lost with an earlier epoch.
    pub(super) fn drained_at(&self) -> Instant {
        self.lock().drained_at
    }

    /// Called by a request that began at `began_at`, when all before it have ended.
    pub(super) fn set_drained(&self, began_at: Instant) {
        self.lock().drained_at = began_at;
    }

    /// The error of the batch before this one, if that was refused. The caller must refuse this one too.
    pub(super) fn take_earlier(&self, partition: (&str, i32), batch: Sequences) -> Option<ResponseError> {
        let errors = &mut self.lock().errors;
        errors.remove(&batch.key(partition, batch.next));
        errors.remove(&batch.key(partition, batch.first))
    }

    /// Records that a batch may be missing from the log, if its producer will retry it.
    pub(super) fn remember(&self, partition: (&str, i32), batch: Option<Sequences>, error: ResponseError) {
        let Some(batch) = batch.filter(|_| error.is_retriable()) else { return };
        let errors = &mut self.lock().errors;
        // The entries of batches that were retried on another node are removed only here.
        if errors.len() >= ENTRIES_MAX {
            errors.clear();
        }
        errors.insert(batch.key(partition, batch.next), error);
    }

    /// Passes on `admission`, unless the batch directly follows a refused one.
    pub(super) fn keep_order<T>(
        &self,
        partition: (&str, i32),
        batch: &[u8],
        admission: Result<T, Refusal>,
    ) -> Result<T, Refusal> {
        if admission.is_ok() && self.lock().errors.is_empty() {
            return admission;
        }
        let Some(batch) = Sequences::read(batch) else { return admission };
        let refusal = match (admission, self.take_earlier(partition, batch)) {
            (Ok(admitted), None) => return Ok(admitted),
            (Ok(_), Some(error)) => {
                Refusal::new(error, "the producer's previous batch was refused; retry both")
            }
            (Err(refusal), _) => refusal,
        };
        self.remember(partition, Some(batch), refusal.error());
        Err(refusal)
    }
}

/// The first version whose producers know TRANSACTION_ABORTABLE (KIP-890).
const ABORTABLE_SINCE: i16 = 11;

/// What a client of this version understands of an append's error.
pub(super) fn refusal_of(error: ResponseError, version: i16) -> Refusal {
    let outside = "the batch does not belong to its producer's open transaction";
    match error {
        // The only error that every client retries without losing its place.
        ResponseError::ConcurrentTransactions => {
            Refusal::new(ResponseError::NotEnoughReplicas, "the transaction could not be verified yet")
        }
        ResponseError::InvalidTxnState if version >= ABORTABLE_SINCE => {
            Refusal::new(ResponseError::TransactionAbortable, outside)
        }
        ResponseError::InvalidTxnState => Refusal::new(error, outside),
        ResponseError::UnknownProducerId => {
            Refusal::new(error, "the batch reuses the sequence numbers of another; abort the transaction")
        }
        error => Refusal::of(error),
    }
}

#[cfg(test)]
mod tests {
    use kafka_protocol::records::Record;

    use super::*;
    use crate::batch::tests::{batch, record};

    type Outcome = Result<(), ResponseError>;

    const REFUSED: Outcome = Err(ResponseError::NotLeaderOrFollower);

    fn send(batches: &RefusedBatches, sequence: i32, admission: Outcome) -> Outcome {
        let bytes = batch(&[Record { producer_id: 7, sequence, ..record(0, None, Some("value")) }]);
        batches.keep_order(("orders", 0), &bytes, admission.map_err(Refusal::of)).map_err(|it| it.error())
    }

    #[test]
    fn later_batches_wait_for_the_retry_of_a_refused_one() {
        for [first, second, third] in [[0, 1, 2], [10, 11, 12], [i32::MAX, 0, 1]] {
            let batches = RefusedBatches::default();
            assert_eq!(send(&batches, first, REFUSED), REFUSED);
            assert_eq!([second, third].map(|it| send(&batches, it, Ok(()))), [REFUSED; 2]);
            assert_eq!([first, second, third].map(|it| send(&batches, it, Ok(()))), [Ok(()); 3]);
            assert!(batches.lock().errors.is_empty());
        }
    }

    #[test]
    fn a_batch_that_was_retried_on_another_node_costs_the_next_one_retry() {
        let batches = RefusedBatches::default();
        assert_eq!(send(&batches, 0, REFUSED), REFUSED);
        assert_eq!([1, 1, 2].map(|it| send(&batches, it, Ok(()))), [REFUSED, Ok(()), Ok(())]);
    }

    #[test]
    fn no_batch_waits_for_one_that_will_not_be_retried() {
        let (batches, denied) = (RefusedBatches::default(), Err(ResponseError::TopicAuthorizationFailed));
        assert_eq!([send(&batches, 0, denied), send(&batches, 1, Ok(()))], [denied, Ok(())]);
    }
}
