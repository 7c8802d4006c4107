//! The task that opens and closes one hybrid or diskless partition.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use thalweg::{LeaderEpoch, Offset};
use thalweg_cluster::image::PartitionKey;
use thalweg_io::mutex::lock;
use thalweg_remote::internal::modes::Storage;
use thalweg_remote::modes::{PartitionOptions, WalError, WalPartition};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use crate::catalog::modes::{Role, STORE_TIMEOUT, Show, Wanted};
use crate::tiering::MetadataUploads;

const RETRY_AFTER: Duration = Duration::from_secs(1);

/// Dropping it closes the partition and ends the task.
pub(super) struct Control {
    pub wanted: watch::Sender<Wanted>,
    pub changed_at: Instant,
    /// The epoch in which the partition is open.
    pub epoch: watch::Sender<Option<LeaderEpoch>>,
    pub show: Arc<Mutex<Option<Show>>>,
}

pub(super) struct Supervisor {
    pub storage: Arc<Storage>,
    pub metadata: Option<Arc<MetadataUploads>>,
    /// None once the partition is retired.
    pub show: Arc<Mutex<Option<Show>>>,
    pub key: PartitionKey,
    pub name: String,
    pub epoch: watch::Sender<Option<LeaderEpoch>>,
}

/// Resolves when the role is no longer `role`, or the broker stops.
async fn replaced(wanted: &mut watch::Receiver<Wanted>, role: Role) {
    let _ = wanted.wait_for(|(now, _)| *now != role).await;
}

impl Supervisor {
    pub(super) async fn run(self, mut wanted: watch::Receiver<Wanted>) {
        let (storage, mut has_warned) = (&self.storage, false);
        let mut recorded = None;
        loop {
            // Note the metadata log's end before leading, so that a failover finds the log uploaded that far.
            if recorded.is_none() {
                recorded = self.metadata_end().await;
            }
            let (role, options) = *wanted.borrow_and_update();
            let outcome = match role {
                Role::Deleted | Role::Retired => return drop(self.delete(role, options, None).await),
                _ if wanted.has_changed().is_err() => return,
                Role::Leader(epoch) => self.lead(epoch, recorded, options, &mut wanted).await,
                Role::Standby => storage.drop_local_copy(&self.name, options.mode).await,
                Role::Waiting => Ok(()),
            };
            match outcome {
                Ok(()) => replaced(&mut wanted, role).await,
                // Only a new epoch can help.
                Err(WalError::Fenced) => {
                    tracing::info!(partition = self.name, "another process has taken over the partition");
                    replaced(&mut wanted, role).await;
                }
                Err(error) => {
                    if !std::mem::replace(&mut has_warned, true) {
                        tracing::warn!(name = self.name, %error, "a partition is unavailable; retrying");
                    }
                    let _ = timeout(RETRY_AFTER, replaced(&mut wanted, role)).await;
                    continue;
                }
            }
            has_warned = false;
        }
    }

    /// Serves the partition until its role changes or it fails.
    async fn lead(
        &self,
        epoch: LeaderEpoch,
        recorded: Option<Offset>,
        mut options: PartitionOptions,
        wanted: &mut watch::Receiver<Wanted>,
    ) -> Result<(), WalError> {
        let (storage, role) = (&self.storage, Role::Leader(epoch));
        let attaching = async {
            // A recovery from the store keeps only the partitions that the metadata there has.
            self.upload_metadata(recorded).await?;
            storage.attach(&self.name, &options, Some(epoch)).await
        };
        let partition = tokio::select! {
            attached = attaching => attached?,
            () = replaced(wanted, role) => return Ok(()),
        };
        self.show(Some(&partition));
        let outcome = loop {
            let applied = (role, options);
            let next = tokio::select! {
                error = partition.ended() => break Err(error),
                next = wanted.wait_for(|now| *now != applied) => next.map(|next| *next),
            };
            let Some((_, changed)) = next.ok().filter(|(now, _)| *now == role) else { break Ok(()) };
            options = changed;
            if let Err(error) = storage.configure(&partition, &options).await {
                break Err(error);
            }
        };
        self.show(None);
        let role = wanted.borrow().0;
        if matches!(role, Role::Deleted | Role::Retired) {
            return self.delete(role, options, Some(&partition)).await;
        }
        // Producers that still wait learn the outcome, and retry with the next leader.
        let _ = partition.close().await;
        outcome
    }

    async fn metadata_end(&self) -> Option<Offset> {
        self.metadata.as_ref()?.end().await
    }

    async fn upload_metadata(&self, end: Option<Offset>) -> Result<(), WalError> {
        match (&self.metadata, end) {
            (None, _) => Ok(()),
            (Some(metadata), Some(end)) if metadata.upload_to(end).await? => Ok(()),
            _ => Err(WalError::Invalid("the topic's record is not in the object store yet".to_owned())),
        }
    }

    async fn delete(
        &self,
        role: Role,
        options: PartitionOptions,
        open: Option<&WalPartition>,
    ) -> Result<(), WalError> {
        // A recovery would otherwise bring the topic back without some of its records.
        if let Some(metadata) = &self.metadata {
            let patience = if role == Role::Retired { Duration::MAX } else { STORE_TIMEOUT };
            let _ = timeout(patience, metadata.upload_all()).await;
        }
        self.storage.delete(&self.name, options.mode, open).await
    }

    /// Makes the partition available to requests, or unavailable.
    fn show(&self, open: Option<&WalPartition>) {
        lock(&self.show).iter().for_each(|show| show(self.key, open));
        self.epoch.send_replace(open.map(WalPartition::epoch));
    }
}
