//! Numbers for new objects and pages. The epoch in the upper half makes a number unique across owners and
//! restarts.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Mutex};

use thalweg::detail::{Clock, FileNumber, ShardId};
use thalweg::internal::manifest::SegmentKind;
use thalweg::internal::segment::SegmentIdentity;
use thalweg_io::mutex::lock;

use super::manifest::file_set::{epoch_of, epoch_start};

/// The number, origin and creation time of a new object.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ObjectIdentity {
    pub file: FileNumber,
    pub directory: u128,
    pub shard: ShardId,
    pub kind: SegmentKind,
    pub created_ms: i64,
}

impl From<ObjectIdentity> for SegmentIdentity {
    fn from(ObjectIdentity { file, directory, shard, kind, created_ms }: ObjectIdentity) -> SegmentIdentity {
        SegmentIdentity { file, directory, shard, kind, created_ms, sequence_end: 0 }
    }
}

#[derive(Default)]
struct State {
    /// None before this process has an epoch.
    next: Option<FileNumber>,
    /// How many jobs have begun at each number, and have not ended.
    jobs: BTreeMap<FileNumber, usize>,
}

/// The numbers of this process. Clones share them.
#[derive(Clone)]
pub(crate) struct Names {
    state: Arc<Mutex<State>>,
    /// Dates the objects.
    clock: Clock,
}

impl Names {
    pub(crate) fn new(clock: Clock) -> Names {
        Names { state: Arc::default(), clock }
    }

    /// The next number, unless a new epoch is needed.
    pub(crate) fn peek(&self) -> Option<FileNumber> {
        lock(&self.state).next.filter(|next| (next.0 as u32) < u32::MAX / 2)
    }

    pub(crate) fn set_epoch(&self, epoch: u32) {
        lock(&self.state).next = Some(FileNumber(epoch_start(epoch) + 1));
    }

    /// The numbers that this process may still commit.
    pub(crate) fn in_use(&self) -> Option<Range<u64>> {
        let state = lock(&self.state);
        let next = state.next?;
        Some(
            state.jobs.first_key_value().map_or(next, |(first, _)| *first).0..epoch_start(epoch_of(next) + 1),
        )
    }

    pub(crate) fn begin(&self, directory: u128) -> ObjectNames {
        let mut state = lock(&self.state);
        let first = state.next.expect("the process has an epoch");
        *state.jobs.entry(first).or_default() += 1;
        ObjectNames { names: self.clone(), first, directory }
    }
}

/// The numbers of one job. Garbage collection spares them until this is dropped.
pub(crate) struct ObjectNames {
    names: Names,
    first: FileNumber,
    directory: u128,
}

impl ObjectNames {
    pub(crate) fn next_file(&self) -> FileNumber {
        let mut state = lock(&self.names.state);
        let file = state.next.expect("the process has an epoch");
        state.next = Some(FileNumber(file.0 + 1));
        file
    }

    pub(crate) fn next(&self, shard: ShardId, kind: SegmentKind) -> ObjectIdentity {
        ObjectIdentity {
            file: self.next_file(),
            directory: self.directory,
            shard,
            kind,
            created_ms: self.names.clock.now_ms(),
        }
    }
}

impl Drop for ObjectNames {
    fn drop(&mut self) {
        lock(&self.names.state).jobs.retain(|first, count| {
            *count -= usize::from(*first == self.first);
            *count > 0
        });
    }
}
