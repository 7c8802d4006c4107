//! Produce: each partition's batch is checked, and on its way to the disk before the next request is looked
//! at. The answer waits until all of it would survive a power cut.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::ProduceRequest;
use thalweg::Ack;

use crate::batch::{self, BatchHeader, Compression, check_produced};
use crate::metrics::Load;
use crate::protocol::{ProduceAnswer, ProducedPartition, ProducedTopic};
use crate::requests::Call;
use crate::requests::refusal::Refusal;
use crate::security::{Operation, Resource};
use crate::topics::{Appending, Guarded, Placed, TimestampType, Topic, TopicPartition, now_ms};

/// The first version in which a producer may use zstd (KIP-110).
const ZSTD_SINCE: i16 = 7;

/// A request whose batches are on their way.
pub(crate) struct Producing {
    /// All of it but what is `awaited`.
    answer: ProduceAnswer,
    awaited: Vec<Awaited>,
    deadline: Instant,
}

/// A batch that was taken.
struct Awaited {
    /// Which topic of the answer it is of, and which of its partitions.
    place: (usize, usize),
    stamped: bool,
    load: Load,
    state: State,
}

enum State {
    UnderWay(Guarded),
    Done(Result<Placed, ResponseError>),
    /// Has to wait for others before it can be appended.
    Later(Box<Later>),
}

struct Later {
    partition: Arc<TopicPartition>,
    header: BatchHeader,
    bytes: Bytes,
    ack: Ack,
}

/// Sends every batch on its way.
pub(crate) fn begin(call: &Call, request: &ProduceRequest) -> Producing {
    // With one copy, what is on the disk is on all disks: 1 and -1 (all) mean the same.
    let ack = if request.acks == 0 { Ack::Accepted } else { Ack::Flushed };
    let (mut topics, mut awaited) = (Vec::with_capacity(request.topic_data.len()), Vec::with_capacity(1));
    for data in &request.topic_data {
        let topic = find(call, request, &data.name);
        let mut partitions = Vec::with_capacity(data.partition_data.len());
        for part in &data.partition_data {
            let mut produced = ProducedPartition {
                index: part.index,
                base_offset: -1,
                append_time_ms: -1,
                log_start_offset: -1,
                ..ProducedPartition::default()
            };
            let begun = topic.as_ref().map_err(Refusal::clone).and_then(|topic| {
                let unknown = Refusal::of(ResponseError::UnknownTopicOrPartition);
                let partition = topic.partition(part.index).ok_or(unknown)?;
                produced.log_start_offset = partition.log_start();
                let bytes = part.records.clone().unwrap_or_default();
                append(call, topic, partition, bytes, ack, (topics.len(), partitions.len()))
            });
            match begun {
                Ok(begun) => awaited.push(begun),
                Err(refusal) => refuse(&mut produced, refusal),
            }
            partitions.push(produced);
        }
        topics.push(ProducedTopic { name: data.name.clone(), partitions });
    }
    let deadline = Instant::now() + Duration::from_millis(u64::try_from(request.timeout_ms).unwrap_or(0));
    // The answer is held back while the object store has to catch up.
    let wait = call.broker.history.as_ref().and_then(|history| history.wait());
    let throttle_ms = wait.map_or(0, |wait| wait.as_millis() as i32);
    Producing { answer: ProduceAnswer { topics, throttle_ms }, awaited, deadline }
}

/// A topic, if this request may append to it.
fn find(call: &Call, request: &ProduceRequest, name: &str) -> Result<Arc<Topic>, Refusal> {
    if !(-1..=1).contains(&request.acks) {
        let why = format!("acks={}: 0, 1 or -1", request.acks);
        return Err(Refusal::new(ResponseError::InvalidRequiredAcks, why));
    }
    if request.transactional_id.is_some() {
        return Err(Refusal::new(ResponseError::InvalidRequest, "there are no transactions"));
    }
    if !call.access.allows(Operation::Write, Resource::Topic(name)) {
        return Err(Refusal::of(ResponseError::TopicAuthorizationFailed));
    }
    call.broker.topics.topic(name).ok_or(Refusal::of(ResponseError::UnknownTopicOrPartition))
}

#[cold]
fn refuse(produced: &mut ProducedPartition, refusal: Refusal) {
    (produced.error, produced.message) = (refusal.code(), refusal.message());
}

fn append(
    call: &Call,
    topic: &Topic,
    partition: &Arc<TopicPartition>,
    mut bytes: Bytes,
    ack: Ack,
    place: (usize, usize),
) -> Result<Awaited, Refusal> {
    let now = now_ms();
    let checked = check_produced(&bytes, &topic.rules.limits, now);
    let mut header = checked.map_err(|rejected| Refusal::new(rejected.code(), rejected.to_string()))?;
    let load =
        Load { records: header.count.unsigned_abs().into(), bytes: bytes.len() as u64, ..Load::default() };
    if call.version < ZSTD_SINCE && header.compression() == Ok(Compression::Zstd) {
        let why = format!("zstd needs version {ZSTD_SINCE} of Produce");
        return Err(Refusal::new(ResponseError::UnsupportedCompressionType, why));
    }
    if topic.rules.keys && !batch::all_have_keys(&bytes).unwrap_or(false) {
        let why = "the topic is compacted: every record needs a key";
        return Err(Refusal::new(ResponseError::InvalidRecord, why));
    }
    let stamped = topic.rules.timestamp_type == TimestampType::LogAppendTime;
    if stamped {
        (header.max_timestamp_ms, bytes) = (now, batch::stamp(bytes, now));
    }
    let state = match partition.append(&header, bytes.clone(), ack, now) {
        Appending::UnderWay(under_way) => State::UnderWay(under_way),
        Appending::Done(done) => State::Done(done),
        Appending::Waiting => {
            State::Later(Box::new(Later { partition: partition.clone(), header, bytes, ack }))
        }
    };
    Ok(Awaited { place, stamped, load, state })
}

impl Producing {
    /// Whether every batch is on its way. If not, none of a later request may be: it could overtake one.
    pub(crate) fn has_begun(&self) -> bool {
        !self.awaited.iter().any(|one| matches!(one.state, State::Later(_)))
    }

    /// The answer, when every batch has its place, or the client's patience is over.
    pub(crate) async fn finish(mut self, call: &Call) -> ProduceAnswer {
        let mut stored = Load::default();
        for mut one in self.awaited {
            let placed = match &mut one.state {
                State::UnderWay(under_way) => call.alarm.until(self.deadline, under_way).await,
                State::Done(done) => Some(*done),
                State::Later(later) => {
                    // In a box, for every request would have a place for it.
                    let appending =
                        Box::pin(later.partition.append_later(&later.header, &later.bytes, later.ack));
                    call.alarm.until(self.deadline, appending).await
                }
            };
            let produced = &mut self.answer.topics[one.place.0].partitions[one.place.1];
            match placed.unwrap_or(Err(ResponseError::RequestTimedOut)) {
                Ok(placed) => {
                    produced.base_offset = placed.base_offset as i64;
                    produced.append_time_ms = if one.stamped { placed.appended_ms } else { -1 };
                    stored += one.load;
                }
                Err(error) => refuse(produced, Refusal::of(error)),
            }
        }
        call.broker.metrics.traffic.produced(stored);
        if self.answer.throttle_ms > 0 {
            tokio::time::sleep(Duration::from_millis(self.answer.throttle_ms as u64)).await;
        }
        self.answer
    }
}

/// For a client that wants no answer: what went wrong, if anything did.
pub(crate) fn failure(answer: &ProduceAnswer) -> Option<String> {
    let error = ResponseError::try_from_code(answer.errors().find(|code| *code != 0)?)?;
    Some(format!("a batch sent with acks=0 was not appended: {error}"))
}
