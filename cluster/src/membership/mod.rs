//! How a node founds, joins and leaves a cluster, and which other nodes it accepts.
//!
//! | File | Job |
//! |---|---|
//! | `identity`, `directory` | The file that names a directory's cluster; what a start does about it. |
//! | `founding` | Turns a data directory into a cluster's first node, or rebuilds a lost quorum on it. |
//! | `backups` | A node's part of a backup waits for its cluster. |
//! | `rebuild` | Whether a rebuilt quorum may replace the previous one. |
//! | `set_aside` | Keeps copies of the logs of that one. |
//! | `rivals`, `refusal` | Which of two rebuilt quorums goes on; keeps a refused one stopped. |
//! | `bootstrap` | An empty directory finds its cluster through the seeds, or founds it. |
//! | `announcing` | New nodes and new addresses reach the member list. |
//! | `links` | Connects to the members, and checks the greetings of callers. |
//! | `copies` | Refuses a clone of a member that runs. |
//! | `upgrade` | Raises an older cluster's feature level, and refuses older nodes. |
//! | `campaigning` | Lets the voter with the longest Raft log win after a restart. |
//! | `raft_leader` | Fences and demotes members, and changes the voters. |
//! | `readiness` | Whether it is safe to stop another node. |
//! | `leaving` | A controlled shutdown. |
//!
//! Discovery through the seeds only automates `cluster init` and `cluster add-node`. A rebuilt quorum has a
//! higher *generation* than the one that it replaces. A restored backup can have one too, so a node verifies
//! it before giving up its own metadata.

pub(crate) mod announcing;
pub(crate) mod backups;
pub(crate) mod bootstrap;
pub(crate) mod campaigning;
pub(crate) mod copies;
pub(crate) mod directory;
pub(crate) mod founding;
pub(crate) mod identity;
pub(crate) mod leaving;
pub(crate) mod links;
pub(crate) mod raft_leader;
pub(crate) mod readiness;
pub(crate) mod rebuild;
pub(crate) mod refusal;
pub(crate) mod rivals;
pub(crate) mod set_aside;
pub(crate) mod upgrade;

use std::sync::Arc;

use tokio::time::{Instant, sleep};

use crate::error::NodeError;
use crate::health::{Health, TICK};
use crate::local::Local;
use crate::membership::readiness::Waiting;
use crate::membership::rebuild::Rebuilds;
use crate::metadata_log::MetadataLog;

/// This node as a member of its cluster.
pub(crate) struct Membership {
    local: Arc<Local>,
    health: Arc<Health>,
    metadata_log: Arc<MetadataLog>,
    rebuilds: Rebuilds,
}

impl Membership {
    pub(crate) fn new(health: Arc<Health>, metadata_log: Arc<MetadataLog>) -> Membership {
        Membership { local: health.local.clone(), health, metadata_log, rebuilds: Rebuilds::default() }
    }

    /// Resolves when the node may serve clients. Until then it tells `waiting` why not.
    pub(crate) async fn joined(&self, waiting: &Waiting) -> Result<(), NodeError> {
        let joined = async {
            self.local.applied.registered().await;
            self.formed().await;
            rebuild::confirm_join(self).await;
        };
        let (mut joined, began) = (std::pin::pin!(joined), Instant::now());
        loop {
            tokio::select! {
                () = &mut joined => return Ok(()),
                error = self.local.failed() => return Err(error),
                () = sleep(5 * TICK) => match self.local.refusal() {
                    Some(reason) => waiting.set(reason),
                    None => waiting.set_joining(self.why_not_joined(), began.elapsed()),
                },
            }
        }
    }
}
