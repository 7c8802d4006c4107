//! The partitions and groups that a transaction writes to.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use uuid::Uuid;

/// Something that gets a marker. A topic is named by its id, because its name may be reused.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Participant {
    Partition(Uuid, i32),
    Group(String),
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Participants {
    pub partitions: BTreeMap<Uuid, BTreeSet<i32>>,
    pub groups: BTreeSet<String>,
}

impl Participants {
    pub(super) fn iter(&self) -> impl Iterator<Item = Participant> {
        let partitions = self.partitions.iter().flat_map(|(topic, all)| all.iter().map(|it| (*topic, *it)));
        let partitions = partitions.map(|(topic, index)| Participant::Partition(topic, index));
        partitions.chain(self.groups.iter().cloned().map(Participant::Group))
    }

    pub(super) fn includes(&self, others: &Participants) -> bool {
        let has = |(topic, some)| self.partitions.get(topic).is_some_and(|all| all.is_superset(some));
        others.partitions.iter().all(has) && self.groups.is_superset(&others.groups)
    }

    /// About what they take in memory, and at most in the stored record.
    pub(super) fn bytes(&self) -> u64 {
        let partitions = self.partitions.values().map(|all| 64 + 8 * all.len());
        // JSON takes six bytes for a control character.
        partitions.chain(self.groups.iter().map(|group| 64 + 6 * group.len())).sum::<usize>() as u64
    }
}

impl Extend<Participant> for Participants {
    fn extend<I: IntoIterator<Item = Participant>>(&mut self, more: I) {
        for participant in more {
            match participant {
                Participant::Partition(topic, index) => {
                    self.partitions.entry(topic).or_default().insert(index)
                }
                Participant::Group(group) => self.groups.insert(group),
            };
        }
    }
}

impl FromIterator<Participant> for Participants {
    fn from_iter<I: IntoIterator<Item = Participant>>(all: I) -> Participants {
        let mut participants = Participants::default();
        participants.extend(all);
        participants
    }
}
