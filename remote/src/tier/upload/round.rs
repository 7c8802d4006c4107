//! One upload round: plans what is due on all shards, uploads it, and commits it to the remote manifest.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use thalweg::manifest::SegmentKind;
use thalweg::segment::Run;
use thalweg::{FetchError, Offset, PartitionId, ShardId, UploadBacklog};

use super::backlog::measure;
use super::object::{ObjectNames, Uploaded};
use super::plan::{Plan, is_due, last_turn, plan};
use crate::tier::error::TierError;
use crate::tier::manifest::catalog::{Conflict, PartitionEntry};
use crate::tier::manifest::edit::{Change, TieredPartition, TieredRun};
use crate::tier::worker::Worker;

/// Objects per round, as a multiple of `uploads_max`. The pipeline is empty between rounds, so a round should
/// fill it several times.
const PLANS_PER_UPLOAD_SLOT: usize = 4;
/// A round starts no object after this time, because commands wait for the round to end.
const START_WITHIN: Duration = Duration::from_secs(1);

/// The outcome of a round.
pub(crate) enum Round {
    /// The round made progress, and more may be due.
    Progressed,
    /// There was nothing to do.
    Idle,
    /// Nothing was uploaded, because these partitions cannot be read.
    Unreadable(FetchError, BTreeSet<PartitionId>),
}

impl Worker {
    /// Uploads the records that are due. If `wanted` is given, it instead uploads the partitions that have a
    /// backlog below these offsets, due or not.
    pub(crate) async fn upload(
        &mut self,
        wanted: Option<&BTreeMap<PartitionId, Offset>>,
    ) -> Result<Round, TierError> {
        let mut plans: Vec<(ShardId, Plan)> = Vec::new();
        // For each plan: its shard, and the round-robin position once the plan has been started.
        let mut turns = Vec::new();
        // The age of a shard's backlog goes on if some of its partitions are left out.
        let (mut starts, mut left_out) = (BTreeMap::new(), BTreeSet::new());
        let mut shards: Vec<_> = measure(&self.log, &self.shared).await.into_iter().enumerate().collect();
        self.first_shard = (self.first_shard + 1) % shards.len();
        shards.rotate_left(self.first_shard);
        for (shard, mut untiered) in shards {
            if let Some(ends) = wanted {
                left_out.extend(untiered.iter().any(|it| !ends.contains_key(&it.partition)).then_some(shard));
                untiered.retain(|each| ends.get(&each.partition).is_some_and(|end| each.from < *end));
            }
            let waited_ms = self.shared.waited_ms(shard);
            let plans_left =
                (PLANS_PER_UPLOAD_SLOT * self.config.uploads_max as usize).saturating_sub(plans.len());
            if plans_left > 0
                && (wanted.is_some() && !untiered.is_empty() || is_due(&untiered, waited_ms, &self.config))
            {
                self.stage_states(&mut untiered).await;
                starts.extend(untiered.iter().map(|each| (each.partition, each.clone())));
                let last = self.last_turns[shard];
                let planned = plan(untiered, last, self.config.object_bytes_max, plans_left);
                turns.extend((1..=planned.len()).map(|count| (shard, last_turn(&planned[..count], last))));
                plans.extend(planned.into_iter().map(|plan| (ShardId(shard as u16), plan)));
            }
        }
        if plans.is_empty() {
            return Ok(Round::Idle);
        }
        if !self.prepare(&starts).await? {
            return Ok(Round::Progressed);
        }
        let (mut progressed, mut failure) = (false, None);
        let mut pipeline = self.start_uploads(plans, SegmentKind::Shared, Some(START_WITHIN));
        // Retry the first part of partitions that failed last time, but do not start their later parts.
        pipeline.blocked.clone_from(&self.unread);
        let mut read_to = starts.iter().map(|(id, each)| (*id, each.from)).collect();
        while let Some(completed) = pipeline.next().await {
            let changes = self.changes(&starts, &mut read_to, &completed.uploaded).await;
            if !completed.uploaded.is_empty() && !changes.is_empty() {
                pipeline.drive_while(self.manifest.commit(changes)).await?;
                progressed = true;
                turns
                    .iter()
                    .filter(|it| !left_out.contains(&it.0))
                    .for_each(|(shard, _)| self.shared.reset_age(*shard));
                self.shared.uploaded(&completed.uploaded);
                let runs = completed.uploaded.iter().flat_map(|uploaded| &uploaded.runs);
                self.publish_ranges(runs.map(|run| run.partition).collect::<BTreeSet<_>>().into_iter()).await;
            } else if !completed.uploaded.is_empty() && self.shared.roles.is_some() {
                // If another node came first, the next round starts where that one has ended.
                self.publish_changed_ranges().await;
                failure = self.misaligned(&starts, &completed.uploaded).or(failure);
                progressed |= failure.is_none();
            }
            failure = completed.failure.or(failure);
        }
        self.unread.clone_from(pipeline.unread());
        turns[..pipeline.taken()].iter().for_each(|(shard, last)| self.last_turns[*shard] = *last);
        if progressed {
            failure = failure.or(self.upload_states().await.err());
        }
        self.conclude(progressed, failure)
    }

    /// Gives those of these tiered partitions that have never been uploaded empty entries in the manifest.
    pub(crate) async fn ensure_entries(&mut self, mut ids: BTreeSet<PartitionId>) -> Result<(), TierError> {
        ids.retain(|id| self.manifest.catalog().read().of_id(*id).is_none());
        if ids.is_empty() {
            return Ok(());
        }
        let mut planned = BTreeMap::new();
        for found in self.log.partitions().into_iter().filter(|it| ids.contains(&it.id())) {
            if found.describe().await.is_some_and(|info| info.config.tiered) {
                let (partition, name, from, to) = (found.id(), found.name().into(), Offset(0), Offset(0));
                planned.insert(partition, UploadBacklog { partition, name, from, to, bytes: 0 });
            }
        }
        while !planned.is_empty() && !self.prepare(&planned).await? {}
        // Preparing may have read newer versions.
        planned.retain(|id, _| self.manifest.catalog().read().of_id(*id).is_none());
        let (first, mut changes) = (self.manifest.catalog().read().next_partition(), Vec::new());
        for (number, each) in (first..).zip(planned.values()) {
            changes.extend(self.describe(each, None, number).await.map(Change::Partition));
        }
        if changes.is_empty() { Ok(()) } else { self.manifest.commit(changes).await }
    }

    /// Does what must precede the planned uploads. Returns false if they have to be planned again.
    async fn prepare(&mut self, planned: &BTreeMap<PartitionId, UploadBacklog>) -> Result<bool, TierError> {
        if !self.owns {
            // The store may be ahead of the local copy.
            return self.take_ownership().await.map(|()| false);
        }
        if self.announce(planned.keys().copied().collect()).await? {
            return Ok(false);
        }
        self.confirm_plan().await?;
        self.retire_states(planned).await.map(|()| true)
    }

    /// An error if the store ends inside a batch, so that no upload can continue it. The replicas of a
    /// partition have the same batches, unless an unclean election has made them differ.
    fn misaligned(
        &self,
        starts: &BTreeMap<PartitionId, UploadBacklog>,
        uploaded: &[Uploaded],
    ) -> Option<TierError> {
        let catalog = self.manifest.catalog().read();
        let mut runs = uploaded.iter().flat_map(|it| it.runs.iter().map(|run| (it.object.file, run)));
        runs.find_map(|(file, run)| {
            let (start, end) = (starts.get(&run.partition)?, catalog.of_id(run.partition)?.end());
            let (name, base) = (start.name.to_string(), run.base_offset);
            (start.from == end && base < end).then(|| Conflict::Seam { name, file, base, end }.into())
        })
    }

    fn conclude(&self, progressed: bool, failure: Option<TierError>) -> Result<Round, TierError> {
        match failure {
            Some(failure) if progressed => {
                // Record the failure last: a successful upload clears it, which would hide a failing store.
                self.shared.failed(&failure);
                Ok(Round::Progressed)
            }
            Some(TierError::Unread(error)) => {
                self.shared.failed(&error);
                Ok(Round::Unreadable(error, self.unread.clone()))
            }
            Some(failure) => Err(failure),
            None if progressed => Ok(Round::Progressed),
            None => Ok(Round::Idle),
        }
    }

    pub(crate) fn object_names(&self) -> ObjectNames {
        let epoch = self.own_epoch.unwrap_or_else(|| self.manifest.catalog().read().epoch);
        ObjectNames { epoch, directory: self.log.identity(), count: self.objects.clone() }
    }

    /// The manifest changes for new objects: new partitions, and each run that continues its partition. Other
    /// runs are left out: their partitions were trimmed, deleted, or uploaded by another node meanwhile.
    /// `read_to` has the end of each partition's previous run in this round, even if that was left out.
    async fn changes(
        &self,
        starts: &BTreeMap<PartitionId, UploadBacklog>,
        read_to: &mut BTreeMap<PartitionId, Offset>,
        uploaded: &[Uploaded],
    ) -> Vec<Change> {
        let mut changes = Vec::new();
        let mut known: BTreeMap<PartitionId, RemoteEnd> = BTreeMap::new();
        let mut next_number = self.manifest.catalog().read().next_partition();
        for each in starts.values() {
            let kept = self.manifest.catalog().read().of_id(each.partition).cloned();
            if let Some(kept) = kept.as_ref().filter(|kept| kept.end() >= each.from) {
                let (number, end, is_empty) = (kept.meta.number, kept.end(), kept.runs.is_empty());
                known.insert(each.partition, RemoteEnd { number, end, is_empty });
                continue;
            }
            // The partition is new, or was trimmed past its remote end.
            let Some(meta) = self.describe(each, kept.as_ref(), next_number).await else { continue };
            next_number = next_number.max(meta.number + 1);
            known.insert(each.partition, RemoteEnd { number: meta.number, end: meta.start, is_empty: true });
            changes.push(Change::Partition(meta));
        }
        for Uploaded { object, runs } in uploaded {
            let mut taken = Vec::new();
            for run in runs {
                let Some(known) = known.get_mut(&run.partition) else { continue };
                let read_from = read_to.insert(run.partition, run.end_offset).unwrap_or(run.base_offset);
                if known.continues_with(run, read_from) {
                    // Any offsets in between have no records: after a failed part, the pipeline leaves out
                    // all later runs.
                    let run = Run { base_offset: run.base_offset.min(known.end), ..*run };
                    taken.push(TieredRun { partition: known.number, run });
                    (known.end, known.is_empty) = (run.end_offset, false);
                }
            }
            if !taken.is_empty() {
                changes.push(Change::Added { object: *object, runs: taken, replaces: Vec::new() });
            }
        }
        changes.extend(self.deletions_with(uploaded));
        changes
    }

    async fn describe(
        &self,
        each: &UploadBacklog,
        kept: Option<&PartitionEntry>,
        number: u32,
    ) -> Option<TieredPartition> {
        let partition = self.log.partition(&each.name).ok().filter(|found| found.id() == each.partition)?;
        let info = partition.describe().await?;
        let known = kept.map(|kept| kept.meta.retention).unwrap_or_default();
        let retention = self.shared.retention(info.id).unwrap_or(known);
        Some(TieredPartition {
            number: kept.map_or(number, |kept| kept.meta.number),
            id: info.id,
            name: info.name,
            config: info.config,
            retention,
            start: each.from,
        })
    }
}

/// Where a partition ends in the store.
struct RemoteEnd {
    number: u32,
    end: Offset,
    is_empty: bool,
}

impl RemoteEnd {
    /// Whether a run continues the partition. Only the first run may start before `end`, which a trim can put
    /// inside a batch. The offsets from `read_from` to the run are known to have no records; earlier ones may
    /// have some.
    fn continues_with(&self, run: &Run, read_from: Offset) -> bool {
        (read_from..run.end_offset).contains(&self.end) && (run.base_offset >= self.end || self.is_empty)
    }
}
