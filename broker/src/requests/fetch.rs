//! Fetch: batches are sent as they are stored. At the end of the log, the request waits for new records.

mod job;
mod lookup;
mod partition;
mod plan;
mod schedule;

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::OptionFuture;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::FetchRequest;
use tokio::time::Instant;

pub(super) use self::job::SavedJobs;
use self::lookup::Lookup;
use self::partition::PartitionFetch;
use self::plan::Plan;
use self::schedule::JOBS_MAX;
use crate::fetch_sessions::{FetchKey, FetchSession, Wanted};
use crate::metrics::Load;
use crate::partition::Isolation;
use crate::protocol::{FetchAnswer, FetchExtra, FetchExtras, FetchedPartition, FetchedTopic};
use crate::requests::Call;
use crate::transport::pool::{Held, Pool};
use crate::transport::unsent::Cursor;

/// Largest request, bytes: some 30,000 partitions. It is in memory for as long as it waits for records, and
/// all requests share `limits.requests_bytes_max`.
const REQUEST_BYTES_MAX: usize = 1 << 20;

/// How long a fetch searches the disk for markers. The next one continues the search.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(2);

/// The longest pause after a fetch that had no memory to wait for records.
const PAUSE_MAX: Duration = Duration::from_millis(250);

/// A response, before it is encoded.
#[derive(Default)]
pub(crate) struct Outcome {
    pub answer: FetchAnswer,
    pub extras: FetchExtras,
    /// For each partition with batches: the size of its filler, and where its stored batches begin.
    pub cursors: Vec<(usize, Cursor)>,
    /// The reservations for the batches.
    pub memory: Vec<Held>,
    /// Until when the connection pauses, in place of the fetch's own wait.
    pub paused_until: Option<std::time::Instant>,
}

impl From<FetchAnswer> for Outcome {
    fn from(answer: FetchAnswer) -> Outcome {
        Outcome { answer, ..Outcome::default() }
    }
}

/// A fetch that has `working` memory waits for records only while no other request waits for that. It then
/// responds early, and its connection pauses, which takes no memory.
pub(crate) async fn answer(
    call: &Call,
    request: FetchRequest,
    request_bytes: usize,
    working: &Held,
) -> Outcome {
    if request_bytes > REQUEST_BYTES_MAX {
        return refuse(&request).into();
    }
    let mut session = match call.broker.fetch_sessions.begin(&call.session, call.version, &request, true) {
        Ok(session) => session,
        Err(error) => return failed(error).into(),
    };
    let mut plan = Plan::new(call, request.min_bytes, request.max_bytes, request.max_wait_ms);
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
    // The decoded request is several times as large as its frame, and the fetch may wait for long.
    drop(request);
    let mut partitions = look_up(call, &rack, wanted, isolation);
    plan.read_available(&mut partitions).await;
    let (pool, mut paused_until) = (call.broker.memory.working.as_ref().filter(|it| it.owns(working)), None);
    while let Some(deadline) = plan.waits_until(&partitions) {
        let waiting = async {
            tokio::select! {
                biased;
                Some(()) = OptionFuture::from(pool.map(Pool::wanted)) => {
                    paused_until = Some(deadline.min(Instant::now() + PAUSE_MAX).into_std());
                }
                Some(changed) = async { Some(session.as_mut()?.changed().await) } => {
                    partitions.extend(look_up(call, &rack, changed, isolation));
                }
                () = plan.wait(&mut partitions, deadline) => {}
            }
        };
        if call.broker.unless_stopping(waiting).await.is_none() || paused_until.is_some() {
            break;
        }
        plan.read_available(&mut partitions).await;
    }
    let jobs = partitions.iter_mut().filter_map(|it| it.job.take().map(|job| (it.key.clone(), job)));
    call.fetch_jobs.save(jobs.collect(), &call.broker.memory.fetch.store);
    if partitions.iter().any(PartitionFetch::needs_search) {
        Box::pin(find_aborted(&mut partitions, call.broker.memory.shares.reads_at_once(JOBS_MAX))).await;
    }
    let paused_until = paused_until.filter(|_| partitions.iter().all(|it| it.answer.batches.is_empty()));
    let outcome = respond(call, &rack, partitions, session.as_deref_mut());
    Outcome { memory: plan.memory.finish(), paused_until, ..outcome }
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

/// In a session, it leaves out the partitions that have not changed.
fn respond(
    call: &Call,
    rack: &str,
    partitions: Vec<PartitionFetch>,
    mut session: Option<&mut FetchSession>,
) -> Outcome {
    let (mut topics, mut extras) = (Vec::<FetchedTopic>::new(), FetchExtras::new());
    let (mut sent, mut position, mut cursors) = (Load::default(), 0, Vec::new());
    for mut partition in partitions {
        let cursor = partition.cursor();
        let (found, has_records) = (partition.finish(), !partition.answer.batches.is_empty());
        if session.as_mut().is_some_and(|session| !session.report(&partition.key, found, has_records)) {
            continue;
        }
        // Clients without sessions return to the leader by themselves.
        if session.is_some() {
            Lookup::new(call, rack).redirect_to_leader(&mut partition);
        }
        let PartitionFetch { key: FetchKey { name, id, .. }, answer, extra, load, .. } = partition;
        cursors.extend(cursor.filter(|_| !answer.batches.is_empty()));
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
    Outcome { extras, cursors, ..FetchAnswer { topics, session_id, ..FetchAnswer::default() }.into() }
}

fn look_up(call: &Call, rack: &str, wanted: Vec<Wanted>, isolation: Isolation) -> Vec<PartitionFetch> {
    let mut lookup = Lookup::new(call, rack);
    let needs_transactions = isolation == Isolation::ReadCommitted && call.broker.transactions.is_in_use();
    let look_up = |wanted| {
        let mut partition = lookup.partition(wanted, isolation);
        partition.needs_transactions = needs_transactions;
        partition.adopt(call.fetch_jobs.take(&partition.key));
        partition
    };
    wanted.into_iter().map(look_up).collect()
}

async fn find_aborted(partitions: &mut [PartitionFetch], at_once: usize) {
    let deadline = Instant::now() + SEARCH_TIMEOUT;
    let with_transactions =
        Vec::from_iter(partitions.iter_mut().filter(|partition| partition.needs_search()));
    let searching =
        futures_util::stream::iter(with_transactions).for_each_concurrent(at_once, |partition| async {
            let Some(replica) = &partition.replica else { return };
            match replica.aborted_among(&mut partition.answer.batches, Some(deadline)).await {
                Ok(aborted) => partition.extra.aborted = aborted,
                Err(error) => (partition.answer.error, partition.answer.batches) = (error.code(), Vec::new()),
            }
        });
    searching.await;
}

/// Reports the error for each partition too, because responses have no top-level error up to version 6.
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
