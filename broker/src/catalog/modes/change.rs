//! Moves the partitions that this broker leads into their topic's new storage mode.
//!
//! The leader copies a partition into the new mode's segments while it goes on serving it. It then seals it,
//! copies the rest, and commits the switch. Until that commit the old copy is the partition, so a crash only
//! costs the work so far.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use thalweg::Offset;
use thalweg_cluster::image::PartitionKey;
use thalweg_remote::internal::modes::PartitionCopy;
use thalweg_remote::modes::{StorageMode, WalError};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use uuid::Uuid;

use crate::catalog::Catalog;
use crate::catalog::modes::Modes;
use crate::catalog::storage::{BeginCopy, Led, Location, SwitchToCopy};
use crate::metadata::CommitError;
use crate::partition::Leader;
use crate::refusal::Refusal;
use crate::settings::replica_name;

const CHECK_EVERY: Duration = Duration::from_millis(200);
const RETRY_AFTER: Duration = Duration::from_secs(1);
/// The pause after a failed attempt doubles up to this.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(300);
/// Partitions that are copied at once. They share their uploads, and each holds up to 8 MiB.
const COPIES_MAX: usize = 32;
/// A partition is sealed when a round of copying has found no more than this.
const LAST_ROUND_BYTES: usize = 8 << 20;
/// The longest that the last round of copying blocks producers. After a timeout, the round is retried later.
const SEAL_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, thiserror::Error)]
enum ChangeError {
    #[error(transparent)]
    Copy(#[from] WalError),
    #[error(transparent)]
    Commit(#[from] CommitError),
    #[error("{0}")]
    Refused(Refusal),
}

/// One attempt for one partition.
struct Attempt {
    catalog: Catalog,
    modes: Arc<Modes>,
    leader: Arc<Leader>,
    partition: Led,
}

impl Catalog {
    /// Runs until it is dropped.
    pub(crate) async fn change_modes(&self, modes: &Arc<Modes>) {
        let (mut attempts, mut running) = (JoinSet::<(PartitionKey, bool)>::new(), HashSet::new());
        let (mut version, mut changing) = (None, Vec::new());
        let mut failed: HashMap<PartitionKey, (Instant, Duration)> = HashMap::new();
        loop {
            sleep(CHECK_EVERY).await;
            while let Some(joined) = attempts.try_join_next() {
                let (key, has_failed) = joined.expect("a change of a storage mode does not panic");
                running.remove(&key);
                let pause =
                    failed.remove(&key).map_or(RETRY_AFTER, |(_, pause)| RETRY_AFTER_MAX.min(2 * pause));
                failed.extend(has_failed.then(|| (key, (Instant::now(), pause))));
            }
            if version.replace(self.registry.read().version) != version {
                changing = self.registry.changing();
                failed.retain(|key, _| changing.binary_search(key).is_ok());
            }
            for key in &changing {
                if running.len() < COPIES_MAX
                    && !running.contains(key)
                    && failed.get(key).is_none_or(|(at, pause)| at.elapsed() >= *pause)
                    && let Some(attempt) = self.attempt(modes, *key)
                {
                    running.insert(*key);
                    attempts.spawn(attempt.run());
                }
            }
        }
    }

    fn attempt(&self, modes: &Arc<Modes>, key: PartitionKey) -> Option<Attempt> {
        let topic = self.topic_by_id(Uuid::from_u128(key.topic))?;
        let leader = topic.led(key.index.cast_signed()).ok().filter(|it| !it.is_being_reassigned())?.clone();
        let partition = Led { topic: topic.name.to_string(), key, epoch: leader.cluster_epoch() };
        Some(Attempt { catalog: self.clone(), modes: modes.clone(), leader, partition })
    }
}

impl Attempt {
    /// The mode to move the partition to. None if it is in that mode, or this broker does not lead it.
    fn wanted(&self) -> Option<StorageMode> {
        let (registry, key) = (&self.catalog.registry, self.partition.key);
        let topic = registry.topic_by_id(Uuid::from_u128(key.topic))?;
        let (wanted, current) = (topic.settings.mode(), registry.settings_of(&topic, key.index).mode());
        (wanted != current && self.leader.check_leadership().is_ok()).then_some(wanted)
    }

    /// Returns the partition, and whether the attempt has failed.
    async fn run(self) -> (PartitionKey, bool) {
        let (Led { topic, key, .. }, changed) = (&self.partition, self.change().await);
        if let (Err(error), Some(mode)) = (&changed, self.wanted()) {
            tracing::warn!(topic, partition = key.index, %mode, %error, "cannot change the mode; retrying");
        }
        (*key, changed.is_err())
    }

    async fn change(&self) -> Result<(), ChangeError> {
        let (Led { topic, key, .. }, storage) = (&self.partition, &self.modes.storage);
        let next = self.wanted().map(|mode| Location { mode, id: Uuid::new_v4(), copied_to: 0 });
        let begin = BeginCopy { partition: self.partition.clone(), next };
        self.catalog.journal.execute(begin).await?.map_err(ChangeError::Refused)?;
        let Some(next) = next else { return Ok(()) };
        let name = replica_name(topic, key.index, Some(next.id));
        let is_cancelled = async {
            while self.wanted() == Some(next.mode) {
                sleep(CHECK_EVERY).await;
            }
        };
        let copied = tokio::select! {
            biased;
            () = is_cancelled => Ok(None),
            end = self.copy(&name, next.mode) => end.map(Some),
        };
        if let Ok(Some(end)) = copied
            && self.switch(Location { copied_to: end.0, ..next }).await
        {
            tracing::info!(topic, partition = key.index, mode = %next.mode, %end, "changed the storage mode");
            return Ok(());
        }
        self.leader.unseal();
        storage.delete(&name, next.mode, None).await?;
        Ok(copied.map(drop)?)
    }

    /// Returns the end of the partition, which is then sealed and complete in the store.
    async fn copy(&self, name: &str, mode: StorageMode) -> Result<Offset, WalError> {
        let (leader, storage) = (&self.leader, &self.modes.storage);
        // A local copy takes writes before the store knows of the switch, and a recovery must expect that.
        if let (StorageMode::Local, Some(metadata)) = (mode, &self.modes.metadata) {
            metadata.upload_all().await;
        }
        let mut copy = storage.start_copy(name, mode).await?;
        leader
            .load()
            .await
            .map_err(|error| WalError::Invalid(format!("cannot load the producer state: {error}")))?;
        loop {
            self.catch_up(&mut copy).await?;
            match timeout(SEAL_TIMEOUT, self.finish(&mut copy)).await {
                Ok(finished) => break finished?,
                Err(_) => leader.unseal(),
            }
            sleep(SEAL_TIMEOUT).await;
        }
        let end = copy.end();
        drop(copy);
        // In a cluster, drop the local copy, so that this node starts from the store as the others do.
        if self.partition.epoch.is_some() {
            storage.drop_local_copy(name, mode).await?;
        }
        Ok(end)
    }

    /// Copies until little is left.
    async fn catch_up(&self, copy: &mut PartitionCopy) -> Result<(), WalError> {
        let (Led { topic, key, .. }, leader, mut before) = (&self.partition, &self.leader, usize::MAX);
        loop {
            let bytes = copy.extend(leader.log(), Offset(leader.high_watermark() as u64)).await?;
            if bytes <= LAST_ROUND_BYTES {
                return Ok(());
            } else if bytes >= std::mem::replace(&mut before, bytes) {
                let message =
                    "the partition grows faster than it is copied, and changes its mode when that ends";
                tracing::warn!(topic, partition = key.index, bytes, message);
            }
        }
    }

    async fn finish(&self, copy: &mut PartitionCopy) -> Result<(), WalError> {
        let (start, state) = self.leader.seal().await?;
        copy.extend(self.leader.log(), state.end).await?;
        // Retention may have moved on during the copy.
        copy.finish(start.max(Offset(self.leader.log_start() as u64)), state).await
    }

    /// Returns whether the copy has become the partition. The partition must stay sealed until that is known.
    async fn switch(&self, copy: Location) -> bool {
        let topic = &self.partition.topic;
        loop {
            let (policy, partition) = (self.catalog.policy.clone(), self.partition.clone());
            match self.catalog.journal.execute(SwitchToCopy { policy, partition, copy }).await {
                Ok(is_switched) => return is_switched,
                Err(error) => tracing::warn!(topic, %error, "cannot commit a new storage mode; retrying"),
            }
            sleep(RETRY_AFTER).await;
        }
    }
}
