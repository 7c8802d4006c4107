//! The metadata log on a running node: it is changed through the controller, replicated, and applied to the
//! host and to the replicators of all other partitions.
//!
//! | File | Job |
//! |---|---|
//! | `driver` | The task that replicates and applies the log. |
//! | `host` | What the driver tells the program. |
//! | `shards`, `runner` | The tasks that replicate all other partitions; the I/O of a replicator. |
//! | `commands` | Sends the program's commands to the controller, to be executed at most once. |
//! | `deciding`, `group_commit` | The controller's side of a change. |
//! | `handovers` | Holds back a planned change of leader until the leader is prepared. |
//! | `duties`, `regrowth` | The changes that the controller makes by itself. |

mod commands;
mod deciding;
mod driver;
mod duties;
mod group_commit;
mod handovers;
mod host;
mod regrowth;
mod runner;
mod shards;

use std::sync::{Arc, Mutex};
use std::time::Duration;

pub(crate) use driver::{Driver, Event, read_metadata};
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, WeakShared, join_all};
pub(crate) use group_commit::batches;
pub use host::Host;
use thalweg::Offset;
use thalweg_io::mutex::lock;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, timeout};

use crate::calls;
use crate::error::ChangeError;
use crate::health::{Health, Liveness};
use crate::image::NodeId;
use crate::local::Local;
use crate::messages::{Call, Outcome, Proposal, Reply};
use crate::metadata_log::commands::Sessions;
use crate::records::{BARRIER_KEY, Record};

/// Frames and requests that may wait for the driver. Their senders' windows bound their bytes.
const EVENTS_MAX: usize = 1024;
/// How long a change waits for the other nodes to apply it.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(1);

/// The latest round of requests that wait for all nodes to apply the metadata up to an offset.
type Settling = (Offset, WeakShared<BoxFuture<'static, ()>>);

pub(crate) struct MetadataLog {
    local: Arc<Local>,
    health: Arc<Health>,
    pub events: mpsc::Sender<Event>,
    /// The node leads what the metadata up to here gives it.
    settled: watch::Sender<Offset>,
    settling: Mutex<Option<Settling>>,
    /// Whether this node's copy of the log is known not to be an old one.
    is_proven: watch::Sender<bool>,
    sessions: Sessions,
}

impl MetadataLog {
    /// Also returns the events, which wait for a [`Driver`].
    pub(crate) fn new(health: Arc<Health>) -> (MetadataLog, mpsc::Receiver<Event>) {
        let (events, queued) = mpsc::channel(EVENTS_MAX);
        let log = MetadataLog {
            local: health.local.clone(),
            health,
            events,
            settled: watch::Sender::new(Offset(0)),
            settling: Mutex::default(),
            is_proven: watch::Sender::new(false),
            sessions: Sessions::default(),
        };
        (log, queued)
    }

    pub(crate) async fn change<T, E: From<ChangeError>>(
        self: &Arc<Self>,
        limit: Duration,
        mut build: impl FnMut() -> Result<(Proposal, T), E>,
    ) -> Result<(Outcome, T), E> {
        let deadline = Instant::now() + limit;
        loop {
            let (proposal, value) = build()?;
            let (outcome, is_repeated) = self.propose(&proposal, deadline).await?;
            self.local.applied.wait_for(outcome.end, deadline).await?;
            let has_records = || {
                let metadata = self.local.applied.metadata();
                proposal
                    .records
                    .iter()
                    .all(|record| metadata.values.get(&record.key) == record.value.as_ref())
            };
            if !outcome.is_conflict || (is_repeated && has_records()) {
                self.settle(outcome.end).await;
                return Ok((Outcome { is_conflict: false, ..outcome }, value));
            }
        }
    }

    pub(crate) async fn sync(&self, limit: Duration) -> Result<(), ChangeError> {
        // Only a commit proves that the controller has not been replaced.
        let proposal =
            Proposal::of_records(vec![Record::json(BARRIER_KEY.into(), self.local.controller().as_ref())]);
        let deadline = Instant::now() + limit;
        self.local.applied.wait_for(self.propose(&proposal, deadline).await?.0.end, deadline).await
    }

    /// Also returns whether an earlier attempt may have taken effect.
    pub(crate) async fn propose(
        &self,
        proposal: &Proposal,
        deadline: Instant,
    ) -> Result<(Outcome, bool), ChangeError> {
        match self.call_controller(&Call::Propose(proposal.clone()), deadline).await? {
            (Reply::Decided(outcome), is_repeated) => Ok((outcome, is_repeated)),
            _ => Err(ChangeError::Timeout),
        }
    }

    /// Asks the driver task. None if it has ended.
    pub(crate) async fn ask<T>(&self, event: impl FnOnce(oneshot::Sender<T>) -> Event) -> Option<T> {
        let (reply, replied) = oneshot::channel();
        self.events.send(event(reply)).await.ok()?;
        replied.await.ok()
    }

    /// A client that has changed something through one node expects to find it on all. The changes that this
    /// node has applied together share one round of requests.
    pub(crate) async fn settle(self: &Arc<Self>, end: Offset) {
        let round = {
            let mut latest = lock(&self.settling);
            let running = latest.as_ref().filter(|it| it.0 >= end).and_then(|it| it.1.upgrade());
            running.unwrap_or_else(|| {
                let end = end.max(self.local.applied.end());
                let round = self.clone().settle_all(end).boxed().shared();
                *latest = round.downgrade().map(|round| (end, round));
                round
            })
        };
        round.await;
    }

    async fn settle_all(self: Arc<Self>, end: Offset) {
        let mut nodes = Vec::from_iter(self.local.applied.metadata().image.nodes.keys().copied());
        nodes.retain(|node| {
            self.local.applied.metadata().image.is_alive(*node)
                && !matches!(self.health.liveness(*node), Liveness::Dead)
        });
        let _ =
            timeout(SETTLE_TIMEOUT, join_all(nodes.iter().map(|node| self.call(*node, Call::Settle(end)))))
                .await;
    }

    async fn call_controller(&self, call: &Call, deadline: Instant) -> Result<(Reply, bool), ChangeError> {
        calls::call_role(|| self.local.controller(), |node| self.call(node, call.clone()), deadline).await
    }

    async fn call(&self, node: NodeId, call: Call) -> Reply {
        match node == self.local.id {
            true => self.respond(call).await,
            false => calls::call_peer(&self.health, node, call).await,
        }
    }

    /// Responds to a request that concerns the metadata log.
    pub(crate) async fn respond(&self, call: Call) -> Reply {
        match call {
            Call::Propose(proposal) => {
                self.ask(|reply| Event::Propose(proposal, reply)).await.unwrap_or(Reply::Unknown)
            }
            Call::Execute(submission) => {
                self.ask(|reply| Event::Execute(submission, reply)).await.unwrap_or(Reply::Unknown)
            }
            Call::Settle(end) => {
                let mut settled = self.settled.subscribe();
                let _ = timeout(SETTLE_TIMEOUT, settled.wait_for(|settled| *settled >= end)).await;
                Reply::Done
            }
            _ => Reply::Unavailable,
        }
    }
}
