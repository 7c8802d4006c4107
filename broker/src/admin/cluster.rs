//! The cluster as this node sees it, for the metrics and the page.

use thalweg_cluster::node::{ClusterStatus, NodeState, NodeStatus};
use tokio::time::{Instant, timeout_at};

use crate::admin::exposition::Family;
use crate::admin::families::{gauge, one};
use crate::services::Broker;

#[derive(Debug)]
pub(super) struct ClusterFigures {
    /// The lag in it is that on the partitions that this node leads.
    pub status: ClusterStatus,
    is_controller: bool,
    is_isolated: bool,
    metadata_offset: u64,
}

impl ClusterFigures {
    /// None on a single broker.
    pub(super) async fn of(broker: &Broker, deadline: Instant) -> Option<ClusterFigures> {
        let node = broker.topology.node().ok()?;
        let (lag, mut status) =
            (timeout_at(deadline, node.lag()).await.unwrap_or_default(), node.local_status());
        status.nodes.iter_mut().for_each(|it| it.lag_records = lag.get(&it.id).copied().unwrap_or(0));
        let (is_controller, metadata_offset) = (status.controller == Some(node.id()), node.metadata().end.0);
        Some(ClusterFigures { status, is_controller, is_isolated: node.is_isolated(), metadata_offset })
    }
}

pub(super) fn families(figures: &ClusterFigures) -> Vec<Family> {
    let status = &figures.status;
    let each = |figure: fn(&NodeStatus) -> u64| {
        status.nodes.iter().map(move |node| (vec![("node", node.id.to_string())], figure(node)))
    };
    let is_up = |node: &NodeStatus| matches!(node.state, NodeState::Up | NodeState::Draining).into();
    vec![
        gauge(
            "cluster_node_up",
            "Whether a member is registered, unfenced and responding.",
            None,
            each(is_up),
        ),
        gauge(
            "cluster_node_demoted",
            "Whether a node leaves its roles to healthier ones.",
            None,
            each(|node| node.is_demoted.into()),
        ),
        gauge("cluster_node_leaders", "Partitions that a node leads.", None, each(|node| node.leaders)),
        gauge("cluster_node_replicas", "Replicas that a node has.", None, each(|node| node.replicas)),
        gauge(
            "cluster_replica_lag_records",
            "Records that a follower lacks of the partitions that this node leads.",
            None,
            each(|node| node.lag_records),
        ),
        gauge(
            "cluster_under_replicated_partitions",
            "Partitions with a replica that is not in sync.",
            None,
            one(status.under_replicated),
        ),
        gauge("cluster_offline_partitions", "Partitions without a leader.", None, one(status.offline)),
        gauge("cluster_moving_partitions", "Partitions that are being reassigned.", None, one(status.moving)),
        gauge(
            "cluster_feature_level",
            "The feature level of the cluster.",
            None,
            one(status.feature_level.into()),
        ),
        gauge(
            "cluster_is_controller",
            "Whether this node is the controller.",
            None,
            one(figures.is_controller.into()),
        ),
        gauge(
            "cluster_is_isolated",
            "Whether this node is cut off from the cluster.",
            None,
            one(figures.is_isolated.into()),
        ),
        gauge(
            "cluster_metadata_offset",
            "How far this node has applied the metadata log.",
            None,
            one(figures.metadata_offset),
        ),
    ]
}
