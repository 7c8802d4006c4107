//! One round: what is due on all shards becomes objects, side by side, and one step of the catalog.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use thalweg::manifest::SegmentKind;
use thalweg::segment::Run;
use thalweg::{FetchError, FileNumber, Offset, PartitionId, ShardId, Untiered};
use thalweg_io::wall_ms;

use super::backlog::measure;
use super::object::{Maker, Uploaded};
use super::plan::{Plan, is_due, last_turn, plan};
use crate::tier::error::TierError;
use crate::tier::manifest::catalog::Kept;
use crate::tier::manifest::edit::{Change, TieredPartition, TieredRun};
use crate::tier::worker::Worker;

/// Objects of a round, in so many times those that are sent at once: between two rounds nothing is.
const TIMES: usize = 4;
/// After so long a round begins no further object: trims and others wait for its end.
const BEGIN_WITHIN: Duration = Duration::from_secs(1);

/// What became of a round.
pub(crate) enum Round {
    /// Something went: there may be more.
    Went,
    /// There was nothing to do.
    Rested,
    /// Nothing went, because these partitions can't be read.
    Unread(FetchError, BTreeSet<PartitionId>),
}

impl Worker {
    /// One round: what is due on all shards, as many objects at once as may be. `wanted`: all
    /// that begins before these offsets instead, due or not.
    pub(crate) async fn upload(
        &mut self,
        wanted: Option<&BTreeMap<PartitionId, Offset>>,
    ) -> Result<Round, TierError> {
        let mut plans: Vec<(ShardId, Plan)> = Vec::new();
        // With each plan, whose turn was last when it is sent.
        let mut turns = Vec::new();
        let mut starts = BTreeMap::new();
        let mut shards: Vec<_> = measure(&self.log, &self.shared).await.into_iter().enumerate().collect();
        self.first_shard = (self.first_shard + 1) % shards.len();
        shards.rotate_left(self.first_shard);
        for (shard, mut untiered) in shards {
            if let Some(ends) = wanted {
                untiered.retain(|each| ends.get(&each.partition).is_some_and(|end| each.from < *end));
            }
            let waited_ms = self.shared.waited_ms(shard);
            let room = (TIMES * self.config.uploads_max as usize).saturating_sub(plans.len());
            if room > 0
                && (wanted.is_some() && !untiered.is_empty() || is_due(&untiered, waited_ms, &self.config))
            {
                starts.extend(untiered.iter().map(|each| (each.partition, each.clone())));
                let last = self.last_turns[shard];
                let planned = plan(untiered, last, self.config.object_bytes_max, room);
                turns.extend((1..=planned.len()).map(|count| (shard, last_turn(&planned[..count], last))));
                plans.extend(planned.into_iter().map(|plan| (ShardId(shard as u16), plan)));
            }
        }
        if plans.is_empty() {
            return Ok(Round::Rested);
        }
        if !self.owns {
            self.own().await?;
            return Ok(Round::Went); // to plan again, behind what the history turned out to have
        }
        let (mut went, mut missing) = (false, None);
        let mut sending = self.begin_sending(plans, SegmentKind::Shared, Some(BEGIN_WITHIN));
        // Perhaps it can be read now. What is behind it waits until that is known.
        sending.torn.clone_from(&self.unread);
        while let Some(sent) = sending.next().await {
            let changes = self.changes(&starts, &sent.uploaded).await;
            if !sent.uploaded.is_empty() && !changes.is_empty() {
                sending.beside(self.lineage.commit(changes)).await?;
                went = true;
                turns.iter().for_each(|(shard, _)| self.shared.went(*shard));
                self.shared.uploaded(&sent.uploaded);
                let runs = sent.uploaded.iter().flat_map(|uploaded| &uploaded.runs);
                self.tell(runs.map(|run| run.partition).collect::<BTreeSet<_>>().into_iter()).await;
            }
            missing = sent.missing.or(missing);
        }
        self.unread.clone_from(sending.unread());
        turns[..sending.taken()].iter().for_each(|(shard, last)| self.last_turns[*shard] = *last);
        match missing {
            Some(missing) if went => {
                // Behind what went: it would look as if all were well again.
                self.shared.failed(&missing);
                Ok(Round::Went)
            }
            Some(TierError::Unread(error)) => {
                self.shared.failed(&error);
                Ok(Round::Unread(error, sending.unread().clone()))
            }
            Some(missing) => Err(missing),
            None if went => Ok(Round::Went),
            None => Ok(Round::Rested),
        }
    }

    /// Names the next object: nobody else gives it the same name.
    pub(crate) fn maker(&mut self, shard: ShardId, kind: SegmentKind) -> Maker {
        self.objects += 1;
        let epoch = self.lineage.catalog().look().epoch;
        let file = FileNumber(u64::from(epoch) << 32 | u64::from(self.objects));
        Maker { file, directory: self.log.identity(), shard, kind, created_ms: wall_ms() }
    }

    /// What the catalog has to learn of new objects: of partitions it does not know, and of each run that
    /// goes on where the one before it ended. Others are of partitions that were trimmed or deleted
    /// meanwhile.
    async fn changes(&self, starts: &BTreeMap<PartitionId, Untiered>, uploaded: &[Uploaded]) -> Vec<Change> {
        let mut changes = Vec::new();
        let mut known: BTreeMap<PartitionId, Known> = BTreeMap::new();
        let mut next_number = self.lineage.catalog().look().next_partition();
        for each in starts.values() {
            let kept = self.lineage.catalog().look().of_id(each.partition).cloned();
            if let Some(kept) = kept.as_ref().filter(|kept| kept.end() >= each.from) {
                let (number, end, is_empty) = (kept.meta.number, kept.end(), kept.runs.is_empty());
                known.insert(each.partition, Known { number, end, is_empty });
                continue;
            }
            // New, or trimmed beyond what the history has.
            let Some(meta) = self.describe(each, kept.as_ref(), next_number).await else { continue };
            next_number = next_number.max(meta.number + 1);
            known.insert(each.partition, Known { number: meta.number, end: meta.start, is_empty: true });
            changes.push(Change::Partition(meta));
        }
        for Uploaded { object, runs } in uploaded {
            let mut taken = Vec::new();
            for run in runs {
                let Some(known) = known.get_mut(&run.partition) else { continue };
                if known.goes_on_with(run) {
                    // There are no records between: what comes behind one that was left out is left out too.
                    let run = Run { base_offset: run.base_offset.min(known.end), ..*run };
                    taken.push(TieredRun { partition: known.number, run });
                    (known.end, known.is_empty) = (run.end_offset, false);
                }
            }
            if !taken.is_empty() {
                changes.push(Change::Added { object: *object, runs: taken, replaces: Vec::new() });
            }
        }
        changes
    }

    async fn describe(&self, each: &Untiered, kept: Option<&Kept>, number: u32) -> Option<TieredPartition> {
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

/// Where a partition's history ends.
struct Known {
    number: u32,
    end: Offset,
    is_empty: bool,
}

impl Known {
    /// Whether a run is what comes next. Only the first may begin before it has to: in the middle of a batch.
    fn goes_on_with(&self, run: &Run) -> bool {
        run.end_offset > self.end && (run.base_offset >= self.end || self.is_empty)
    }
}
