//! Decides which nodes are demoted, from the vitals in their heartbeats.
//!
//! Only the Raft leader acts on it, but every node keeps track, so that a new leader can act at once. Time is
//! counted in ticks.
//!
//! In a cluster of two, a stalled disk prevents a demotion.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::health::TICK;
use crate::ids::METADATA;
use crate::image::{Demotion, Image, NodeId};
use crate::messages::{Problem, Vitals};

/// A node must be worse off than another for at least this long. Nodes notice a shared fault within it.
pub(super) const CONFIRM_AFTER_MIN: Duration = Duration::from_secs(3);
/// A node that had a problem this recently is no better than one that still has it.
const DOUBT_FOR: Duration = Duration::from_secs(10);
/// A demotion outlasts its cause by this much, and by twice as much after each relapse.
const HOLD_MIN: Duration = Duration::from_secs(15);
const HOLD_MAX: Duration = Duration::from_secs(480);
const REMEMBER_LINKS_FOR: Duration = Duration::from_secs(30);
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
    /// When its link with each peer was last broken, and when it was last silent.
    broken_at: BTreeMap<NodeId, Duration>,
    silent_at: Duration,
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

/// Whether `to` gets what some other node sends.
fn is_reached(view: &View, to: NodeId) -> bool {
    view.iter().any(|(by, it)| *by != to && !it.unreachable.contains(&to))
}

fn both_ways((from, to): (NodeId, NodeId)) -> [(NodeId, NodeId); 2] {
    [(from, to), (to, from)]
}

/// The nodes that `id` cannot reach, although another node can.
pub(super) fn cut_off_from(view: &View, id: NodeId) -> Vec<NodeId> {
    view.get(&id).iter().flat_map(|it| &it.unreachable).copied().filter(|to| is_reached(view, *to)).collect()
}

/// The links that fail between nodes that both run, each from its sender to its receiver.
pub(super) fn broken_links(view: &View) -> impl Iterator<Item = (NodeId, NodeId)> {
    let failing = view.iter().flat_map(|(from, it)| it.unreachable.iter().map(move |to| (*from, *to)));
    failing.filter(|(_, to)| view.contains_key(to) || is_reached(view, *to))
}

/// Whether one end of a broken link has another link that works. Otherwise moving roles would not help.
fn is_avoidable(view: &View, (from, to): (NodeId, NodeId)) -> bool {
    is_reached(view, to)
        || view.keys().any(|other| *other != from && !view[&from].unreachable.contains(other))
}

impl Triage {
    /// One end of each link: the one with more of them, or else the receiver, because the sender has tested
    /// its other links. If both directions fail, it is the one whose demotion moves the least. Each comes
    /// with the nodes at the other ends of its links.
    pub(super) fn blame_links(
        &self,
        view: &View,
        image: &Image,
        broken: impl Iterator<Item = (NodeId, NodeId)>,
    ) -> BTreeMap<NodeId, BTreeSet<NodeId>> {
        let (mut links, mut receivers) = (BTreeMap::<NodeId, BTreeSet<NodeId>>::new(), BTreeSet::new());
        for (from, to) in broken {
            links.entry(from).or_default().insert(to);
            links.entry(to).or_default().insert(from);
            receivers.insert(to);
        }
        let controller = image.partitions.get(&METADATA).and_then(|it| it.leader);
        let rank = |id: &NodeId| {
            let is_out = !view.contains_key(id) || !image.is_alive(*id);
            // The links of a node that loses packets do not all fail at the same time.
            let recent = self.nodes.get(id).map_or(0, |it| it.broken_at.len()).max(links[id].len());
            let evidence = (links[id].len(), is_out, recent, image.demotion(*id), receivers.contains(id));
            (evidence, controller != Some(*id), *id)
        };
        let blamed = links.iter().filter(|(id, peers)| peers.iter().any(|peer| rank(peer) < rank(id)));
        blamed.map(|(id, peers)| (*id, peers.clone())).collect()
    }

    /// Leaves out the links of a node that has just come or gone, which its peers notice at different times.
    fn remember_links(&mut self, view: &View) {
        let now = self.now;
        let steady = self.nodes.iter().filter(|(_, it)| it.silent_at + CONFIRM_AFTER_MIN <= now);
        let steady = BTreeSet::from_iter(steady.map(|(id, _)| *id));
        for (from, to) in broken_links(view).flat_map(both_ways) {
            self.nodes.entry(from).and_modify(|it| _ = it.broken_at.insert(to, now));
        }
        for (id, history) in &mut self.nodes {
            let counts = |peer: &NodeId| steady.contains(id) && steady.contains(peer);
            history.broken_at.retain(|peer, at| counts(peer) && now < *at + REMEMBER_LINKS_FOR);
        }
    }

    /// `image` is the quorum's.
    pub(super) fn tick(&mut self, view: &View, image: &Image, failure_timeout: Duration) {
        self.now += TICK;
        let avoidable = broken_links(view).filter(|link| is_avoidable(view, *link));
        let (now, blamed) = (self.now, self.blame_links(view, image, avoidable));
        self.nodes.retain(|id, it| image.incarnation(*id) == Some(it.incarnation));
        for (id, node) in &image.nodes {
            let incarnation = node.registration.incarnation;
            let history = self.nodes.entry(*id).or_insert_with(|| History {
                incarnation,
                silent_at: now,
                ..History::default()
            });
            let problems = view.get(id).map(|vitals| {
                let own = vitals.problems.keys().copied().filter(|it| *it != Problem::Peer);
                Vec::from_iter(own.chain(blamed.contains_key(id).then_some(Problem::Peer)))
            });
            history.observe(problems.as_deref(), node.demotion, now);
        }
        self.remember_links(view);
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
        let is_recent = |at: &Duration| self.now < *at + DOUBT_FOR;
        let has_sound_link = |it: &History| {
            let broken = it.broken_at.iter().filter(|(peer, at)| view.contains_key(peer) && is_recent(at));
            broken.count() + 1 < view.len()
        };
        // While a node's links fail one at a time, each of its peers may be blamed in turn. One that has a
        // sound link is still better off.
        let is_free = |it: &&History| {
            !it.seen_at.get(&problem).is_some_and(is_recent) || problem == Problem::Peer && has_sound_link(it)
        };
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

    /// Whether a node has had a problem for long enough to be demoted.
    pub(super) fn is_confirmed(&self, id: NodeId, problem: Problem) -> bool {
        self.nodes.get(&id).is_some_and(|it| it.confirmed.contains(&problem))
    }
}

impl History {
    /// `problems` is none if the node is silent.
    fn observe(&mut self, problems: Option<&[Problem]>, demotion: Option<Demotion>, now: Duration) {
        self.seen_at.extend(problems.unwrap_or_default().iter().map(|problem| (*problem, now)));
        if problems.is_none() {
            self.silent_at = now;
        }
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
