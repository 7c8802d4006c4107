//! Which nodes this one connects to, and whose connections it accepts.

use std::sync::Arc;

use crate::error::NodeError;
use crate::image::NodeId;
use crate::membership::{Membership, copies, rebuild, upgrade};
use crate::metadata_log::Event;
use crate::peer::link::{Link, LinkEvent};
use crate::peer::transport::{Greeting, Purpose, Rejection};

/// Keeps a link to each other member, and tells the driver of changes in the quorum.
pub(crate) async fn follow_quorum(node: Arc<Membership>) -> Result<(), NodeError> {
    let mut states = node.local.quorum.state.clone();
    loop {
        let mut members = states.borrow_and_update().members.clone();
        members.remove(&node.local.id);
        node.local.quorum.addresses.apply(&mut members);
        node.health.peers.connect(&members, |peer, address| {
            let own = Arc::downgrade(&node);
            Link::start(node.local.dialer.clone(), peer, address, move |event| {
                own.upgrade().into_iter().for_each(|node| report(&node, peer, &event));
            })
        });
        let _ = node.metadata_log.events.send(Event::QuorumChanged).await;
        let changed = tokio::select! {
            biased;
            changed = states.changed() => changed,
            () = node.local.quorum.addresses.changed.notified() => Ok(()),
        };
        if changed.is_err() {
            // Raft has stopped, which the next tick reports.
            return Ok(());
        }
    }
}

fn report(node: &Membership, peer: NodeId, event: &LinkEvent<'_>) {
    match event {
        LinkEvent::Reconnected => drop(node.metadata_log.events.try_send(Event::Reconnected(peer))),
        LinkEvent::Failed(error) => match Rejection::of(error) {
            Some(Rejection::Removed) => node.local.fail(NodeError::Excluded(error.to_string())),
            _ => {
                copies::stop_if_refused(&node.health, peer, error);
                rebuild::stop_if_refused(node, peer, error);
                node.health.peers.failed(peer, error.to_string());
            }
        },
    }
}

pub(crate) async fn check_greeting(
    node: &Membership,
    greeting: Greeting,
    is_for_raft: bool,
) -> Result<(), Rejection> {
    let (own, other, id) = (&node.local.dialer.cluster, &greeting.cluster, node.local.id);
    let reject = |reason: String| Err(Rejection::Other(reason));
    if (&own.id, own.founder) != (&other.id, other.founder) {
        reject(format!("node {id} belongs to cluster {}, and its peer to another one, {}", own.id, other.id))
    } else if other.is_rival_of(own) {
        rebuild::respond_to_rival(node, &greeting)
    } else if other.generation < own.generation {
        reject(rebuild::outdated(greeting.from))
    } else if other.generation > own.generation {
        rebuild::respond(node, &greeting)
    } else if node.local.quorum.state().retired.contains(&greeting.directory) {
        Err(Rejection::Removed)
    } else if let Err(outdated) = upgrade::check_caller(&node.local, &greeting) {
        Err(outdated)
    } else if is_for_raft != matches!(greeting.purpose, Purpose::Raft | Purpose::Heartbeat) {
        reject(format!("the addresses of node {id} are swapped: check --wal and --raft"))
    } else {
        copies::check_caller(&node.health, &greeting).await
    }
}
