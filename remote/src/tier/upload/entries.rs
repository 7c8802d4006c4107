//! The changes with which uploaded objects enter the manifest.

use std::collections::BTreeMap;

use thalweg::config::PartitionSettings;
use thalweg::internal::UploadBacklog;
use thalweg::internal::segment::Run;
use thalweg::{Offset, PartitionId};

use super::object::Uploaded;
use crate::tier::context::Context;
use crate::tier::manifest::catalog::{Catalog, Conflict};
use crate::tier::manifest::edit::{Change, TieredPartition, TieredRun};
use crate::tier::manifest::op::Op;

/// The backlog of each partition when a round was planned.
pub(super) type Planned = BTreeMap<PartitionId, UploadBacklog>;

/// Whether a partition is new, or was trimmed past its end in the store.
pub(super) fn needs_entry(catalog: &Catalog, backlog: &UploadBacklog) -> bool {
    catalog.of_id(backlog.partition).is_none_or(|kept| kept.end() < backlog.from)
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

/// The manifest entries of one round.
pub(super) struct Entries<'a> {
    planned: &'a Planned,
    /// The settings of the partitions that [need an entry](needs_entry).
    configs: BTreeMap<PartitionId, PartitionSettings>,
    /// The end of each partition's previous run in this round, even if that was left out.
    read_to: BTreeMap<PartitionId, Offset>,
}

impl Entries<'_> {
    pub(super) fn new(planned: &Planned) -> Entries<'_> {
        Entries {
            planned,
            configs: BTreeMap::new(),
            read_to: planned.iter().map(|(id, it)| (*id, it.from)).collect(),
        }
    }

    /// Call it before [`changes`](Self::changes). It leaves out the partitions that have been deleted.
    pub(super) async fn describe(&mut self, cx: &Context) {
        self.configs.clear();
        for each in self.planned.values().filter(|it| needs_entry(&cx.catalog(), it)) {
            if let Some(partition) = cx.partition(&each.name, each.partition) {
                self.configs.extend(partition.describe().await.map(|info| (info.id, info.config)));
            }
        }
    }

    /// New partitions, and each run that continues its partition. Other runs are left out: their partitions
    /// were trimmed, deleted, or uploaded by another node meanwhile.
    pub(super) fn changes(&mut self, cx: &Context, catalog: &Catalog, uploaded: &[Uploaded]) -> Vec<Op> {
        let (mut ops, mut known, mut numbers) = (Vec::new(), BTreeMap::new(), catalog.next_partition()..);
        for (&id, each) in self.planned {
            let kept = catalog.of_id(id);
            if let Some(kept) = kept.filter(|kept| kept.end() >= each.from) {
                known.insert(
                    id,
                    RemoteEnd { number: kept.meta.number, end: kept.end(), is_empty: kept.runs.is_empty() },
                );
            } else if let Some(&config) = self.configs.get(&id)
                && let Some(number) = kept.map(|kept| kept.meta.number).or_else(|| numbers.next())
            {
                let stored = kept.map(|kept| cx.shared.stored_retention(&kept.meta, &config));
                let retention = cx.shared.retention(id).or(stored).unwrap_or(config.store_retention);
                let (name, start) = (each.name.to_string(), each.from);
                known.insert(id, RemoteEnd { number, end: start, is_empty: true });
                let tombstones_end = kept.map_or(Offset(0), |kept| kept.meta.tombstones_end);
                let clean_end = kept.map_or(Offset(0), |kept| kept.meta.clean_end);
                let cursors = kept.map(|kept| kept.meta.cursors.clone()).unwrap_or_default();
                let meta = TieredPartition {
                    number,
                    id,
                    name,
                    config,
                    retention,
                    start,
                    tombstones_end,
                    clean_end,
                    cursors,
                };
                ops.push(Change::Partition(meta).into());
            }
        }
        for Uploaded { object, runs, written_runs } in uploaded {
            let mut taken = Vec::new();
            for run in runs {
                let Some(known) = known.get_mut(&run.partition) else { continue };
                let read_from = self.read_to.insert(run.partition, run.end_offset).unwrap_or(run.base_offset);
                if known.continues_with(run, read_from) {
                    // Any offsets in between have no records: after a failed part, the pipeline leaves out
                    // all later runs.
                    let run = Run { base_offset: run.base_offset.min(known.end), ..*run };
                    taken.push(TieredRun { partition: known.number, run });
                    (known.end, known.is_empty) = (run.end_offset, false);
                }
            }
            if !taken.is_empty() {
                let dirty = (taken.len() < *written_runs).then_some(Op::Dirty(object.file));
                ops.push(Change::Added { object: *object, runs: taken, replaces: Vec::new() }.into());
                ops.extend(dirty);
            }
        }
        ops
    }

    /// A conflict if the store ends inside a batch, so that no upload can continue it. The replicas of a
    /// partition have the same batches, unless an unclean election has made them differ.
    pub(super) fn misaligned(&self, catalog: &Catalog, uploaded: &[Uploaded]) -> Option<Conflict> {
        let mut runs = uploaded.iter().flat_map(|it| it.runs.iter().map(|run| (it.object.file, run)));
        runs.find_map(|(file, run)| {
            let (start, end) = (self.planned.get(&run.partition)?, catalog.of_id(run.partition)?.end());
            let (name, base) = (start.name.to_string(), run.base_offset);
            (start.from == end && base < end).then_some(Conflict::Seam { name, file, base, end })
        })
    }
}
