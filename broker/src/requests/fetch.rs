//! Fetch: batches go out as they are stored. At the end of a log the request waits, and is answered as
//! soon as there is something.

mod lookup;
mod place;

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::{FuturesOrdered, FuturesUnordered};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::FetchRequest;
use tokio::time::Instant;

use self::lookup::Lookup;
use self::place::{Budget, Place};
use crate::fetch_sessions::{FetchKey, FetchSession, Wanted};
use crate::metrics::Load;
use crate::partition::Isolation;
use crate::protocol::{FetchAnswer, FetchExtra, FetchExtras, FetchedPartition, FetchedTopic};
use crate::requests::Call;
use crate::transport::outgoing::Held;

/// Largest request, bytes: some 30,000 partitions. It is in memory for as long as it waits for records, and
/// all requests share `limits.requests_bytes_max`.
const REQUEST_BYTES_MAX: usize = 1 << 20;

/// Partitions that are read from at the same time: what one request can have in memory beyond its limit.
const AT_ONCE: usize = 16;
/// The same for partitions that wait for an object store. Those that share an object share its requests.
const COLD_AT_ONCE: usize = 64;
/// Fewer are read if their batches are large. Each read returns a whole one, but the response takes only one.
const BYTES_AT_ONCE: u64 = 64 << 20;

/// How long an object store is waited for if there is something without it; and if there is nothing, longer
/// than one that answers takes, and shorter than clients wait.
const SOME: Duration = Duration::from_millis(500);
const ANY: Duration = Duration::from_secs(10);

/// How long a fetch searches for markers. The next one continues the search.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(2);

/// A batch above this size is read only when there is memory for it.
const LARGE_BYTES: u64 = 2 << 20;
/// How long a fetch waits for that memory before it responds without those partitions.
const LARGE_TIMEOUT: Duration = Duration::from_secs(5);

/// What a response holds until it is sent.
#[derive(Default)]
pub(crate) struct Memory {
    pub batches: Held,
    pub large: Option<Held>,
}

/// The response to a request of so many bytes, and the memory that it holds until it is sent.
pub(crate) async fn answer(
    call: &Call,
    request: FetchRequest,
    request_bytes: usize,
) -> (FetchAnswer, FetchExtras, Memory) {
    if request_bytes > REQUEST_BYTES_MAX {
        return (refuse(&request), FetchExtras::new(), Memory::default());
    }
    let mut session = match call.broker.fetch_sessions.begin(&call.session, call.version, &request, true) {
        Ok(session) => session,
        Err(error) => return (failed(error), FetchExtras::new(), Memory::default()),
    };
    // Whoever waits longer is idle.
    let wait = u64::try_from(request.max_wait_ms).unwrap_or(0).min(call.broker.config.limits.idle_ms);
    let wait = Duration::from_millis(wait);
    let deadline = Instant::now() + wait;
    // Who asks for nothing gets one batch all the same, or would never get further (KIP-74).
    let most = request.max_bytes.clamp(1, call.broker.config.limits.fetch_bytes_max as i32) as usize;
    let least = usize::try_from(request.min_bytes).unwrap_or(0).min(most);
    let isolation = Isolation::of_level(request.isolation_level);
    let rack = request.rack_id.clone();
    let wanted = match &mut session {
        Some(session) => {
            let mut lookup = Lookup::new(call, &rack);
            session.recheck(|wanted| lookup.offsets(wanted));
            session.active()
        }
        None => Wanted::all_of(&request),
    };
    // Decoded it is several times as large as it came, and what follows may take long.
    drop(request);
    let mut places = look_up(call, &rack, wanted, isolation).await;
    let mut held = Memory::default();
    let mut budget = Budget { bytes_max: most, taken: 0, is_full: false, is_cut: false };
    collect(&mut places, &mut budget, call, &mut held).await;
    while budget.taken < least
        && !budget.is_cut
        && places.iter().all(Place::is_served)
        && Instant::now() < deadline
    {
        tokio::select! {
            biased;
            Some(changed) = async { Some(session.as_mut()?.changed().await) } => {
                places.extend(look_up(call, &rack, changed, isolation).await);
            }
            grown = grow(&mut places, &mut budget, deadline) => {
                held.batches.add(call.broker.outgoing.take(grown));
            }
        }
        collect(&mut places, &mut budget, call, &mut held).await;
    }
    if places.iter().any(Place::has_transactions) {
        Box::pin(find_aborted(&mut places)).await;
    }
    let (answer, extras) = respond(call, &rack, places, session.as_deref_mut());
    (answer, extras, held)
}

/// The empty response for a consumer over its quota. Its session takes the request's changes all the same.
pub(crate) fn throttled(call: &Call, request: &FetchRequest, request_bytes: usize) -> FetchAnswer {
    if request_bytes > REQUEST_BYTES_MAX {
        return refuse(request);
    }
    match call.broker.fetch_sessions.begin(&call.session, call.version, request, false) {
        Ok(session) => FetchAnswer { session_id: session.map_or(0, |it| it.id), ..FetchAnswer::default() },
        Err(error) => failed(error),
    }
}

fn failed(error: ResponseError) -> FetchAnswer {
    FetchAnswer { error: error.code(), ..FetchAnswer::default() }
}

/// In a session, it leaves out the partitions of which the consumer knows everything.
fn respond(
    call: &Call,
    rack: &str,
    places: Vec<Place>,
    mut session: Option<&mut FetchSession>,
) -> (FetchAnswer, FetchExtras) {
    let (mut topics, mut extras) = (Vec::<FetchedTopic>::new(), FetchExtras::new());
    let (mut sent, mut position) = (Load::default(), 0);
    for mut place in places {
        let (found, has_records) = (place.finish(), !place.answer.batches.is_empty());
        if session.as_mut().is_some_and(|session| !session.report(&place.key, found, has_records)) {
            continue;
        }
        // Clients without sessions return to the leader by themselves.
        if session.is_some() {
            Lookup::new(call, rack).redirect_to_leader(&mut place);
        }
        let Place { key: FetchKey { name, id, .. }, answer, extra, load, .. } = place;
        match topics.last_mut().filter(|topic| topic.id == id && topic.name == name) {
            Some(topic) => topic.partitions.push(answer),
            None => topics.push(FetchedTopic { name, id, partitions: vec![answer] }),
        }
        extras.extend((extra != FetchExtra::default()).then_some((position, extra)));
        position += 1;
        sent += load;
    }
    call.broker.metrics.traffic.fetched(sent);
    let session_id = session.map_or(0, |session| {
        session.used_at = Instant::now();
        session.id
    });
    (FetchAnswer { topics, session_id, ..FetchAnswer::default() }, extras)
}

async fn look_up(call: &Call, rack: &str, wanted: Vec<Wanted>, isolation: Isolation) -> Vec<Place> {
    let mut lookup = Lookup::new(call, rack);
    let mut places = Vec::from_iter(wanted.into_iter().map(|wanted| lookup.place(wanted, isolation)));
    if isolation == Isolation::ReadCommitted && call.broker.transactions.is_in_use() {
        Box::pin(load_transactions(call, &mut places)).await;
    }
    places
}

async fn load_transactions(call: &Call, places: &mut [Place]) {
    let unknown = Vec::from_iter(places.iter_mut().filter(|place| place.unloaded_leader().is_some()));
    let loading = futures_util::stream::iter(unknown).for_each_concurrent(COLD_AT_ONCE, |place| async {
        let Some(leader) = place.unloaded_leader() else { return };
        place.answer.error = call.load_transactions(leader).await.err().map_or(0, |error| error.code());
    });
    let _ = tokio::time::timeout(ANY, loading).await;
    for place in places.iter_mut().filter(|it| it.answer.error == 0 && it.unloaded_leader().is_some()) {
        place.answer.error = ResponseError::NotLeaderOrFollower.code();
    }
}

async fn find_aborted(places: &mut [Place]) {
    let deadline = Instant::now() + SEARCH_TIMEOUT;
    let with_transactions = Vec::from_iter(places.iter_mut().filter(|place| place.has_transactions()));
    let searching =
        futures_util::stream::iter(with_transactions).for_each_concurrent(COLD_AT_ONCE, |place| async {
            let Some(partition) = &place.partition else { return };
            match partition.aborted_among(&mut place.answer.batches, deadline).await {
                Ok(aborted) => place.extra.aborted = aborted,
                Err(error) => (place.answer.error, place.answer.batches) = (error.code(), Vec::new()),
            }
        });
    searching.await;
}

/// Says that the request is wrong, and says it of each partition too: up to version 6 there is no other place
/// for it.
fn refuse(request: &FetchRequest) -> FetchAnswer {
    let error = ResponseError::InvalidRequest.code();
    let partition =
        |index| FetchedPartition { index, error, high_watermark: -1, ..FetchedPartition::default() };
    let topics = request.topics.iter().map(|asked| FetchedTopic {
        name: asked.topic.0.clone(),
        id: asked.topic_id,
        partitions: asked.partitions.iter().map(|one| partition(one.partition)).collect(),
    });
    FetchAnswer { error, topics: topics.collect(), ..FetchAnswer::default() }
}

/// Reads what is there, as far as the budget and the memory for responses allow.
async fn collect(places: &mut [Place], budget: &mut Budget, call: &Call, held: &mut Memory) {
    let mut ready: Vec<_> = places.iter_mut().filter(|place| place.has_more()).collect();
    if ready.is_empty() || budget.left() == 0 {
        return;
    }
    if !reserve_large(&ready, budget.taken, call, held).await {
        ready.retain(|place| place.expected_bytes() <= LARGE_BYTES);
        budget.is_cut = true;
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
        let mut expected = 0;
        let alike = ready.iter().take_while(|place| {
            let has_room = expected < BYTES_AT_ONCE;
            expected += place.expected_bytes();
            has_room && place.is_cold() == cold
        });
        let alike = alike.take(if cold { COLD_AT_ONCE } else { AT_ONCE }).count();
        let now: Vec<_> = ready.drain(..alike.min(most - bytes)).collect();
        let share = ((most - bytes) / now.len()).max(1);
        let reads = now.into_iter().map(|place| place.read(share, false));
        if !cold {
            // In order: the client or its session rotates that, so that each partition gets to be first.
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
    held.batches.add(memory);
    held.large.iter_mut().for_each(|large| large.shrink(budget.taken));
}

/// Reserves memory for the large batches that are expected. Returns whether they may be read.
async fn reserve_large(ready: &[&mut Place], taken: usize, call: &Call, held: &mut Memory) -> bool {
    let sizes = || ready.iter().map(|place| place.expected_bytes()).filter(|bytes| *bytes > LARGE_BYTES);
    let Some(largest) = sizes().max() else { return true };
    // A response with records is sent instead, so that no fetch waits while it holds memory.
    if taken > 0 {
        return false;
    }
    let bytes = sizes().sum::<u64>().min(BYTES_AT_ONCE + largest) as usize;
    held.large =
        Box::pin(tokio::time::timeout(LARGE_TIMEOUT, call.broker.large_batches.wait(bytes))).await.ok();
    held.large.is_some()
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
