//! The task that commits the proposals of all jobs. Proposals that arrive during one commit share the next
//! commit.
//!
//! In a cluster, nodes forward their proposals to one node's committer, so that they do not race for
//! versions. That is only a matter of speed: a node that gets no response commits by itself, and a proposal
//! that arrives twice adds its objects once.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use thalweg_io::mutex::lock;
use tokio::sync::{MutexGuard, mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use super::error::TierError;
use super::manifest::catalog::Catalog;
use super::manifest::edit::Change;
use super::manifest::forward::{Head, Request, Response};
use super::manifest::log::{ManifestLog, outdated};
use super::manifest::proposal::Proposal;
use super::manifest::root::SharedCatalog;
use super::panics::catch_panic;
use super::status::Shared;
use crate::store::Deleter;

/// How long a node waits for the committer. It then commits by itself for as long again.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(5);

struct Waiting {
    proposals: Vec<Proposal>,
    reply: oneshot::Sender<Result<Response, TierError>>,
}

pub(crate) struct Manifest {
    pub catalog: SharedCatalog,
    owner: u128,
    shared: Arc<Shared>,
    log: tokio::sync::Mutex<ManifestLog>,
    queue: mpsc::UnboundedSender<Waiting>,
    /// Until when this node forwards nothing, because the committer was too slow.
    direct_until: Mutex<Option<Instant>>,
    /// How many refreshes have begun.
    refreshes: AtomicU64,
    /// The number and the outcome of the last refresh.
    last_refresh: tokio::sync::Mutex<(u64, Result<(), TierError>)>,
    deleter: Arc<Deleter>,
    deletions: Mutex<JoinSet<()>>,
}

impl Manifest {
    /// Returns the manifest and the committer's task.
    pub(crate) fn new(
        log: ManifestLog,
        shared: Arc<Shared>,
        deleter: Arc<Deleter>,
    ) -> (Arc<Manifest>, impl Future<Output = ()>) {
        let (queue, waiting) = mpsc::unbounded_channel();
        shared.health.set_root_bytes(log.root_bytes());
        let manifest = Arc::new(Manifest {
            catalog: log.catalog().clone(),
            owner: log.owner,
            shared,
            log: log.into(),
            queue,
            direct_until: Mutex::default(),
            refreshes: AtomicU64::new(0),
            last_refresh: (0, Ok(())).into(),
            deleter,
            deletions: Mutex::default(),
        });
        (manifest.clone(), manifest.run(waiting))
    }

    /// Commits wait while the returned guard is held.
    pub(crate) async fn lock(&self) -> MutexGuard<'_, ManifestLog> {
        self.log.lock().await
    }

    /// Releases the guard after the root has advanced, and starts to delete the obsolete versions.
    fn unlock(&self, mut log: MutexGuard<'_, ManifestLog>) {
        self.shared.health.set_root_bytes(log.root_bytes());
        if let Some(deleting) = log.delete_obsolete(&self.deleter) {
            let mut deletions = lock(&self.deletions);
            while deletions.try_join_next().is_some() {}
            deletions.spawn(deleting);
        }
    }

    /// See [`ManifestLog::take_ownership`].
    pub(crate) async fn take_ownership(
        &self,
        changes: impl Fn(&Catalog) -> Vec<Change>,
    ) -> Result<(), TierError> {
        let (waiting, mut log) = (self.shared.health.begin_commit(), self.lock().await);
        let taken = log.take_ownership(changes).await;
        waiting.end(taken.is_ok());
        self.unlock(log);
        taken
    }

    /// Commits a snapshot, and deletes all earlier versions, which may name deleted partitions.
    pub(crate) async fn delete_history(&self) -> Result<(), TierError> {
        let number = self.catalog.read().number;
        self.lock().await.snapshot_after = number;
        self.commit(Proposal::default()).await?;
        self.lock().await.delete_history().await
    }

    /// Checks that an exclusive owner has not been fenced.
    pub(crate) async fn check_owner(&self) -> Result<(), TierError> {
        let mut log = self.lock().await;
        // The owner's own commit would look like a successor's if its response was lost.
        log.settle().await?;
        log.check_owner().await
    }

    async fn run(self: Arc<Self>, mut waiting: mpsc::UnboundedReceiver<Waiting>) {
        while let Some(first) = waiting.recv().await {
            let mut log = self.lock().await;
            let mut batch =
                Vec::from_iter([first].into_iter().chain(std::iter::from_fn(|| waiting.try_recv().ok())));
            batch.retain(|it| !it.reply.is_closed());
            let counts = Vec::from_iter(batch.iter().map(|it| it.proposals.len()));
            let proposals = Vec::from_iter(batch.iter_mut().flat_map(|it| it.proposals.drain(..)));
            let mut verdicts = match (self.shared.fatal.get(), &self.shared.roles) {
                (Some(fatal), _) => Err(fatal.clone()),
                (None, Some(roles)) => catch_panic(log.commit_shared(&proposals, &**roles)).await,
                (None, None) => catch_panic(log.commit(&proposals)).await,
            };
            if let Some(fatal) = verdicts.as_ref().err().filter(|error| error.is_fatal()) {
                self.shared.stop(fatal);
            }
            for (Waiting { reply, .. }, count) in batch.into_iter().zip(counts) {
                let own =
                    verdicts.as_mut().map(|all| all.drain(..count).collect()).map_err(|error| error.clone());
                drop(reply.send(own.map(|verdicts| Response { head: log.head(), verdicts })));
            }
            self.unlock(log);
        }
    }

    async fn commit_here(&self, proposals: Vec<Proposal>) -> Result<Response, TierError> {
        let (reply, replied) = oneshot::channel();
        self.queue.send(Waiting { proposals, reply }).map_err(|_| TierError::Stopped)?;
        replied.await.unwrap_or(Err(TierError::Stopped))
    }

    /// The committer's response, unless this node must commit by itself.
    async fn forward(&self, proposals: &[Proposal]) -> Option<Response> {
        let direct_until = || lock(&self.direct_until);
        let roles =
            self.shared.roles.as_ref().filter(|it| !it.maintains() && self.catalog.is_forwardable())?;
        let head = {
            let catalog = self.catalog.read();
            (catalog.number, catalog.crc)
        };
        if direct_until().is_some_and(|until| Instant::now() < until) {
            return None;
        }
        let Ok(response) =
            timeout(FORWARD_TIMEOUT, roles.forward_commit(Request::encode(self.owner, head, proposals)))
                .await
        else {
            *direct_until() = Some(Instant::now() + FORWARD_TIMEOUT);
            return None;
        };
        Response::decode(&response?).ok().filter(|it| it.verdicts.len() == proposals.len())
    }

    async fn submit(&self, proposals: Vec<Proposal>) -> Result<Response, TierError> {
        match self.forward(&proposals).await {
            Some(response) => self.reach(response.head).await.map(|()| response),
            None => self.commit_here(proposals).await,
        }
    }

    /// Commits the proposals that still fit, and returns the epoch after each committed proposal. The root in
    /// memory then includes the changes.
    ///
    /// # Errors
    /// [`TierError`]. The proposals may still be committed.
    pub(crate) async fn commit_all(&self, proposals: Vec<Proposal>) -> Result<Vec<Option<u32>>, TierError> {
        if proposals.is_empty() {
            return Ok(Vec::new());
        }
        // A commit that waits for the node's admission says nothing about the store or the committer.
        let is_admitted = self.shared.roles.as_ref().is_none_or(|roles| roles.trusts_store());
        let waiting = is_admitted.then(|| self.shared.health.begin_commit());
        let retry = (!self.catalog.is_forwardable()).then(|| proposals.clone());
        let response = match (self.submit(proposals).await, retry) {
            // This node may have lost the race for the first version of format 2.
            (Ok(lost), Some(retry)) if lost.verdicts.iter().all(Option::is_none) => self.submit(retry).await,
            (response, _) => response,
        };
        if let Some(waiting) = waiting {
            waiting.end(response.is_ok());
        }
        response.map(|it| it.verdicts)
    }

    /// As [`commit_all`](Self::commit_all). It fails as [`outdated`] if the proposal no longer fits.
    pub(crate) async fn commit(&self, proposal: Proposal) -> Result<u32, TierError> {
        self.commit_all(vec![proposal]).await?.pop().flatten().ok_or_else(|| outdated(&self.catalog.read()))
    }

    async fn reach(&self, head: Head) -> Result<(), TierError> {
        let mut log = self.lock().await;
        let reached = log.reach(head).await;
        self.unlock(log);
        reached
    }

    /// Commits another node's proposals. None if that node should do so itself.
    pub(crate) async fn commit_forwarded(&self, request: &[u8]) -> Option<Bytes> {
        let Request { owner, head, proposals } = Request::decode(request).ok()?;
        if owner != self.owner || self.shared.roles.is_none() {
            return None;
        }
        if head.0 > self.catalog.read().number {
            self.reach(head).await.ok()?;
        }
        // A node with a wrong store URL has its objects elsewhere.
        if !self.catalog.has_had(head) {
            return None;
        }
        Some(self.commit_here(proposals).await.ok()?.encode())
    }

    /// Reads what other nodes have committed. Callers share a refresh that has begun after their call.
    pub(crate) async fn refresh(&self) -> Result<(), TierError> {
        let before = self.refreshes.load(Ordering::SeqCst);
        let mut last = self.last_refresh.lock().await;
        if last.0 <= before {
            let mut log = self.lock().await;
            *last = (self.refreshes.fetch_add(1, Ordering::SeqCst) + 1, log.refresh().await.map(drop));
            self.unlock(log);
        }
        last.1.clone()
    }
}
