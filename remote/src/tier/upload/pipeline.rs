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

use super::object::{Gathered, Maker, Uploaded, gather, send};
use super::plan::Plan;
use crate::store::{ObjectStore, StoreError};
use crate::tier::config::TierConfig;
use crate::tier::error::TierError;
use crate::tier::panics::words;
use crate::tier::worker::Worker;

/// Objects that were sent, as many as there are in a row.
pub(crate) struct Sent {
    pub uploaded: Vec<Uploaded>,
    /// The last reason why something is not in them, if it is a failure.
    pub missing: Option<TierError>,
}

/// What became of a plan.
struct Made {
    uploaded: Option<Uploaded>,
    /// Partitions of which something is missing.
    unfinished: Vec<(PartitionId, Option<FetchError>)>,
}

/// Objects on their way. Dropping it gives them up.
pub(crate) struct Sending {
    log: Log,
    store: Arc<dyn ObjectStore>,
    config: TierConfig,
    /// Plans that were not begun yet.
    waiting: VecDeque<(Maker, Plan)>,
    /// None of them is begun any more after this, if something went.
    until: Option<Instant>,
    went: bool,
    /// One for each object that is being sent. Closed when the store has failed: no more are tried on it.
    slots: Arc<Semaphore>,
    tasks: JoinSet<Result<Made, StoreError>>,
    /// Which plan a task is for.
    places: BTreeMap<Id, usize>,
    /// Plans that are not waiting any more.
    taken: usize,
    /// Partitions of which nothing further is begun: it would be left out.
    pub(crate) torn: BTreeSet<PartitionId>,
    /// The partitions of each plan that was begun.
    begun: Vec<Vec<PartitionId>>,
    done: BTreeMap<usize, Result<Made, TierError>>,
    /// Plans whose objects were given already.
    given: usize,
    /// Partitions of which something is missing: what comes behind it is left out too.
    broken: BTreeSet<PartitionId>,
    unread: BTreeSet<PartitionId>,
}

impl Worker {
    /// Uploads objects, `uploads_max` at a time, while the next are gathered; begins none after `within`, if
    /// that is given and something went.
    pub(crate) fn begin_sending(
        &mut self,
        plans: Vec<(ShardId, Plan)>,
        kind: SegmentKind,
        within: Option<Duration>,
    ) -> Sending {
        Sending {
            log: self.log.clone(),
            store: self.store.clone(),
            config: self.config.clone(),
            waiting: plans.into_iter().map(|(shard, plan)| (self.maker(shard, kind), plan)).collect(),
            until: within.map(|within| Instant::now() + within),
            went: false,
            slots: Arc::new(Semaphore::new(self.config.uploads_max as usize)),
            tasks: JoinSet::new(),
            places: BTreeMap::new(),
            taken: 0,
            torn: BTreeSet::new(),
            begun: Vec::new(),
            done: BTreeMap::new(),
            given: 0,
            broken: BTreeSet::new(),
            unread: BTreeSet::new(),
        }
    }
}

impl Sending {
    /// Plans that had their turn, in their order.
    pub(crate) fn taken(&self) -> usize {
        self.taken
    }

    /// Whether all that was planned has been given.
    pub(crate) fn is_whole(&self) -> bool {
        self.broken.is_empty() && self.waiting.is_empty() && self.given == self.begun.len()
    }

    /// Partitions that can't be read to their end.
    pub(crate) fn unread(&self) -> &BTreeSet<PartitionId> {
        &self.unread
    }

    /// The next objects: as many as are sent at once, or all that are left. None behind the last.
    pub(crate) async fn next(&mut self) -> Option<Sent> {
        while self.ready() < self.config.uploads_max as usize {
            self.begin_some();
            if !self.wait_for_one().await {
                break;
            }
        }
        // They go on while these get into the catalog.
        self.begin_some();
        let first = self.given;
        let mut sent = Sent { uploaded: Vec::new(), missing: None };
        while let Some(made) = self.done.remove(&self.given) {
            self.add(made, &mut sent);
            self.given += 1;
        }
        self.went |= !sent.uploaded.is_empty();
        (self.given > first).then_some(sent)
    }

    /// Does `work`, and goes on sending meanwhile.
    pub(crate) async fn beside<T>(&mut self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        loop {
            self.begin_some();
            tokio::select! {
                biased;
                done = &mut work => return done,
                true = self.wait_for_one() => {}
            }
        }
    }

    /// Waits until one of them is there, or has failed. False if none is on its way.
    async fn wait_for_one(&mut self) -> bool {
        let (id, made) = match self.tasks.join_next_with_id().await {
            Some(Ok((id, made))) => (id, made.map_err(TierError::Store)),
            Some(Err(error)) => {
                let id = error.id();
                let words = error.try_into_panic().map_or(String::new(), |panic| words(&*panic));
                (id, Err(TierError::UploadPanicked(words)))
            }
            None => return false,
        };
        if made.is_err() {
            self.slots.close(); // one that has panicked has not done so
        }
        let unfinished = made.iter().flat_map(|made| &made.unfinished);
        self.torn.extend(unfinished.map(|(partition, _)| *partition));
        if let Some(place) = self.places.remove(&id) {
            self.done.insert(place, made);
        }
        true
    }

    /// Objects that can be given: none before them is missing.
    fn ready(&self) -> usize {
        (self.given..).take_while(|at| self.done.contains_key(at)).count()
    }

    fn begin_some(&mut self) {
        while self.tasks.len() < self.config.objects_in_memory() {
            let is_late = self.went && self.until.is_some_and(|until| Instant::now() > until);
            let goes_on = !is_late && !self.slots.is_closed();
            let Some((maker, mut plan)) = self.waiting.pop_front_if(|_| goes_on) else { return };
            self.taken += 1;
            plan.retain(|part| !part.cut || !self.torn.contains(&part.partition));
            if plan.is_empty() {
                continue;
            }
            let (log, store, capacity) = (self.log.clone(), self.store.clone(), self.config.object_bytes_max);
            self.begun.push(plan.iter().map(|part| part.partition).collect());
            // By plan, not as they are gathered: an object is of no use without those before it.
            let (free, slots) = (self.slots.clone().try_acquire_owned(), self.slots.clone());
            let task = self.tasks.spawn(async move {
                let slot = async {
                    if let Ok(slot) = free { Ok(slot) } else { slots.clone().acquire_owned().await }
                };
                let (slot, Gathered { image, mut unfinished }) =
                    tokio::join!(slot, gather(&log, &plan, capacity));
                let mut uploaded = None;
                if slot.is_err() {
                    unfinished.extend(plan.iter().map(|part| (part.partition, None)));
                } else if let Some(image) = image {
                    // Closed before the next one gets this slot.
                    uploaded = Some(send(&*store, image, maker).await.inspect_err(|_| slots.close())?);
                }
                Ok(Made { uploaded, unfinished })
            });
            self.places.insert(task.id(), self.begun.len() - 1);
        }
    }

    fn add(&mut self, made: Result<Made, TierError>, sent: &mut Sent) {
        let Made { uploaded, unfinished } = match made {
            Ok(made) => made,
            Err(error) => {
                self.broken.extend(&self.begun[self.given]);
                sent.missing = Some(error);
                return;
            }
        };
        if let Some(mut uploaded) = uploaded {
            uploaded.runs.retain(|run| !self.broken.contains(&run.partition));
            // One that nobody has a use for is no success.
            sent.uploaded.extend(Some(uploaded).filter(|uploaded| !uploaded.runs.is_empty()));
        }
        for (partition, error) in unfinished {
            if let Some(error) = error {
                sent.missing = Some(TierError::Unread(error));
                self.unread.insert(partition);
            }
            self.broken.insert(partition);
        }
    }
}
