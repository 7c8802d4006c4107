//! A member, and how it moves from its current assignment to its target.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use uuid::Uuid;

use super::assignor::Assignor;
use super::pattern::Pattern;

/// Approximate memory of a member without its strings, and of each string, bytes.
const MEMBER_BYTES: usize = 640;
const STRING_BYTES: usize = 48;

/// A topic's id and a partition's index.
pub(crate) type Partition = (Uuid, i32);
pub(crate) type Partitions = BTreeSet<Partition>;

pub(crate) fn by_topic(partitions: &Partitions) -> BTreeMap<Uuid, Vec<i32>> {
    let mut topics = BTreeMap::<_, Vec<_>>::new();
    for (id, index) in partitions {
        topics.entry(*id).or_default().push(*index);
    }
    topics
}

/// What a member says about itself. It is stored as it is: `docs/internals/format.md`, "Broker metadata".
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Profile {
    pub(crate) id: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) instance: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) rack: Option<String>,
    pub(crate) client_id: String,
    pub(crate) client_host: String,
    pub(crate) session_timeout_ms: u64,
    pub(crate) rebalance_timeout_ms: u64,
    pub(crate) topics: BTreeSet<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) pattern: Option<Pattern>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) assignor: Option<Assignor>,
    /// The protocols of a classic member. Empty for any other.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) protocols: Vec<ClassicProtocol>,
}

/// A protocol from a JoinGroup request, kept for the group's return to the classic protocol.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ClassicProtocol {
    pub(super) name: String,
    #[serde(serialize_with = "to_base64", deserialize_with = "from_base64")]
    pub(super) metadata: Bytes,
}

fn to_base64<S: Serializer>(bytes: &Bytes, to: S) -> Result<S::Ok, S::Error> {
    to.serialize_str(&STANDARD.encode(bytes))
}

fn from_base64<'de, D: Deserializer<'de>>(from: D) -> Result<Bytes, D::Error> {
    STANDARD.decode(String::deserialize(from)?).map(Bytes::from).map_err(serde::de::Error::custom)
}

impl Profile {
    pub(crate) fn is_classic(&self) -> bool {
        !self.protocols.is_empty()
    }

    pub(super) fn subscribes_like(&self, other: &Profile) -> bool {
        self.topics == other.topics && self.pattern == other.pattern && self.assignor == other.assignor
    }

    /// The member's memory without its partitions, bytes.
    pub(super) fn weight(&self) -> u64 {
        // The group's indexes have copies of the ids.
        let ids = [&self.id].into_iter().chain(&self.instance).flat_map(|id| [id, id]);
        let pattern = self.pattern.iter().flat_map(|pattern| [&pattern.regex, &pattern.principal]);
        let strings = ids.chain([&self.client_id, &self.client_host]).chain(&self.rack).chain(pattern);
        let strings = strings.chain(&self.topics).map(|string| STRING_BYTES + string.len());
        let protocols = self.protocols.iter().map(|it| 2 * STRING_BYTES + it.name.len() + it.metadata.len());
        (MEMBER_BYTES + strings.chain(protocols).sum::<usize>()) as u64
    }
}

/// How many members hold each partition. More than one only if a classic assignor or a crash left it so.
#[derive(Debug, Default)]
pub(super) struct Holders(HashMap<Partition, u32>);

impl Holders {
    pub(super) fn is_free(&self, partition: &Partition) -> bool {
        !self.0.contains_key(partition)
    }

    pub(super) fn hold(&mut self, partitions: &Partitions) {
        for partition in partitions {
            *self.0.entry(*partition).or_default() += 1;
        }
    }

    pub(super) fn release(&mut self, partitions: &Partitions) {
        for partition in partitions {
            if let Some(count @ 2..) = self.0.remove(partition) {
                self.0.insert(*partition, count - 1);
            }
        }
    }
}

/// One member of a group.
#[derive(Debug, Default)]
pub(crate) struct Member {
    pub(crate) profile: Profile,
    pub(crate) epoch: i32,
    /// The epoch that it still uses if the response with `epoch` was lost.
    pub(super) previous_epoch: i32,
    /// A static member has stopped, and keeps its partitions until its session ends.
    pub(crate) is_away: bool,
    pub(crate) assigned: Partitions,
    /// Partitions that it was told to give up. It holds them until it confirms that.
    pub(super) revoking: Partitions,
    pub(crate) target: Partitions,
    pub(super) session_ends_ms: u64,
    /// The deadline for its revocation or, for a classic member, its next JoinGroup or SyncGroup.
    pub(super) rebalance_ends_ms: Option<u64>,
    pub(super) is_unsaved: bool,
}

impl Member {
    pub(super) fn deadline_ms(&self) -> u64 {
        self.session_ends_ms.min(self.rebalance_ends_ms.unwrap_or(u64::MAX))
    }

    /// Whether it has exactly its target of that epoch.
    pub(super) fn is_reconciled(&self, target_epoch: i32) -> bool {
        self.epoch == target_epoch && self.revoking.is_empty() && self.assigned.len() == self.target.len()
    }

    /// Takes the next step towards the target. `owned` is what the member says that it has, if it says so.
    /// Returns whether `assigned` has changed.
    pub(super) fn reconcile(
        &mut self,
        target_epoch: i32,
        owned: Option<&[Partition]>,
        is_joining: bool,
        holders: &mut Holders,
    ) -> bool {
        let owns_any = |of: &Partitions| owned.is_none_or(|owned| owned.iter().any(|it| of.contains(it)));
        if self.is_reconciled(target_epoch) || (!self.revoking.is_empty() && owns_any(&self.revoking)) {
            return false;
        }
        let revoked = std::mem::take(&mut self.revoking);
        holders.release(&revoked);
        self.rebalance_ends_ms = None;
        let lost: Partitions = self.assigned.extract_if(.., |it| !self.target.contains(it)).collect();
        // A member that lacks some of what it keeps may still be taking its last assignment, and so the lost
        // partitions too. It will report again, because what it has must change.
        let is_behind = |owned: &[Partition]| !self.assigned.is_subset(&owned.iter().copied().collect());
        if !lost.is_empty() && (owns_any(&lost) || (!is_joining && owned.is_some_and(is_behind))) {
            (self.revoking, self.is_unsaved) = (lost, true);
            return true;
        }
        holders.release(&lost);
        let gained = self.target.difference(&self.assigned).filter(|it| holders.is_free(it));
        let gained: Partitions = gained.copied().collect();
        holders.hold(&gained);
        let has_changed = !lost.is_empty() || !gained.is_empty();
        self.is_unsaved |= has_changed || !revoked.is_empty() || self.epoch != target_epoch;
        self.assigned.extend(gained);
        self.epoch = target_epoch;
        has_changed
    }
}
