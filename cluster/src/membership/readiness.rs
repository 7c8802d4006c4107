//! Whether it is safe to stop another node, and what this one is waiting for.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use thalweg_io::mutex::lock;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::error::NodeError;
use crate::ids::FEATURE_LEVEL_MIN;
use crate::image::Assignment;
use crate::membership::{Membership, upgrade};

const REMIND_EVERY: Duration = Duration::from_secs(10);
/// An ordinary start waits for less than this, and logs no warning.
const WARN_AFTER: Duration = Duration::from_secs(5);
/// A healthy first start passes through the same states as a broken one, whose remedies destroy data.
const ADVISE_AFTER: Duration = Duration::from_secs(30);
const NO_CONTROLLER: &str = "no running node is known to have all of the metadata log; start the nodes that \
    are down; only if all were started from copies or snapshots, stop them and run `thalweg cluster \
    restore` on those, or `thalweg cluster recover-quorum` on the newest";
const START_OVER: &str = "if a disk was lost before the cluster had ever served clients, stop all nodes and \
    empty their directories";

/// Tells the log and the program why a node does not serve yet.
pub(crate) struct Waiting {
    pub reason: watch::Sender<String>,
    started: Instant,
    logged: Mutex<Option<Instant>>,
}

impl Default for Waiting {
    fn default() -> Waiting {
        let reason = watch::Sender::new("the node is starting".to_owned());
        Waiting { reason, started: Instant::now(), logged: Mutex::default() }
    }
}

impl Waiting {
    pub(super) fn set(&self, reason: String) {
        if self.started.elapsed() >= WARN_AFTER {
            self.log(&reason);
        }
        self.reason.send_replace(reason);
    }

    /// Takes a reason of the form "cause; remedies", and leaves out the remedies until the wait is long.
    pub(super) fn set_joining(&self, mut reason: String, waited: Duration) {
        if let Some(end) = reason.find("; ").filter(|_| waited < ADVISE_AFTER) {
            reason.truncate(end);
        }
        self.set(reason);
    }

    /// Logs a warning, unless it has just done so.
    pub(super) fn log(&self, message: &str) {
        let mut logged = lock(&self.logged);
        if logged.is_none_or(|at| at.elapsed() >= REMIND_EVERY) {
            *logged = Some(Instant::now());
            tracing::warn!("{message}");
        }
    }
}

/// Names the way out in the log of a node that has joined.
pub(crate) async fn warn_of_lost_majority(node: Arc<Membership>) -> Result<(), NodeError> {
    loop {
        sleep(REMIND_EVERY).await;
        if let Some(reason) = node.health.lost_majority() {
            tracing::warn!("{reason}");
        }
    }
}

impl Membership {
    pub(crate) fn check_ready(&self) -> Result<(), String> {
        let (id, quorum) = (self.local.id, &self.local.quorum);
        self.health.lost_majority().map_or(Ok(()), Err)?;
        let state = quorum.state();
        if !state.image.is_alive(id) || !self.local.applied.metadata().image.is_alive(id) {
            return Err("the node is fenced".into());
        } else if !state.is_in_sync(id, self.local.registration.directory) {
            return Err("the node is catching up with the metadata log".into());
        } else if quorum.awaits_promotion() {
            return Err("the node is not a voter yet".into());
        }
        // Nothing depends on a replica that is being added, and one without a leader cannot catch up.
        let is_behind = |it: &&Assignment| {
            it.replicas.contains(&id)
                && !it.isr.contains(&id)
                && !it.adding.contains(&id)
                && it.leader.is_some()
        };
        match self.local.applied.metadata().image.partitions.values().filter(is_behind).count() {
            0 => self.health.check_as_healthy_as_peers(),
            behind => Err(format!("the node is catching up: {behind} of its replicas are not in sync")),
        }
    }

    pub(super) fn why_not_joined(&self) -> String {
        let id = self.local.id;
        if let Some(seeds) = self.forming_seeds() {
            return format!("the cluster is new, and waits until nodes {seeds:?} have joined; {START_OVER}");
        }
        let reason = match (self.health.lost_majority(), self.local.members().get(&id)) {
            (Some(reason), _) => reason,
            (None, None) => "no Raft leader has made contact; start the other nodes, and check that they \
                reach its Raft port; only if most voters have lost their data, run `thalweg cluster \
                recover-quorum` on a node that has kept it"
                .to_owned(),
            (None, Some(_)) if self.local.feature_level() < FEATURE_LEVEL_MIN => {
                format!("the cluster has not reached feature level {FEATURE_LEVEL_MIN}; {}", upgrade::REMEDY)
            }
            (None, Some(_)) if self.local.controller().is_none() => NO_CONTROLLER.to_owned(),
            (None, Some(_)) => "it is not registered yet".to_owned(),
        };
        let advice = match self.local.members().get(&id) {
            Some(own) if self.local.config.announces() => {
                format!("its recorded addresses are {} and {}", own.wal, own.raft)
            }
            Some(own) => format!(
                "the other nodes expect it at {} and {}, so if it has moved, set cluster.seeds or run \
                 `thalweg cluster add-node {id}`",
                own.wal, own.raft
            ),
            None => START_OVER.to_owned(),
        };
        format!("node {id} is waiting to join the cluster: {reason}; {advice}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remedies_are_given_only_after_a_long_wait() {
        let (waiting, reason) = (Waiting::default(), format!("the cluster is new; {START_OVER}"));
        waiting.set_joining(reason.clone(), WARN_AFTER);
        assert_eq!(*waiting.reason.borrow(), "the cluster is new");
        waiting.set_joining(reason.clone(), ADVISE_AFTER);
        assert_eq!(*waiting.reason.borrow(), reason);
    }
}
