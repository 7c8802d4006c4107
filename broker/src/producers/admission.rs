//! Admission: what a leader does with a producer's next batch. It has no clock and does no I/O.
//!
//! The state of one producer in one partition is its latest batches, each in flight, stored or refused. The
//! decision depends on the batch's predecessor, which has the sequence numbers just before it:
//!
//! | The predecessor | The batch |
//! |---|---|
//! | is stored or in flight | is appended, or acknowledged again if it is a retry |
//! | was refused with a retriable error | is held back with the same error, and so counts as refused too |
//! | may be in an unfinished request of the connection | waits until that has ended |
//! | is unknown | is out of order; or appended, as in Kafka, if the partition does not know the producer |
//!
//! Under `transaction.version` 2, a transaction of an unknown producer must start at sequence 0. Any
//! unknown producer needs a place in the broker's [`Room`].
//!
//! Without the middle rows, a partition that becomes ready between two batches would store the second one
//! first, or report it as out of order. librdkafka would then start a new epoch, and duplicate every batch
//! that is stored but not acknowledged.

use std::collections::HashMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Mutex;

use kafka_protocol::ResponseError;
use thalweg_io::mutex::lock;

use crate::batch::BatchHeader;
use crate::producers::batches::after;
use crate::producers::{Origin, Producers, Room, Stamp, Ticket, Verdict};

/// How often one refusal holds back the next batch. That may arrive on an abandoned connection and on its
/// replacement, and may overtake the retry. After that, the producer must have given up the refused batch.
pub(super) const HOLDS_MAX: u8 = 3;
/// Refusals in each of the two generations, which takes 4.5 MB.
pub(super) const GENERATION_MAX: usize = 200_000;

/// A topic's name and a partition's index. The partition need not exist.
type PartitionName<'a> = (&'a str, i32);

/// What becomes of a batch.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Decision<A> {
    Append(A),
    Duplicate {
        base_offset: u64,
        appended_ms: i64,
    },
    /// Offer it again when an append or the connection's earlier requests have ended.
    Wait,
    /// It gets its predecessor's error.
    Hold(ResponseError),
    Refuse(ResponseError),
}

/// How a batch has reached the leader over the network.
#[derive(Clone, Copy)]
pub(crate) struct Arrival<'a> {
    pub partition: PartitionName<'a>,
    pub refused: &'a RefusedBatches,
    pub room: &'a Room,
    pub origin: &'a Origin,
    /// Whether the connection's earlier requests have ended, and so have recorded their refusals.
    pub has_turn: bool,
    /// A batch needs its coordinator's verification to open a transaction.
    pub verified: Option<Stamp>,
    /// Whether each of the producer's transactions has a new epoch, and so starts at sequence 0 (KIP-890).
    pub bumps_epoch: bool,
}

impl Producers {
    /// Decides about a validated batch. If it is admitted, `append` must hand it to the log.
    pub(crate) fn admit<A>(
        &mut self,
        header: &BatchHeader,
        arrival: Option<Arrival<'_>>,
        now_ms: i64,
        append: impl FnOnce(&mut Producers, Ticket) -> A,
    ) -> Decision<A> {
        if let Some(arrival) = arrival.filter(|_| header.is_idempotent()) {
            let is_ahead = self.is_ahead(header);
            // An earlier transaction's batch may only share its numbers with the real predecessor.
            let is_unproven = is_ahead || header.is_transactional() && !self.is_in_transaction(header);
            if is_unproven && let Some(error) = arrival.refused.hold(arrival.partition, header) {
                return Decision::Hold(error);
            } else if is_ahead && header.base_sequence != 0 && !arrival.has_turn {
                return Decision::Wait;
            } else if !self.follow_connection(header, arrival.origin) {
                return Decision::Refuse(ResponseError::ConcurrentTransactions);
            }
        }
        if let Err(error) = self.check_transaction(header, arrival.and_then(|it| it.verified)) {
            return Decision::Refuse(error);
        }
        let is_new = header.is_idempotent() && !self.producers.contains_key(&header.producer_id);
        if let Some(arrival) = arrival.filter(|_| is_new) {
            if arrival.bumps_epoch && header.is_transactional() && header.base_sequence != 0 {
                // It has overtaken the transaction's first batch. The client sends both again.
                return Decision::Refuse(ResponseError::OutOfOrderSequenceNumber);
            } else if !arrival.room.take() {
                return Decision::Refuse(ResponseError::ThrottlingQuotaExceeded);
            }
        }
        match self.begin(header, now_ms) {
            // After this error a client aborts and gets a new epoch. An out-of-order error would be fatal.
            verdict if self.reuses_sequence(header, &verdict) => {
                Decision::Refuse(ResponseError::UnknownProducerId)
            }
            Verdict::Append(ticket) => {
                // The producer or its epoch may be new.
                if let Some(arrival) = arrival {
                    self.follow_connection(header, arrival.origin);
                }
                Decision::Append(append(self, ticket))
            }
            Verdict::Duplicate { base_offset, appended_ms } => {
                Decision::Duplicate { base_offset, appended_ms }
            }
            Verdict::InFlight => Decision::Wait,
            Verdict::OutOfOrder { .. } => Decision::Refuse(ResponseError::OutOfOrderSequenceNumber),
            Verdict::Fenced { .. } => Decision::Refuse(ResponseError::InvalidProducerEpoch),
        }
    }

    /// Decides about a batch whose records were discarded for their size. A retry is still acknowledged: a
    /// producer that is told of a failure may send the records anew.
    pub(crate) fn admit_oversized<A>(&self, header: &BatchHeader) -> Decision<A> {
        let known = self.producers.get(&header.producer_id).filter(|it| it.epoch == header.producer_epoch);
        match known.and_then(|it| it.batches.on_retry(header.base_sequence, header.count)) {
            Some(Verdict::Duplicate { base_offset, appended_ms }) => {
                Decision::Duplicate { base_offset, appended_ms }
            }
            Some(_) => Decision::Wait,
            None => Decision::Refuse(ResponseError::MessageTooLarge),
        }
    }

    /// Whether the partition has nothing of the producer's epoch that reaches this batch.
    fn is_ahead(&self, header: &BatchHeader) -> bool {
        self.producers.get(&header.producer_id).is_none_or(|known| {
            known.epoch < header.producer_epoch
                || known.epoch == header.producer_epoch && known.batches.ends_before(header.base_sequence)
        })
    }

    /// Records a transactional batch's connection. False if its producer has moved on to a newer one.
    fn follow_connection(&mut self, header: &BatchHeader, origin: &Origin) -> bool {
        !header.is_transactional()
            || self.producers.get_mut(&header.producer_id).is_none_or(|known| {
                known.epoch != header.producer_epoch || known.batches.connection.advance(origin)
            })
    }
}

/// The boundary between two consecutive batches of an idempotent producer.
#[derive(Clone, Copy, Hash)]
pub(crate) struct Boundary {
    producer: (i64, i16),
    sequence: i32,
}

impl Boundary {
    fn before(header: &BatchHeader) -> Boundary {
        Boundary { producer: (header.producer_id, header.producer_epoch), sequence: header.base_sequence }
    }

    pub(crate) fn after(header: &BatchHeader) -> Option<Boundary> {
        let sequence = after(header.base_sequence, header.count);
        (header.is_idempotent() && header.count > 0)
            .then(|| Boundary { sequence, ..Boundary::before(header) })
    }

    /// A hash keeps entries small, whatever the topic's name. A collision costs a few retries.
    fn key(self, partition: PartitionName<'_>) -> u64 {
        BuildHasherDefault::<DefaultHasher>::new().hash_one((partition, self))
    }
}

/// The error of each refused batch and its remaining holds, by the boundary after it.
type Generation = HashMap<u64, (ResponseError, u8)>;

/// A broker's latest refusals. They are kept apart from the leaders, because most happen while a partition
/// has none here. One stops mattering when the log has the batch, so a steady producer never takes the lock.
#[derive(Default)]
pub(crate) struct RefusedBatches(Mutex<[Generation; 2]>);

impl RefusedBatches {
    /// Records that the batch before `end` may be missing from the log, if its producer will retry it.
    pub(crate) fn record(&self, partition: PartitionName<'_>, end: Boundary, error: ResponseError) {
        if error.is_retriable() {
            let [newer, older] = &mut *lock(&self.0);
            if newer.len() >= GENERATION_MAX {
                *older = std::mem::take(newer);
            }
            newer.insert(end.key(partition), (error, HOLDS_MAX));
        }
    }

    /// Call this when a transactional batch is acknowledged, so that it does not delay the next transaction.
    pub(crate) fn forget(&self, partition: PartitionName<'_>, end: Boundary) {
        for generation in lock(&self.0).iter_mut().filter(|it| !it.is_empty()) {
            generation.remove(&end.key(partition));
        }
    }

    fn hold(&self, partition: PartitionName<'_>, header: &BatchHeader) -> Option<ResponseError> {
        let (key, mut generations) = (Boundary::before(header).key(partition), lock(&self.0));
        let (error, holds) = generations.iter_mut().find_map(|it| it.get_mut(&key))?;
        *holds = holds.checked_sub(1)?;
        Some(*error)
    }
}
