//! Decides which nodes are demoted, from the vitals in their heartbeats.
//!
//! Only the Raft leader acts on it, but every node keeps track, so that a new leader can act at once. Time is
//! counted in ticks.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::health::TICK;
use crate::ids::METADATA;
use crate::image::{Demotion, Image, NodeId};
use crate::messages::{Problem, Vitals};

/// A node must be worse off than another for at least this long. Nodes notice a shared fault within it.
const CONFIRM_AFTER_MIN: Duration = Duration::from_secs(3);
/// A node that had a problem this recently is no better than one that still has it.
const DOUBT_FOR: Duration = Duration::from_secs(10);
/// A demotion outlasts its cause by this much, and by twice as much after each relapse.
const HOLD_MIN: Duration = Duration::from_secs(15);
const HOLD_MAX: Duration = Duration::from_secs(480);
const FORGET_AFTER: Duration = Duration::from_secs(1800);

/// The vitals of the registered nodes that respond, this one included.
pub(super) type View = BTreeMap<NodeId, Vitals>;

#[derive(Default)]
pub(super) struct Triage {
    now: Duration,
    nodes: BTreeMap<NodeId, History>,
}

/// Of one start of a node.
#[derive(Default)]
struct History {
    incarnation: u64,
    /// When it last had each problem.
    seen_at: BTreeMap<Problem, Duration>,
    /// Since when it has had a problem that other nodes do not have.
    alone_since: BTreeMap<Problem, Duration>,
    /// Those of them that have lasted.
    confirmed: Vec<Problem>,
    /// As committed.
    demotion: Option<Demotion>,
    /// When that was last justified, or the node was silent.
    justified_at: Duration,
    hold: Duration,
}

fn demotion_for(problem: Problem) -> Demotion {
    match problem {
        Problem::Descriptors | Problem::Store | Problem::Clock => Demotion::FromLeader,
        _ => Demotion::FromIsr,
    }
}

/// The nodes that do not respond to `id`, although they respond to another node.
pub(super) fn cut_off_from(view: &View, id: NodeId) -> Vec<NodeId> {
    let is_reached = |peer: &NodeId| view.iter().any(|(by, it)| by != peer && !it.unreachable.contains(peer));
    view.get(&id).iter().flat_map(|it| &it.unreachable).copied().filter(is_reached).collect()
}

/// One end of each broken link: the one with more of them, or else the one whose demotion moves the least.
fn blame_links(view: &View, image: &Image) -> Vec<NodeId> {
    let mut links = BTreeMap::<NodeId, Vec<NodeId>>::new();
    for id in view.keys().copied() {
        for (from, to) in cut_off_from(view, id).into_iter().flat_map(|peer| [(id, peer), (peer, id)]) {
            let peers = links.entry(from).or_default();
            if !peers.contains(&to) {
                peers.push(to);
            }
        }
    }
    let controller = image.partitions.get(&METADATA).and_then(|it| it.leader);
    let rank = |id: &NodeId| {
        let is_out = !view.contains_key(id) || !image.is_alive(*id);
        (links[id].len(), is_out, image.demotion(*id), controller != Some(*id), *id)
    };
    let blamed = links.iter().filter(|(id, peers)| peers.iter().any(|peer| rank(peer) < rank(id)));
    blamed.map(|(id, _)| *id).collect()
}

impl Triage {
    /// `image` is the quorum's.
    pub(super) fn tick(&mut self, view: &View, image: &Image, failure_timeout: Duration) {
        self.now += TICK;
        let (now, blamed) = (self.now, blame_links(view, image));
        self.nodes.retain(|id, it| image.incarnation(*id) == Some(it.incarnation));
        for (id, node) in &image.nodes {
            let incarnation = node.registration.incarnation;
            let history =
                self.nodes.entry(*id).or_insert_with(|| History { incarnation, ..History::default() });
            let problems = view.get(id).map(|vitals| {
                let own = vitals.problems.keys().copied().filter(|it| *it != Problem::Peer);
                Vec::from_iter(own.chain(blamed.contains(id).then_some(Problem::Peer)))
            });
            history.observe(problems.as_deref(), node.demotion, now);
        }
        let unshared =
            Vec::from_iter(Problem::ALL.iter().map(|it| it.0).filter(|it| !self.is_shared(*it, view)));
        let confirm_after = CONFIRM_AFTER_MIN.max(failure_timeout * 3 / 2);
        for history in self.nodes.values_mut() {
            let present = unshared.iter().filter(|it| history.seen_at.get(it) == Some(&now));
            history.alone_since =
                present.map(|it| (*it, *history.alone_since.get(it).unwrap_or(&now))).collect();
            let lasting = history.alone_since.iter().filter(|(_, since)| **since + confirm_after <= now);
            history.confirmed = lasting.map(|(problem, _)| *problem).collect();
        }
    }

    /// Whether moving roles would not help against a problem.
    fn is_shared(&self, problem: Problem, view: &View) -> bool {
        let is_free = |it: &&History| it.seen_at.get(&problem).is_none_or(|at| *at + DOUBT_FOR <= self.now);
        let free = view.keys().filter_map(|id| self.nodes.get(id)).filter(is_free).count();
        // Without a majority that can write, the decision would be committed only after the fault.
        if problem == Problem::DiskStalled { 2 * free <= view.len() } else { free == 0 }
    }

    /// The start of a node that was judged, and the demotion that it should have.
    pub(super) fn verdict(&self, id: NodeId) -> Option<(u64, Option<Demotion>)> {
        let history = self.nodes.get(&id)?;
        let held = history.demotion.filter(|_| self.now < history.justified_at + history.hold);
        Some((history.incarnation, history.confirmed.iter().copied().map(demotion_for).max().max(held)))
    }

    /// Whether a node has to be fenced, because it could not even learn of a demotion.
    pub(super) fn is_stalled(&self, id: NodeId) -> bool {
        self.nodes.get(&id).is_some_and(|it| it.confirmed.contains(&Problem::DiskStalled))
    }
}

impl History {
    /// `problems` is none if the node is silent.
    fn observe(&mut self, problems: Option<&[Problem]>, demotion: Option<Demotion>, now: Duration) {
        self.seen_at.extend(problems.unwrap_or_default().iter().map(|problem| (*problem, now)));
        let before = std::mem::replace(&mut self.demotion, demotion);
        let Some(demotion) = demotion else { return };
        if before.is_none() {
            let is_relapse = now < self.justified_at + FORGET_AFTER;
            self.hold = if is_relapse { (2 * self.hold).clamp(HOLD_MIN, HOLD_MAX) } else { HOLD_MIN };
        }
        if before.is_none() || problems.is_none_or(|all| all.iter().any(|it| demotion_for(*it) >= demotion)) {
            self.justified_at = now;
        }
    }
}
