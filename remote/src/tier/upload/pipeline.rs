//! Objects on their way, side by side. They are given in the order in which they were planned, some at
//! a time: the catalog takes these while others are still being sent.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use thalweg::manifest::SegmentKind;
use thalweg::{FetchError, Log, PartitionId, ShardId};
use tokio::sync::Semaphore;
use tokio::task::{Id, JoinSet};
use tokio::time::Instant;

use super::object::{BuiltObject, ObjectIdentity, Uploaded, build_object, send};
use super::plan::Plan;
use crate::store::{ObjectStore, StoreError};
use crate::tier::config::TierConfig;
use crate::tier::error::TierError;
use crate::tier::panics::panic_message;
use crate::tier::worker::Worker;

/// Objects that were sent, as many as there are in a row.
pub(crate) struct Completed {
    pub uploaded: Vec<Uploaded>,
    /// The last reason why something is not in them, if it is a failure.
    pub failure: Option<TierError>,
}

/// What became of a plan.
struct Outcome {
    uploaded: Option<Uploaded>,
    /// Partitions of which something is missing.
    unfinished: Vec<(PartitionId, Option<FetchError>)>,
}

/// Objects on their way. Dropping it gives them up.
pub(crate) struct UploadPipeline {
    log: Log,
    store: Arc<dyn ObjectStore>,
    config: TierConfig,
    /// Plans that were not begun yet.
    waiting: VecDeque<(ObjectIdentity, Plan)>,
    /// None of them is begun any more after this, if something went.
    until: Option<Instant>,
    progressed: bool,
    /// One for each object that is being sent. Closed when the store has failed: no more are tried on it.
    slots: Arc<Semaphore>,
    tasks: JoinSet<Result<Outcome, StoreError>>,
    /// Which plan a task is for.
    plan_indexes: BTreeMap<Id, usize>,
    /// Plans that are not waiting any more.
    taken: usize,
    /// Partitions of which nothing further is begun: it would be left out.
    pub(crate) blocked: BTreeSet<PartitionId>,
    /// The partitions of each plan that was begun.
    started: Vec<Vec<PartitionId>>,
    done: BTreeMap<usize, Result<Outcome, TierError>>,
    /// Plans whose objects were given already.
    returned: usize,
    /// Partitions of which something is missing: what comes behind it is left out too.
    incomplete: BTreeSet<PartitionId>,
    unread: BTreeSet<PartitionId>,
}

impl Worker {
    /// Uploads objects, `uploads_max` at a time, while the next are gathered; begins none after `within`, if
    /// that is given and something went.
    pub(crate) fn start_uploads(
        &mut self,
        plans: Vec<(ShardId, Plan)>,
        kind: SegmentKind,
        within: Option<Duration>,
    ) -> UploadPipeline {
        UploadPipeline {
            log: self.log.clone(),
            store: self.store.clone(),
            config: self.config.clone(),
            waiting: plans.into_iter().map(|(shard, plan)| (self.next_object(shard, kind), plan)).collect(),
            until: within.map(|within| Instant::now() + within),
            progressed: false,
            slots: Arc::new(Semaphore::new(self.config.uploads_max as usize)),
            tasks: JoinSet::new(),
            plan_indexes: BTreeMap::new(),
            taken: 0,
            blocked: BTreeSet::new(),
            started: Vec::new(),
            done: BTreeMap::new(),
            returned: 0,
            incomplete: BTreeSet::new(),
            unread: BTreeSet::new(),
        }
    }
}

impl UploadPipeline {
    /// Plans that had their turn, in their order.
    pub(crate) fn taken(&self) -> usize {
        self.taken
    }

    /// Whether all that was planned has been given.
    pub(crate) fn is_complete(&self) -> bool {
        self.incomplete.is_empty() && self.waiting.is_empty() && self.returned == self.started.len()
    }

    /// Partitions that can't be read to their end.
    pub(crate) fn unread(&self) -> &BTreeSet<PartitionId> {
        &self.unread
    }

    /// The next objects: as many as are sent at once, or all that are left. None behind the last.
    pub(crate) async fn next(&mut self) -> Option<Completed> {
        while self.ready() < self.config.uploads_max as usize {
            self.start_more();
            if !self.wait_for_one().await {
                break;
            }
        }
        // They go on while these get into the catalog.
        self.start_more();
        let first = self.returned;
        let mut completed = Completed { uploaded: Vec::new(), failure: None };
        while let Some(outcome) = self.done.remove(&self.returned) {
            self.add(outcome, &mut completed);
            self.returned += 1;
        }
        self.progressed |= !completed.uploaded.is_empty();
        (self.returned > first).then_some(completed)
    }

    /// Does `work`, and goes on sending meanwhile.
    pub(crate) async fn drive_while<T>(&mut self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        loop {
            self.start_more();
            tokio::select! {
                biased;
                done = &mut work => return done,
                true = self.wait_for_one() => {}
            }
        }
    }

    /// Waits until one of them is there, or has failed. False if none is on its way.
    async fn wait_for_one(&mut self) -> bool {
        let (id, outcome) = match self.tasks.join_next_with_id().await {
            Some(Ok((id, outcome))) => (id, outcome.map_err(TierError::Store)),
            Some(Err(error)) => {
                let id = error.id();
                let message = error.try_into_panic().map_or(String::new(), |panic| panic_message(&*panic));
                (id, Err(TierError::UploadPanicked(message)))
            }
            None => return false,
        };
        if outcome.is_err() {
            self.slots.close(); // one that has panicked has not done so
        }
        let unfinished = outcome.iter().flat_map(|outcome| &outcome.unfinished);
        self.blocked.extend(unfinished.map(|(partition, _)| *partition));
        if let Some(index) = self.plan_indexes.remove(&id) {
            self.done.insert(index, outcome);
        }
        true
    }

    /// Objects that can be given: none before them is missing.
    fn ready(&self) -> usize {
        (self.returned..).take_while(|at| self.done.contains_key(at)).count()
    }

    fn start_more(&mut self) {
        while self.tasks.len() < self.config.objects_in_memory() {
            let is_late = self.progressed && self.until.is_some_and(|until| Instant::now() > until);
            let may_start = !is_late && !self.slots.is_closed();
            let Some((identity, mut plan)) = self.waiting.pop_front_if(|_| may_start) else { return };
            self.taken += 1;
            plan.retain(|part| !part.cut || !self.blocked.contains(&part.partition));
            if plan.is_empty() {
                continue;
            }
            let (log, store, capacity) = (self.log.clone(), self.store.clone(), self.config.object_bytes_max);
            self.started.push(plan.iter().map(|part| part.partition).collect());
            // By plan, not as they are gathered: an object is of no use without those before it.
            let (free, slots) = (self.slots.clone().try_acquire_owned(), self.slots.clone());
            let task = self.tasks.spawn(async move {
                let slot = async {
                    if let Ok(slot) = free { Ok(slot) } else { slots.clone().acquire_owned().await }
                };
                let (slot, BuiltObject { image, mut unfinished }) =
                    tokio::join!(slot, build_object(&log, &plan, capacity));
                let mut uploaded = None;
                if slot.is_err() {
                    unfinished.extend(plan.iter().map(|part| (part.partition, None)));
                } else if let Some(image) = image {
                    // Closed before the next one gets this slot.
                    uploaded = Some(send(&*store, image, identity).await.inspect_err(|_| slots.close())?);
                }
                Ok(Outcome { uploaded, unfinished })
            });
            self.plan_indexes.insert(task.id(), self.started.len() - 1);
        }
    }

    fn add(&mut self, outcome: Result<Outcome, TierError>, completed: &mut Completed) {
        let Outcome { uploaded, unfinished } = match outcome {
            Ok(outcome) => outcome,
            Err(error) => {
                self.incomplete.extend(&self.started[self.returned]);
                completed.failure = Some(error);
                return;
            }
        };
        if let Some(mut uploaded) = uploaded {
            uploaded.runs.retain(|run| !self.incomplete.contains(&run.partition));
            // One that nobody has a use for is no success.
            completed.uploaded.extend(Some(uploaded).filter(|uploaded| !uploaded.runs.is_empty()));
        }
        for (partition, error) in unfinished {
            if let Some(error) = error {
                completed.failure = Some(TierError::Unread(error));
                self.unread.insert(partition);
            }
            self.incomplete.insert(partition);
        }
    }
}
