//! The work for one partition that may need an object store. It runs in the background.
//!
//! A job outlives its fetch, and the connection's next fetch adopts it. So a store that is slower than every
//! fetch still delivers, and one that hangs has a single read for each partition of a consumer.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use kafka_protocol::ResponseError;
use thalweg::{FetchOptions, Fetched, Offset};
use thalweg_io::mutex::lock;
use tokio::task::{JoinError, JoinSet};
use tokio::time::{Instant, sleep};

use crate::batch::transaction_part;
use crate::fetch_sessions::FetchKey;
use crate::partition::{AbortedTransaction, Isolation, ReadOutcome, ReadReplica};
use crate::transport::pool::{Held, Pool};

/// How long a job waits for a fetch of its partition.
const ADOPTION_TIMEOUT: Duration = Duration::from_secs(5);
/// The same, while reads wait for the memory of jobs.
const CONTENDED_TIMEOUT: Duration = Duration::from_millis(500);
/// The most jobs that a connection keeps between two fetches.
const SAVED_MAX: usize = 256;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// It loads the leader's open transactions, which a `read_committed` consumer needs before any read.
    Load,
    /// It reads within the consumer's limits.
    Read,
    /// It reads the batch that starts a response, and may exceed those limits. A connection has only one.
    First,
}

/// Where a job reads.
#[derive(Clone)]
pub(super) struct Position {
    pub replica: ReadReplica,
    pub offset: Offset,
    pub isolation: Isolation,
}

pub(super) struct Found {
    pub read: ReadOutcome,
    /// None if the consumer has no transactions to tell apart.
    pub aborted: Option<Vec<AbortedTransaction>>,
    /// The reservation for the batches.
    pub memory: Held,
}

/// Dropping it cancels it.
pub(super) struct Job {
    pub kind: Kind,
    /// The room in a response that its batches may need.
    pub bytes_max: usize,
    /// Whether the present fetch has started it.
    pub is_new: bool,
    /// None while it runs.
    pub outcome: Option<Result<Found, ResponseError>>,
    position: Position,
    task: JoinSet<Result<Found, ResponseError>>,
}

async fn run(
    kind: Kind,
    position: Position,
    bytes_max: usize,
    mut memory: Held,
) -> Result<Found, ResponseError> {
    let Position { replica, offset, isolation } = position;
    if let (Kind::Load, Some(leader)) = (kind, replica.leader()) {
        leader.load().await?;
        return Ok(Found { read: ReadOutcome::Batches(Fetched::default()), aborted: None, memory });
    }
    let options = FetchOptions { bytes_max: bytes_max as u32, ..FetchOptions::default() };
    let (read, mut aborted) = (replica.read(offset, options, isolation).await?, None);
    // The markers may be in the store too.
    if let (ReadOutcome::Batches(fetched), Isolation::ReadCommitted) = (&read, isolation) {
        let mut batches = Vec::from_iter(fetched.batches.iter().filter_map(|it| replica.kafka_batch(it)));
        if batches.iter().any(|batch| transaction_part(&batch.bytes).is_some()) {
            aborted = Some(replica.aborted_among(&mut batches, None).await?);
        }
    }
    if matches!(read, ReadOutcome::TooLarge { .. }) {
        memory = Held::default();
    }
    Ok(Found { read, aborted, memory })
}

impl Job {
    /// It reads once it has its `memory`.
    pub(super) fn start(
        kind: Kind,
        position: Position,
        bytes_max: usize,
        memory: impl Future<Output = Held> + Send + 'static,
    ) -> Box<Job> {
        let (mut task, from) = (JoinSet::new(), position.clone());
        task.spawn(Box::pin(async move { run(kind, from, bytes_max, memory.await).await }));
        Box::new(Job { kind, bytes_max, is_new: true, outcome: None, position, task })
    }

    pub(super) fn is_at(&self, other: &Position) -> bool {
        let Position { replica, offset, isolation } = &self.position;
        replica.is(&other.replica) && (*offset, *isolation) == (other.offset, other.isolation)
    }

    pub(super) fn is_running(&self) -> bool {
        self.outcome.is_none()
    }

    /// Takes the outcome from the task, if that has ended.
    pub(super) fn poll(&mut self) {
        if let Some(joined) = self.task.try_join_next() {
            self.end(joined);
        }
    }

    /// Waits for the outcome. It may be cancelled.
    pub(super) async fn join(&mut self) {
        if let Some(joined) = self.task.join_next().await {
            self.end(joined);
        }
    }

    fn end(&mut self, joined: Result<Result<Found, ResponseError>, JoinError>) {
        let outcome = joined.unwrap_or(Err(ResponseError::KafkaStorageError));
        if !matches!(outcome, Ok(Found { read: ReadOutcome::Batches(_), .. })) {
            self.bytes_max = 0;
        }
        self.outcome = Some(outcome);
    }
}

#[derive(Default)]
struct Saved {
    /// Each with the time at which it was saved.
    jobs: BTreeMap<FetchKey, (Instant, Box<Job>)>,
    has_expired: bool,
    /// Whether the consumer has fetched again after a job had expired.
    has_returned: bool,
}

/// A connection's jobs that no fetch has at the moment.
#[derive(Default)]
pub(in crate::requests) struct SavedJobs {
    saved: Arc<Mutex<Saved>>,
    expiry: Mutex<JoinSet<()>>,
}

impl SavedJobs {
    /// Whether a job has expired since the last call.
    pub(super) fn take_expired(&self) -> bool {
        let mut saved = lock(&self.saved);
        saved.has_returned |= saved.has_expired;
        std::mem::take(&mut saved.has_expired)
    }

    pub(super) fn take(&self, key: &FetchKey) -> Option<Box<Job>> {
        lock(&self.saved).jobs.remove(key).map(|(_, job)| job)
    }

    pub(super) fn save(&self, jobs: Vec<(FetchKey, Box<Job>)>, memory: &Pool) {
        if jobs.is_empty() {
            return;
        }
        let (mut saved, now) = (lock(&self.saved), Instant::now());
        if saved.jobs.len() + jobs.len() > SAVED_MAX {
            saved.jobs.clear();
        }
        for (key, mut job) in jobs {
            if job.kind == Kind::First {
                saved.jobs.retain(|_, (_, other)| other.kind != Kind::First);
            }
            job.is_new = false;
            saved.jobs.insert(key, (now, job));
        }
        drop(saved);
        let mut expiry = JoinSet::new();
        expiry.spawn(expire(self.saved.clone(), memory.clone()));
        *lock(&self.expiry) = expiry;
    }
}

async fn expire(saved: Arc<Mutex<Saved>>, memory: Pool) {
    while !lock(&saved).jobs.is_empty() {
        sleep(CONTENDED_TIMEOUT).await;
        let Saved { jobs, has_expired, has_returned } = &mut *lock(&saved);
        let before = jobs.len();
        jobs.retain(|_, (saved_at, job)| {
            job.poll();
            // A consumer that pauses between its fetches would otherwise never finish a read.
            saved_at.elapsed() < ADOPTION_TIMEOUT
                && (!memory.is_wanted() || *has_returned && job.is_running())
        });
        *has_expired |= jobs.len() < before;
    }
}
