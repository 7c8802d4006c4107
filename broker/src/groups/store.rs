//! What groups have in the metadata log: how it is written, in order, and how it is found again.

use std::collections::HashMap;
use std::pin::pin;
use std::sync::Arc;

use thalweg::AppendError;
use tracing::error;

use super::any_group::AnyGroup;
use super::consumer::{self, Stored};
use super::entry::{Entry, Forget, Kept, MembersWrite, Queued, Write};
use super::group::{Group, Snapshot};
use super::memory::Halves;
use super::offsets::{Committed, TopicPartition};
use super::pending::{self, PENDING};
use super::table::Shared;
use crate::config::GroupsConfig;
use crate::metadata::{Change, CommitError, Found, Journal, JournalError};
use crate::producers::NewestConnection;

pub(super) const GROUP: &str = "group/";
pub(super) const OFFSET: &str = "offset/";

/// Bytes of changes in one write, unless a single one has more: a large group needs all the room of a batch.
/// A commit of many partitions takes several writes.
const WRITE_BYTES_MAX: usize = 512 << 10;

fn group_key(group: &str) -> String {
    format!("{GROUP}{group}")
}

/// The group is last, as it alone may contain a `/`.
pub(super) fn offset_key((topic, partition): &TopicPartition, group: &str) -> String {
    format!("{OFFSET}{topic}/{partition}/{group}")
}

pub(super) fn parse_offset_key(key: &str) -> Option<(TopicPartition, &str)> {
    let (topic, rest) = key.split_once('/')?;
    let (partition, group) = rest.split_once('/')?;
    Some(((topic.into(), partition.parse().ok()?), group))
}

/// The group that a key is about, if any.
pub(crate) fn group_of_key(key: &str) -> Option<&str> {
    key.strip_prefix(GROUP)
        .or_else(|| consumer::group_of_key(key))
        .or_else(|| Some(parse_offset_key(key.strip_prefix(OFFSET)?)?.1))
        .or_else(|| Some(pending::parse_key(key.strip_prefix(PENDING)?)?.2))
}

/// All groups that the metadata log has.
pub(super) fn load(
    found: &mut Found,
    config: GroupsConfig,
    memory: &Halves,
    now_ms: u64,
) -> Result<HashMap<Arc<str>, Arc<Entry>>, JournalError> {
    let mut groups = HashMap::new();
    for (id, snapshot) in found.take::<Snapshot>(GROUP)? {
        let group = Group::restore(config, &memory.members, now_ms, snapshot)
            .map_err(|reason| JournalError::Malformed { key: group_key(&id), reason })?;
        let id: Arc<str> = id.into();
        groups.insert(id.clone(), Arc::new(Entry::new(id, group, &memory.offsets, true)));
    }
    let mut entry = |group: &str| {
        let new = |id: &Arc<str>| {
            let group = Group::new(config, &memory.members, now_ms);
            Arc::new(Entry::new(id.clone(), group, &memory.offsets, false))
        };
        groups.entry(group.into()).or_insert_with_key(new).clone()
    };
    for (id, records) in consumer::take_records(found)? {
        let entry = entry(&id);
        let mut kept = entry.lock();
        kept.stored = records.keys();
        // With a classic record too, a crash has interrupted a conversion, and only that one is complete.
        if !kept.saved {
            kept.group = AnyGroup::Consumer(records.restore(config, memory.members.share(), now_ms));
        }
    }
    for (key, committed) in found.take::<Committed>(OFFSET)? {
        let Some((partition, group)) = parse_offset_key(&key) else {
            let reason = "expected TOPIC/PARTITION/GROUP after the first /".into();
            return Err(JournalError::Malformed { key: format!("{OFFSET}{key}"), reason });
        };
        entry(group).lock().offsets.insert(partition, committed);
    }
    for (key, committed) in found.take::<Committed>(PENDING)? {
        let Some((producer, partition, group)) = pending::parse_key(&key) else {
            let reason = "expected PRODUCER/TOPIC/PARTITION/GROUP after the first /".into();
            return Err(JournalError::Malformed { key: format!("{PENDING}{key}"), reason });
        };
        let entry = entry(group);
        let kept = &mut *entry.lock();
        kept.pending.of(producer, &kept.offsets).insert(partition, committed);
        *kept.pending.connection(producer) = NewestConnection::unknown();
    }
    Ok(groups)
}

/// Writes what a group has in its queue until that is empty. Runs in a task of its own: a client that hangs
/// up must not take the changes of others with it.
pub(super) async fn write_queue(shared: Arc<Shared>, entry: Arc<Entry>) {
    // If it is that of a later load, the entry was unloaded before, and is found dead below.
    let journal = shared.journal(&entry.id).unwrap_or_else(|_| Journal::closed());
    loop {
        let (mut round, mut changes, members) = {
            let mut kept = entry.lock();
            if kept.group.is_dead() {
                kept.queue.clear();
            }
            let round = kept.next_round();
            if round.is_empty() {
                kept.writing = false;
                return;
            }
            let changes = all_changes(&entry.id, &kept, &round);
            let members = MemberChanges::of(&entry.id, &mut kept, &round);
            (round, changes, members)
        };
        changes.extend(members.iter().flat_map(|it| it.changes.clone()));
        let mut written = write_round(&journal, &entry, &mut round, changes).await;
        if let Err(CommitError::Failed(JournalError::Append(AppendError::BatchTooLarge { .. }))) = written {
            // Only a group with its members can be: better without them than not at all.
            round.iter_mut().for_each(|(write, _)| write.forget_members());
            let mut changes = all_changes(&entry.id, &entry.lock(), &round);
            changes.extend(members.iter().flat_map(|it| it.changes.clone()));
            written = write_round(&journal, &entry, &mut round, changes).await;
        }
        let durable = match written {
            Ok(()) => true,
            Err(error) => {
                if !journal.is_deposed() {
                    error!(group = &*entry.id, %error, "could not persist the changes to a consumer group");
                }
                false
            }
        };
        shared.settle(&entry, |kept, now_ms| {
            for (write, done) in round {
                if !kept.group.is_dead() {
                    apply(kept, now_ms, write, durable);
                }
                if let Some(done) = done {
                    let _ = done.send(durable);
                }
            }
            if let Some(members) = members {
                members.apply(kept, durable);
            }
        });
    }
}

/// The changes to the records of the consumer protocol that end a round.
struct MemberChanges {
    changes: Vec<Change>,
    before: Stored,
    deletes_classic: bool,
}

impl MemberChanges {
    /// They follow the group as it is now, which may have been converted since its changes were queued.
    fn of(id: &str, kept: &mut Kept, round: &[Queued]) -> Option<MemberChanges> {
        let has = |is_it: fn(&Write) -> bool| round.iter().any(|(write, _)| is_it(write));
        let saves = has(|write| matches!(write, Write::Save(_)));
        let deletes = has(|write| matches!(write, Write::Forget(Forget::Group)));
        let clears = match kept.group.consumer() {
            Some(group) => deletes && group.is_empty(),
            None => deletes || saves,
        };
        if !clears && !saves && !has(|write| matches!(write, Write::Members)) {
            return None;
        }
        let before = kept.stored.clone();
        let (mut changes, deletes_classic) = match clears {
            true => (kept.stored.clear(id), false),
            false => (kept.stored.update(id, kept.group.consumer_mut()?), saves || kept.saved),
        };
        changes.extend(deletes_classic.then(|| Change::delete(group_key(id))));
        // An empty write only keeps its requests behind earlier ones, so later requests need not wait for it.
        if !changes.is_empty() {
            kept.members_write = MembersWrite::InFlight;
        }
        Some(MemberChanges { changes, before, deletes_classic })
    }

    fn apply(self, kept: &mut Kept, durable: bool) {
        if durable {
            kept.members_write = MembersWrite::Durable;
            kept.saved &= !self.deletes_classic;
        } else {
            kept.members_write = MembersWrite::Failed;
            kept.stored.fail(self.before, kept.group.consumer_mut());
            kept.saved |= self.deletes_classic;
        }
    }
}

/// Waits for the outcome, so that memory follows whatever commits. Only the clients time out.
async fn write_round(
    journal: &Journal,
    entry: &Entry,
    round: &mut [Queued],
    changes: Vec<Change>,
) -> Result<(), CommitError> {
    let mut writing = pin!(write_all(journal, changes));
    loop {
        tokio::select! {
            biased;
            written = &mut writing => return written,
            () = journal.overdue() => {}
        }
        round.iter_mut().chain(&mut entry.lock().queue).for_each(|(_, client)| *client = None);
    }
}

pub(super) async fn write_all(journal: &Journal, changes: Vec<Change>) -> Result<(), CommitError> {
    let (mut part, mut bytes) = (Vec::new(), 0);
    for change in changes {
        let more = change.key.len() + change.value.as_ref().map_or(0, |value| value.len());
        if bytes + more > WRITE_BYTES_MAX {
            journal.write_without_timeout(std::mem::take(&mut part)).await?;
            bytes = 0;
        }
        bytes += more;
        part.push(change);
    }
    journal.write_without_timeout(part).await
}

fn all_changes(group: &str, kept: &Kept, round: &[Queued]) -> Vec<Change> {
    round.iter().flat_map(|(write, _)| changes(group, kept, write)).collect()
}

/// A change as the metadata log takes it.
fn changes(group: &str, kept: &Kept, write: &Write) -> Vec<Change> {
    match write {
        Write::Commit(commits, _) => {
            let put = |(partition, committed): &(TopicPartition, Committed)| {
                Change::put(offset_key(partition, group), committed)
            };
            let replaced = kept.pending.replaced_by(commits);
            let deletions = replaced.iter().flat_map(|it| kept.pending.deletions(group, it));
            commits.iter().map(put).chain(deletions.map(Change::delete)).collect()
        }
        Write::Save(save) => vec![Change::put(group_key(group), &save.snapshot)],
        Write::Members => Vec::new(),
        Write::Pending(producer, partitions) => kept.pending.puts(group, *producer, partitions),
        Write::Marker(marker) => kept.pending.ending(group, marker),
        Write::Forget(forget) => {
            let offsets = forgotten(kept, forget);
            let mut keys: Vec<_> = offsets.iter().map(|partition| offset_key(partition, group)).collect();
            keys.extend(kept.pending.deletions(group, forget));
            if matches!(forget, Forget::Group) && kept.saved {
                keys.push(group_key(group));
            }
            keys.into_iter().map(Change::delete).collect()
        }
    }
}

/// The offsets that go, of those there are.
fn forgotten(kept: &Kept, forget: &Forget) -> Vec<TopicPartition> {
    match forget {
        Forget::Group => kept.offsets.partitions(None),
        Forget::Topic(topic) => kept.offsets.partitions(Some(topic)),
        Forget::Partitions(partitions) => {
            let known = |(topic, partition): &&TopicPartition| kept.offsets.get(topic, *partition).is_some();
            partitions.iter().filter(known).cloned().collect()
        }
    }
}

/// A change has become durable, or has failed: what is known in memory follows.
fn apply(kept: &mut Kept, now_ms: u64, write: Write, durable: bool) {
    match write {
        Write::Save(save) => {
            kept.saved |= durable;
            kept.group.saved(now_ms, save.number, durable);
        }
        _ if !durable => {}
        Write::Commit(commits, coming) => {
            drop(coming);
            if let Some(replaced) = kept.pending.replaced_by(&commits) {
                kept.pending.forget(&replaced, &kept.queue);
            }
            for (partition, committed) in commits {
                kept.offsets.insert(partition, committed);
            }
        }
        Write::Members | Write::Pending(..) => {}
        Write::Marker(marker) => kept.pending.end(&marker, &mut kept.offsets),
        Write::Forget(forget) => {
            kept.pending.forget(&forget, &kept.queue);
            for partition in forgotten(kept, &forget) {
                kept.offsets.remove(&partition);
            }
            if matches!(forget, Forget::Group) {
                kept.saved = false;
                // Somebody may have come while it was deleted: then it begins anew, without offsets.
                if kept.group.is_deserted() && kept.queue.is_empty() {
                    kept.group.kill(now_ms);
                }
            }
        }
    }
}
