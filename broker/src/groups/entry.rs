//! One group in the table: its state machine, its committed offsets, and what of both is on its way to the
//! disk.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard};

use thalweg_io::mutex::lock;
use tokio::sync::oneshot;

use super::any_group::AnyGroup;
use super::consumer::Stored;
use super::group::{Group, Save};
use super::memory::{Memory, Share};
use super::offsets::{Committed, Offsets, TopicPartition};
use super::pending::Pending;
use crate::producers::Marker;

/// A change that is to be durable.
#[derive(Debug)]
pub(super) enum Write {
    /// Offsets are committed. They have their memory from the start, so that it is there when they are
    /// durable.
    Commit(Vec<(TopicPartition, Committed)>, Share),
    /// The group has changed.
    Save(Save),
    /// A group of the consumer protocol has changed. What is written is decided when the write begins.
    Members,
    /// Offsets go.
    Forget(Forget),
    /// A producer has sent offsets for these partitions in a transaction.
    Pending(i64, Vec<TopicPartition>),
    /// A transaction ends.
    Marker(Marker),
}

impl Write {
    /// Leaves out the members, if this is a group that has some.
    pub(super) fn forget_members(&mut self) {
        if let Write::Save(save) = self {
            save.snapshot.forget_members();
        }
    }
}

/// Which offsets go. What that means is settled when it is its turn: commits before it count too.
#[derive(Debug)]
pub(super) enum Forget {
    /// All, and the group with them.
    Group,
    /// Those of a topic.
    Topic(Arc<str>),
    /// These.
    Partitions(Vec<TopicPartition>),
}

/// A change in the queue, and who waits for it. `true` means durable.
pub(super) type Queued = (Write, Option<oneshot::Sender<bool>>);

/// How the latest write of a [`Write::Members`] stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MembersWrite {
    Durable,
    InFlight,
    /// It is repeated by the next request that needs it, and not in a loop.
    Failed,
}

/// A group's place in the table.
#[derive(Debug)]
pub(super) struct Entry {
    pub(super) id: Arc<str>,
    kept: Mutex<Kept>,
}

/// What is behind its lock, which is never held while anything is waited for.
#[derive(Debug)]
pub(super) struct Kept {
    pub(super) group: AnyGroup,
    /// The keys that the group has in the log as a group of the consumer protocol.
    pub(super) stored: Stored,
    pub(super) members_write: MembersWrite,
    /// The durable ones.
    pub(super) offsets: Offsets,
    pub(super) pending: Pending,
    /// Changes in order. One task at a time writes them, several with one write. Each belongs to a request
    /// under way, so the bounds on those bound it.
    pub(super) queue: VecDeque<Queued>,
    /// Whether that task runs.
    pub(super) writing: bool,
    /// Whether the metadata log may have the group.
    pub(super) saved: bool,
    /// The alarm that is set for it, ms.
    pub(super) alarm_ms: Option<u64>,
}

impl Entry {
    pub(super) fn new(id: Arc<str>, group: Group, memory: &Arc<Memory>, saved: bool) -> Entry {
        let kept = Kept {
            group: AnyGroup::Classic(group),
            stored: Stored::default(),
            members_write: MembersWrite::Durable,
            offsets: Offsets::new(memory),
            pending: Pending::default(),
            queue: VecDeque::new(),
            writing: false,
            saved,
            alarm_ms: None,
        };
        Entry { id, kept: Mutex::new(kept) }
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, Kept> {
        // A panic elsewhere must not take the group from everybody else.
        lock(&self.kept)
    }
}

impl Kept {
    /// Puts a change in the queue; the receiver hears when it is durable or has failed.
    pub(super) fn write(&mut self, write: Write) -> oneshot::Receiver<bool> {
        let (done, wait) = oneshot::channel();
        self.queue.push_back((write, Some(done)));
        wait
    }

    /// Puts the group as it is now in the queue, in the place of what it was before: else a large group could
    /// wait there once for each small request that changed it.
    pub(super) fn save(&mut self, save: Save) {
        let behind = self.queue.iter_mut().rev().map(|(write, _)| write);
        let mut behind = behind.take_while(|write| !matches!(write, Write::Forget(_)));
        let earlier = behind.find_map(|write| match write {
            Write::Save(earlier) => Some(earlier),
            _ => None,
        });
        match earlier {
            Some(earlier) => *earlier = save,
            None => self.queue.push_back((Write::Save(save), None)),
        }
    }

    /// For a group of the consumer protocol with changes that are not durable yet, waits for them.
    pub(super) fn flush_members(&mut self) -> Option<oneshot::Receiver<bool>> {
        let is_behind = self.group.consumer()?.is_unsaved || self.members_write != MembersWrite::Durable;
        is_behind.then(|| self.write(Write::Members))
    }

    /// Queues the changes to the group's members, if there are any.
    pub(super) fn save_changes(&mut self) {
        if let Some(save) = self.group.take_save() {
            self.save(save);
        }
        let is_queued = || self.queue.iter().any(|(write, _)| matches!(write, Write::Members));
        let is_unsaved = self.group.consumer().is_some_and(|group| group.is_unsaved);
        if is_unsaved && self.members_write != MembersWrite::Failed && !is_queued() {
            self.queue.push_back((Write::Members, None));
        }
    }

    /// Nobody is in it and nothing is on its way.
    pub(super) fn is_idle(&self) -> bool {
        self.group.is_deserted() && self.queue.is_empty() && !self.writing
    }

    /// Whether tools should see it: it has, or had, members or offsets.
    pub(super) fn is_listed(&self) -> bool {
        let fresh = self.group.protocol_type().is_none() && self.offsets.is_empty();
        !self.group.is_dead() && !fresh
    }

    /// The changes to be written next, with one write. What goes needs a turn of its own, as it depends on
    /// those before.
    pub(super) fn next_round(&mut self) -> Vec<Queued> {
        let forgets = |(write, _): &Queued| match write {
            Write::Commit(commits, _) => self.pending.replaced_by(commits).is_some(),
            Write::Marker(marker) => !self.pending.overtaken_by(marker).is_empty(),
            write => matches!(write, Write::Forget(_)),
        };
        let count = match self.queue.iter().position(forgets) {
            Some(0) => 1,
            Some(at) => at,
            None => self.queue.len(),
        };
        self.queue.drain(..count).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::super::group::Snapshot;
    use super::*;
    use crate::config::GroupsConfig;

    #[test]
    fn a_group_waits_once_to_be_written_and_not_before_it_is_deleted() {
        let memory = Memory::new(0);
        let group = Group::new(GroupsConfig::default(), &memory, 0);
        let entry = Entry::new("a".into(), group, &memory, false);
        let mut kept = entry.lock();
        let save = |number| Save { number, snapshot: Snapshot::default() };
        kept.save(save(1));
        drop(kept.write(Write::Commit(Vec::new(), memory.share())));
        kept.save(save(2));
        drop(kept.write(Write::Forget(Forget::Group)));
        kept.save(save(3));
        kept.save(save(4));
        let waiting = kept.queue.iter().filter_map(|(write, _)| match write {
            Write::Save(save) => Some(save.number),
            _ => None,
        });
        assert_eq!(waiting.collect::<Vec<_>>(), [2, 4]);
    }
}
