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
use thalweg::{FetchOptions, Fetched, Offset};
use tokio::time::Instant;
use uuid::Uuid;

use crate::batch::{Compression, filler, transaction_part};
use crate::catalog::Topic;
use crate::metrics::Load;
use crate::partition::{AbortedTransaction, Isolation, Leader};
use crate::protocol::{AbortedTransactions, FetchAnswer, FetchedPartition, FetchedTopic, StoredBatch};
use crate::requests::Call;
use crate::security::{Operation, Resource};
use crate::transport::outgoing::Held;

/// Largest request, bytes: some 30,000 partitions. It is in memory for as long as it waits for records, and
/// all requests share `limits.requests_bytes_max`.
const REQUEST_BYTES_MAX: usize = 1 << 20;

/// Partitions that are read from at the same time: what one request can have in memory beyond its limit.
const AT_ONCE: usize = 16;
/// The same for partitions that wait for an object store. Those that share an object share its requests.
const COLD_AT_ONCE: usize = 64;

/// How long an object store is waited for if there is something without it; and if there is nothing, longer
/// than one that answers takes, and shorter than clients wait.
const SOME: Duration = Duration::from_millis(500);
const ANY: Duration = Duration::from_secs(10);

/// The first version in which a consumer can read zstd (KIP-110).
const ZSTD_SINCE: i16 = 10;

/// How long a fetch searches for markers. The next one continues the search.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(2);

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
    partition: Option<Arc<Leader>>,
    next: Offset,
    bytes_max: u32,
    load: Load,
    isolation: Isolation,
    aborted: Vec<AbortedTransaction>,
    /// The last offset of a stable range without batches, which starts at the requested offset.
    skipped: Option<i64>,
}

/// The answer to a request of so many bytes, its aborted transactions, and the memory it holds until it is
/// sent.
pub(crate) async fn answer(
    call: &Call,
    request: FetchRequest,
    request_bytes: usize,
) -> (FetchAnswer, AbortedTransactions, Held) {
    if request_bytes > REQUEST_BYTES_MAX {
        return (refuse(request), AbortedTransactions::new(), Held::default());
    }
    // Sessions (KIP-227) are declined, so only a full fetch can be served: epoch 0 or -1.
    if request.session_epoch > 0 {
        let error = ResponseError::FetchSessionIdNotFound.code();
        return (
            FetchAnswer { error, ..FetchAnswer::default() },
            AbortedTransactions::new(),
            Held::default(),
        );
    }
    // Whoever waits longer is idle.
    let wait = u64::try_from(request.max_wait_ms).unwrap_or(0).min(call.broker.config.limits.idle_ms);
    let wait = Duration::from_millis(wait);
    let deadline = Instant::now() + wait;
    // Who asks for nothing gets one batch all the same, or would never get further (KIP-74).
    let most = request.max_bytes.clamp(1, call.broker.config.limits.fetch_bytes_max as i32) as usize;
    let least = usize::try_from(request.min_bytes).unwrap_or(0).min(most);
    let isolation = Isolation::of_level(request.isolation_level);
    let (topics, mut places) = look_up(call, &request.topics, isolation);
    // Decoded it is several times as large as it came, and what follows may take long.
    drop(request);
    if isolation == Isolation::ReadCommitted && call.broker.transactions.is_in_use() {
        Box::pin(load_transactions(call, &mut places)).await;
    }
    let mut held = Held::default();
    let mut budget = Budget { bytes_max: most, taken: 0, is_full: false, is_cut: false };
    collect(&mut places, &mut budget, call, &mut held).await;
    let failed = |places: &[Place]| places.iter().any(|place| place.answer.error != 0);
    while budget.taken < least && !budget.is_cut && !failed(&places) && Instant::now() < deadline {
        let grown = grow(&mut places, &mut budget, deadline).await;
        held.add(call.broker.outgoing.take(grown));
        collect(&mut places, &mut budget, call, &mut held).await;
    }
    let aborted = match places.iter().any(Place::has_transactions) {
        true => Box::pin(find_aborted(&mut places)).await,
        false => AbortedTransactions::new(),
    };
    let mut sent = Load::default();
    places.iter().for_each(|place| sent += place.load);
    call.broker.metrics.traffic.fetched(sent);
    let mut places = places.into_iter();
    let topics = topics.into_iter().map(|(name, id, count)| FetchedTopic {
        name,
        id,
        partitions: places.by_ref().take(count).map(Place::finish).collect(),
    });
    (FetchAnswer { topics: topics.collect(), ..FetchAnswer::default() }, aborted, held)
}

async fn load_transactions(call: &Call, places: &mut [Place]) {
    let unknown = places.iter_mut().filter(|it| it.partition.as_ref().is_some_and(|it| !it.is_loaded()));
    let loading = futures_util::stream::iter(Vec::from_iter(unknown)).for_each_concurrent(
        COLD_AT_ONCE,
        |place| async {
            let Some(partition) = &place.partition else { return };
            place.answer.error =
                call.load_transactions(partition).await.err().map_or(0, |error| error.code());
        },
    );
    let _ = tokio::time::timeout(ANY, loading).await;
    for place in places.iter_mut().filter(|it| it.answer.error == 0) {
        if place.partition.as_ref().is_some_and(|partition| !partition.is_loaded()) {
            place.answer.error = ResponseError::NotLeaderOrFollower.code();
        }
    }
}

async fn find_aborted(places: &mut [Place]) -> AbortedTransactions {
    let deadline = Instant::now() + SEARCH_TIMEOUT;
    let with_transactions = Vec::from_iter(places.iter_mut().filter(|place| place.has_transactions()));
    let searching =
        futures_util::stream::iter(with_transactions).for_each_concurrent(COLD_AT_ONCE, |place| async {
            let Some(partition) = &place.partition else { return };
            match partition.aborted_among(&mut place.answer.batches, deadline).await {
                Ok(aborted) => place.aborted = aborted,
                Err(error) => (place.answer.error, place.answer.batches) = (error.code(), Vec::new()),
            }
        });
    searching.await;
    places
        .iter_mut()
        .map(|it| std::mem::take(&mut it.aborted))
        .enumerate()
        .filter(|it| !it.1.is_empty())
        .collect()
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
fn look_up(
    call: &Call,
    asked: &[FetchTopic],
    isolation: Isolation,
) -> (Vec<(StrBytes, Uuid, usize)>, Vec<Place>) {
    let (mut topics, mut places, mut named) = (Vec::new(), Vec::new(), HashSet::new());
    for asked in asked {
        let (topic, before) = (find(call, &asked.topic, asked.topic_id), places.len());
        // Who names a partition a thousand times would wait there a thousand times.
        let is_new = |one: &&FetchPartition| named.insert((&asked.topic, asked.topic_id, one.partition));
        places.extend(asked.partitions.iter().filter(is_new).map(|one| Place::new(&topic, one, isolation)));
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
    let topic = if by_id { call.broker.topics.readable_by_id(id) } else { call.broker.topics.readable(name) };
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
    ready.sort_by_key(|place| place.is_cold());
    let (mut bytes, mut begun) = (0, None);
    'all: while !ready.is_empty() && bytes < most && budget.left() > 0 {
        let cold = ready[0].is_cold();
        let alike = ready.iter().take_while(|place| place.is_cold() == cold).count();
        let now: Vec<_> =
            ready.drain(..alike.min(if cold { COLD_AT_ONCE } else { AT_ONCE }).min(most - bytes)).collect();
        let share = ((most - bytes) / now.len()).max(1);
        let reads = now.into_iter().map(|place| place.read(share, false));
        if !cold {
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
    fn new(topic: &Result<Arc<Topic>, ResponseError>, asked: &FetchPartition, isolation: Isolation) -> Place {
        let found = topic.as_ref().map_err(|error| *error).and_then(|topic| {
            let partition = topic.led(asked.partition)?;
            partition.check_epoch(asked.current_leader_epoch)?;
            partition.check_fetch_offset(asked.fetch_offset).map(|()| partition.clone())
        });
        let error = found.as_ref().err().map_or(0, ResponseError::code);
        Place {
            answer: FetchedPartition { index: asked.partition, error, ..FetchedPartition::default() },
            partition: found.ok(),
            next: Offset(u64::try_from(asked.fetch_offset).unwrap_or(0)),
            bytes_max: u32::try_from(asked.partition_max_bytes).unwrap_or(0).max(1),
            load: Load::default(),
            isolation,
            aborted: Vec::new(),
            skipped: None,
        }
    }

    fn has_transactions(&self) -> bool {
        self.isolation == Isolation::ReadCommitted
            && self.answer.batches.iter().any(|batch| transaction_part(&batch.bytes).is_some())
    }

    fn has_more(&self) -> bool {
        let more = |partition: &Arc<Leader>| partition.visible_end(self.isolation) > self.next.0 as i64;
        self.answer.error == 0 && self.bytes_max > 0 && self.partition.as_ref().is_some_and(more)
    }

    fn is_cold(&self) -> bool {
        self.partition.as_ref().is_some_and(|partition| partition.is_cold(self.next))
    }

    /// Reads about `most` bytes, and one batch at least. None if the partition has an error.
    async fn read(
        &mut self,
        most: usize,
        wait: bool,
    ) -> (&mut Place, Option<Result<Fetched, ResponseError>>) {
        let Some(partition) = &self.partition else { return (self, None) };
        let bytes_max = self.bytes_max.min(u32::try_from(most).unwrap_or(u32::MAX)).max(1);
        let options = FetchOptions { bytes_max, wait, ..FetchOptions::default() };
        let read = partition.read(self.next, options, self.isolation).await;
        (self, Some(read))
    }

    /// Adds the batches that fit to the response; returns how many bytes they have.
    fn take(&mut self, read: Option<Result<Fetched, ResponseError>>, budget: &mut Budget) -> usize {
        let (fetched, partition) = match read.zip(self.partition.as_ref()) {
            Some((Ok(fetched), partition)) => (fetched, partition),
            // Clients discard the batches that come with an error. The next request reports the corruption.
            Some((Err(ResponseError::CorruptMessage), _)) if !self.answer.batches.is_empty() => {
                (self.bytes_max, budget.is_cut) = (0, true);
                return 0;
            }
            Some((Err(error), _)) => {
                self.answer.error = error.code();
                return 0;
            }
            None => return 0,
        };
        let next = fetched.next;
        let is_first = self.answer.batches.is_empty() && self.bytes_max > 0;
        // A replica stores a range that its leader has compacted away as an empty batch.
        let is_gap = self.next < next && fetched.batches.iter().all(|batch| batch.body().is_empty());
        if self.isolation == Isolation::ReadCommitted && is_first && is_gap {
            self.skipped = Some(next.0 as i64 - 1);
        }
        self.next = next.max(self.next);
        let before = budget.taken;
        for batch in &fetched.batches {
            let Some(served) = partition.kafka_batch(batch) else { continue };
            let bytes = served.len();
            if !budget.take(bytes, self.bytes_max) {
                self.bytes_max = 0;
                break;
            }
            self.bytes_max = self.bytes_max.saturating_sub(u32::try_from(bytes).unwrap_or(u32::MAX));
            let base_offset = batch.base_offset().0 as i64;
            let leader_epoch = partition.epoch_of_batch(batch);
            self.answer.batches.push(StoredBatch { base_offset, leader_epoch, bytes: served });
            let (records, cached) = (batch.header().record_count.into(), batch.is_cached().into());
            self.load += Load { records, bytes: bytes as u64, batches: 1, cached };
        }
        // A partition that has filled its limit has as much as it can give.
        budget.is_cut |= self.bytes_max == 0;
        budget.taken - before
    }

    fn finish(mut self) -> FetchedPartition {
        // Compaction keeps the batch before the log's end, but not always that before the last stable offset.
        if let Some(last) = self.skipped.filter(|_| self.answer.error == 0 && self.answer.batches.is_empty())
        {
            self.answer.batches.push(StoredBatch { base_offset: last, leader_epoch: -1, bytes: filler() });
        }
        let has_records = !self.answer.batches.is_empty();
        let offsets = self.partition.map_or(Ok([-1; 3]), |partition| partition.fetch_offsets(has_records));
        if let Err(error) = offsets {
            (self.answer.error, self.answer.batches) = (error.code(), Vec::new());
        }
        let [log_start_offset, last_stable_offset, high_watermark] = offsets.unwrap_or([-1; 3]);
        FetchedPartition { high_watermark, last_stable_offset, log_start_offset, ..self.answer }
    }
}
