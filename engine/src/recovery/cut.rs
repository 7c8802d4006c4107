//! Cuts the WAL in place, when a full disk leaves no file in which to continue after the cut.
//!
//! Recovery normally keeps the dropped groups intact, and starts a file whose header records the cut. Without
//! that record, a dropped part of an atomic append would return once another shard has sealed a later append.
//! And without a file, the shard could not store the trims that free the disk.

use std::io;
use std::ops::Range;

use thalweg_io::{FileId, Op};

use crate::ids::GroupNumber;
use crate::maintain::prepare::zero_fill;
use crate::manifest::is_full;
use crate::scheduler::Scheduler;
use crate::state::Core;
use crate::state::cache::TailCache;
use crate::wal::scan::Scan;

/// What the newest WAL file holds after the last group that recovery keeps.
pub(super) struct DroppedGroups {
    file: FileId,
    /// In order, the bytes of each intact group, and then of all torn groups and those after them.
    ranges: Vec<Range<u64>>,
}

impl DroppedGroups {
    /// None unless the newest file has a group before `cut`. Such a file is free, and so can record the cut.
    pub(super) fn find(scan: &Scan, cut: Option<GroupNumber>) -> Option<DroppedGroups> {
        let kept = scan.groups.partition_point(|group| cut.is_none_or(|cut| group.header.number < cut));
        let (index, newest, _) = scan.live().last()?;
        if scan.groups[..kept].last()?.file != index {
            return None;
        }
        let mut ranges = Vec::from_iter(scan.groups[kept..].iter().map(|it| it.header.position..it.end));
        let intact_end = scan.groups.last()?.end;
        if scan.headers_end > intact_end {
            ranges.push(intact_end..scan.headers_end);
        }
        Some(DroppedGroups { file: newest.id, ranges })
    }

    /// Overwrites the groups with zeros, and makes their file the active one again. Returns false if the file
    /// system needs space even for that.
    pub(super) async fn overwrite(self, core: &Core) -> io::Result<bool> {
        let scheduler = Scheduler::offline(core.reactor.clone());
        // Backwards, with a sync for each. A group's header proves that earlier groups were durable, so after
        // a crash any other order would look like corruption.
        for range in self.ranges.into_iter().rev() {
            let overwrite = async {
                zero_fill(&scheduler, self.file, range.start, range.end).await?;
                core.reactor.run(Op::Sync { file: self.file }).await
            };
            match overwrite.await {
                Err(error) if is_full(&error) => return Ok(false),
                overwritten => overwritten?,
            }
        }
        let state = &mut *core.state_mut();
        // New groups get the positions at which the cache has the dropped ones.
        state.cache = TailCache::new(state.cache.region().clone());
        assert!(state.wal.active.is_none(), "a cut is made in place only if no other file is active");
        state.wal.active = state.wal.full.pop_back_if(|file| file.id == self.file && !file.is_resized);
        Ok(true)
    }
}
