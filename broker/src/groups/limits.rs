//! How close the groups are to the limits at which they refuse members or offsets.

use super::any_group::AnyGroup;
use super::consumer::{PARTITIONS_MAX, TOPICS_MAX};
use super::table::Groups;

impl Groups {
    /// The name, use and value of each limit. It visits every group, so call it on a thread that may block.
    pub(crate) fn limits(&self) -> Vec<(&'static str, u64, u64)> {
        let (entries, config, memory) = (self.shared.all(), self.config(), &self.shared.memory);
        let (mut members, mut bytes, mut topics, mut partitions) = (0, 0, 0, 0);
        for entry in &entries {
            let (count, held, subscribed) = match &entry.lock().group {
                AnyGroup::Classic(group) => (group.members().len(), group.held_bytes(), (0, 0)),
                AnyGroup::Consumer(group) => (group.members().len(), group.held_bytes(), group.subscribed()),
            };
            (members, bytes) = (count.max(members), held.max(bytes));
            (topics, partitions) = (subscribed.0.max(topics), subscribed.1.max(partitions));
        }
        let (fuller_half, half_max) = memory.members.usage().max(memory.offsets.usage());
        vec![
            ("groups.groups_max", entries.len() as u64, config.groups_max.into()),
            ("groups.bytes_max", fuller_half, half_max),
            ("groups.members_max", members as u64, config.members_max.into()),
            ("groups.group_bytes_max", bytes, config.group_bytes_max),
            ("group_topics", topics, TOPICS_MAX as u64),
            ("group_partitions", partitions, PARTITIONS_MAX as u64),
        ]
    }
}
