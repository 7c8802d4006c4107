//! What is stored of a group: one record for the group and one for each member, so that a member's step
//! costs a small write in a group of any size. `docs/internals/format.md`, "Broker metadata".
//!
//! Targets are not stored. The assignors reproduce them from what the members hold.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::machine::{ConsumerGroup, Slot};
use super::member::{Member, Partitions, Profile, by_topic};
use crate::config::GroupsConfig;
use crate::groups::memory::Share;
use crate::metadata::{Change, Found, JournalError};

const GROUP: &str = "consumer-group/";
const MEMBER: &str = "consumer-member/";

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct GroupRecord {
    epoch: i32,
    since_ms: u64,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct MemberRecord {
    member: Profile,
    epoch: i32,
    previous_epoch: i32,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    away: bool,
    assigned: BTreeMap<Uuid, Vec<i32>>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    revoking: BTreeMap<Uuid, Vec<i32>>,
}

fn member_key(slot: Slot, group: &str) -> String {
    format!("{MEMBER}{slot}/{group}")
}

fn parse_member_key(key: &str) -> Option<(Slot, &str)> {
    let (slot, group) = key.split_once('/')?;
    Some((slot.parse().ok()?, group))
}

/// The group that a key is about, if it is one of these records.
pub(crate) fn group_of_key(key: &str) -> Option<&str> {
    key.strip_prefix(GROUP).or_else(|| Some(parse_member_key(key.strip_prefix(MEMBER)?)?.1))
}

/// The records of one group, as they were found.
#[derive(Debug, Default)]
pub(crate) struct Records {
    group: GroupRecord,
    members: BTreeMap<Slot, MemberRecord>,
}

/// The records of all groups, by group id.
pub(crate) fn take_records(found: &mut Found) -> Result<BTreeMap<String, Records>, JournalError> {
    let mut all = BTreeMap::<String, Records>::new();
    for (id, group) in found.take(GROUP)? {
        all.entry(id).or_default().group = group;
    }
    for (key, member) in found.take(MEMBER)? {
        let Some((slot, id)) = parse_member_key(&key) else {
            let reason = "expected NUMBER/GROUP after the first /".into();
            return Err(JournalError::Malformed { key: format!("{MEMBER}{key}"), reason });
        };
        all.entry(id.to_owned()).or_default().members.insert(slot, member);
    }
    Ok(all)
}

impl Records {
    pub(crate) fn keys(&self) -> Stored {
        Stored { has_group: true, slots: self.members.keys().copied().collect() }
    }

    /// The only record of the group after all its members have left.
    pub(crate) fn emptied(self, id: &str, now_ms: u64) -> Change {
        let since_ms = if self.members.is_empty() { self.group.since_ms } else { now_ms };
        Change::put(format!("{GROUP}{id}"), &GroupRecord { since_ms, ..self.group })
    }

    /// The group as it was stored. Its members' timeouts start anew.
    pub(crate) fn restore(self, limits: GroupsConfig, held: Share, now_ms: u64) -> ConsumerGroup {
        let mut group = ConsumerGroup::new(limits, held, self.group.epoch, self.group.since_ms);
        let flatten = |topics: BTreeMap<Uuid, Vec<i32>>| -> Partitions {
            topics.into_iter().flat_map(|(id, all)| all.into_iter().map(move |index| (id, index))).collect()
        };
        for (slot, record) in self.members {
            let (assigned, is_revoking) = (flatten(record.assigned), !record.revoking.is_empty());
            let member = Member {
                profile: record.member,
                epoch: record.epoch,
                previous_epoch: record.previous_epoch,
                is_away: record.away,
                target: assigned.clone(),
                assigned,
                revoking: flatten(record.revoking),
                ..Member::default()
            };
            group.insert(slot, member);
            group.renew(now_ms, slot, is_revoking);
        }
        group.is_target_stale = true;
        group
    }
}

/// The keys of a group that the log may have. A large change takes several writes, and a crash may end it
/// anywhere, so the group's record is written before those of its members and deleted after them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Stored {
    has_group: bool,
    slots: BTreeSet<Slot>,
}

impl Stored {
    /// The changes that bring the log up to date. Deletions come before the members that took over.
    pub(crate) fn update(&mut self, id: &str, group: &mut ConsumerGroup) -> Vec<Change> {
        let mut changes = Vec::new();
        if std::mem::take(&mut group.is_unsaved) || !self.has_group {
            let record = GroupRecord { epoch: group.epoch, since_ms: group.since_ms };
            changes.push(Change::put(format!("{GROUP}{id}"), &record));
            self.has_group = true;
        }
        let gone = self.slots.extract_if(.., |slot| !group.members.contains_key(slot));
        changes.extend(gone.map(|slot| Change::delete(member_key(slot, id))));
        for (slot, member) in group.members.iter_mut().filter(|(_, member)| member.is_unsaved) {
            let record = MemberRecord {
                member: member.profile.clone(),
                epoch: member.epoch,
                previous_epoch: member.previous_epoch,
                away: member.is_away,
                assigned: by_topic(&member.assigned),
                revoking: by_topic(&member.revoking),
            };
            changes.push(Change::put(member_key(*slot, id), &record));
            member.is_unsaved = false;
            self.slots.insert(*slot);
        }
        changes
    }

    /// The changes that delete all these keys.
    pub(crate) fn clear(&mut self, id: &str) -> Vec<Change> {
        let Stored { has_group, slots } = std::mem::take(self);
        let keys = slots.into_iter().map(|slot| member_key(slot, id));
        keys.chain(has_group.then(|| format!("{GROUP}{id}"))).map(Change::delete).collect()
    }

    /// A write has failed, so the log may be as it was `before`, or anywhere in between.
    pub(crate) fn fail(&mut self, before: Stored, group: Option<&mut ConsumerGroup>) {
        self.has_group |= before.has_group;
        self.slots.extend(before.slots);
        if let Some(group) = group {
            group.is_unsaved = true;
            group.members.values_mut().for_each(|member| member.is_unsaved = true);
        }
    }
}
