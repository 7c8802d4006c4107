//! Compares this node with its peers, and says what is wrong with each.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard};

use thalweg::internal::{AgeExt, SecondOpinion};
use thalweg_io::mutex::lock;

use crate::health::monitor::median;
use crate::health::triage::{Triage, View, broken_links, cut_off_from};
use crate::health::{Health, Liveness, Monitor, TICK};
use crate::image::{Demotion, NodeId};
use crate::messages::{Heartbeat, Problem, Reply, Vitals};

/// A disk is slow if so many sampled commits take at least this long, and this many times its peers' median.
const SLOW_SAMPLES_MIN: usize = 5;
const SLOW_US_MIN: u64 = 20_000;
const SLOW_FACTOR: u64 = 5;
/// Nodes notice within this many ticks of each other that a peer has stopped or started.
const CUT_OFF_TICKS_MIN: u32 = 10;

/// What a node keeps between its ticks.
#[derive(Default)]
pub(super) struct Checkup {
    monitor: Arc<Monitor>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    view: View,
    triage: Triage,
    cut_off_ticks: u32,
    /// This node's problem with a link, if the other end is not to blame.
    blame: Option<String>,
}

impl Health {
    pub(crate) fn monitor(&self) -> &Arc<Monitor> {
        &self.checkup.monitor
    }

    pub(crate) fn problems(&self, id: NodeId) -> Vec<String> {
        let Some(vitals) = self.checkup().view.get(&id).cloned() else { return Vec::new() };
        let mut problems = Vec::from_iter(vitals.problems.into_values());
        if self.local.quorum.state().image.demotion(id).is_some() {
            problems.push("demoted: other nodes have its roles until it has been healthy for a while".into());
        }
        problems
    }

    pub(crate) fn has_peer_with(&self, problem: Problem) -> bool {
        self.checkup().view.iter().any(|(id, it)| *id != self.local.id && it.problems.contains_key(&problem))
    }

    /// Fails if a peer may be free of one of this node's problems. It does not wait for a demotion, because a
    /// rolling restart would have stopped the next node by then.
    pub(crate) fn check_as_healthy_as_peers(&self) -> Result<(), String> {
        if !self.monitor().has_checked_all() {
            return Err("the node has not finished its first health checks".into());
        }
        // Even if all nodes have a failing link, one more failure may stop the cluster.
        if let Some(reason) = &self.checkup().blame {
            return Err(format!("the node {reason}"));
        }
        for (problem, reason) in self.monitor().problems() {
            let is_unknown = |id| matches!(self.liveness(id), Liveness::Unknown);
            if self.local.members().into_keys().any(is_unknown)
                || self.peers.vitals().values().any(|it| !it.problems.contains_key(&problem))
            {
                return Err(format!("the node has a problem that another node does not report: {reason}"));
            }
        }
        Ok(())
    }

    fn checkup(&self) -> MutexGuard<'_, State> {
        lock(&self.checkup.state)
    }

    /// See [`Triage::verdict`].
    pub(crate) fn verdict(&self, id: NodeId) -> Option<(u64, Option<Demotion>)> {
        self.checkup().triage.verdict(id)
    }

    /// Whether a node has to be fenced, because it could not even learn of a demotion. It would otherwise
    /// keep its clients waiting for partitions that it no longer leads.
    pub(crate) fn is_stalled(&self, id: NodeId) -> bool {
        let has = |problem| self.checkup().triage.is_confirmed(id, problem);
        has(Problem::DiskStalled) || (has(Problem::Peer) && self.peers.lacks_metadata(id))
    }

    /// The response to a heartbeat.
    pub(super) fn with_vitals(&self, heartbeat: Heartbeat) -> Reply {
        let vitals = self.checkup().view.get(&self.local.id).cloned();
        Reply::Timed(heartbeat, vitals, thalweg_io::wall_ms())
    }

    /// Called at each tick. A node that is cut off expires nothing: its settings may be outdated too.
    pub(super) fn check_clock(&self) {
        let (log, peers) = (&self.local.log, self.peers.clocks());
        if self.is_isolated() {
            _ = log.shared_clock().and_then(|guard| guard.check(SecondOpinion::ISOLATED));
        } else if !peers.is_empty() {
            self.monitor().compare_clocks(log, &peers);
        } else if self.local.applied.is_registered() {
            self.monitor().check_clock(log);
        }
    }

    /// Called at each tick.
    pub(super) fn check_vitals(&self) {
        let (monitor, quorum, mut view) = (self.monitor(), self.local.quorum.state(), self.peers.vitals());
        monitor.sample(&self.local.log, TICK);
        monitor.set(Problem::DiskSlow, slowness(monitor, &view));
        // A node registers only once it is in the metadata log's ISR, so it must not be demoted earlier.
        if self.local.applied.is_registered() {
            let is_reached = |id: NodeId| {
                matches!(self.peers.liveness(id), Liveness::Alive(..)) && self.peers.fault(id).is_none()
            };
            let peers = quorum.members.keys().copied().filter(|id| *id != self.local.id);
            let unreachable = peers.filter(|id| !is_reached(*id)).collect();
            view.insert(
                self.local.id,
                Vitals { problems: monitor.problems(), commit_us: monitor.commit_us(1), unreachable },
            );
        }
        let mut blamed = self.checkup().triage.blame_links(&view, &quorum.image, broken_links(&view));
        let blamed_for = blamed.remove(&self.local.id);
        let (is_blamed, reason) = (blamed_for.is_some(), self.describe_links(&view, blamed_for));
        let mut state = self.checkup();
        state.triage.tick(&view, &quorum.image, self.local.config.failure_timeout());
        state.view = view;
        state.cut_off_ticks = if reason.is_none() { 0 } else { state.cut_off_ticks.saturating_add(1) };
        let reason = reason.filter(|_| state.cut_off_ticks >= CUT_OFF_TICKS_MIN);
        state.blame = reason.clone().filter(|_| is_blamed);
        drop(state);
        monitor.set(Problem::Peer, reason);
    }

    /// A node reports the links that it is blamed for, and those to nodes that others reach. So the peers of
    /// a node whose links all fail stay ready, as they do when it is down.
    fn describe_links(&self, view: &View, blamed_for: Option<BTreeSet<NodeId>>) -> Option<String> {
        let cut_off = cut_off_from(view, self.local.id);
        let (peers, start, end) = match cut_off.is_empty() {
            false => (cut_off, "cannot reach", ", although other nodes can"),
            true => (Vec::from_iter(blamed_for?), "has a failing link with", ""),
        };
        let nodes = Vec::from_iter(peers.iter().map(|id| format!("node {id}"))).join(", ");
        let cause = peers.iter().find_map(|id| self.peers.fault(*id)).map(|fault| format!(": {fault}"));
        Some(format!("{start} {nodes}{end}{}", cause.unwrap_or_default()))
    }
}

fn slowness(monitor: &Monitor, peers: &View) -> Option<String> {
    let own = monitor.commit_us(SLOW_SAMPLES_MIN)?;
    let usual = median(peers.values().filter_map(|it| it.commit_us).collect())?;
    let [own_ms, usual_ms] = [own, usual].map(|micros| micros as f64 / 1e3);
    (own >= SLOW_US_MIN.max(usual.saturating_mul(SLOW_FACTOR))).then(|| {
        format!("the disk is slow: a commit takes {own_ms:.0} ms, and {usual_ms:.1} ms on other nodes")
    })
}
