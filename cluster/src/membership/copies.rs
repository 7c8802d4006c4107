//! Keeps a copy of a node's directory, as on a cloned machine, from acting beside its original.
//!
//! A copy has the original's Raft id and votes, so it must not even get a connection. The member is the
//! process that responds at its address in the member list, and every node refuses any other with the same
//! directory. A refused copy stays stopped: its supervisor would otherwise retry until the original restarts,
//! and the copy would then pass for a node that has moved.
//!
//! A cluster of one node has no peer to refuse a copy, so only its object store detects one.

use std::io;
use std::path::Path;

use crate::error::NodeError;
use crate::health::{Health, Liveness};
use crate::ids::ClusterId;
use crate::image::NodeId;
use crate::membership::identity::{is_marked, mark, unusable};
use crate::peer::transport::{Greeting, Purpose, Rejection};

/// Marks a refused copy.
const MARKER: &str = "COPY";

/// The copy recognizes this text, so it is part of the peer protocol.
fn original_runs(id: NodeId) -> String {
    format!("another process runs as node {id} with the same data directory")
}

/// Refuses a caller while another process with its directory is the member.
pub(super) async fn check_caller(health: &Health, greeting: &Greeting) -> Result<(), Rejection> {
    // The probe below has this purpose. If it were checked too, two nodes would wait for each other.
    let is_exempt = greeting.purpose == Purpose::Heartbeat;
    let process = greeting.process.filter(|_| !is_exempt);
    let (Some(caller), id) = (process, greeting.from) else { return Ok(()) };
    let was_alive = match health.liveness(id) {
        Liveness::Alive(last, _) if last.incarnation == caller.incarnation => return Ok(()),
        Liveness::Alive(last, _) if last.directory != greeting.directory => return Ok(()),
        Liveness::Dead if health.peers.link(id).is_some() => return Ok(()),
        known => matches!(known, Liveness::Alive(..)),
    };
    // Only a new response tells a restart from a second process.
    match health.probe(id).await {
        Ok(member) if member.directory == greeting.directory && member.incarnation != caller.incarnation => {
            Err(Rejection::Other(original_runs(id)))
        }
        Err(error) if was_alive && error.kind() == io::ErrorKind::TimedOut => {
            Err(Rejection::Other(format!("an earlier process of node {id} may still run")))
        }
        _ => Ok(()),
    }
}

/// Stops this node if a peer has refused it as a copy.
pub(super) fn stop_if_refused(health: &Health, peer: NodeId, error: &io::Error) {
    let local = &health.local;
    if !Rejection::is(error, &original_runs(local.id)) {
        return;
    }
    if local.applied.is_registered() {
        // A member does not yield to one peer, which may have an old member list.
        return health.peers.disowned_by(peer);
    }
    let data_dir = &local.data_dir;
    local.fail_with(|| mark(data_dir, MARKER, &local.dialer.cluster).err().unwrap_or(refusal(data_dir)));
}

/// Fails if this cluster has refused the directory as a copy.
pub(crate) fn check_start(data_dir: &Path, cluster: &ClusterId) -> Result<(), NodeError> {
    if is_marked(data_dir, MARKER, cluster)? { Err(refusal(data_dir)) } else { Ok(()) }
}

fn refusal(data_dir: &Path) -> NodeError {
    let reason = format!(
        "it is a copy: another process was running as this node with the same data. To add this machine to \
         the cluster, empty the directory and give it its own node_id. To replace the other process, stop \
         that, and delete the file {MARKER} here"
    );
    unusable(data_dir, reason)
}
