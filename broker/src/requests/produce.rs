//! Produce: each partition's batch is validated and submitted to the engine before the next request is
//! looked at. The response waits until every batch is durable.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::StreamExt;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::{ProduceRequest, TransactionalId};
use thalweg::Ack;
use tokio::time::timeout_at;
use uuid::Uuid;

use crate::batch::{BatchHeader, Compression, Invalid, Policy, Validated, validate};
use crate::catalog::Topic;
use crate::metrics::Load;
use crate::partition::{Appending, Confirmation, Guarded, Leader, Placed};
use crate::producers::{ProducerEpoch, Stamp};
use crate::protocol::{ProduceAnswer, ProducedPartition, ProducedTopic, RecordErrors};
use crate::refusal::Refusal;
use crate::requests::Call;
use crate::requests::refused_batches::{Sequences, refusal_of};
use crate::requests::spreading::InFlight;
use crate::security::{Operation, Resource};
use crate::transactions::{self, Participant, Participants};

/// The first version in which a producer may use zstd (KIP-110).
const ZSTD_SINCE: i16 = 7;

/// The first version whose producers leave it to the broker to add a partition to a transaction (KIP-890).
const ADDS_PARTITIONS_SINCE: i16 = 12;

/// Bytes that one request may decompress on the thread that serves other clients too: a few milliseconds.
/// The rest of the request is validated on a blocking thread.
const INLINE_BUDGET: usize = 4 << 20;

/// Kafka applies a request's timeout to replication only, so a short one must not fail a local write.
const TIMEOUT_MIN: Duration = Duration::from_secs(30);

/// Some clients send a timeout of 0.
const COMMIT_TIMEOUT_MIN: Duration = Duration::from_secs(1);

/// A response names the invalid records of at most this many batches.
const NAMED_BATCHES_MAX: usize = 32;
/// Partitions whose producer state one request loads at once.
const LOADING_MAX: usize = 64;

/// A request whose batches are being appended.
pub(crate) struct Producing {
    /// Complete except for the `pending` batches.
    answer: ProduceAnswer,
    invalid: RecordErrors,
    pending: Vec<Pending>,
    ack: Ack,
    /// The engine's limit, which may be below a topic's.
    batch_bytes_max: u32,
    began_at: Instant,
    deadline: Instant,
    acks: i16,
    /// When to stop waiting for the other replicas or for the object store.
    commit_by: Instant,
    /// See `RefusedBatches::drained_at`.
    drained_at: Instant,
    /// Whether the batches that are left can be submitted only when all earlier requests have ended.
    needs_turn: bool,
    transactional_id: Option<TransactionalId>,
    /// The ids of the response's topics, in a transaction.
    topic_ids: Vec<Uuid>,
    _in_flight: Option<InFlight>,
}

/// A batch whose outcome is not in the response yet.
struct Pending {
    /// The position of its topic and of its partition in the response.
    place: (usize, usize),
    append_time: bool,
    load: Load,
    sequences: Option<Sequences>,
    state: State,
    confirmation: Option<Confirmation>,
}

/// The rare states are boxed, to keep the common ones small.
enum State {
    InFlight(Guarded),
    Done(Result<Placed, ResponseError>),
    /// It has to wait for the partition's producer state, for an earlier batch of its producer, for
    /// room in the write buffer, or for its transaction's coordinator.
    Blocked(Box<(Arc<Leader>, Validated)>),
    /// It is over the request's `INLINE_BUDGET`.
    Unvalidated(Box<(Arc<Leader>, Bytes, Policy)>),
}

impl State {
    /// None if the batch is blocked.
    fn of(appending: Appending) -> Option<State> {
        match appending {
            Appending::UnderWay(append) => Some(State::InFlight(append)),
            Appending::Done(done) => Some(State::Done(done)),
            Appending::Waiting => None,
        }
    }

    /// The partition and the batch, if that is blocked.
    fn blocked(&self) -> Option<&(Arc<Leader>, Validated)> {
        if let State::Blocked(blocked) = self { Some(blocked) } else { None }
    }
}

/// Validates and submits every batch that can be without waiting.
pub(crate) fn begin(call: &Call, request: &ProduceRequest) -> Producing {
    let (now, timeout) =
        (Instant::now(), Duration::from_millis(u64::try_from(request.timeout_ms).unwrap_or(0)));
    // The response is delayed while the object store has to catch up.
    let wait = call.broker.history.as_ref().and_then(|history| history.wait());
    let throttle_ms = wait.map_or(0, |wait| wait.as_millis() as i32);
    let mut producing = Producing {
        answer: ProduceAnswer { topics: Vec::with_capacity(request.topic_data.len()), throttle_ms },
        invalid: RecordErrors::new(),
        pending: Vec::with_capacity(1),
        ack: if request.acks == 0 { Ack::Accepted } else { Ack::Flushed },
        batch_bytes_max: call.broker.log.limits().batch_bytes_max,
        began_at: now,
        deadline: now + timeout.max(TIMEOUT_MIN),
        acks: request.acks,
        commit_by: now + timeout.max(COMMIT_TIMEOUT_MIN),
        drained_at: call.refused_batches.drained_at(),
        needs_turn: false,
        transactional_id: request.transactional_id.clone(),
        topic_ids: Vec::new(),
        _in_flight: call.spreading.as_ref().map(|it| it.begin_request()),
    };
    let mut budget = Some(INLINE_BUDGET);
    for (topic_at, data) in request.topic_data.iter().enumerate() {
        let topic = find(call, request, &data.name);
        if request.transactional_id.is_some() {
            producing.topic_ids.push(topic.as_ref().map(|topic| topic.id).unwrap_or_default());
        }
        let partitions = data.partition_data.iter().map(|part| ProducedPartition {
            index: part.index,
            base_offset: -1,
            append_time_ms: -1,
            log_start_offset: -1,
            ..ProducedPartition::default()
        });
        producing
            .answer
            .topics
            .push(ProducedTopic { name: data.name.clone(), partitions: partitions.collect() });
        for (at, part) in data.partition_data.iter().enumerate() {
            let (place, bytes) = ((topic_at, at), part.records.clone().unwrap_or_default());
            let found = topic.as_ref().map_err(Refusal::clone).and_then(|topic| {
                let partition = topic.led(part.index).map_err(Refusal::of)?;
                if request.acks == -1 {
                    partition.check_can_commit().map_err(Refusal::of)?;
                }
                call.spreading.iter().try_for_each(|it| it.admit(call, topic, part.index, &bytes))?;
                Ok((partition, topic.policy()))
            });
            let found = call.refused_batches.keep_order((&data.name, part.index), &bytes, found);
            match found.and_then(|found| check_features(call, request, &bytes).map(|()| found)) {
                Ok((partition, policy)) => producing.add(place, partition, bytes, policy, &mut budget),
                Err(refusal) => producing.refuse(place, refusal),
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

/// Rejects a batch that uses what its request does not allow.
fn check_features(call: &Call, request: &ProduceRequest, bytes: &[u8]) -> Result<(), Refusal> {
    // Validation reports a malformed header.
    let Ok(header) = BatchHeader::read(bytes) else { return Ok(()) };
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

/// Validates a batch on a blocking thread, however much work that is.
async fn validate_blocking(call: &Call, bytes: Bytes, policy: Policy) -> Result<Validated, Invalid> {
    // The semaphore is never closed.
    let permit = call.broker.validators.clone().acquire_owned().await;
    let now = call.broker.log.clock().now_ms();
    let validating = thalweg_remote::threads::spawn_blocking(move || {
        let _permit = permit;
        validate(&bytes, &policy, now, &mut { usize::MAX })
    });
    validating.await.ok().and_then(Result::transpose).unwrap_or_else(|| {
        let message = "batch validation was interrupted; send the batch again".to_owned();
        Err(Invalid { code: ResponseError::UnknownServerError, message, records: Vec::new() })
    })
}

impl Producing {
    /// Validates and submits a batch. Once one is over the `budget` that becomes none and all later ones
    /// are deferred too, so that they keep their order.
    fn add(
        &mut self,
        place: (usize, usize),
        partition: &Arc<Leader>,
        bytes: Bytes,
        policy: Policy,
        budget: &mut Option<usize>,
    ) {
        self.produced(place).log_start_offset = partition.log_start();
        let now = partition.clock.now_ms();
        match budget.as_mut().map_or(Ok(None), |budget| validate(&bytes, &policy, now, budget)) {
            Ok(Some(batch)) => self.submit(place, partition, batch, &policy),
            Err(invalid) => self.reject(place, invalid),
            Ok(None) => {
                (*budget, self.needs_turn) = (None, true);
                let sequences = Sequences::read(&bytes);
                let state = State::Unvalidated(Box::new((partition.clone(), bytes, policy)));
                self.pending.push(Pending {
                    place,
                    append_time: false,
                    load: Load::default(),
                    sequences,
                    state,
                    confirmation: None,
                });
            }
        }
    }

    fn submit(&mut self, place: (usize, usize), partition: &Arc<Leader>, batch: Validated, policy: &Policy) {
        let Validated { header, bytes } = &batch;
        if let Err(refusal) = partition.check_size(bytes.len(), self.batch_bytes_max) {
            return self.refuse(place, refusal);
        }
        let load = Load {
            records: header.count.unsigned_abs().into(),
            bytes: bytes.len() as u64,
            ..Load::default()
        };
        let now = if policy.append_time { header.max_timestamp_ms } else { partition.clock.now_ms() };
        let (sequences, append_time) = (Sequences::of(header), policy.append_time);
        let may_overtake = sequences.is_some() && !partition.was_published_before(self.drained_at);
        self.needs_turn |= may_overtake;
        let appending = match may_overtake || partition.needs_verification(header) {
            true => Appending::Waiting,
            false => partition.append(header, bytes.clone(), self.ack, now, None),
        };
        let state =
            State::of(appending).unwrap_or_else(|| State::Blocked(Box::new((partition.clone(), batch))));
        let confirmation = partition.confirmation(self.acks);
        self.pending.push(Pending { place, append_time, load, sequences, state, confirmation });
    }

    fn produced(&mut self, place: (usize, usize)) -> &mut ProducedPartition {
        &mut self.answer.topics[place.0].partitions[place.1]
    }

    #[cold]
    fn refuse(&mut self, place: (usize, usize), refusal: Refusal) {
        let produced = self.produced(place);
        (produced.error, produced.message) = (refusal.code(), refusal.message());
    }

    /// Refuses a batch that was admitted but may not be in the log, and so those in flight behind it.
    #[cold]
    fn fail(&mut self, call: &Call, place: (usize, usize), batch: Option<Sequences>, error: ResponseError) {
        let refusal = refusal_of(error, call.version);
        call.refused_batches.remember(partition_at(&self.answer, place), batch, refusal.error());
        self.refuse(place, refusal);
    }

    #[cold]
    fn reject(&mut self, place: (usize, usize), invalid: Invalid) {
        self.refuse(place, Refusal::new(invalid.code, invalid.message));
        if !invalid.records.is_empty() && self.invalid.len() < NAMED_BATCHES_MAX {
            self.invalid.insert(place, invalid.records);
        }
    }

    /// Whether every batch is submitted. If not, none of a later request may be: it could overtake one.
    pub(crate) fn has_begun(&self) -> bool {
        self.pending.iter().all(|one| matches!(one.state, State::InFlight(_) | State::Done(_)))
    }

    pub(crate) fn needs_turn(&self) -> bool {
        self.needs_turn
    }

    /// Submits more batches. If it [needs its turn](Self::needs_turn), that is all of them.
    pub(crate) async fn submit_more(&mut self, call: &Call) {
        let has_turn = std::mem::replace(&mut self.needs_turn, true);
        if has_turn {
            call.refused_batches.set_drained(self.began_at);
            self.inherit_failures(call);
            self.submit_deferred(call).await;
        }
        let verified = self.submit_blocked(call).await;
        if has_turn && !self.has_begun() {
            self.append_blocked(call, verified).await;
        }
        // The next request must know of them.
        for one in std::mem::take(&mut self.pending) {
            match one.state {
                State::Done(Err(error)) => self.fail(call, one.place, one.sequences, error),
                _ => self.pending.push(one),
            }
        }
    }

    /// Bytes of the batches as they are stored.
    pub(crate) fn batch_bytes(&self) -> usize {
        self.pending.iter().map(|one| one.load.bytes as usize).sum()
    }

    /// Whether the response is delayed for uploads to catch up. That slows the producer only if its later
    /// requests wait too.
    pub(crate) fn is_throttled(&self) -> bool {
        self.answer.throttle_ms > 0
    }

    /// Fails the batches whose predecessors have failed while this request waited.
    fn inherit_failures(&mut self, call: &Call) {
        for one in &mut self.pending {
            if let (State::Blocked(_) | State::Unvalidated(_), Some(batch)) = (&one.state, one.sequences)
                && let Some(error) =
                    call.refused_batches.take_earlier(partition_at(&self.answer, one.place), batch)
            {
                one.state = State::Done(Err(error));
            }
        }
    }

    /// Validates and submits the deferred batches, in order.
    async fn submit_deferred(&mut self, call: &Call) {
        for one in std::mem::take(&mut self.pending) {
            let State::Unvalidated(deferred) = one.state else {
                self.pending.push(one);
                continue;
            };
            let (partition, bytes, policy) = *deferred;
            if Instant::now() >= self.deadline {
                self.fail(call, one.place, one.sequences, ResponseError::RequestTimedOut);
                continue;
            }
            match validate_blocking(call, bytes, policy).await {
                Ok(batch) => self.submit(one.place, &partition, batch, &policy),
                Err(invalid) => self.reject(one.place, invalid),
            }
        }
    }

    /// Has the coordinator verify the blocked batches of a transaction, if there are any.
    async fn verify(&self, call: &Call) -> Option<(ProducerEpoch, Result<Stamp, ResponseError>)> {
        let blocked = self.pending.iter().filter_map(|one| Some((one.place, one.state.blocked()?)));
        let blocked = Vec::from_iter(blocked.filter(|(_, (_, batch))| batch.header.is_transactional()));
        let (id, producer) = (self.transactional_id.as_ref()?, producer_of(&blocked.first()?.1.1.header));
        let participants: Participants = blocked
            .iter()
            .map(|(place, (it, _))| Participant::Partition(self.topic_ids[place.0], it.index))
            .collect();
        let may_add = call.version >= ADDS_PARTITIONS_SINCE;
        Some((
            producer,
            transactions::verify(&call.broker.transactions, id, producer, participants, may_add).await,
        ))
    }

    /// Submits the batches that wait only for their partition's producer state or for their coordinator.
    async fn submit_blocked(&mut self, call: &Call) -> Option<Stamp> {
        let unknown =
            Vec::from_iter(self.pending.iter().filter_map(|one| Some(one.state.blocked()?.0.clone())));
        // Each may have to read from the object store. `append_blocked` reports a failure.
        let loading = futures_util::stream::iter(unknown)
            .for_each_concurrent(LOADING_MAX, |partition| async move { _ = partition.load().await });
        _ = timeout_at(self.deadline.into(), loading).await;
        let verified = self.verify(call).await;
        self.inherit_failures(call);
        thalweg::burst(|| {
            for one in &mut self.pending {
                let Some((partition, Validated { header, bytes })) = one.state.blocked() else { continue };
                let now = if one.append_time { header.max_timestamp_ms } else { partition.clock.now_ms() };
                let stamp = match verified.filter(|_| header.is_transactional()) {
                    Some((producer, _)) if producer_of(header) != producer => {
                        Err(ResponseError::InvalidRecord)
                    }
                    verified => verified.map(|(_, stamp)| stamp).transpose(),
                };
                let appending = match stamp {
                    Ok(stamp) => partition.append(header, bytes.clone(), self.ack, now, stamp),
                    Err(error) => Appending::Done(Err(error)),
                };
                if let Some(state) = State::of(appending) {
                    one.state = state;
                }
            }
        });
        verified?.1.ok()
    }

    /// Appends the blocked batches in order, before any commit is awaited, so that they share their commits.
    async fn append_blocked(&mut self, call: &Call, verified: Option<Stamp>) {
        for one in &mut self.pending {
            let placed = match &mut one.state {
                // A blocked batch may be waiting for this one.
                State::InFlight(append) => call.alarm.until(self.deadline, append).await,
                State::Blocked(blocked) => {
                    let (partition, Validated { header, bytes }) = &**blocked;
                    let appending = Box::pin(partition.append_later(header, bytes, self.ack, verified));
                    call.alarm.until(self.deadline, appending).await
                }
                _ => continue,
            };
            one.state = State::Done(placed.unwrap_or(Err(ResponseError::RequestTimedOut)));
        }
    }

    /// The response, when every batch is durable or has failed, or the request has timed out. It must
    /// [have begun](Self::has_begun).
    pub(crate) async fn finish(mut self, call: &Call) -> (ProduceAnswer, RecordErrors) {
        let mut stored = Load::default();
        for mut one in std::mem::take(&mut self.pending) {
            let placed = match &mut one.state {
                State::InFlight(append) => call.alarm.until(self.deadline, append).await,
                State::Done(done) => Some(*done),
                State::Blocked(_) | State::Unvalidated(_) => unreachable!("every batch was submitted"),
            };
            let mut placed = placed.unwrap_or(Err(ResponseError::RequestTimedOut));
            // A duplicate waits too: its original may not be committed yet.
            if let (Ok(at), Some(confirmation)) = (placed, &one.confirmation) {
                let committing = Box::pin(confirmation.wait(at.base_offset + one.load.records));
                let committed = call.alarm.until(self.commit_by, committing).await;
                placed = committed.unwrap_or(Err(ResponseError::RequestTimedOut)).map(|()| at);
            }
            match placed {
                Ok(placed) => {
                    let produced = self.produced(one.place);
                    produced.base_offset = placed.base_offset as i64;
                    produced.append_time_ms = if one.append_time { placed.appended_ms } else { -1 };
                    stored += one.load;
                }
                Err(error) => self.fail(call, one.place, one.sequences, error),
            }
        }
        call.broker.metrics.traffic.produced(stored);
        if self.answer.throttle_ms > 0 {
            tokio::time::sleep(Duration::from_millis(self.answer.throttle_ms as u64)).await;
        }
        (self.answer, self.invalid)
    }
}

fn producer_of(header: &BatchHeader) -> ProducerEpoch {
    ProducerEpoch { id: header.producer_id, epoch: header.producer_epoch }
}

/// The topic's name and the partition's index at a position in the response.
fn partition_at(answer: &ProduceAnswer, place: (usize, usize)) -> (&str, i32) {
    let topic = &answer.topics[place.0];
    (&topic.name, topic.partitions[place.1].index)
}

/// For a client that wants no answer: what went wrong, if anything did.
pub(crate) fn failure(answer: &ProduceAnswer) -> Option<String> {
    let error = ResponseError::try_from_code(answer.errors().find(|code| *code != 0)?)?;
    Some(format!("a batch sent with acks=0 was not appended: {error}"))
}
