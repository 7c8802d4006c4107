//! What a shard keeps for a replica, and how a truncation changes the shard's state.

use crate::ids::{FileNumber, LeaderEpoch, Offset, PartitionId};
use crate::mailbox::write::ReplicaInfo;
use crate::manifest::{EpochTable, ReplicaChange};
use crate::planted::{Planted, planted};
use crate::state::partitions::{Partition, TailEntry};
use crate::state::{Rewrite, State};

/// The segment of a run that a truncation shortened or removed, and the run's new end.
type Clip = (FileNumber, Offset);

/// The part of a partition's state that only a replica has.
#[derive(Debug)]
pub(crate) struct ReplicaState {
    /// The high watermark follows the flushed end up to here.
    pub committed: Offset,
    /// Whether the log was opened, and the replica's owner has not set the high watermark since.
    pub is_watermark_unknown: bool,
    /// Writes from earlier epochs are refused.
    pub fence: LeaderEpoch,
    pub version: u64,
    pub epochs: EpochTable,
    /// The clips of the truncation that is in flight. There is at most one.
    pub truncating: Option<Vec<Clip>>,
    /// The lowest truncation since sealing last listed the partition's batches.
    pub truncated_to: Option<Offset>,
}

impl ReplicaState {
    pub(crate) fn new(committed: Offset, epochs: EpochTable) -> Box<ReplicaState> {
        let fence = epochs.last();
        Box::new(ReplicaState {
            committed,
            is_watermark_unknown: false,
            fence,
            version: 0,
            epochs,
            truncating: None,
            truncated_to: None,
        })
    }
}

impl Partition {
    /// The offset below which records are committed, and can no longer be truncated.
    pub(crate) fn high_watermark(&self) -> Offset {
        match &self.replica {
            Some(replica) => replica.committed.min(self.flushed).max(self.log_start),
            None => self.flushed,
        }
    }

    /// Lets a replica's high watermark rise to `offset`.
    pub(crate) fn commit(&mut self, offset: Offset) {
        if let Some(replica) = &mut self.replica {
            replica.committed = replica.committed.max(offset);
            self.show();
        }
    }

    /// As [`commit`](Self::commit), for the replica's owner, which knows all that is committed.
    pub(crate) fn set_high_watermark(&mut self, offset: Offset) {
        self.replica.iter_mut().for_each(|replica| replica.is_watermark_unknown = false);
        self.commit(offset);
    }

    /// Whether a truncation is not durable yet.
    pub(crate) fn is_truncating(&self) -> bool {
        self.replica.as_ref().is_some_and(|replica| replica.truncating.is_some())
    }

    pub(crate) fn replica_info(&self) -> Option<ReplicaInfo> {
        let replica = self.replica.as_ref()?;
        Some(ReplicaInfo {
            log_start: self.log_start,
            high_watermark: self.high_watermark(),
            flushed: self.flushed,
            log_end: self.log_end,
            epoch: replica.fence,
            version: replica.version,
            epochs: replica.epochs.entries().to_vec(),
        })
    }
}

impl State {
    /// Turns a partition into a replica, unless it is one. Records that were visible to readers stay visible.
    pub(crate) fn replicate(&mut self, id: PartitionId) {
        let Some(partition) = self.partitions.get_mut(id) else { return };
        let flushed = partition.flushed;
        partition.replica.get_or_insert_with(|| ReplicaState::new(flushed, EpochTable::default()));
        self.has_replicas = true;
    }

    /// Removes a replica's batches that end after `end`, which may lie inside a unit. The manifest is not
    /// changed, and no segment becomes dead as a result, until
    /// [`finish_truncation`](Self::finish_truncation).
    pub(crate) fn start_truncation(&mut self, id: PartitionId, end: Offset) {
        let Some(partition) = self.partitions.get_mut(id) else { return };
        let Some(replica) = &mut partition.replica else { return };
        assert!(replica.truncating.replace(Vec::new()).is_none(), "one truncation is in flight at a time");
        replica.truncated_to = Some(replica.truncated_to.map_or(end, |before| before.min(end)));
        replica.committed = replica.committed.min(end);
        if !planted(Planted::EpochsNotTruncated) {
            replica.epochs.truncate(end);
        }
        let mut kept = partition.tail.partition_point(|entry| entry.end_offset() <= end);
        if let Some(first) = partition.tail.get(kept) {
            let (sequence, _) = first.position.split(self.wal.stride());
            let files = self.wal.full.iter_mut().chain(&mut self.wal.active);
            files.filter(|file| file.sequence >= sequence).for_each(|file| file.has_truncated = true);
        }
        let is_cut = |it: &&mut TailEntry| it.is_unit() && it.base_offset.max(partition.log_start) < end;
        if let Some(unit) = partition.tail.get_mut(kept).filter(is_cut) {
            (unit.span, kept) = ((end.0 - unit.base_offset.0) as u32, kept + 1);
        }
        partition.tail.truncate(kept);
        // During recovery the log start may come from a manifest that is newer than the truncation.
        partition.log_end = partition.log_end.min(end).max(partition.log_start);
        partition.flushed = partition.flushed.min(partition.log_end);
        partition.show();
        self.clip_runs(id, end);
    }

    /// Completes the truncation in flight, once it is durable.
    pub(crate) fn finish_truncation(&mut self, id: PartitionId) {
        let replica = self.partitions.get_mut(id).and_then(|partition| partition.replica.as_mut());
        let clips = replica.and_then(|replica| replica.truncating.take());
        clips.into_iter().flatten().for_each(|clip| self.record_clip(id, clip));
    }

    /// Shortens a replica's runs to `end`, and drops those that have nothing left.
    pub(crate) fn clip_runs(&mut self, id: PartitionId, end: Offset) {
        let Some(partition) = self.partitions.get_mut(id) else { return };
        let (mut clips, mut released) = (Vec::new(), Vec::new());
        let (log_start, within_ms) = (partition.log_start, partition.config.segment_age_max_ms);
        while let Some(&run) = partition.runs.last().filter(|run| run.end_offset > end) {
            assert!(!run.is_page(), "a truncation waits until its pages are loaded");
            let (last, is_gone) = (partition.runs.len() - 1, run.base_offset.max(log_start) >= end);
            clips.push((run.file, end));
            self.segments.remove_records(run.file, within_ms, |segment| {
                (segment.is_clipped, segment.rewrite) = (true, Rewrite::Outdated);
                segment.clips_in_flight += 1;
                segment.trimmed_bytes += if is_gone { 0 } else { run.bytes - run.bytes_before(end) };
            });
            match is_gone {
                true => released.extend(partition.runs.splice(last..last + 1, &[])),
                false => partition.runs.adjust(last, |run| run.end_offset = end),
            }
        }
        match partition.replica.as_mut().and_then(|replica| replica.truncating.as_mut()) {
            Some(waiting) if !planted(Planted::ClipBeforeDurable) => waiting.extend(clips),
            _ => clips.into_iter().for_each(|clip| self.record_clip(id, clip)),
        }
        released.into_iter().for_each(|run| self.release_run(id, run, log_start, within_ms));
    }

    fn record_clip(&mut self, partition: PartitionId, (file, end): Clip) {
        if !planted(Planted::ClipNotInManifest) {
            self.replica_changes.push(ReplicaChange::Clipped { file, partition, end });
        }
        self.segments.update(file, |segment| segment.clips_in_flight -= 1);
    }

    /// Whether a merge is replacing a segment that a truncation to `end` would change.
    pub(crate) fn is_replacing(&self, partition: &Partition, end: Offset) -> bool {
        let runs = partition.runs.iter().rev().take_while(|run| run.end_offset > end);
        runs.filter_map(|run| self.segments.get(run.file))
            .any(|segment| segment.rewrite == Rewrite::Committing)
            && !planted(Planted::TruncationOvertakesMerge)
    }

    /// Blocks truncations of a merge's inputs. Returns false if a truncation has already changed them.
    pub(crate) fn start_replacing(&mut self, inputs: &[FileNumber]) -> bool {
        let is_outdated =
            |file: &FileNumber| self.segments.get(*file).is_some_and(|it| it.rewrite == Rewrite::Outdated);
        if inputs.iter().any(is_outdated) && !planted(Planted::MergeIgnoresTruncation) {
            return false;
        }
        for file in inputs {
            self.segments.update(*file, |segment| segment.rewrite = Rewrite::Committing);
        }
        true
    }
}
