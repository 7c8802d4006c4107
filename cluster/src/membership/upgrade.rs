//! Takes a stored cluster from an earlier feature level to that of this release, with all nodes stopped.
//!
//! 1. A node refuses the greeting of a peer with a lower level. If its cluster has not been raised yet, the
//!    node stops too: it was started among older nodes, which it must not lead or lock out.
//! 2. The Raft leader commits the new level once no older node responds. It does not wait for a member that
//!    is down, which can return only with a newer release.
//! 3. No node registers, serves or writes to the object store before it has applied that entry.
//!
//! The raise is one entry of the Raft log, so a crash leaves nothing half done. Other formats are converted
//! later, each by its own owner.

use crate::error::NodeError;
use crate::health::{Health, Liveness};
use crate::ids::FEATURE_LEVEL;
use crate::local::Local;
use crate::peer::transport::{Greeting, Rejection};

pub(super) const REMEDY: &str =
    "stop all nodes, upgrade them, remove any cluster.feature_level_max, and then start them";

/// Refuses a caller that does not support this release's feature level.
pub(super) fn check_caller(local: &Local, greeting: &Greeting) -> Result<(), Rejection> {
    let (node, supported) = (greeting.from, greeting.feature_level_max());
    if supported >= FEATURE_LEVEL {
        return Ok(());
    } else if local.feature_level() >= FEATURE_LEVEL {
        return Err(Rejection::Other(format!(
            "the cluster is at feature level {FEATURE_LEVEL}, but node {node} supports only level \
             {supported}; upgrade the node, and remove its cluster.feature_level_max"
        )));
    }
    let reason = format!(
        "node {node} runs at feature level {supported}, and node {} needs level {FEATURE_LEVEL}, so this \
         cluster cannot be upgraded one node at a time; {REMEDY}. If the other nodes are upgraded already, \
         stop only node {node}",
        local.id
    );
    local.fail(NodeError::Excluded(reason.clone()));
    Err(Rejection::Other(reason))
}

/// Whether the cluster is below this release's feature level, and every member supports that or is down.
pub(super) fn is_due(health: &Health) -> bool {
    let is_no_obstacle = |id| {
        matches!(health.liveness(id), Liveness::Dead)
            || health.supported_feature_level(id) >= Some(FEATURE_LEVEL)
    };
    health.local.feature_level() < FEATURE_LEVEL && health.local.members().into_keys().all(is_no_obstacle)
}

#[cfg(test)]
#[tokio::test]
async fn a_node_that_is_started_among_older_ones_stops_and_names_the_remedy() {
    use crate::config::ClusterConfig;
    use crate::ids::ClusterId;
    use crate::membership::identity::{Identity, Stage};
    use crate::node::RunningNode;
    use crate::peer::transport::{Dialer, Process, Purpose};

    for process in [None, Some(Process { incarnation: 1, feature_level_max: 2 })] {
        let dir = tempfile::tempdir().unwrap();
        let engine = thalweg::Engine::open_in_memory(thalweg::Config::small(dir.path())).unwrap();
        let cluster = ClusterId { id: "test".into(), founder: 1, generation: 0 };
        Identity { node: 1, cluster, stage: Stage::Member }.save(dir.path()).unwrap();
        let (port, wal_address) = (tokio::net::TcpSocket::new_v4().unwrap(), ([127, 0, 0, 1], 0).into());
        port.set_reuseaddr(true).and_then(|()| port.bind(wal_address)).unwrap();
        let raft_address = port.local_addr().unwrap();
        let config = ClusterConfig { wal_address, raft_address, ..ClusterConfig::default() };
        let startup = crate::node::Startup::new(|_| Err("there are no seeds".into()));
        let running = RunningNode::open(1, config, &engine, dir.path(), Vec::new(), startup).await.unwrap();

        let older = Dialer { process, ..running.node().local().dialer.clone() };
        let refusal = older.dial(1, &raft_address.to_string(), Purpose::Raft).await.err().unwrap();
        assert!(refusal.to_string().contains(REMEDY), "{refusal}");
        assert!(running.node().failed().await.to_string().contains(REMEDY));
        running.stop().await;
    }
}
