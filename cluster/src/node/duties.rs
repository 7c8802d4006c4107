//! What nodes do unasked: each watches its peers, the Raft leader replaces a failed controller, and the
//! controller replaces failed leaders.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, timeout};

use crate::controller::{Request, demotion, plan_internal_moves};
use crate::image::{Demotion, FEATURE_LEVEL_2, Image, NodeId};
use crate::node::deciding::Deciding;
use crate::node::driver::Event;
use crate::node::health::{Health, TICK, repeat_heartbeat};
use crate::node::messages::{Heartbeat, Proposal};
use crate::node::records::{self, Record};
use crate::node::{Node, NodeError, rebuild};
use crate::peer::link::{Link, LinkEvent};
use crate::peer::transport::Rejection;
use crate::quorum::state::Command;

/// Preferred leaders are elected every so many ticks, once their node has responded for so long.
const PREFER_EVERY_TICKS: u64 = 50;
const PREFER_AFTER: Duration = Duration::from_secs(10);
const STEP_TIMEOUT: Duration = Duration::from_secs(5);
/// How long an unhealthy Raft leader waits for its successor before it asks again.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);

/// The requests that fence the nodes that have failed, and unfence those that are back. No node could
/// register before this one took its role, at `since`. A node that responds is fenced too if it `is_out`.
fn fencing(
    node: &Node,
    image: &Image,
    since: Instant,
    knows_it: fn(&Heartbeat) -> bool,
    is_out: impl Fn(NodeId) -> bool,
) -> Vec<Request> {
    let decide = |(id, known): (&NodeId, &crate::image::Node)| {
        let is_current = |beat: &Heartbeat| beat.incarnation == known.registration.incarnation;
        let must_go = |beat: &Heartbeat| beat.is_leaving || is_out(*id);
        match (node.health(*id), known.is_fenced) {
            (Health::Dead, false) => Some(Request::Fence(*id)),
            (Health::Alive(beat, _), false) if is_current(&beat) && must_go(&beat) => {
                Some(Request::Fence(*id))
            }
            // Its process has ended, and the next one is slow to register.
            (Health::Alive(beat, alive), false)
                if !is_current(&beat) && alive.min(since.elapsed()) >= node.0.config.failure_timeout() =>
            {
                Some(Request::Fence(*id))
            }
            (Health::Alive(beat, _), true) if is_current(&beat) && !must_go(&beat) && knows_it(&beat) => {
                Some(Request::Unfence(*id))
            }
            _ => None,
        }
    };
    image.nodes.iter().filter_map(decide).collect()
}

/// The proposals that the controller makes at a tick.
pub(super) fn of_controller(node: &Node, deciding: &Deciding, since: Instant, tick: u64) -> Vec<Proposal> {
    let (image, state) = (deciding.image(), node.0.quorum.state());
    // Such a node gets no metadata, so it would not learn that its partitions change.
    let is_fenced_in_quorum = |id| state.image.nodes.get(&id).is_some_and(|it| it.is_fenced);
    let mut requests = fencing(node, image, since, |beat| beat.is_fenced, is_fenced_in_quorum);
    if tick.is_multiple_of(5) {
        let nodes = state.image.nodes.iter();
        requests.extend(
            nodes.filter_map(|(id, it)| {
                demotion::request(image, *id, it.registration.incarnation, it.demotion)
            }),
        );
    }
    requests.iter().for_each(|request| tracing::info!(?request, "the state of a node has changed"));
    let mut records = Vec::new();
    if records::feature_level(&deciding.values) < node.feature_level() {
        records.push(Record::feature_level(node.feature_level()));
    }
    if requests.is_empty() && tick.is_multiple_of(5) {
        let removed = image.nodes.iter().filter(|(id, it)| it.is_draining && !state.members.contains_key(id));
        requests.extend(removed.map(|(id, _)| Request::RemoveNode(*id)));
        requests.extend(plan_internal_moves(image));
        let copy = records::members(&deciding.values);
        let changed =
            copy.keys().chain(state.members.keys()).filter(|id| copy.get(id) != state.members.get(id));
        records.extend(changed.map(|id| Record::member(*id, state.members.get(id))));
    }
    if requests.is_empty() && tick.is_multiple_of(PREFER_EVERY_TICKS) && node.0.config.prefer_leaders {
        requests.extend(preferred(node, image));
    }
    let proposals = [Proposal::of_requests(requests), Proposal::of_records(records)];
    proposals.into_iter().filter(|it| !it.requests.is_empty() || !it.records.is_empty()).collect()
}

fn preferred(node: &Node, image: &Image) -> Vec<Request> {
    let is_steady = |id: NodeId| matches!(node.health(id), Health::Alive(_, alive) if alive >= PREFER_AFTER);
    let misplaced = image.partitions.iter().filter(|(_, it)| {
        it.replicas.first().is_some_and(|first| {
            it.leader != Some(*first)
                && it.target.is_none()
                && it.isr.contains(first)
                && image.is_alive(*first)
                && image.demotion(*first).is_none()
                && is_steady(*first)
        })
    });
    misplaced.map(|(key, _)| Request::ElectPreferred(*key)).collect()
}

/// Sends heartbeats, and passes the time on to the driver.
pub(super) async fn tick(node: Node) -> Result<(), NodeError> {
    let (mut ticks, mut repeated) = (interval(TICK), JoinSet::new());
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    for count in 0.. {
        ticks.tick().await;
        while repeated.try_join_next().is_some() {}
        for peer in node.0.peers.tick().into_iter().filter(|_| node.feature_level() >= FEATURE_LEVEL_2) {
            repeated.spawn(repeat_heartbeat(node.clone(), peer));
        }
        node.check_vitals();
        let is_isolated = is_isolated(&node);
        if node.0.is_isolated.send_if_modified(|before| std::mem::replace(before, is_isolated) != is_isolated)
        {
            tracing::info!(is_isolated, "the contact with the cluster has changed");
        }
        node.0.lease.set(lease_end(&node));
        if node.0.peers.is_disowned() {
            return Err(NodeError::replaced(node.id()));
        }
        if let Some(reason) = node.0.quorum.failure() {
            return Err(NodeError::Quorum(node.0.log.ended().map_or(reason, |halted| halted.to_string())));
        }
        let _ = node.0.events.try_send(Event::Tick(count));
    }
    Ok(())
}

/// Whether most voters are silent, or a node with newer metadata says that this one is fenced.
fn is_isolated(node: &Node) -> bool {
    let (voters, applied) = (node.0.quorum.voters(), *node.0.applied.borrow());
    let healths: Vec<_> = voters.iter().map(|id| node.health(*id)).collect();
    let knows_better = |health: &Health| match health {
        Health::Alive(it, _) => it.has_fenced_caller && it.applied > applied,
        _ => false,
    };
    2 * healths.iter().filter(|health| matches!(health, Health::Dead)).count() >= voters.len().max(1)
        || healths.iter().any(knows_better)
}

/// The failure timeout after the last contact with a majority of the voters. A sole voter needs no lease.
fn lease_end(node: &Node) -> Option<Instant> {
    let voters = node.0.quorum.voters();
    let mut contacts = Vec::from_iter(voters.iter().filter_map(|id| node.0.peers.confirmed_at(*id)));
    contacts.sort_unstable();
    let needed = voters.len() / 2 + usize::from(!voters.contains(&node.id()));
    Some(*contacts.iter().nth_back(needed.checked_sub(1)?)? + node.0.config.failure_timeout())
}

/// Keeps a link to each other member, and tells the driver of changes in the quorum.
pub(super) async fn follow_quorum(node: Node) -> Result<(), NodeError> {
    let mut states = node.0.quorum.state.clone();
    loop {
        let mut members = states.borrow_and_update().members.clone();
        members.remove(&node.id());
        node.0.quorum.addresses.apply(&mut members);
        node.0.peers.connect(&members, |peer, address| {
            let own = std::sync::Arc::downgrade(&node.0);
            Link::start(node.0.dialer.clone(), peer, address, move |event| {
                own.upgrade().into_iter().for_each(|shared| report(&Node(shared), peer, &event));
            })
        });
        let _ = node.0.events.send(Event::QuorumChanged).await;
        let changed = tokio::select! {
            biased;
            changed = states.changed() => changed,
            () = node.0.quorum.addresses.changed.notified() => Ok(()),
        };
        if changed.is_err() {
            // Raft has stopped, which the next tick reports.
            return Ok(());
        }
    }
}

fn report(node: &Node, peer: NodeId, event: &LinkEvent<'_>) {
    match event {
        LinkEvent::Reconnected => drop(node.0.events.try_send(Event::Reconnected(peer))),
        LinkEvent::Failed(error) => match Rejection::of(error) {
            Some(Rejection::Removed) => node.fail(NodeError::Excluded(error.to_string())),
            _ => {
                rebuild::stop_if_refused(node, peer, error);
                node.0.peers.failed(peer, error.to_string());
            }
        },
    }
}

/// On the Raft leader, fences failed nodes and demotes unhealthy ones in the quorum, which elects another
/// controller if need be. The controller then does the same in the metadata.
pub(super) async fn watch_controller(node: Node) -> Result<(), NodeError> {
    tokio::select! {
        never = judge_members(&node) => match never {},
        never = step_down_if_unhealthy(&node) => match never {},
    }
}

async fn judge_members(node: &Node) -> Infallible {
    let mut since = Instant::now();
    loop {
        sleep(TICK).await;
        // Raft may work while this node's links do not, and it would then fence all others.
        if !node.0.quorum.is_leader() || node.0.lease.has_expired() {
            since = Instant::now();
            continue;
        }
        let state = node.0.quorum.state();
        let mut requests =
            fencing(node, &state.image, since, |beat| beat.is_fenced_in_quorum, |id| node.is_stalled(id));
        for id in state.members.keys().filter(|_| state.feature_level() >= FEATURE_LEVEL_2) {
            let Some((incarnation, wanted)) = node.verdict(*id) else { continue };
            if wanted != state.image.demotion(*id) {
                let problems = node.problems(*id);
                tracing::warn!(node = id, demotion = ?wanted, ?problems, "changing a node's roles");
            }
            requests.extend(demotion::request(&state.image, *id, incarnation, wanted));
        }
        for request in requests {
            let _ = node.command(Command::Decide(request), Instant::now() + STEP_TIMEOUT).await;
        }
    }
}

/// This does not wait for a commit, which the node may be unable to make.
async fn step_down_if_unhealthy(node: &Node) -> Infallible {
    let is_unfit = |id| matches!(node.verdict(id), Some((_, Some(Demotion::FromIsr))));
    let is_up = |beat: Heartbeat| !beat.is_leaving && !beat.is_fenced_in_quorum;
    let is_fit = |id| !is_unfit(id) && matches!(node.health(id), Health::Alive(beat, _) if is_up(beat));
    loop {
        sleep(TICK).await;
        if node.0.quorum.is_leader() && (is_unfit(node.id()) || node.0.peers.are_links_stuck()) {
            let _ = timeout(STEP_TIMEOUT, node.0.quorum.hand_over(is_fit)).await;
            sleep(TRANSFER_TIMEOUT).await;
        }
    }
}

/// On the Raft leader, adds, promotes and removes Raft's members, and raises the feature level.
pub(super) async fn adjust_membership(node: Node) -> Result<(), NodeError> {
    loop {
        sleep(TICK).await;
        if node.0.quorum.is_leader() {
            let directory = |id| {
                if let Health::Alive(beat, _) = node.health(id) { Some((id, beat.directory)) } else { None }
            };
            let directories: BTreeMap<_, _> = node.members().into_keys().filter_map(directory).collect();
            let _ = timeout(STEP_TIMEOUT, node.0.quorum.adjust_membership(&directories)).await;
            let _ =
                timeout(STEP_TIMEOUT, node.0.quorum.raise_feature_level(node.common_feature_level())).await;
        }
    }
}
