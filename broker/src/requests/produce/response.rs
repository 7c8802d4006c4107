//! The response to a Produce request, while it is being filled in.

use kafka_protocol::ResponseError;
use kafka_protocol::messages::ProduceRequest;

use crate::batch::Invalid;
use crate::producers::{Boundary, NO_ROOM};
use crate::protocol::{ProduceAnswer, ProducedPartition, ProducedTopic, RecordErrors};
use crate::refusal::Refusal;
use crate::requests::Call;

/// The first version whose producers know TRANSACTION_ABORTABLE (KIP-890).
const ABORTABLE_SINCE: i16 = 11;
/// A response names the invalid records of at most this many batches.
const NAMED_BATCHES_MAX: usize = 32;

/// Identifies a batch of the request.
#[derive(Clone, Copy)]
pub(super) struct Slot {
    /// The position of its topic and of its partition.
    pub place: (usize, usize),
    /// None unless its producer is idempotent.
    pub end: Option<Boundary>,
}

pub(crate) struct Response {
    pub answer: ProduceAnswer,
    pub invalid: RecordErrors,
    /// The error codes that the metrics count.
    pub errors: Vec<i16>,
}

impl Response {
    pub(super) fn new(request: &ProduceRequest, throttle_ms: i32) -> Response {
        let topics = request.topic_data.iter().map(|data| {
            let partitions = data.partition_data.iter().map(|part| ProducedPartition {
                index: part.index,
                base_offset: -1,
                append_time_ms: -1,
                log_start_offset: -1,
                ..ProducedPartition::default()
            });
            ProducedTopic { name: data.name.clone(), partitions: partitions.collect() }
        });
        let answer = ProduceAnswer { topics: topics.collect(), throttle_ms };
        Response { answer, invalid: RecordErrors::new(), errors: Vec::new() }
    }

    pub(super) fn at(&mut self, slot: Slot) -> &mut ProducedPartition {
        &mut self.answer.topics[slot.place.0].partitions[slot.place.1]
    }

    pub(super) fn partition(&self, slot: Slot) -> (&str, i32) {
        let topic = &self.answer.topics[slot.place.0];
        (&topic.name, topic.partitions[slot.place.1].index)
    }

    /// Refuses a batch without counting an error. Every refusal passes here, so that admission learns of it.
    #[cold]
    pub(super) fn send_back(&mut self, call: &Call, slot: Slot, refusal: Refusal) {
        if let Some(end) = slot.end {
            call.broker.refused_batches.record(self.partition(slot), end, refusal.error());
        }
        let produced = self.at(slot);
        (produced.error, produced.message) = refusal.into_parts();
    }

    #[cold]
    pub(super) fn refuse(&mut self, call: &Call, slot: Slot, refusal: Refusal) {
        self.errors.push(refusal.code());
        if refusal.error() == ResponseError::MessageTooLarge {
            call.broker.memory.report_too_large(self.partition(slot).0, &refusal);
        }
        self.send_back(call, slot, refusal);
    }

    /// Refuses a batch with what its client understands of an append's error.
    #[cold]
    pub(super) fn fail(&mut self, call: &Call, slot: Slot, error: ResponseError) {
        let outside = "the batch does not belong to its producer's open transaction";
        let refusal = match error {
            // The only error that every client retries without losing its place.
            ResponseError::ConcurrentTransactions => {
                Refusal::new(ResponseError::NotEnoughReplicas, "the transaction could not be verified yet")
            }
            ResponseError::ThrottlingQuotaExceeded => Refusal::new(ResponseError::NotEnoughReplicas, NO_ROOM),
            ResponseError::InvalidTxnState if call.version >= ABORTABLE_SINCE => {
                Refusal::new(ResponseError::TransactionAbortable, outside)
            }
            ResponseError::InvalidTxnState => Refusal::new(error, outside),
            ResponseError::UnknownProducerId => {
                Refusal::new(error, "the batch reuses the sequence numbers of another; abort the transaction")
            }
            error => Refusal::of(error),
        };
        self.refuse(call, slot, refusal);
    }

    #[cold]
    pub(super) fn reject(&mut self, call: &Call, slot: Slot, invalid: Invalid) {
        // Its sequence numbers may be corrupt too.
        self.refuse(call, Slot { end: None, ..slot }, Refusal::new(invalid.code, invalid.message));
        if !invalid.records.is_empty() && self.invalid.len() < NAMED_BATCHES_MAX {
            self.invalid.insert(slot.place, invalid.records);
        }
    }
}
