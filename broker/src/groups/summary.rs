//! Groups as monitoring sees them.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::any_group::AnyGroup;
use super::consumer::{Topics, read_assignment};
use super::entry::Kept;
use super::group::State;
use super::lag::is_forwarder;

/// One group at one moment.
#[derive(Clone, Debug)]
pub(crate) struct GroupSummary {
    /// Its name.
    pub group: Arc<str>,
    /// The number of its members.
    pub members: usize,
    /// Its committed offsets, by topic.
    pub offsets: Vec<TopicOffsets>,
}

/// How far a group has come in one topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TopicOffsets {
    /// The topic.
    pub topic: Arc<str>,
    /// Partitions, and the next record to read in each.
    pub partitions: Vec<(i32, i64)>,
}

/// A group as the admin port shows it.
pub(crate) struct Monitored {
    pub summary: GroupSummary,
    /// Its type and its state, as ListGroups names them.
    pub kind: &'static str,
    pub state: &'static str,
    /// The topics that count towards its [lag](super::lag()).
    pub topics: BTreeSet<Arc<str>>,
    pub is_forwarder: bool,
}

impl Monitored {
    pub(super) fn of(id: &Arc<str>, kept: &Kept, known: &dyn Topics) -> Option<Monitored> {
        let summary = GroupSummary::of(id, kept)?;
        let mut assigned = BTreeSet::new();
        match &kept.group {
            AnyGroup::Consumer(group) => {
                assigned.extend(group.members().flat_map(|it| &it.assigned).map(|(id, _)| *id));
            }
            // As in DescribeGroups, there are no assignments during a rebalance.
            AnyGroup::Classic(group) if group.state() != State::Stable => {}
            AnyGroup::Classic(group) => {
                let each = group.members().filter_map(|it| read_assignment(&it.assignment, known));
                assigned.extend(each.flat_map(|(partitions, _)| partitions).map(|(id, _)| id));
            }
        }
        let commits = kept.offsets.topics().flat_map(|(_, partitions)| partitions.values());
        let is_forwarder = summary.members == 0 && is_forwarder(commits.map(|it| it.metadata.as_str()));
        let committed = summary.offsets.iter().filter(|_| !is_forwarder).map(|it| it.topic.clone());
        let topics = committed.chain(assigned.into_iter().filter_map(|id| known.name(id))).collect();
        let (kind, state) = (kept.group.type_name(), kept.group.state_name());
        Some(Monitored { summary, kind, state, topics, is_forwarder })
    }
}

impl GroupSummary {
    /// None for a group that nobody has really used.
    fn of(id: &Arc<str>, kept: &Kept) -> Option<GroupSummary> {
        let offsets = kept.offsets.topics().map(|(topic, partitions)| {
            let offsets = partitions.iter().map(|(partition, committed)| (*partition, committed.offset));
            TopicOffsets { topic: topic.clone(), partitions: offsets.collect() }
        });
        kept.is_listed().then(|| GroupSummary {
            group: id.clone(),
            members: match &kept.group {
                AnyGroup::Classic(group) => group.members().count(),
                AnyGroup::Consumer(group) => group.members().count(),
            },
            offsets: offsets.collect(),
        })
    }
}
