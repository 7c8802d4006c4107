//! Raises a cluster's feature level. A raise is one entry of the Raft log, so a crash leaves nothing half
//! done.
//!
//! A cluster of the previous release is upgraded one node at a time:
//!
//! 1. It stays at level 3 until every member runs and states level 4 in its greeting. A member that is down
//!    prevents the raise, because it may return with the previous release.
//! 2. Each node raises its directory's format version when it has applied the entry, and only then writes
//!    the new bytes. From then on, it refuses the greeting of a peer with a lower level.
//!
//! An older cluster is first taken to level 3, with all nodes stopped:
//!
//! 1. A node that is greeted with a lower level stops: it was started among older nodes, which it must not
//!    lead or lock out.
//! 2. The Raft leader commits level 3 once no older node responds. It does not wait for a member that is
//!    down, which can return only with a newer release.
//! 3. No node registers, serves or writes to the object store before it has applied that entry.

use std::sync::Arc;
use std::time::Duration;

use thalweg::internal::LogExt;

use crate::error::NodeError;
use crate::health::{Health, Liveness};
use crate::ids::{FEATURE_LEVEL, FEATURE_LEVEL_MIN};
use crate::local::Local;
use crate::peer::transport::{Greeting, Rejection};

pub(super) const REMEDY: &str =
    "stop all nodes, upgrade them, remove any cluster.feature_level_max, and then start them";

/// The pause before a node tries again to raise its directory, as on a full disk.
const RETRY_AFTER: Duration = Duration::from_secs(10);

/// Refuses a caller that does not support the cluster's feature level, or none at which this node serves.
pub(super) fn check_caller(local: &Local, greeting: &Greeting) -> Result<(), Rejection> {
    let (node, supported, level) = (greeting.from, greeting.feature_level_max(), local.feature_level());
    if supported >= level.max(FEATURE_LEVEL_MIN) {
        return Ok(());
    } else if level >= FEATURE_LEVEL_MIN {
        return Err(Rejection::Other(format!(
            "the cluster is at feature level {level}, but node {node} supports only level {supported}; \
             upgrade the node, and remove its cluster.feature_level_max"
        )));
    }
    let reason = format!(
        "node {node} runs at feature level {supported}, and node {} needs level {FEATURE_LEVEL_MIN}, so \
         this cluster cannot be upgraded one node at a time; {REMEDY}. If the other nodes are upgraded \
         already, stop only node {node}",
        local.id
    );
    local.fail(NodeError::Excluded(reason.clone()));
    Err(Rejection::Other(reason))
}

/// The level to which the cluster can be raised now, if that is above its own.
pub(super) fn due_level(health: &Health) -> Option<u32> {
    let supported = |id| match health.liveness(id) {
        Liveness::Dead => FEATURE_LEVEL_MIN,
        _ => health.supported_feature_level(id).unwrap_or(0),
    };
    let level = health.local.members().into_keys().map(supported).min()?.min(FEATURE_LEVEL);
    (level >= FEATURE_LEVEL_MIN && level > health.local.feature_level()).then_some(level)
}

/// Raises the node's directory to the newest format version, once the cluster has the highest level.
pub(crate) async fn raise_format(health: Arc<Health>) -> Result<(), NodeError> {
    let mut states = health.local.quorum.state.clone();
    // An error means that Raft has stopped, which the next tick reports.
    if states.wait_for(|state| state.feature_level() == FEATURE_LEVEL).await.is_ok() {
        while let Err(error) = health.local.log.upgrade_format().await {
            tracing::warn!(%error, "cannot raise the data directory to the newest format version; retrying");
            tokio::time::sleep(RETRY_AFTER).await;
        }
    }
    Ok(())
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
