//! Produce: each partition's batch is validated and submitted to the engine before the next request is
//! begun, which keeps the order of every kind of producer. The response waits until each batch is durable.

mod response;

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::StreamExt;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::{ProduceRequest, TransactionalId};
use thalweg::Ack;
use tokio::time::timeout_at;
use uuid::Uuid;

pub(crate) use self::response::Response;
use self::response::Slot;
use crate::batch::{BatchHeader, Compression, Invalid, Policy, Validated, same_contents, validate};
use crate::catalog::Topic;
use crate::clock::now_ms;
use crate::metrics::Load;
use crate::partition::{Confirmation, Guarded, Leader, Placed};
use crate::producers::{Arrival, Boundary, Decision, ProducerEpoch, Stamp};
use crate::protocol::ProduceAnswer;
use crate::refusal::Refusal;
use crate::requests::Call;
use crate::security::{Operation, Resource};
use crate::spreading::InFlight;
use crate::transactions::{self, Participant, Participants};

/// The first version in which a producer may use zstd (KIP-110).
const ZSTD_SINCE: i16 = 7;
/// The engine's limit also counts its own header in front of a batch.
const ENGINE_OVERHEAD: u32 = 128;

/// From this version on, each transaction has a new epoch, and the broker adds its partitions (KIP-890).
const TRANSACTIONS_V2_SINCE: i16 = 12;

/// Bytes that one request may decompress on the thread that serves other clients too: a few milliseconds.
/// The rest of the request is validated on a blocking thread.
const INLINE_BUDGET: usize = 4 << 20;

/// Kafka applies a request's timeout to replication only, so a short one must not fail a local write.
const TIMEOUT_MIN: Duration = Duration::from_secs(30);

/// Some clients send a timeout of 0.
const COMMIT_TIMEOUT_MIN: Duration = Duration::from_secs(1);

/// Partitions whose producer state one request loads at once.
const LOADING_MAX: usize = 64;

/// A request whose batches are being appended.
pub(crate) struct Producing {
    response: Response,
    /// The batches that are over the request's `INLINE_BUDGET`.
    unvalidated: Vec<(Slot, Arc<Leader>, Bytes, Policy)>,
    /// Those that wait for their partition's producer state, for an earlier batch of their producer, for
    /// room in the write buffer, for a change of leader, or for their transaction's coordinator.
    waiting: Vec<(Slot, Arc<Leader>, Validated)>,
    submitted: Vec<Submitted>,
    acks: i16,
    /// The request's size, if its records were discarded.
    oversized: Option<u32>,
    /// The engine's limit, which may be below a topic's.
    batch_bytes_max: u32,
    deadline: Instant,
    /// When to stop waiting for the other replicas or for the object store.
    commit_by: Instant,
    /// Whether the batches that are left can be submitted only when all earlier requests have ended.
    needs_turn: bool,
    has_turn: bool,
    transactional_id: Option<TransactionalId>,
    /// The ids of the response's topics, in a transaction.
    topic_ids: Vec<Uuid>,
    /// The coordinator's response, once it has been asked.
    verified: Option<(ProducerEpoch, Result<Stamp, ResponseError>)>,
    _in_flight: Option<InFlight>,
}

/// An admitted batch whose outcome is not in the response yet.
struct Submitted {
    slot: Slot,
    append_time: bool,
    load: Load,
    state: State,
    confirmation: Option<Confirmation>,
}

enum State {
    InFlight(Guarded),
    Done(Result<Placed, ResponseError>),
    /// It looks like a retry of the batch there. But that may have arrived late from an aborted transaction,
    /// whose sequence numbers librdkafka uses again.
    Uncompared(Placed, Box<(Arc<Leader>, Bytes)>),
}

impl State {
    async fn placed(&mut self, call: &Call, deadline: Instant) -> Result<Placed, ResponseError> {
        let placed = match self {
            State::InFlight(append) => call.alarm.until(deadline, append).await,
            State::Done(done) => Some(*done),
            State::Uncompared(placed, retry) => {
                call.alarm.until(deadline, Box::pin(compare(call, *placed, &retry.0, retry.1.clone()))).await
            }
        };
        placed.unwrap_or(Err(ResponseError::RequestTimedOut))
    }
}

/// Validates and submits every batch that can be without waiting. `oversized` is the size of a request whose
/// records were discarded. Only its retries of stored batches succeed.
pub(crate) fn begin(call: &Call, request: &ProduceRequest, oversized: Option<u32>) -> Producing {
    let (now, timeout) =
        (Instant::now(), Duration::from_millis(u64::try_from(request.timeout_ms).unwrap_or(0)));
    // The response is delayed while the object store has to catch up.
    let wait = call.broker.history.as_ref().and_then(|tiering| tiering.wait());
    let mut producing = Producing {
        response: Response::new(request, wait.map_or(0, |wait| wait.as_millis() as i32)),
        unvalidated: Vec::new(),
        waiting: Vec::new(),
        submitted: Vec::with_capacity(1),
        acks: request.acks,
        oversized,
        batch_bytes_max: call.broker.log.limits().batch_bytes_max,
        deadline: now + timeout.max(TIMEOUT_MIN),
        commit_by: now + timeout.max(COMMIT_TIMEOUT_MIN),
        needs_turn: false,
        has_turn: false,
        transactional_id: request.transactional_id.clone(),
        topic_ids: Vec::new(),
        verified: None,
        _in_flight: call.spreading.as_ref().map(|it| it.begin_request()),
    };
    let mut budget = INLINE_BUDGET;
    for (topic_at, data) in request.topic_data.iter().enumerate() {
        let topic = find(call, request, &data.name);
        if request.transactional_id.is_some() {
            producing.topic_ids.push(topic.as_ref().map(|topic| topic.id).unwrap_or_default());
        }
        for (at, part) in data.partition_data.iter().enumerate() {
            let bytes = part.records.clone().unwrap_or_default();
            // Validation reports a malformed header.
            let header = BatchHeader::read(&bytes).ok();
            let slot = Slot { place: (topic_at, at), end: header.as_ref().and_then(Boundary::after) };
            let found = topic.as_ref().map_err(Refusal::clone).and_then(|topic| {
                // After an error a transaction is aborted, so its records cannot be stored twice.
                if !header.as_ref().is_some_and(|it| it.is_idempotent() && !it.is_transactional()) {
                    oversized.map_or(Ok(()), |bytes| Err(too_large(call, bytes)))?;
                }
                let partition = topic.led(part.index).map_err(Refusal::of)?;
                if request.acks == -1 {
                    partition.check_can_commit().map_err(Refusal::of)?;
                }
                header.iter().try_for_each(|header| check_features(call, request, header))?;
                Ok((&**topic, partition))
            });
            let redirect = |topic| {
                call.spreading.as_ref()?.redirect(&call.session, (topic, part.index), header.as_ref()?)
            };
            match found {
                Ok((topic, partition)) => match redirect(topic) {
                    Some(redirect) => producing.response.send_back(call, slot, redirect),
                    None => producing.add(call, slot, partition, bytes, topic.policy(), &mut budget),
                },
                Err(refusal) => producing.response.refuse(call, slot, refusal),
            }
        }
    }
    producing
}

/// A topic, if this request may append to it.
fn find(call: &Call, request: &ProduceRequest, name: &str) -> Result<Arc<Topic>, Refusal> {
    if !(-1..=1).contains(&request.acks) {
        let why = format!("acks={} is invalid: use 0, 1 or -1 (all)", request.acks);
        return Err(Refusal::new(ResponseError::InvalidRequiredAcks, why));
    }
    let may_write =
        |id: &TransactionalId| call.access.allows(Operation::Write, Resource::TransactionalId(id));
    if !request.transactional_id.as_ref().is_none_or(may_write) {
        return Err(Refusal::of(ResponseError::TransactionalIdAuthorizationFailed));
    }
    if !call.access.allows(Operation::Write, Resource::Topic(name)) {
        return Err(Refusal::of(ResponseError::TopicAuthorizationFailed));
    }
    call.broker.topics.writable(name)
}

#[cold]
fn too_large(call: &Call, bytes: u32) -> Refusal {
    let (most, shares) = (call.broker.config.limits.frame_bytes_max, call.broker.memory.shares);
    let why = format!(
        "a request of {bytes} B is over the limit of {most} B: send less, or raise limits.frame_bytes_max or \
         {shares}"
    );
    Refusal::new(ResponseError::MessageTooLarge, why)
}

/// Rejects a batch that uses what its request does not allow.
fn check_features(call: &Call, request: &ProduceRequest, header: &BatchHeader) -> Result<(), Refusal> {
    if call.version < ZSTD_SINCE && header.compression() == Ok(Compression::Zstd) {
        let why = format!("zstd compression requires Produce version {ZSTD_SINCE} or later");
        return Err(Refusal::new(ResponseError::UnsupportedCompressionType, why));
    }
    if header.is_transactional() && request.transactional_id.is_none() {
        let why = "the batch is transactional, but the request has no transactional id";
        return Err(Refusal::new(ResponseError::TransactionalIdAuthorizationFailed, why));
    }
    Ok(())
}

/// Runs work that decompresses batches on a blocking thread. None if it was interrupted.
async fn offload<T: Send + 'static>(call: &Call, work: impl FnOnce() -> T + Send + 'static) -> Option<T> {
    // The semaphore is never closed.
    let permit = call.broker.memory.validators.clone().acquire_owned().await;
    let working = thalweg_remote::internal::threads::spawn_blocking(move || {
        let _permit = permit;
        work()
    });
    working.await.ok()
}

/// Validates a batch, however much work that is.
async fn validate_blocking(call: &Call, bytes: Bytes, policy: Policy) -> Result<Validated, Invalid> {
    let validating = offload(call, move || validate(&bytes, &policy, now_ms(), &mut { usize::MAX }));
    validating.await.and_then(Result::transpose).unwrap_or_else(|| {
        let message = "batch validation was interrupted; send the batch again".to_owned();
        Err(Invalid { code: ResponseError::UnknownServerError, message, records: Vec::new() })
    })
}

/// Fails unless `retry` has the records of the batch that is stored `at` this place.
async fn compare(call: &Call, at: Placed, partition: &Leader, retry: Bytes) -> Result<Placed, ResponseError> {
    let Some(original) = partition.original(at.base_offset).await? else { return Ok(at) };
    match offload(call, move || same_contents(&original, &retry)).await {
        Some(true) => Ok(at),
        Some(false) => Err(ResponseError::UnknownProducerId),
        None => Err(ResponseError::RequestTimedOut),
    }
}

impl Producing {
    /// Validates and offers a batch. Once one is over the `budget`, all later ones are deferred too, so that
    /// they keep their order.
    fn add(
        &mut self,
        call: &Call,
        slot: Slot,
        partition: &Arc<Leader>,
        bytes: Bytes,
        policy: Policy,
        budget: &mut usize,
    ) {
        self.response.at(slot).log_start_offset = partition.log_start_min();
        let validated = match self.oversized.and_then(|_| BatchHeader::read(&bytes).ok()) {
            Some(header) => Ok(Some(Validated {
                header: header.with_append_time(policy.append_time),
                bytes: bytes.clone(),
            })),
            None if self.needs_turn => Ok(None),
            None => validate(&bytes, &policy, now_ms(), budget),
        };
        match validated {
            Ok(Some(batch)) => {
                if !self.offer(call, slot, partition, &batch) {
                    self.waiting.push((slot, partition.clone(), batch));
                }
            }
            Ok(None) => {
                self.needs_turn = true;
                self.unvalidated.push((slot, partition.clone(), bytes, policy));
            }
            Err(invalid) => self.response.reject(call, slot, invalid),
        }
    }

    /// Submits or refuses a batch. False if it has to wait.
    fn offer(&mut self, call: &Call, slot: Slot, partition: &Arc<Leader>, batch: &Validated) -> bool {
        let Validated { header, bytes } = batch;
        let (size, most) = (bytes.len(), self.batch_bytes_max.saturating_sub(ENGINE_OVERHEAD));
        if size > most as usize {
            let why = format!(
                "a record batch of {size} B is over the broker's limit of {most} B: send less, or raise \
                 engine.limits.batch_bytes_max"
            );
            self.response.refuse(call, slot, Refusal::new(ResponseError::MessageTooLarge, why));
            return true;
        }
        let state = match self.decide(call, slot, partition, batch) {
            Decision::Append(append) => State::InFlight(append),
            Decision::Duplicate { base_offset, appended_ms } => {
                let placed = Placed { base_offset, appended_ms };
                match header.is_transactional() && call.version < TRANSACTIONS_V2_SINCE {
                    true => State::Uncompared(placed, Box::new((partition.clone(), bytes.clone()))),
                    false => State::Done(Ok(placed)),
                }
            }
            Decision::Wait => return false,
            Decision::Hold(error) => {
                let why = "an earlier batch of the producer was refused or may still be waiting; retry";
                self.response.send_back(call, slot, Refusal::new(error, why));
                return true;
            }
            Decision::Refuse(error) => {
                match self.oversized {
                    Some(bytes) => self.response.refuse(call, slot, too_large(call, bytes)),
                    None => self.response.fail(call, slot, error),
                }
                return true;
            }
        };
        let records = header.count.unsigned_abs().into();
        let load = Load { records, bytes: bytes.len() as u64, ..Load::default() };
        let (append_time, confirmation) = (header.has_append_time(), partition.confirmation(self.acks));
        self.submitted.push(Submitted { slot, append_time, load, state, confirmation });
        true
    }

    fn decide(&self, call: &Call, slot: Slot, leader: &Arc<Leader>, batch: &Validated) -> Decision<Guarded> {
        let Validated { header, bytes } = batch;
        if self.oversized.is_some() {
            return leader.append_oversized(header);
        }
        let verified = match self.verified.filter(|_| header.is_transactional()) {
            None if leader.needs_verification(header) => return Decision::Wait,
            None => None,
            Some((producer, _)) if producer_of(header) != producer => {
                return Decision::Refuse(ResponseError::InvalidRecord);
            }
            Some((_, Err(error))) => return Decision::Refuse(error),
            Some((_, Ok(stamp))) => Some(stamp),
        };
        let (partition, refused) = (self.response.partition(slot), &call.broker.refused_batches);
        let (has_turn, bumps_epoch) = (self.has_turn, call.version >= TRANSACTIONS_V2_SINCE);
        let (room, origin) = (&call.broker.topics.producers.room, &call.origin);
        let arrival = Arrival { partition, refused, room, origin, has_turn, verified, bumps_epoch };
        let ack = if self.acks == 0 { Ack::Accepted } else { Ack::Flushed };
        leader.append(header, bytes, ack, leader.clock.now_ms(), Some(arrival))
    }

    /// Whether every batch is submitted. If not, none of a later request may be: it could overtake one.
    pub(crate) fn is_submitted(&self) -> bool {
        self.waiting.is_empty() && self.unvalidated.is_empty()
    }

    pub(crate) fn needs_turn(&self) -> bool {
        self.needs_turn
    }

    /// Bytes of the batches as they are stored.
    pub(crate) fn batch_bytes(&self) -> usize {
        self.submitted.iter().map(|one| one.load.bytes as usize).sum()
    }

    /// Whether the response is delayed for uploads to catch up. That slows the producer only if its later
    /// requests wait too.
    pub(crate) fn is_throttled(&self) -> bool {
        self.response.answer.throttle_ms > 0
    }

    /// Submits more batches. If it [needs its turn](Self::needs_turn), that is all of them.
    pub(crate) async fn submit_more(&mut self, call: &Call) {
        self.has_turn = std::mem::replace(&mut self.needs_turn, true);
        self.validate_deferred(call).await;
        let partitions = Vec::from_iter(self.waiting.iter().map(|(_, partition, _)| partition.clone()));
        // Each may have to read from the object store. `submit_in_order` reports a failure.
        let at_once = call.broker.memory.shares.reads_at_once(LOADING_MAX);
        let loading = futures_util::stream::iter(partitions)
            .for_each_concurrent(at_once, |partition| async move { _ = partition.load().await });
        _ = timeout_at(self.deadline.into(), loading).await;
        self.verified = self.verify(call).await;
        let mut waiting = std::mem::take(&mut self.waiting);
        thalweg::internal::burst(|| {
            waiting.retain(|(slot, partition, it)| !self.offer(call, *slot, partition, it))
        });
        self.waiting = waiting;
        if self.has_turn {
            self.submit_in_order(call).await;
        }
    }

    async fn validate_deferred(&mut self, call: &Call) {
        for (slot, partition, bytes, policy) in std::mem::take(&mut self.unvalidated) {
            if Instant::now() >= self.deadline {
                self.response.fail(call, slot, ResponseError::RequestTimedOut);
                continue;
            }
            match validate_blocking(call, bytes, policy).await {
                Ok(batch) if self.waiting.is_empty() && self.offer(call, slot, &partition, &batch) => {}
                Ok(batch) => self.waiting.push((slot, partition, batch)),
                Err(invalid) => self.response.reject(call, slot, invalid),
            }
        }
    }

    /// Has the coordinator verify the waiting batches of a transaction, if there are any.
    async fn verify(&self, call: &Call) -> Option<(ProducerEpoch, Result<Stamp, ResponseError>)> {
        let batches = Vec::from_iter(self.waiting.iter().filter(|(.., it)| it.header.is_transactional()));
        let (id, producer) = (self.transactional_id.as_ref()?, producer_of(&batches.first()?.2.header));
        let participants: Participants = batches
            .iter()
            .map(|(slot, partition, _)| Participant::Partition(self.topic_ids[slot.place.0], partition.index))
            .collect();
        let may_add = call.version >= TRANSACTIONS_V2_SINCE;
        let verifying = transactions::verify(&call.broker.transactions, id, producer, participants, may_add);
        Some((producer, verifying.await))
    }

    /// Waits for each batch's admission. No commit is awaited meanwhile, so that the batches share one.
    async fn submit_in_order(&mut self, call: &Call) {
        let (deadline, mut ended) = (self.deadline, 0);
        for (slot, partition, batch) in std::mem::take(&mut self.waiting) {
            // The batch may be waiting for one of these.
            for one in &mut self.submitted[ended..] {
                one.state = State::Done(one.state.placed(call, deadline).await);
            }
            ended = self.submitted.len();
            let offer = || self.offer(call, slot, &partition, &batch).then_some(());
            let offering = async {
                // A node that is leaving never admits the batch.
                let offered = call.broker.unless_stopping(partition.until_decided(offer)).await;
                offered.unwrap_or(Err(ResponseError::NotLeaderOrFollower))
            };
            let offered = call.alarm.until(deadline, Box::pin(offering)).await;
            if let Err(error) = offered.unwrap_or(Err(ResponseError::RequestTimedOut)) {
                self.response.fail(call, slot, error);
            }
        }
    }

    /// The response, when every batch is durable or has failed, or the request has timed out.
    pub(crate) async fn finish(mut self, call: &Call) -> Response {
        assert!(self.is_submitted(), "every batch was submitted");
        let mut stored = Load::default();
        for mut one in std::mem::take(&mut self.submitted) {
            let awaits_commit = matches!(one.state, State::Uncompared(..)) && one.confirmation.is_some();
            let deadline = if awaits_commit { self.commit_by } else { self.deadline };
            let mut placed = one.state.placed(call, deadline).await;
            // A duplicate waits too: its original may not be committed yet.
            if let (Ok(at), Some(confirmation)) = (placed, &one.confirmation) {
                let committing = Box::pin(confirmation.wait(at.base_offset + one.load.records));
                let committed = call.alarm.until(self.commit_by, committing).await;
                placed = committed.unwrap_or(Err(ResponseError::RequestTimedOut)).map(|()| at);
            }
            match placed {
                Ok(placed) => {
                    let produced = self.response.at(one.slot);
                    produced.base_offset = placed.base_offset as i64;
                    produced.append_time_ms = if one.append_time { placed.appended_ms } else { -1 };
                    stored += one.load;
                    if let Some(end) = one.slot.end.filter(|_| self.transactional_id.is_some()) {
                        call.broker.refused_batches.forget(self.response.partition(one.slot), end);
                    }
                }
                Err(error) => self.response.fail(call, one.slot, error),
            }
        }
        call.broker.metrics.traffic.produced(stored);
        if self.is_throttled() {
            let delay = Duration::from_millis(self.response.answer.throttle_ms as u64);
            call.broker.unless_stopping(tokio::time::sleep(delay)).await;
        }
        self.response
    }
}

fn producer_of(header: &BatchHeader) -> ProducerEpoch {
    ProducerEpoch { id: header.producer_id, epoch: header.producer_epoch }
}

/// For a client that wants no answer: what went wrong, if anything did.
pub(crate) fn failure(answer: &ProduceAnswer) -> Option<String> {
    let error = ResponseError::try_from_code(answer.errors().find(|code| *code != 0)?)?;
    Some(format!("a batch sent with acks=0 was not appended: {error}"))
}
