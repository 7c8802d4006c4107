//! Verifies a copied shard by the rules of `thalweg verify`. Only one WAL or one segment's index is in memory
//! at a time, because a backup runs inside the writer's process.

use std::collections::BTreeMap;
use std::path::Path;

use thalweg_io::{Backend, Op, OpenMode};

use crate::backup::{BackupError, Tree};
use crate::files::names::file_path;
use crate::ids::{GroupNumber, Offset, PartitionId};
use crate::inspect::{Depth, Examiner, read_wal};
use crate::manifest::{Manifest, SegmentMeta};
use crate::recovery::recover::ShardPlace;
use crate::scheduler::{Class, Scheduler};
use crate::segment::ReadFault;
use crate::wal::control::Control;
use crate::wal::decide::{Decision, decide};

/// A copied shard whose WAL has been verified. Its segments are checked one at a time.
pub(super) struct ShardCheck<'a, B: Backend> {
    tree: &'a Tree<B>,
    /// Runs on the reactor of `tree`.
    scheduler: &'a Scheduler,
    /// The copy's directory.
    place: ShardPlace,
    manifest: &'a Manifest,
    /// Log start offsets that are only in the WAL so far. On a full disk, holes are punched below them.
    removed_to: BTreeMap<PartitionId, Offset>,
}

impl<'a, B: Backend> ShardCheck<'a, B> {
    /// Checks that the WAL in `place` opens, and has all groups before `end`. An error names the file in
    /// `source`, where it was copied from.
    pub(super) async fn of_wal(
        (tree, scheduler): (&'a Tree<B>, &'a Scheduler),
        place: ShardPlace,
        manifest: &'a Manifest,
        end: GroupNumber,
        source: &Path,
    ) -> Result<Self, BackupError> {
        let reactor = scheduler.reactor();
        let (mut scan, gone) =
            read_wal(reactor, &place, manifest, &[]).await.map_err(tree.error(&place.dir))?;
        for file in &scan.files {
            reactor.run(Op::Close { file: file.id }).await.map_err(tree.error(&place.dir))?;
        }
        let tail = &mut scan.tail;
        tail.outside_durable = tail.outside_durable.max(GroupNumber(end.0.saturating_sub(1)));
        let flaw = match decide(tail) {
            _ if !gone.is_empty() => Some((gone[0], 0, "the file is missing".to_owned())),
            Decision::Refuse(reason) => Some((tail.file, tail.position, reason)),
            Decision::End | Decision::Cut { .. } => {
                let ahead = scan.revision.filter(|it| it.revision > manifest.revision);
                ahead.map(|it| (it.file, it.position, "the WAL is newer than the manifest".to_owned()))
            }
        };
        if let Some((file, position, reason)) = flaw {
            return Err(BackupError::Corrupt { path: file_path(source, file), position, reason });
        }
        let mut removed_to = BTreeMap::new();
        for control in scan.groups.iter().flat_map(|group| &group.controls) {
            let (partition, start) = match *control {
                Control::Trim { partition, log_start } => (partition, log_start),
                Control::TieredTrim { partition, prefix } => (partition, prefix.end),
                Control::Delete { partition } => (partition, Offset(u64::MAX)),
                _ => continue,
            };
            removed_to.entry(partition).and_modify(|it: &mut Offset| *it = start.max(*it)).or_insert(start);
        }
        Ok(ShardCheck { tree, scheduler, place, manifest, removed_to })
    }

    /// The first corruption in the copy of a segment.
    pub(super) async fn flaw(
        &self,
        meta: &SegmentMeta,
        depth: Depth,
    ) -> Result<Option<ReadFault>, BackupError> {
        let is_removed = |id, end| {
            self.manifest.is_removed(id, end) || self.removed_to.get(&id).is_some_and(|start| end <= *start)
        };
        let (scheduler, place) = (self.scheduler, &self.place);
        let examiner = Examiner { scheduler, class: Class::Backup, place, is_removed: &is_removed, depth };
        let examine = async |file, len| Ok(examiner.first_flaw(meta, file, len).await);
        self.tree.with_file(&file_path(&place.dir, meta.file), OpenMode::Read, examine).await
    }
}
