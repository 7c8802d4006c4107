//! Hybrid and diskless topics, whose records are committed in the object store.
//!
//! Each of their partitions has a task that opens it when this broker leads it, and closes it afterwards.
//! Opening needs the store, so until then requests see a partition that is led elsewhere, and retry.
//! It also waits until the bucket has the topic's record, because a recovery keeps only the partitions that
//! the metadata there names. A cluster marks such an assignment as *external*: the controller elects its
//! leader, and the replicator ignores it.
//!
//! A change of mode has one path for all directions, because every mode can open a partition from segments in
//! the store. `change.rs` fills a copy under a new name, seals the leader and commits one metadata record.
//! The old copy stays in the bucket until that record is uploaded, so a recovery finds one of the two.

mod change;
mod partition;

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::Duration;

use futures_util::future::join_all;
use thalweg::LeaderEpoch;
use thalweg_cluster::image::PartitionKey;
use thalweg_io::mutex::lock;
use thalweg_remote::internal::modes::Storage;
use thalweg_remote::modes::{PartitionOptions, StorageMode, WalPartition};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use uuid::Uuid;

use crate::catalog::modes::partition::{Control, Supervisor};
use crate::catalog::registry::Registry;
use crate::catalog::{Topic, key_of};
use crate::partition::TopicPartition;
use crate::tiering::MetadataUploads;

/// How long a start, or the creation of a topic, waits for the object store.
pub(crate) const STORE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long other changes of a cluster's metadata wait behind a partition that is being opened.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a shutdown waits for the last WAL objects to be uploaded and merged.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(3);

/// What this broker is to do with a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    Leader(LeaderEpoch),
    /// The partition has no leader. The local copy stays, because it may have records that the store lacks.
    Waiting,
    /// Another node leads it.
    Standby,
    Deleted,
    /// A copy in another mode has taken its place.
    Retired,
}

/// Makes a partition available to requests, or unavailable.
type Show = Arc<dyn Fn(PartitionKey, Option<&WalPartition>) + Send + Sync>;

type Wanted = (Role, PartitionOptions);

/// A single broker keeps its leader epochs apart from its batches.
pub(super) const SINGLE: Role = Role::Leader(LeaderEpoch(0));

#[derive(Default)]
struct Partitions {
    controls: HashMap<PartitionKey, Control>,
    tasks: JoinSet<()>,
    /// Tasks that a shutdown does not wait for.
    background: JoinSet<()>,
    /// The modes that this broker has begun to start.
    started: HashSet<StorageMode>,
}

pub(crate) struct Modes {
    pub storage: Arc<Storage>,
    /// None on a stateless broker, whose metadata is committed in the store.
    metadata: Option<Arc<MetadataUploads>>,
    served: OnceLock<(Arc<Registry>, Show)>,
    partitions: Mutex<Partitions>,
}

async fn keep_starting(storage: Weak<Storage>, mode: StorageMode) {
    while let Some(storage) = storage.upgrade()
        && storage.start(mode).await.is_err()
    {
        sleep(STORE_TIMEOUT).await;
    }
}

/// The objects of deleted topics leave the store only while their mode runs.
async fn start_if_used(storage: Weak<Storage>, mode: StorageMode) {
    while let Some(strong) = storage.upgrade() {
        match strong.was_used(mode).await {
            Ok(false) => return,
            Ok(true) => break,
            Err(_) => drop(strong),
        }
        sleep(STORE_TIMEOUT).await;
    }
    keep_starting(storage, mode).await;
}

impl Modes {
    pub(crate) fn new(storage: Storage, metadata: Option<MetadataUploads>) -> Arc<Modes> {
        Arc::new(Modes {
            storage: Arc::new(storage),
            metadata: metadata.map(Arc::new),
            served: OnceLock::new(),
            partitions: Mutex::default(),
        })
    }

    /// `lead` is called when a partition has been opened or closed. It returns what requests use meanwhile.
    pub(crate) fn serve(
        &self,
        registry: &Arc<Registry>,
        lead: impl Fn(PartitionKey, Option<&WalPartition>) -> Option<TopicPartition> + Send + Sync + 'static,
    ) {
        let shown = registry.clone();
        let show: Show = Arc::new(move |key, open| {
            let partition =
                lead(key, open).unwrap_or_else(|| TopicPartition::elsewhere(key.index.cast_signed()));
            shown.replace_partitions([(Uuid::from_u128(key.topic), vec![partition])].into());
        });
        self.served.get_or_init(|| (registry.clone(), show));
        // A stateless broker has one mode, which its metadata has started.
        for mode in
            [StorageMode::Hybrid, StorageMode::Diskless].into_iter().filter(|_| self.metadata.is_some())
        {
            lock(&self.partitions).background.spawn(start_if_used(Arc::downgrade(&self.storage), mode));
        }
    }

    /// Lets the store's maintenance delete the partitions that are not registered. A recovery needs a retired
    /// one until the store has the metadata that names its successor.
    fn set_complete(&self, topics: &[Arc<Topic>]) {
        let has_changed =
            |topic| self.served.get().is_some_and(|(registry, _)| registry.has_changed_mode(topic));
        if self.metadata.is_none() || !topics.iter().any(|topic| has_changed(topic)) {
            return self.storage.set_complete();
        }
        let storage = self.storage.clone();
        self.after_metadata_upload(async move { storage.set_complete() });
    }

    /// Runs a task in the background, once the store has all metadata that this broker has applied.
    pub(super) fn after_metadata_upload(&self, task: impl Future<Output = ()> + Send + 'static) {
        let (metadata, background) = (self.metadata.clone(), &mut lock(&self.partitions).background);
        while background.try_join_next().is_some() {}
        background.spawn(async move {
            if let Some(metadata) = metadata {
                metadata.upload_all().await;
            }
            task.await;
        });
    }

    /// Starts the mode that may have copies of a topic's partitions, so that unused ones leave the store.
    pub(crate) fn maintain_copies(&self, topic: &Topic) {
        if self.served.get().is_some_and(|(registry, _)| registry.has_changed_mode(topic)) {
            self.start(&mut lock(&self.partitions).started, topic.settings.mode());
        }
    }

    fn start(&self, started: &mut HashSet<StorageMode>, mode: StorageMode) {
        if started.insert(mode) {
            tokio::spawn(keep_starting(Arc::downgrade(&self.storage), mode));
        }
    }

    pub(crate) fn metadata(&self) -> Option<&MetadataUploads> {
        self.metadata.as_deref()
    }

    /// Waits for the partitions of a single broker, all of which it leads by now. If the store
    /// is unreachable, local topics are served meanwhile.
    pub(crate) async fn start_single(&self, topics: &[Arc<Topic>], is_store_down: bool) {
        self.set_complete(topics);
        let patience = if is_store_down { Duration::ZERO } else { STORE_TIMEOUT };
        if timeout(patience, join_all(topics.iter().map(|topic| self.opened(topic)))).await.is_err() {
            tracing::warn!(
                "hybrid and diskless topics are unavailable until they have been read from the store"
            );
        }
    }

    /// Does nothing for a local partition.
    pub(crate) fn set_role(&self, topic: &Topic, index: i32, role: Role) {
        let Some((registry, show)) = self.served.get() else { return };
        let key = key_of(topic, index);
        let options = registry.settings_of(topic, key.index).storage();
        let Some((_, name)) = registry.locate(key).filter(|_| options.mode != StorageMode::Local) else {
            return;
        };
        self.storage.register(&name, &options);
        let Partitions { controls, tasks, started, .. } = &mut *lock(&self.partitions);
        while tasks.try_join_next().is_some() {}
        // The controller maintains the mode's objects, even if it leads none of its partitions.
        self.start(started, options.mode);
        let control = controls.entry(key).or_insert_with(|| {
            let (wanted, epoch) = (watch::Sender::new((role, options)), watch::Sender::new(None));
            let (storage, metadata) = (self.storage.clone(), self.metadata.clone());
            let show = Arc::new(Mutex::new(Some(show.clone())));
            tasks.spawn(
                Supervisor { storage, metadata, show: show.clone(), key, name, epoch: epoch.clone() }
                    .run(wanted.subscribe()),
            );
            Control { wanted, epoch, show, changed_at: Instant::now() }
        });
        if control.wanted.send_if_modified(|before| std::mem::replace(before, (role, options)) != *before) {
            control.changed_at = Instant::now();
        }
    }

    pub(crate) fn delete(&self, key: PartitionKey) {
        if let Some(control) = lock(&self.partitions).controls.remove(&key) {
            control.wanted.send_modify(|(role, _)| *role = Role::Deleted);
        }
    }

    /// Closes and deletes a partition that a copy has replaced. Its task no longer touches the registry.
    pub(crate) fn retire(&self, key: PartitionKey) {
        let Some(control) = lock(&self.partitions).controls.remove(&key) else { return };
        lock(&control.show).take().into_iter().for_each(|show| show(key, None));
        control.wanted.send_modify(|(role, _)| *role = Role::Retired);
    }

    /// Whether a partition that this broker is to lead is open, or takes too long to be waited for.
    pub(crate) fn is_settled(&self, key: PartitionKey) -> bool {
        let is_open = |it: &Control| it.epoch.borrow().map(Role::Leader) == Some(it.wanted.borrow().0);
        lock(&self.partitions)
            .controls
            .get(&key)
            .is_none_or(|it| is_open(it) || it.changed_at.elapsed() > SETTLE_TIMEOUT)
    }

    /// Resolves when the partitions of a single broker's topic are open, or deleted. It has no timeout.
    pub(crate) async fn opened(&self, topic: &Topic) {
        for partition in &topic.partitions {
            let key = key_of(topic, partition.index);
            let epoch = lock(&self.partitions).controls.get(&key).map(|control| control.epoch.subscribe());
            if let Some(mut epoch) = epoch {
                let _ = epoch.wait_for(Option::is_some).await;
            }
        }
    }

    /// Commits what is buffered, and ends the partitions' tasks.
    pub(crate) async fn close(&self, merges: bool) {
        let Partitions { controls, mut tasks, .. } = std::mem::take(&mut *lock(&self.partitions));
        drop(controls);
        let closing = async {
            while tasks.join_next().await.is_some() {}
            if merges {
                // This only shortens the next start.
                let _ = self.storage.merge().await;
            }
        };
        let _ = timeout(CLOSE_TIMEOUT, closing).await;
    }
}
