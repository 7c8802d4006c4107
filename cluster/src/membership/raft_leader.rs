//! What the Raft leader does by itself: it replaces a failed controller, and keeps Raft's members current.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use crate::calls;
use crate::controller::demotion;
use crate::error::NodeError;
use crate::health::{Health, Liveness, TICK};
use crate::image::Demotion;
use crate::membership::upgrade;
use crate::messages::{Command, Heartbeat};

const STEP_TIMEOUT: Duration = Duration::from_secs(5);
/// How long an unhealthy Raft leader waits for its successor before it asks again.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);

/// On the Raft leader, fences failed nodes and demotes unhealthy ones in the quorum, which elects another
/// controller if need be. The controller then does the same in the metadata.
pub(crate) async fn watch_controller(health: Arc<Health>) -> Result<(), NodeError> {
    tokio::select! {
        never = judge_members(&health) => match never {},
        never = step_down_if_unhealthy(&health) => match never {},
    }
}

async fn judge_members(health: &Health) -> ! {
    let mut since = Instant::now();
    loop {
        sleep(TICK).await;
        // Raft may work while this node's links do not, and it would then fence all others.
        if !health.local.quorum.is_leader() || !health.has_lease() {
            since = Instant::now();
            continue;
        }
        let state = health.local.quorum.state();
        let mut requests =
            health.fencing(&state.image, since, |beat| beat.is_fenced_in_quorum, |id| health.is_stalled(id));
        for id in state.members.keys() {
            let Some((incarnation, wanted)) = health.verdict(*id) else { continue };
            if wanted != state.image.demotion(*id) {
                let problems = health.problems(*id);
                tracing::warn!(node = id, demotion = ?wanted, ?problems, "changing a node's roles");
            }
            requests.extend(demotion::request(&state.image, *id, incarnation, wanted));
        }
        for request in requests {
            let _ = calls::command(health, Command::Decide(request), Instant::now() + STEP_TIMEOUT).await;
        }
    }
}

/// This does not wait for a commit, which the node may be unable to make.
async fn step_down_if_unhealthy(health: &Health) -> ! {
    let is_unfit = |id| matches!(health.verdict(id), Some((_, Some(Demotion::FromIsr))));
    let is_up = |beat: Heartbeat| !beat.is_leaving && !beat.is_fenced_in_quorum;
    let is_fit = |id| !is_unfit(id) && matches!(health.liveness(id), Liveness::Alive(beat, _) if is_up(beat));
    loop {
        sleep(TICK).await;
        if health.local.quorum.is_leader() && (is_unfit(health.local.id) || health.peers.are_links_stuck()) {
            let _ = timeout(STEP_TIMEOUT, health.local.quorum.hand_over(is_fit)).await;
            sleep(TRANSFER_TIMEOUT).await;
        }
    }
}

/// On the Raft leader, adds, promotes and removes Raft's members, and raises the feature level.
pub(crate) async fn adjust_membership(health: Arc<Health>) -> Result<(), NodeError> {
    loop {
        sleep(TICK).await;
        if health.local.quorum.is_leader() {
            let directory = |id| {
                if let Liveness::Alive(beat, _) = health.liveness(id) {
                    Some((id, beat.directory))
                } else {
                    None
                }
            };
            let directories: BTreeMap<_, _> =
                health.local.members().into_keys().filter_map(directory).collect();
            let _ = timeout(STEP_TIMEOUT, health.local.quorum.adjust_membership(&directories)).await;
            if let Some(level) = upgrade::due_level(&health) {
                let _ = timeout(STEP_TIMEOUT, health.local.quorum.raise_feature_level(level)).await;
            }
        }
    }
}
