//! Backs up all nodes of a cluster. The node that an administrator asks coordinates the others.
//!
//! Each node's copy shows another moment, its *cut*. Three rules make one consistent state of them:
//!
//! 1. Every node catches up with the metadata log before its cut.
//! 2. No transaction commits from before the first cut until after the last, and earlier commits have their
//!    markers by then. So a transaction is either committed in all copies, or in none and safe to abort.
//! 3. No assignment changes in that time, or the backup starts over. So no coordinator has escaped the pause,
//!    and every in-sync replica's copy has all records that were committed before the backup began.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join_all;
use thalweg::{BackupError, BackupProgress};
use thalweg_cluster::image::{NodeId, PartitionKey};
use thalweg_cluster::node::{ChangeError, Node, Proposal};
use thalweg_io::mutex::lock;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use uuid::Uuid;

use crate::backups::BackupStatus;
use crate::backups::part::{LATEST, Report, Request, Step};
use crate::metadata::{Change, REPLICATION_TIMEOUT};

const ATTEMPTS_MAX: u32 = 5;
const RETRY_AFTER: Duration = Duration::from_secs(1);
const POLL_EVERY: Duration = Duration::from_millis(200);
const STEP_TIMEOUT: Duration = Duration::from_secs(20);

/// A backup that this node coordinates.
pub(super) struct Coordinated {
    pub name: String,
    pub status: Mutex<BackupStatus>,
    pub cancelled: Notify,
}

struct Attempt<'a> {
    node: &'a Node,
    backup: &'a Coordinated,
    id: String,
    nodes: Vec<NodeId>,
}

enum Failure {
    /// The cuts do not fit together. Another attempt may succeed.
    Disturbed(String),
    Final(String),
}

pub(super) async fn run(node: Node, backup: Arc<Coordinated>) {
    let mut attempts = 1;
    let result = loop {
        let (nodes, down) = node.members().into_keys().partition(|id| node.metadata().image.is_alive(*id));
        lock(&backup.status).skipped_nodes = down;
        let attempt =
            Attempt { node: &node, backup: &backup, id: Uuid::new_v4().simple().to_string(), nodes };
        let result = tokio::select! {
            biased;
            () = backup.cancelled.notified() => Err(Failure::Final(BackupError::Cancelled.to_string())),
            result = attempt.run() => result,
        };
        let _ = attempt.on_all(Step::End).await;
        match result {
            Ok(()) => break Ok(()),
            Err(Failure::Disturbed(_)) if attempts < ATTEMPTS_MAX => attempts += 1,
            Err(Failure::Disturbed(reason) | Failure::Final(reason)) => break Err(reason),
        }
        sleep(RETRY_AFTER).await;
    };
    match &result {
        Ok(()) => tracing::info!(name = backup.name, "a backup of the cluster is complete"),
        Err(error) => tracing::warn!(name = backup.name, error, "a backup of the cluster has failed"),
    }
    lock(&backup.status).result = Some(result);
}

impl Attempt<'_> {
    async fn run(&self) -> Result<(), Failure> {
        let versions = self.versions().await.map_err(Failure::Disturbed)?;
        self.on_all(Step::Prepare(self.backup.name.clone())).await.map_err(Failure::Final)?;
        self.cut(versions).await.map_err(Failure::Disturbed)?;
        self.complete().await.map_err(Failure::Final)
    }

    /// The current version of each partition's assignment; none if an object store has its records.
    async fn versions(&self) -> Result<BTreeMap<PartitionKey, Option<u64>>, String> {
        self.node.sync(REPLICATION_TIMEOUT).await.map_err(|it| it.to_string())?;
        let metadata = self.node.metadata();
        let all = metadata.image.partitions.iter();
        let replicated = all.clone().filter(|(_, it)| !it.is_external);
        match replicated.filter(|(_, it)| it.leader.is_none_or(|id| !self.nodes.contains(&id))).count() {
            0 => Ok(all.map(|(key, it)| (*key, (!it.is_external).then_some(it.version))).collect()),
            offline => Err(format!("{offline} partitions are offline; see `thalweg cluster status`")),
        }
    }

    async fn cut(&self, before: BTreeMap<PartitionKey, Option<u64>>) -> Result<(), String> {
        for step in [Step::PauseCommits, Step::Cut, Step::ResumeCommits] {
            self.on_all(step).await?;
        }
        let after = self.versions().await?;
        // A copy that lacks a deleted topic's replica has the deletion too.
        match before.iter().all(|(key, version)| after.get(key).is_none_or(|now| now == version)) {
            true => Ok(()),
            false => Err("leaders or replicas keep changing; try again when the cluster has settled".into()),
        }
    }

    async fn complete(&self) -> Result<(), String> {
        loop {
            let (reports, mut sum) = (self.on_all(Step::Poll).await?, BackupProgress::default());
            for Report { progress, .. } in &reports {
                sum.total_bytes += progress.total_bytes;
                sum.copied_bytes += progress.copied_bytes;
                sum.linked_bytes += progress.linked_bytes;
                sum.reused_bytes += progress.reused_bytes;
            }
            lock(&self.backup.status).progress = sum;
            if reports.iter().all(|it| it.is_complete) {
                break;
            }
            sleep(POLL_EVERY).await;
        }
        self.on_all(Step::Label).await?;
        let latest = Proposal::of_records(vec![Change::put(LATEST, &self.backup.name).into()]);
        let recording = self.node.change(REPLICATION_TIMEOUT, || Ok::<_, ChangeError>((latest.clone(), ())));
        recording.await.map(drop).map_err(|it| it.to_string())
    }

    async fn on_all(&self, step: Step) -> Result<Vec<Report>, String> {
        let request = Request { backup: self.id.clone(), step };
        join_all(self.nodes.iter().map(|id| self.on_node(*id, &request))).await.into_iter().collect()
    }

    async fn on_node(&self, id: NodeId, request: &Request) -> Result<Report, String> {
        let asking = async {
            loop {
                match self.node.request(id, request.encode()).await {
                    // A broken connection must not end a copy that takes hours.
                    None if matches!(request.step, Step::Poll | Step::Label) => sleep(RETRY_AFTER).await,
                    response => return serde_json::from_slice::<Result<Report, String>>(&response?).ok(),
                }
            }
        };
        let response = timeout(STEP_TIMEOUT, asking).await.ok().flatten();
        response.ok_or(format!("node {id} does not respond"))?.map_err(|why| format!("node {id}: {why}"))
    }
}
