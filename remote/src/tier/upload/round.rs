//! One upload round: plans what is due on all shards, uploads it, and commits it to the remote manifest.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::future::join_all;
use thalweg::detail::ShardId;
use thalweg::internal::UploadBacklog;
use thalweg::internal::manifest::SegmentKind;
use thalweg::internal::record::Size;
use thalweg::internal::segment::Run;
use thalweg::{FetchError, Offset, PartitionId};
use tokio::time::Instant;

use super::backlog::{first_batch, measure};
use super::entries::{Entries, Planned, needs_entry};
use super::metadata::{Synced, deletions};
use super::pipeline::UploadPipeline;
use super::plan::{Plan, classify, plan, retain_due, sort_by_turn};
use super::states::retire_states;
use super::task::Uploader;
use crate::tier::context::Context;
use crate::tier::error::TierError;
use crate::tier::manifest::catalog::Catalog;
use crate::tier::manifest::op::Op;

/// Objects per round, as a multiple of `uploads_max`. The pipeline is empty between rounds, so a round should
/// fill it several times.
const PLANS_PER_UPLOAD_SLOT: usize = 4;
/// A round starts no object after this time, because commands wait for the round to end.
const START_WITHIN: Duration = Duration::from_secs(1);
/// Rewriting starts after so many new runs, even between two maintenance passes. That bounds the root.
const RUNS_PER_REWRITE: usize = 16 << 10;

/// The outcome of a round.
pub(super) enum Round {
    /// The round made progress, and more may be due.
    Progressed,
    /// There was nothing to do.
    Idle,
    /// Nothing was uploaded, because the planned offsets have no records, or were trimmed meanwhile.
    Empty,
    /// Nothing was uploaded, because these partitions cannot be read.
    Unreadable(FetchError, BTreeSet<PartitionId>),
}

/// The state that carries over from one round to the next.
pub(super) struct Turns {
    /// The shard that was first. It rotates, so that no shard starves.
    first_shard: usize,
    /// For each shard, the partition that was planned last, for the same reason.
    last: Vec<PartitionId>,
    /// Partitions that could not be read to their end.
    unread: BTreeSet<PartitionId>,
    /// Runs that were uploaded since rewriting was last woken.
    runs: usize,
    pub(super) synced: Synced,
}

impl Turns {
    pub(super) fn new(shards: usize) -> Turns {
        let last = vec![PartitionId(0); shards];
        Turns { first_shard: 0, last, unread: BTreeSet::new(), runs: 0, synced: Synced::default() }
    }
}

#[derive(Default)]
struct RoundPlan {
    objects: Vec<(ShardId, Plan)>,
    /// For each object: its shard, and the round-robin position once it has been started.
    turns: Vec<(usize, PartitionId)>,
    partitions: Planned,
    /// The shards of which the round leaves some partitions out. The age of their backlog is not reset.
    incomplete: BTreeSet<usize>,
    /// The stored bytes at which an object ends early.
    stop_bytes: u64,
}

/// Moves the start of the first `count` large backlogs to their first batch. A round takes only the first
/// offsets of a large backlog, and would find nothing if compaction has emptied those.
async fn skip_empty_offsets(cx: &Context, untiered: &mut [UploadBacklog], object_bytes: u64, count: usize) {
    let large = untiered.iter_mut().filter(|backlog| backlog.unpacked_bytes > object_bytes).take(count);
    let mut lookups = Vec::new();
    for backlog in large {
        lookups.push(async move {
            // The upload meets a read error again, and reports it.
            let first = first_batch(&cx.log, &cx.shared, backlog).await.unwrap_or(backlog.from);
            if first < backlog.to {
                backlog.from = first;
            }
        });
    }
    join_all(lookups).await;
}

impl Uploader {
    async fn plan_round(&mut self, wanted: Option<&BTreeMap<PartitionId, Offset>>) -> RoundPlan {
        let (cx, mut round) = (&*self.cx, RoundPlan::default());
        let mut shards: Vec<_> = measure(&cx.log, &cx.shared).await.into_iter().enumerate().collect();
        self.turns.first_shard = (self.turns.first_shard + 1) % shards.len();
        shards.rotate_left(self.turns.first_shard);
        let pace = &cx.shared.pace;
        let window = pace.window(&cx.config);
        // What the last window left over is still due. While appends wait, nothing more can become due.
        let is_all_due = pace.is_saturated.load(Relaxed) || cx.shared.is_full();
        let (mut planned_bytes, mut is_saturated) = (0, false);
        for (shard, mut untiered) in shards {
            let lifetimes = {
                let catalog = cx.catalog();
                classify(&untiered, |id| cx.shared.lifetime(id, catalog.of_id(id).map(|kept| &kept.meta)))
            };
            let is_incomplete = if let Some(ends) = wanted {
                let is_incomplete = untiered.iter().any(|it| !ends.contains_key(&it.partition));
                untiered.retain(|each| ends.get(&each.partition).is_some_and(|end| each.from < *end));
                is_incomplete
            } else {
                let waited_ms = if is_all_due { u64::MAX } else { cx.shared.waited_ms(shard) };
                retain_due(&mut untiered, &lifetimes, waited_ms, &cx.config)
            };
            round.incomplete.extend(is_incomplete.then_some(shard));
            let left =
                (PLANS_PER_UPLOAD_SLOT * cx.config.uploads_max as usize).saturating_sub(round.objects.len());
            if left > 0 && !is_saturated && !untiered.is_empty() {
                self.staged.stage_backlog(cx, &mut untiered).await;
                round.partitions.extend(untiered.iter().map(|each| (each.partition, each.clone())));
                sort_by_turn(&mut untiered, self.turns.last[shard]);
                skip_empty_offsets(cx, &mut untiered, window.object_bytes, left).await;
                for (object, turn) in
                    plan(untiered, &lifetimes, self.turns.last[shard], window.object_bytes, left)
                {
                    planned_bytes += object.iter().map(|part| part.bytes).sum::<u64>();
                    is_saturated = planned_bytes > window.bytes && !round.objects.is_empty();
                    if is_saturated {
                        break;
                    }
                    round.objects.push((ShardId(shard as u16), object));
                    round.turns.push((shard, turn));
                }
            }
        }
        pace.is_saturated.store(is_saturated, Relaxed);
        RoundPlan { stop_bytes: window.stop_bytes, ..round }
    }

    /// Uploads the records that are due. If `wanted` is given, it instead uploads the partitions that have a
    /// backlog below these offsets, due or not.
    pub(super) async fn upload(
        &mut self,
        wanted: Option<&BTreeMap<PartitionId, Offset>>,
    ) -> Result<Round, TierError> {
        let (cx, owned) = (self.cx.clone(), self.cx.owns());
        let RoundPlan { objects, turns, partitions, incomplete, stop_bytes } = self.plan_round(wanted).await;
        if objects.is_empty() {
            return Ok(Round::Idle);
        } else if !owned {
            // The store may be ahead of the local copy.
            cx.take_ownership().await?;
            return cx.catch_up(false).await.map(|()| Round::Progressed);
        } else if !self.prepare(&partitions).await? {
            return Ok(Round::Progressed);
        }
        let (mut progressed, mut failure, mut entries) = (false, None, Entries::new(&partitions));
        let names = cx.object_names().await?;
        let mut pipeline =
            UploadPipeline::start(&cx, &names, objects, SegmentKind::Shared, Some(START_WITHIN));
        pipeline.options.stop_at(stop_bytes);
        // Retry the first part of partitions that failed last time, but do not start their later parts.
        pipeline.blocked.clone_from(&self.turns.unread);
        let (began, mut size, mut sent_at) = (Instant::now(), Size::default(), Instant::now());
        while let Some(completed) = pipeline.next().await {
            let (uploaded, metadata) = (&completed.uploaded, self.metadata());
            let new_bytes: u64 = uploaded.iter().map(|it| it.object.bytes).sum();
            (size.bytes, sent_at) = (size.bytes + new_bytes, Instant::now());
            size.unpacked_bytes +=
                uploaded.iter().flat_map(|it| &it.runs).map(Run::unpacked_bytes).sum::<u64>();
            // The records that an object left out by ending early are still due.
            if uploaded.iter().any(|it| it.object.bytes >= stop_bytes) {
                cx.shared.pace.is_saturated.store(true, Relaxed);
            }
            let ids = BTreeSet::from_iter(uploaded.iter().flat_map(|it| &it.runs).map(|run| run.partition));
            entries.describe(&cx).await;
            let changes = |catalog: &Catalog| {
                let mut ops = entries.changes(&cx, catalog, uploaded);
                // A recovery must not find a partition that the metadata has deleted.
                if metadata.is_some_and(|id| ids.contains(&id)) {
                    ops.extend(deletions(&cx, catalog).into_iter().map(Op::from));
                }
                ops
            };
            if !uploaded.is_empty() && pipeline.drive_while(cx.commit(changes)).await? {
                progressed = true;
                turns
                    .iter()
                    .filter(|it| !incomplete.contains(&it.0))
                    .for_each(|it| cx.shared.reset_age(it.0));
                cx.shared.uploaded(uploaded.len(), new_bytes);
                self.count_runs(uploaded.iter().map(|it| it.runs.len()).sum());
                cx.ranges.publish(ids.into_iter().collect()).await;
            } else if !uploaded.is_empty() && cx.is_shared() {
                // If another node came first, the next round starts where that node's upload has ended.
                cx.ranges.publish_changed().await;
                failure = entries.misaligned(&cx.catalog(), uploaded).map(TierError::from).or(failure);
                progressed |= failure.is_none();
            }
            failure = completed.failure.or(failure);
        }
        self.turns.unread.clone_from(pipeline.unread());
        turns[..pipeline.taken()].iter().for_each(|(shard, last)| self.turns.last[*shard] = *last);
        if progressed {
            cx.shared.pace.record(size, began.elapsed(), sent_at.elapsed());
            failure = failure.or(self.staged.upload(&cx).await.err());
        }
        self.conclude(progressed, failure)
    }

    fn count_runs(&mut self, runs: usize) {
        self.turns.runs += runs;
        if self.turns.runs >= RUNS_PER_REWRITE {
            self.turns.runs = 0;
            self.cx.shared.many_runs.notify_one();
        }
    }

    /// Adds an empty manifest entry for each of these partitions that is tiered and has never been uploaded.
    pub(super) async fn ensure_entries(&mut self, mut ids: BTreeSet<PartitionId>) -> Result<(), TierError> {
        let (cx, mut planned) = (self.cx.clone(), Planned::new());
        ids.retain(|id| cx.catalog().of_id(*id).is_none());
        if ids.is_empty() {
            return Ok(());
        }
        for found in cx.log.partitions().into_iter().filter(|it| ids.contains(&it.id())) {
            if found.describe().await.is_some_and(|info| info.config.tiered) {
                let (partition, name, from, to) = (found.id(), found.name().into(), Offset(0), Offset(0));
                planned.insert(
                    partition,
                    UploadBacklog { partition, name, from, to, bytes: 0, unpacked_bytes: 0 },
                );
            }
        }
        if planned.is_empty() {
            return Ok(());
        }
        cx.take_ownership().await?;
        while !self.prepare(&planned).await? {}
        let mut entries = Entries::new(&planned);
        entries.describe(&cx).await;
        cx.commit(|catalog| entries.changes(&cx, catalog, &[])).await.map(drop)
    }

    /// Uploads the metadata, and prepares the manifest and the snapshots for new partitions. Returns false if
    /// the uploads must be planned again.
    async fn prepare(&mut self, planned: &Planned) -> Result<bool, TierError> {
        if self.announce(planned.keys().copied().collect()).await? {
            return Ok(false);
        }
        let cx = &*self.cx;
        // A replica may start where another node's upload ends, and that must not look like a trim.
        if cx.is_shared() && planned.values().any(|it| needs_entry(&cx.catalog(), it)) {
            cx.manifest.refresh().await?;
            let replicas = planned.values().filter_map(|it| cx.partition(&it.name, it.partition));
            replicas.for_each(|replica| cx.manifest.catalog.bind(&replica));
        }
        retire_states(cx, planned).await.map(|()| true)
    }

    fn conclude(&self, progressed: bool, failure: Option<TierError>) -> Result<Round, TierError> {
        match failure {
            Some(failure) if progressed => {
                // Record the failure last: a successful upload clears it, which would hide a failing store.
                self.cx.shared.failed(&failure);
                Ok(Round::Progressed)
            }
            Some(TierError::Unread(error)) => {
                self.cx.shared.failed(&error);
                Ok(Round::Unreadable(error, self.turns.unread.clone()))
            }
            Some(failure) => Err(failure),
            None if progressed => Ok(Round::Progressed),
            None => Ok(Round::Empty),
        }
    }
}
