//! Sends requests to other nodes, and to whichever node has a role.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout_at};

use crate::controller::Request;
use crate::error::ChangeError;
use crate::health::{Health, Liveness};
use crate::image::NodeId;
use crate::messages::{Call, Command, Reply};

const RETRY_AFTER: Duration = Duration::from_millis(20);

/// Sends a request to another node. It has no timeout.
pub(crate) async fn call_peer(health: &Health, node: NodeId, call: Call) -> Reply {
    let Some(replied) = health.peers.link(node).map(|link| link.call(call)) else {
        return Reply::Unavailable;
    };
    replied.await.unwrap_or(Reply::Unknown)
}

/// Sends a request to the node that has a role, and again whenever that changes or fails. Also returns
/// whether an earlier attempt may have taken effect.
pub(crate) async fn call_role<F: Future<Output = Reply>>(
    holder: impl Fn() -> Option<NodeId>,
    send: impl Fn(NodeId) -> F,
    deadline: Instant,
) -> Result<(Reply, bool), ChangeError> {
    let attempts = async {
        let mut is_repeated = false;
        loop {
            if let Some(node) = holder() {
                let replaced = async {
                    while holder() == Some(node) {
                        sleep(5 * RETRY_AFTER).await;
                    }
                };
                let reply = tokio::select! {
                    biased;
                    reply = send(node) => reply,
                    () = replaced => Reply::Unknown,
                };
                match reply {
                    Reply::Refused(reason) => return Err(ChangeError::Refused(reason)),
                    Reply::Unknown => is_repeated = true,
                    Reply::Unavailable => {}
                    reply => return Ok((reply, is_repeated)),
                }
            }
            sleep(RETRY_AFTER).await;
        }
    };
    timeout_at(deadline, attempts).await.unwrap_or(Err(ChangeError::Timeout))
}

/// Has the Raft leader commit a command.
pub(crate) async fn command(health: &Health, command: Command, deadline: Instant) -> Result<(), ChangeError> {
    let (local, command) = (&health.local, &command);
    let send = |leader| async move {
        match leader == local.id {
            true => respond_to_command(health, command).await,
            false => call_peer(health, leader, Call::Quorum(command.clone())).await,
        }
    };
    call_role(|| local.quorum.leader(), send, deadline).await.map(drop)
}

/// The Raft leader's side of [`command`].
pub(crate) async fn respond_to_command(health: &Health, command: &Command) -> Reply {
    // A copy of a node must not replace a process that still responds.
    if let Command::Decide(
        Request::Register { node, registration, .. } | Request::Rejoin { node, registration, .. },
    ) = command
        && let Liveness::Alive(running, _) = health.liveness(*node)
        && running.incarnation != registration.incarnation
    {
        return Reply::Unavailable;
    }
    match health.local.quorum.write(command).await {
        Ok(outcome) => outcome.map_or_else(Reply::Refused, |()| Reply::Done),
        Err(_) => Reply::Unknown,
    }
}
