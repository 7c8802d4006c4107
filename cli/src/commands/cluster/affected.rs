//! The names of the partitions that a cluster's status counts as offline or under-replicated.

use serde::Serialize;
use thalweg_broker::client::Cluster;
use thalweg_cluster::node::{ClusterStatus, NodeState};

use crate::broker::{Leaders, node_list, offsets_topic, topics};
use crate::terminal::output::{Out, or_dash, table, warn};

/// A partition that needs attention.
#[derive(Serialize)]
pub(super) struct Affected {
    pub topic: String,
    pub partition: i32,
    /// Otherwise it is only under-replicated.
    pub offline: bool,
    leader: Option<i32>,
    replicas: Vec<i32>,
    in_sync: Vec<i32>,
}

pub(super) fn has_majority(status: &ClusterStatus) -> bool {
    let voters = || status.nodes.iter().filter(|node| node.is_voter);
    let serving = voters().filter(|node| matches!(node.state, NodeState::Up | NodeState::Draining));
    2 * serving.count() > voters().count()
}

/// Those of the topics that the user may describe, with the offline ones first. A node without a majority
/// counts all partitions as offline, and names none.
pub(super) async fn find(cluster: &mut Cluster, status: &ClusterStatus) -> Vec<Affected> {
    if (status.offline == 0 && status.under_replicated == 0) || !has_majority(status) {
        return Vec::new();
    }
    let all = match topics(cluster, None).await {
        Ok(all) => Leaders::of(&[all, offsets_topic(cluster).await].concat()),
        Err(error) => {
            warn(format_args!("cannot name the affected partitions: {error}"));
            return Vec::new();
        }
    };
    let is_down = |id: &i32| status.nodes.iter().any(|it| it.id == *id && it.state == NodeState::Down);
    // Without a controller, the metadata still names the leaders that have failed.
    let is_lost = |leader: &i32| status.controller.is_none() && is_down(leader);
    let affected = all.iter().filter_map(|((topic, index), it)| {
        let leader = Some(it.leader).filter(|leader| *leader >= 0 && !is_lost(leader));
        let lacks_replica = it.replicas.iter().any(|node| !it.in_sync.contains(node) || is_down(node));
        (leader.is_none() || lacks_replica).then(|| Affected {
            topic: topic.clone(),
            partition: *index,
            offline: leader.is_none(),
            leader,
            replicas: it.replicas.clone(),
            in_sync: it.in_sync.clone(),
        })
    });
    let mut affected = Vec::from_iter(affected);
    affected.sort_by_key(|it| (!it.offline, it.topic.starts_with("__")));
    affected
}

/// Prints the first `rows_max` as a table.
pub(super) fn print(out: &mut Out, affected: &[Affected], rows_max: usize) -> std::io::Result<()> {
    let row = |it: &Affected| {
        [
            it.topic.clone(),
            it.partition.to_string(),
            if it.offline { "offline" } else { "under-replicated" }.to_owned(),
            or_dash(it.leader),
            node_list(&it.replicas),
            node_list(&it.in_sync),
        ]
    };
    let rows = Vec::from_iter(affected.iter().take(rows_max).map(row));
    table(out, ["TOPIC", "PARTITION", "STATE", "LEADER", "REPLICAS", "ISR"], &rows)?;
    match affected.len() - rows.len() {
        0 => Ok(()),
        more => out.line(format_args!("and {more} more, which --json lists")),
    }
}
