//! Decides between a quorum that `cluster recover-quorum` has rebuilt and the one that it is to replace.
//!
//! A node that joins the rebuilt quorum deletes its metadata, and a restored backup greets the members just
//! as a real survivor does. So a greeting alone proves nothing:
//!
//! 1. A node that serves with a majority refuses, and keeps refusing until it is restarted. Otherwise the
//!    restart of another node, which takes the majority away for a moment, would make it give in.
//! 2. A rebuilt node that is refused [stops](super::refusal), because it would share that cluster's store.
//! 3. A node joins only if no member refuses, and if it finds the rebuilt quorum at an address that it knows
//!    already. A copy on another machine therefore cannot take over even a cluster that is starting.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::future::join_all;
use tokio::sync::{Mutex, watch};
use tokio::time::sleep;

use crate::config::ClusterConfig;
use crate::error::NodeError;
use crate::ids::{ClusterId, Member};
use crate::image::NodeId;
use crate::membership::Membership;
use crate::membership::announcing::{ANNOUNCE_EVERY, announce_to, invalid_addresses};
use crate::membership::identity::{Identity, Stage};
use crate::membership::readiness::Waiting;
use crate::membership::refusal::{withdraw_after_start, withdraw_rebuild};
use crate::peer::discovery::{Announcement, Discovered};
use crate::peer::transport::{Dialer, Greeting, Purpose, Rejection, Transport};
use crate::peer::wire::within;

/// Nodes recognize this text and that of [`outdated`], so both are part of the peer protocol.
const STILL_RUNNING: &str = "the cluster still runs with its previous quorum, and refuses the rebuilt one";

/// The response of a rebuilt quorum to a node of an earlier one.
pub(super) fn outdated(caller: NodeId) -> String {
    format!("the quorum has been rebuilt, and node {caller} has not rejoined it")
}

/// What a node knows of rebuilt quorums.
#[derive(Default)]
pub(super) struct Rebuilds {
    has_joined: AtomicBool,
    has_refused: AtomicBool,
    /// The latest greeting that was not refused at once.
    greeting: watch::Sender<Option<Greeting>>,
    /// Held while a greeting is verified, so that the node does not begin to serve meanwhile.
    verifying: Mutex<()>,
}

impl Membership {
    /// Whether the node may serve clients.
    pub(crate) fn has_joined(&self) -> bool {
        self.rebuilds.has_joined.load(Ordering::Relaxed)
    }
}

/// Resolves when the node may begin to serve clients, which is never if it is superseded.
pub(super) async fn confirm_join(node: &Membership) {
    let (own, rebuilds) = (&node.local.dialer.cluster, &node.rebuilds);
    let next = ClusterId { generation: own.generation.saturating_add(1), ..own.clone() };
    // That member's greeting may arrive only after the other survivors have formed a majority.
    let is_rebuilt = |id| node.health.peers.trouble(id) == Some(outdated(node.local.id));
    while node.local.members().into_keys().any(is_rebuilt) && refusing_member(node, &next).await.is_none() {
        sleep(ANNOUNCE_EVERY).await;
    }
    let _verified = rebuilds.verifying.lock().await;
    rebuilds.has_joined.store(true, Ordering::Relaxed);
}

pub(super) fn is_serving(node: &Membership) -> bool {
    node.has_joined() && node.health.lost_majority().is_none()
}

/// A node that no Raft leader has reached knows no member, and has no metadata to lose.
fn is_blank(node: &Membership) -> bool {
    node.local.quorum.voters().is_empty() && node.local.quorum.last_entry().1 == 0
}

/// Fails if this node refuses a rebuilt quorum.
pub(super) fn check_replaceable(node: &Membership) -> Result<(), Rejection> {
    let has_refused = &node.rebuilds.has_refused;
    if is_serving(node) && !has_refused.swap(true, Ordering::Relaxed) {
        tracing::warn!("refused a quorum that `cluster recover-quorum` has rebuilt: this one has a majority");
    }
    if has_refused.load(Ordering::Relaxed) { Err(Rejection::Other(STILL_RUNNING.into())) } else { Ok(()) }
}

/// Responds to the greeting of a rebuilt quorum, and has it [verified](follow).
pub(super) fn respond(node: &Membership, greeting: &Greeting) -> Result<(), Rejection> {
    check_replaceable(node)?;
    node.rebuilds.greeting.send_replace(Some(greeting.clone()));
    Err(Rejection::Other(format!("node {} has not joined the rebuilt quorum; see its log", node.local.id)))
}

/// Responds to the greeting of a [rival](super::rivals). Only a blank node may change sides.
pub(super) fn respond_to_rival(node: &Membership, greeting: &Greeting) -> Result<(), Rejection> {
    if is_blank(node) {
        node.rebuilds.greeting.send_replace(Some(greeting.clone()));
    }
    Err(Rejection::Other(
        "the quorum was rebuilt twice, on different nodes; if neither side stops, stop all nodes and repeat \
         `thalweg cluster recover-quorum` on one"
            .into(),
    ))
}

/// Fails if this start would found a rebuilt quorum beside another one.
pub(crate) async fn check_start(
    identity: &Identity,
    data_dir: &Path,
    transport: &Transport,
    config: &ClusterConfig,
) -> Result<(), NodeError> {
    let Some(seed) = identity.rebuilt_seed() else { return Ok(()) };
    // The last two come from nodes of release 0.1.1, and from a quorum that was rebuilt after this backup.
    let reasons = [STILL_RUNNING.into(), invalid_addresses(identity.node), Rejection::Removed.to_string()];
    let objects = |response: &io::Result<Discovered>| match response {
        Ok(found) => matches!(found, Discovered::Member { rival: Some(_), .. }),
        Err(error) => reasons.iter().any(|reason| Rejection::is(error, reason)),
    };
    let others = other_addresses(&seed.members, identity.node);
    let running = ask(&identity.cluster, others, transport, config, objects).await;
    running.map_or(Ok(()), |address| Err(withdraw_rebuild(data_dir, &format!("at {address}"))))
}

/// Stops a rebuilt node that a peer refuses, unless others have joined it.
pub(super) fn stop_if_refused(node: &Membership, peer: NodeId, error: &io::Error) {
    if Rejection::is(error, STILL_RUNNING) && node.local.quorum.voters() == [node.local.id].into() {
        node.local.fail_with(|| withdraw_after_start(&node.local.data_dir, &format!("at node {peer}")));
    }
}

fn other_addresses(members: &BTreeMap<NodeId, Member>, own: NodeId) -> BTreeSet<String> {
    members.iter().filter(|(id, _)| **id != own).map(|(_, member)| member.wal.clone()).collect()
}

/// The first of `nodes` whose response `objects` to a quorum. It asks with an announcement, because a
/// greeting would make an empty node join.
pub(super) async fn ask(
    rebuilt: &ClusterId,
    nodes: BTreeSet<String>,
    transport: &Transport,
    config: &ClusterConfig,
    objects: impl Fn(&io::Result<Discovered>) -> bool,
) -> Option<String> {
    let Transport { node: from, directory, .. } = *transport;
    // No node records these addresses, because they are invalid.
    let (cluster, addresses) = (Some(rebuilt.clone()), Member::new("", "", ""));
    let question = Announcement { from, directory, incarnation: 0, cluster, addresses, name: None };
    let responses = announce_to(nodes, &question, transport, config).await;
    responses.into_iter().find(|(_, response)| objects(response)).map(|(address, _)| address)
}

async fn refusing_member(node: &Membership, rebuilt: &ClusterId) -> Option<String> {
    let (Dialer { transport, .. }, config) = (&node.local.dialer, &node.local.config);
    let refuses = |response: &io::Result<Discovered>| {
        response.as_ref().is_err_and(|it| Rejection::is(it, STILL_RUNNING))
    };
    ask(rebuilt, other_addresses(&node.local.members(), node.local.id), transport, config, refuses).await
}

/// Ends the node once it has verified a rebuilt quorum, which its next start then joins.
pub(crate) async fn follow(node: Arc<Membership>) -> Result<(), NodeError> {
    let (mut greetings, warnings) = (node.rebuilds.greeting.subscribe(), Waiting::default());
    while greetings.changed().await.is_ok() {
        let Some(Greeting { from, cluster, .. }) = greetings.borrow_and_update().clone() else { continue };
        let verifying = node.rebuilds.verifying.lock().await;
        let Err(reason) = verify(&node, from, &cluster).await else {
            let identity = Identity { node: node.local.id, cluster, stage: Stage::Superseded };
            let reason = "the quorum has been rebuilt on another node; start this node again to rejoin";
            node.local.fail(
                identity.save(&node.local.data_dir).err().unwrap_or(NodeError::Excluded(reason.into())),
            );
            return std::future::pending().await;
        };
        drop(verifying);
        warnings.log(&format!("not joining the rebuilt quorum of node {from}: {reason}"));
        sleep(ANNOUNCE_EVERY).await;
    }
    Ok(())
}

async fn verify(node: &Membership, caller: NodeId, rebuilt: &ClusterId) -> Result<(), String> {
    if rebuilt.is_rival_of(&node.local.dialer.cluster) {
        // If its own quorum runs too, a node that followed each greeting would change sides for ever.
        sleep(node.local.config.failure_timeout()).await;
        return if is_blank(node) { Ok(()) } else { Err("this node has joined its rival".into()) };
    }
    if is_blank(node) {
        return Ok(());
    }
    if !is_rebuilt_at_known_address(node, caller).await {
        return Err("it is not at its recorded address, so it may be a restored copy; if it has moved, add \
            its address to cluster.seeds"
            .into());
    }
    match refusing_member(node, rebuilt).await {
        Some(address) => Err(format!("the node at {address} still runs with the previous quorum")),
        None => check_replaceable(node).map_err(|refusal| refusal.to_string()),
    }
}

async fn is_rebuilt_at_known_address(node: &Membership, peer: NodeId) -> bool {
    let (config, dialer) = (&node.local.config, &node.local.dialer);
    let mut addresses = config.seed_addresses();
    addresses.extend(node.local.members().remove(&peer).map(|member| member.wal));
    let greet = |address: String| async move {
        let _ = dialer.transport.resolve(&address).await;
        let response = within(config.failure_timeout(), dialer.dial(peer, &address, Purpose::Requests)).await;
        response.is_err_and(|error| Rejection::is(&error, &outdated(node.local.id)))
    };
    join_all(addresses.into_iter().map(greet)).await.contains(&true)
}
