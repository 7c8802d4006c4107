//! Builds and uploads objects concurrently, and returns them in plan order.
//!
//! The order matters because the manifest allows no gaps: if one object fails, the runs of its partitions in
//! later objects are left out. Objects are returned in batches, so that one batch can be committed while the
//! next uploads.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use thalweg::detail::ShardId;
use thalweg::internal::manifest::SegmentKind;
use thalweg::{FetchError, PartitionId};
use tokio::sync::Semaphore;
use tokio::task::{Id, JoinSet};
use tokio::time::Instant;

use super::object::{BuildOptions, BuiltObject, Uploaded, build_object, send};
use super::plan::Plan;
use crate::store::StoreError;
use crate::tier::context::Context;
use crate::tier::error::TierError;
use crate::tier::names::ObjectNames;
use crate::tier::panics::panic_message;

/// Consecutive objects that have finished uploading.
pub(crate) struct Completed {
    pub uploaded: Vec<Uploaded>,
    /// The last failure among their plans.
    pub failure: Option<TierError>,
}

/// The outcome of one plan.
struct Outcome {
    uploaded: Option<Uploaded>,
    /// Partitions whose part is incomplete.
    unfinished: Vec<(PartitionId, Option<FetchError>)>,
}

/// Uploads in flight. Dropping it cancels them.
pub(crate) struct UploadPipeline<'a> {
    cx: &'a Context,
    names: &'a ObjectNames,
    kind: SegmentKind,
    pub(crate) options: BuildOptions,
    /// Plans that have not been started.
    waiting: VecDeque<(ShardId, Plan)>,
    /// After this time no plan is started, provided that an upload has succeeded.
    until: Option<Instant>,
    progressed: bool,
    /// One permit per concurrent upload. Closed after a store failure, so that no more are attempted.
    slots: Arc<Semaphore>,
    tasks: JoinSet<Result<Outcome, StoreError>>,
    /// The index in `started` of each task's plan.
    plan_indexes: BTreeMap<Id, usize>,
    /// How many plans have left `waiting`, started or skipped.
    taken: usize,
    /// Partitions with an incomplete part. Their later parts are not started, because they would be left out.
    pub(crate) blocked: BTreeSet<PartitionId>,
    /// The partitions of each started plan.
    started: Vec<Vec<PartitionId>>,
    done: BTreeMap<usize, Result<Outcome, TierError>>,
    /// How many outcomes `next` has returned.
    returned: usize,
    /// Partitions with a gap in the returned objects. Their later runs are left out.
    incomplete: BTreeSet<PartitionId>,
    unread: BTreeSet<PartitionId>,
}

impl<'a> UploadPipeline<'a> {
    /// Starts uploading `uploads_max` objects at a time while the next ones are built. Once an upload has
    /// succeeded, no plan is started later than `within` from now.
    pub(crate) fn start(
        cx: &'a Context,
        names: &'a ObjectNames,
        plans: Vec<(ShardId, Plan)>,
        kind: SegmentKind,
        within: Option<Duration>,
    ) -> UploadPipeline<'a> {
        UploadPipeline {
            cx,
            names,
            kind,
            options: BuildOptions::new(cx),
            waiting: plans.into(),
            until: within.map(|within| Instant::now() + within),
            progressed: false,
            slots: Arc::new(Semaphore::new(cx.config.uploads_max as usize)),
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

    /// How many plans, from the first, were started or skipped.
    pub(crate) fn taken(&self) -> usize {
        self.taken
    }

    /// Whether every planned record has been uploaded and returned.
    pub(crate) fn is_complete(&self) -> bool {
        self.incomplete.is_empty() && self.waiting.is_empty() && self.returned == self.started.len()
    }

    /// Partitions with a read error.
    pub(crate) fn unread(&self) -> &BTreeSet<PartitionId> {
        &self.unread
    }

    /// The next `uploads_max` or more objects, or all that remain. `None` after the last.
    pub(crate) async fn next(&mut self) -> Option<Completed> {
        while self.ready() < self.cx.config.uploads_max as usize {
            self.start_more();
            if !self.wait_for_one().await {
                break;
            }
        }
        // Keep uploading while the caller commits these.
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

    /// Awaits `work` while keeping the uploads going.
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

    /// Waits for one task to finish. Returns false if none is running.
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
            self.slots.close(); // a task that panicked has not closed it
        }
        let unfinished = outcome.iter().flat_map(|outcome| &outcome.unfinished);
        self.blocked.extend(unfinished.map(|(partition, _)| *partition));
        if let Some(index) = self.plan_indexes.remove(&id) {
            self.done.insert(index, outcome);
        }
        true
    }

    /// How many consecutive outcomes are ready to return.
    fn ready(&self) -> usize {
        (self.returned..).take_while(|at| self.done.contains_key(at)).count()
    }

    fn start_more(&mut self) {
        while self.tasks.len() < self.cx.config.objects_in_memory() {
            let is_late = self.progressed && self.until.is_some_and(|until| Instant::now() > until);
            let may_start = !is_late && !self.slots.is_closed();
            let Some((shard, mut plan)) = self.waiting.pop_front_if(|_| may_start) else { return };
            self.taken += 1;
            plan.retain(|part| !part.cut || !self.blocked.contains(&part.partition));
            if plan.is_empty() {
                continue;
            }
            for part in &mut plan {
                part.cut |= self.cx.shared.is_restated(&part.name, part.from);
            }
            let (log, store, options) = (self.cx.log.clone(), self.cx.store.clone(), self.options);
            let identity = self.names.next(shard, self.kind);
            self.started.push(plan.iter().map(|part| part.partition).collect());
            // Take permits in plan order, not as objects are built: an object is useless without its
            // predecessors.
            let (free, slots) = (self.slots.clone().try_acquire_owned(), self.slots.clone());
            let upload = async move {
                let slot = async {
                    if let Ok(slot) = free { Ok(slot) } else { slots.clone().acquire_owned().await }
                };
                let (slot, BuiltObject { image, mut unfinished }) =
                    tokio::join!(slot, build_object(&log, &plan, options));
                let mut uploaded = None;
                if slot.is_err() {
                    unfinished.extend(plan.iter().map(|part| (part.partition, None)));
                } else if let Some(image) = image {
                    // On failure, close the semaphore before the next task gets this permit.
                    uploaded = Some(send(&*store, image, identity).await.inspect_err(|_| slots.close())?);
                }
                Ok(Outcome { uploaded, unfinished })
            };
            let task = self.tasks.spawn(self.cx.shared.pace.progress.watch(upload));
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
            // An object with no usable run does not count as progress.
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
