//! How far an update has to read a shard's WAL.
//!
//! The goal is the end of the WAL at the update's first attempt. Sealing may displace the cursor, but that
//! only brings it closer, so an update also ends beside a writer that is faster than its reads.

use thalweg_io::Reactor;

use super::Cursor;
use crate::ids::{GroupNumber, WalSequence};
use crate::recovery::live_files::check_files;
use crate::recovery::recover::RecoverError;

/// The end of the WAL at one moment.
#[derive(Clone, Copy, Default)]
pub(super) struct Mark {
    newest_file: WalSequence,
    /// No group from this one on existed then. None until the cursor has read that far.
    pub end: Option<GroupNumber>,
    /// The last group that the writer had published, if the writer shares that number.
    pub published: Option<GroupNumber>,
}

impl Cursor {
    /// Marks all that has been acknowledged by now. That is also the goal, unless there is one.
    pub(in crate::recovery) async fn mark(
        &mut self,
        reactor: &Reactor,
        published: Option<GroupNumber>,
    ) -> Result<(), RecoverError> {
        check_files(reactor, &self.place, &self.loaded.manifest).await?;
        self.read_headers(reactor, None).await?;
        // A file whose header is gone by now has been sealed, and is below the floor.
        self.refresh_manifest(reactor).await?;
        let sequences = self.headers.values().flatten().map(|header| header.sequence);
        let newest_file = sequences.fold(self.loaded.manifest.floor, Ord::max);
        self.last_mark = Mark { newest_file, end: None, published };
        self.goal.get_or_insert(self.last_mark);
        Ok(())
    }

    pub(in crate::recovery) fn has_goal(&self) -> bool {
        self.goal.is_some()
    }

    pub(in crate::recovery) fn forget_goal(&mut self) {
        self.goal = None;
        self.last_mark.published = None;
    }

    pub(super) fn marks(&mut self) -> impl Iterator<Item = &mut Mark> {
        self.goal.iter_mut().chain([&mut self.last_mark])
    }

    /// Notes which marks a step has passed. It has passed all, unless the WAL `has_more`.
    pub(super) fn pass_marks(&mut self, has_more: bool) {
        let next = self.next;
        let sequence = self.file.map(|file| file.header.sequence);
        for mark in self.marks().filter(|mark| !has_more || sequence > Some(mark.newest_file)) {
            mark.end.get_or_insert(next);
        }
    }

    /// Whether the cursor has reached its goal, and has its parts of the cross-shard appends up to `sealed`,
    /// which were stable before the last mark. If `is_stalled`, the pending groups cannot be released.
    pub(in crate::recovery) fn has_caught_up(&self, sealed: u64, is_stalled: bool) -> bool {
        let goal = self.goal.expect("an update marks each cursor before it reads");
        self.has_reached(goal, is_stalled)
            && (self.resolved >= sealed || self.has_reached(self.last_mark, is_stalled))
    }

    /// Whether all that was written before `mark` has been read, and all that was acknowledged is durable.
    fn has_reached(&self, mark: Mark, is_stalled: bool) -> bool {
        mark.end.is_some_and(|end| match mark.published {
            Some(published) if is_stalled => self.next > published,
            Some(published) => self.released() >= published,
            None => self.first_unproven().is_none_or(|it| it.found.header.number >= end),
        })
    }
}
