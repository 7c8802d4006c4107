//! Fetch: batches go out as they are stored. At the end of a log the request waits, and is answered as
//! soon as there is something.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::{FuturesOrdered, FuturesUnordered};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::FetchRequest;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::protocol::StrBytes;
use thalweg::{FetchError, FetchOptions, Fetched, Offset};
use tokio::time::Instant;
use uuid::Uuid;

use crate::batch::Compression;
use crate::metrics::Load;
use crate::protocol::{FetchAnswer, FetchedPartition, FetchedTopic, StoredBatch};
use crate::requests::Call;
use crate::security::{Operation, Resource};
use crate::server::outgoing::Held;
use crate::topics::{Topic, TopicPartition};

/// Largest request, bytes: some 30,000 partitions. It is in memory for as long as it waits for records, and
/// all requests share `limits.requests_bytes_max`.
const REQUEST_BYTES_MAX: usize = 1 << 20;

/// Partitions that are read from at the same time: what one request can have in memory beyond its limit.
const AT_ONCE: usize = 16;

/// How long an object store is waited for if there is something without it; and if there is nothing, longer
/// than one that answers takes, and shorter than clients wait.
const SOME: Duration = Duration::from_millis(500);
const ANY: Duration = Duration::from_secs(10);

/// The first version in which a consumer can read zstd (KIP-110).
const ZSTD_SINCE: i16 = 10;

/// How much of the response's `max_bytes` is used.
struct Budget {
    bytes_max: usize,
    taken: usize,
    /// A batch did not fit into the response.
    is_full: bool,
    /// A batch did not fit into the response or into its partition's limit: waiting would add nothing.
    is_cut: bool,
}

impl Budget {
    fn left(&self) -> usize {
        if self.is_full { 0 } else { self.bytes_max.saturating_sub(self.taken) }
    }

    /// Takes a batch if it fits. The first of a response always does, so that consumers advance (KIP-74).
    fn take(&mut self, bytes: usize, partition_bytes_left: u32) -> bool {
        if self.taken > 0 && bytes > self.left().min(partition_bytes_left as usize) {
            self.is_full |= bytes > self.left();
            self.is_cut = true;
            return false;
        }
        self.taken += bytes;
        true
    }
}

/// A partition that was asked for.
struct Place {
    answer: FetchedPartition,
    partition: Option<Arc<TopicPartition>>,
    next: Offset,
    bytes_max: u32,
    load: Load,
}

/// The answer to a request of so many bytes, and the memory it holds until it is sent.
pub(crate) async fn answer(call: &Call, request: FetchRequest, request_bytes: usize) -> (FetchAnswer, Held) {
    if request_bytes > REQUEST_BYTES_MAX {
        return (refuse(request), Held::default());
    }
    // Sessions (KIP-227) are declined, so only a full fetch can be served: epoch 0 or -1.
    if request.session_epoch > 0 {
        let error = ResponseError::FetchSessionIdNotFound.code();
        return (FetchAnswer { error, ..FetchAnswer::default() }, Held::default());
    }
    // Whoever waits longer is idle.
    let wait = u64::try_from(request.max_wait_ms).unwrap_or(0).min(call.broker.config.limits.idle_ms);
    let wait = Duration::from_millis(wait);
    let deadline = Instant::now() + wait;
    // Who asks for nothing gets one batch all the same, or would never get further (KIP-74).
    let most = request.max_bytes.clamp(1, call.broker.config.limits.fetch_bytes_max as i32) as usize;
    let least = usize::try_from(request.min_bytes).unwrap_or(0).min(most);
    let (topics, mut places) = look_up(call, &request.topics);
    // Decoded it is several times as large as it came, and what follows may take long.
    drop(request);
    let mut held = Held::default();
    let mut budget = Budget { bytes_max: most, taken: 0, is_full: false, is_cut: false };
    collect(&mut places, &mut budget, call, &mut held).await;
    let failed = |places: &[Place]| places.iter().any(|place| place.answer.error != 0);
    while budget.taken < least && !budget.is_cut && !failed(&places) && Instant::now() < deadline {
        let grown = grow(&mut places, &mut budget, deadline).await;
        held.add(call.broker.outgoing.take(grown));
        collect(&mut places, &mut budget, call, &mut held).await;
    }
    let mut sent = Load::default();
    places.iter().for_each(|place| sent += place.load);
    call.broker.metrics.traffic.fetched(sent);
    let mut places = places.into_iter();
    let topics = topics.into_iter().map(|(name, id, count)| FetchedTopic {
        name,
        id,
        partitions: places.by_ref().take(count).map(Place::finish).collect(),
    });
    (FetchAnswer { topics: topics.collect(), ..FetchAnswer::default() }, held)
}

/// Says that the request is wrong, and says it of each partition too: up to version 6 there is no other place
/// for it.
fn refuse(request: FetchRequest) -> FetchAnswer {
    let error = ResponseError::InvalidRequest.code();
    let partition =
        |index| FetchedPartition { index, error, high_watermark: -1, ..FetchedPartition::default() };
    let topics = request.topics.into_iter().map(|asked| FetchedTopic {
        name: asked.topic.0,
        id: asked.topic_id,
        partitions: asked.partitions.iter().map(|one| partition(one.partition)).collect(),
    });
    FetchAnswer { error, topics: topics.collect(), ..FetchAnswer::default() }
}

/// The topics, each with how many of the partitions behind it are its own.
fn look_up(call: &Call, asked: &[FetchTopic]) -> (Vec<(StrBytes, Uuid, usize)>, Vec<Place>) {
    let (mut topics, mut places, mut named) = (Vec::new(), Vec::new(), HashSet::new());
    for asked in asked {
        let (topic, before) = (find(call, &asked.topic, asked.topic_id), places.len());
        // Who names a partition a thousand times would wait there a thousand times.
        let is_new = |one: &&FetchPartition| named.insert((&asked.topic, asked.topic_id, one.partition));
        places.extend(asked.partitions.iter().filter(is_new).map(|one| Place::new(call, &topic, one)));
        topics.push((asked.topic.0.clone(), asked.topic_id, places.len() - before));
    }
    (topics, places)
}

fn find(call: &Call, name: &str, id: Uuid) -> Result<Arc<Topic>, ResponseError> {
    let by_id = !id.is_nil();
    let may = |name: &str| call.access.allows(Operation::Read, Resource::Topic(name));
    if !by_id && !may(name) {
        return Err(ResponseError::TopicAuthorizationFailed);
    }
    let topic = if by_id { call.broker.topics.topic_by_id(id) } else { call.broker.topics.topic(name) };
    match topic {
        Some(topic) if !may(&topic.name) => Err(ResponseError::TopicAuthorizationFailed),
        Some(topic)
            if call.version < ZSTD_SINCE
                && matches!(topic.settings.compression(), Some((Compression::Zstd, _))) =>
        {
            Err(ResponseError::UnsupportedCompressionType)
        }
        Some(topic) => Ok(topic),
        None if by_id => Err(ResponseError::UnknownTopicId),
        None => Err(ResponseError::UnknownTopicOrPartition),
    }
}

/// Reads what is there, as far as the budget and the memory for responses allow.
async fn collect(places: &mut [Place], budget: &mut Budget, call: &Call, held: &mut Held) {
    let mut ready: Vec<_> = places.iter_mut().filter(|place| place.has_more()).collect();
    if ready.is_empty() || budget.left() == 0 {
        return;
    }
    let wanted = ready.iter().map(|place| place.bytes_max as usize).sum::<usize>().min(budget.left());
    let mut memory = call.broker.outgoing.take(wanted);
    // Without any there is still one batch, or a client would never get further.
    let most = memory.bytes().max(1);
    // What is on disk does not wait for an object store.
    ready.sort_by_key(|place| place.is_away());
    let (mut bytes, mut begun) = (0, None);
    'all: while !ready.is_empty() && bytes < most && budget.left() > 0 {
        let away = ready[0].is_away();
        let alike = ready.iter().take_while(|place| place.is_away() == away).count();
        let now: Vec<_> = ready.drain(..alike.min(AT_ONCE).min(most - bytes)).collect();
        let share = ((most - bytes) / now.len()).max(1);
        let reads = now.into_iter().map(|place| place.read(share, false));
        if !away {
            // In the order of the request: clients rotate it, so that each partition gets to be first.
            let mut reads: FuturesOrdered<_> = reads.collect();
            while let Some((place, read)) = reads.next().await {
                bytes += place.take(read, budget);
            }
            continue;
        }
        let mut reads: FuturesUnordered<_> = reads.collect();
        loop {
            let until = *begun.get_or_insert_with(Instant::now) + if bytes > 0 { SOME } else { ANY };
            match tokio::time::timeout_at(until, reads.next()).await {
                Ok(Some((place, read))) => bytes += place.take(read, budget),
                Ok(None) => break,
                // What the store was asked for gets into the cache, and is there for the next request.
                Err(_) => break 'all,
            }
        }
    }
    memory.shrink(bytes);
    held.add(memory);
}

/// Waits until there is something more in one of the partitions; returns how many bytes of it were taken.
async fn grow(places: &mut [Place], budget: &mut Budget, deadline: Instant) -> usize {
    let waiting = places.iter_mut().filter(|place| place.answer.error == 0 && place.bytes_max > 0);
    let most = budget.left();
    let mut reads: FuturesUnordered<_> = waiting.map(|place| place.read(most, true)).collect();
    if reads.is_empty() {
        tokio::time::sleep_until(deadline).await;
        return 0;
    }
    let first = tokio::time::timeout_at(deadline, reads.next()).await.ok().flatten();
    first.map_or(0, |(place, read)| place.take(read, budget))
}

impl Place {
    fn new(call: &Call, topic: &Result<Arc<Topic>, ResponseError>, asked: &FetchPartition) -> Place {
        let found = topic.as_ref().map_err(|error| *error).and_then(|topic| {
            let partition = topic.led(asked.partition)?;
            partition.check_epoch(asked.current_leader_epoch)?;
            match (partition.log_start()..=partition.fetch_end()).contains(&asked.fetch_offset) {
                true => Ok(partition.clone()),
                false if !partition.knows_log_start(call.broker.history.as_deref()) => {
                    Err(ResponseError::NotLeaderOrFollower)
                }
                false => Err(ResponseError::OffsetOutOfRange),
            }
        });
        let error = found.as_ref().err().map_or(0, ResponseError::code);
        Place {
            answer: FetchedPartition { index: asked.partition, error, ..FetchedPartition::default() },
            partition: found.ok(),
            next: Offset(u64::try_from(asked.fetch_offset).unwrap_or(0)),
            bytes_max: u32::try_from(asked.partition_max_bytes).unwrap_or(0).max(1),
            load: Load::default(),
        }
    }

    fn has_more(&self) -> bool {
        let more = |partition: &Arc<TopicPartition>| partition.high_watermark() > self.next.0 as i64;
        self.answer.error == 0 && self.bytes_max > 0 && self.partition.as_ref().is_some_and(more)
    }

    /// Whether the next records are in an object store only.
    fn is_away(&self) -> bool {
        self.partition.as_ref().is_some_and(|partition| (self.next.0 as i64) < partition.local_start())
    }

    /// Reads about `most` bytes, and one batch at least. None if the partition has an error.
    async fn read(&mut self, most: usize, wait: bool) -> (&mut Place, Option<Result<Fetched, FetchError>>) {
        let Some(partition) = &self.partition else { return (self, None) };
        let bytes_max = self.bytes_max.min(u32::try_from(most).unwrap_or(u32::MAX)).max(1);
        let options = FetchOptions { bytes_max, wait, ..FetchOptions::default() };
        if !(wait && partition.commits_later()) {
            let read = partition.log().fetch(self.next, options).await;
            return (self, Some(read));
        }
        // A consumer may be ahead of a new leader's high watermark, and must not wait for a former leader.
        if let Err(error) = partition.committed(self.next.0 + 1).await {
            self.answer.error = error.code();
            return (self, None);
        }
        let read = partition.log().fetch(self.next, options).await;
        (self, Some(read))
    }

    /// Adds the batches that fit to the response; returns how many bytes they have.
    fn take(&mut self, read: Option<Result<Fetched, FetchError>>, budget: &mut Budget) -> usize {
        let (fetched, partition) = match read.zip(self.partition.as_ref()) {
            Some((Ok(fetched), partition)) => (fetched, partition),
            // Clients discard the batches that come with an error. The next request reports the corruption.
            Some((Err(FetchError::CorruptHistory { .. }), _)) if !self.answer.batches.is_empty() => {
                (self.bytes_max, budget.is_cut) = (0, true);
                return 0;
            }
            Some((Err(error), partition)) => {
                self.answer.error = partition.fetch_failed(&error).code();
                return 0;
            }
            None => return 0,
        };
        if let Some(wal) = partition.in_store().filter(|_| !fetched.batches.is_empty()) {
            wal.count_read(!self.is_away());
        }
        self.next = fetched.next;
        let before = budget.taken;
        // An empty batch stands for records that another replica has compacted.
        for batch in fetched.batches.iter().filter(|batch| !batch.body().is_empty()) {
            let bytes = batch.body().len();
            if !budget.take(bytes, self.bytes_max) {
                self.bytes_max = 0;
                break;
            }
            self.bytes_max = self.bytes_max.saturating_sub(u32::try_from(bytes).unwrap_or(u32::MAX));
            let base_offset = batch.base_offset().0 as i64;
            let leader_epoch = partition.epoch_of_batch(batch);
            self.answer.batches.push(StoredBatch { base_offset, leader_epoch, bytes: batch.body_bytes() });
            let (records, cached) = (batch.header().record_count.into(), batch.is_cached().into());
            self.load += Load { records, bytes: bytes as u64, batches: 1, cached };
        }
        // A partition that has filled its limit has as much as it can give.
        budget.is_cut |= self.bytes_max == 0;
        budget.taken - before
    }

    fn finish(self) -> FetchedPartition {
        let (start, end) = match &self.partition {
            Some(partition) => (partition.log_start(), partition.high_watermark()),
            None => (-1, -1),
        };
        // Without transactions everything below the high watermark is decided.
        FetchedPartition {
            high_watermark: end,
            last_stable_offset: end,
            log_start_offset: start,
            ..self.answer
        }
    }
}
