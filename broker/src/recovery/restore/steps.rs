//! The course of a restore: checks that change nothing, and then the new directory.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use thalweg::{Log, Offset, PartitionConfig};
use thalweg_cluster::image::PartitionKey;
use thalweg_cluster::node::{Metadata, Record};
use thalweg_remote::internal::tier::TierExt;
use thalweg_remote::modes::StorageMode;
use thalweg_remote::store::{Memory, ObjectStore};
use thalweg_remote::tier::Tier;
use uuid::Uuid;

use crate::clock;
use crate::metadata::{Change, Found, JournalError, LOG_STARTS, PARTITION, partition_record_key};
use crate::recovery::bucket::{settle, start_tier, take_over};
use crate::recovery::journals::Journals;
use crate::recovery::partitions::Wanted;
use crate::recovery::restore::copy::{Copied, copy};
use crate::recovery::restore::merge::Merge;
use crate::recovery::restore::sources::Sources;
use crate::recovery::restore::{NodeBackup, RestoreError, store};
use crate::recovery::{Applied, STATED, StatedDefaults};
use crate::tiering;
use crate::topology::{GROUP_PARTITIONS, GROUPS, GROUPS_PREFIX};

const OUT_OF_SYNC: &str = "may lack records: no backup has a replica that was in sync";

/// How to restore a cluster.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct RestoreOptions {
    /// The cluster gets a new id, and may run beside the original.
    pub is_new_cluster: bool,
    /// Goes on although the backups have no in-sync replica of some partitions.
    pub allows_loss: bool,
}

/// What a restore has done.
#[derive(Clone, Debug, Default, serde::Serialize)]
#[non_exhaustive]
pub struct Restored {
    /// As clients see it.
    pub cluster_id: String,
    /// Those of all topics.
    pub partitions: usize,
    /// Transactions that were open, and were aborted.
    pub aborted_transactions: usize,
    /// What is or may be missing, in sentences for the operator.
    pub losses: Vec<String>,
    /// The parts of earlier backups that were left out, in the same form.
    pub skipped: Vec<String>,
}

/// A restore that has passed its checks.
pub(crate) struct Restore<'a> {
    sources: Sources<'a>,
    store: Option<Arc<dyn ObjectStore>>,
    takes_store_over: bool,
    losses: Vec<String>,
}

fn group_partitions() -> impl Iterator<Item = (PartitionKey, String)> {
    (0..GROUP_PARTITIONS as u32).map(|it| (PartitionKey::new(GROUPS, it), format!("{GROUPS_PREFIX}{it}")))
}

impl<'a> Restore<'a> {
    pub(crate) async fn check(
        backups: &'a [NodeBackup],
        store: Option<Arc<dyn ObjectStore>>,
        options: RestoreOptions,
    ) -> Result<Restore<'a>, RestoreError> {
        let sources = Sources::open(backups).await?;
        let lacking = sources.metadata.image.partitions.iter().filter(|(key, _)| sources.lacks(**key));
        if let (count @ 1.., false) = (lacking.clone().count(), options.allows_loss) {
            let nodes = BTreeSet::from_iter(lacking.flat_map(|(_, it)| &it.isr));
            let skipped = String::from_iter(sources.skipped.iter().map(|it| format!("{it}; ")));
            return Err(RestoreError::Refused(format!(
                "{skipped}the backups have no in-sync replica of {count} partitions; add those of nodes \
                 {:?}, or give --allow-loss",
                Vec::from_iter(nodes)
            )));
        }
        let takes_store_over = match &store {
            Some(store) => store::check(&**store, &sources.all, options.is_new_cluster).await?,
            None if sources.has_store => {
                let reason = "the cluster has an object store; set store.url to it, a copy or an empty one";
                return Err(RestoreError::Refused(reason.into()));
            }
            None => false,
        };
        Ok(Restore { sources, store, takes_store_over, losses: Vec::new() })
    }

    /// Leaves a key of the backup's metadata out.
    pub(crate) fn forget(&mut self, key: &str) {
        self.sources.metadata.values.remove(key);
    }

    /// Fills the empty `log`, which then needs a cluster to be founded on it.
    pub(crate) async fn run(
        mut self,
        log: &Log,
        data_dir: &Path,
        defaults: &StatedDefaults,
        mut progress: impl FnMut(u64, u64),
    ) -> Result<Restored, RestoreError> {
        let (store, tier) = self.open_store(log, data_dir).await?;
        clock::begin_at(data_dir, self.sources.last_ms);
        self.recall_defaults((&store, &tier), defaults).await?;
        let mut journals = Journals::read(log, (&*store, &tier)).await?;
        // The backup has no commit in progress, but the store's partitions may.
        let decisions = journals.decisions()?;
        let merge = self.merge(log, &mut journals, defaults).await?;
        let mut wanted = journals.partitions(&tier).await?;
        let partitions = wanted.len();
        for (done, partition) in (1..).zip(&mut wanted) {
            let loss = self.fill(log, partition, &merge).await?;
            self.losses.extend(loss.map(|loss| format!("{} {loss}", partition.name)));
            progress(done, partitions as u64);
        }
        // A hybrid partition opens from what the store has.
        tier.flush().await?;
        let settled = settle(log, (store, tier), journals, wanted, decisions).await?;
        let (mut losses, aborted_transactions) = (self.losses, settled.aborted_transactions);
        losses.extend(settled.unreadable.iter().map(|(name, why)| format!("{name} has lost records: {why}")));
        losses
            .extend(merge.replaced.iter().map(|it| format!("topic {it} replaces a newer one of that name")));
        let skipped = self.sources.skipped;
        Ok(Restored { cluster_id: String::new(), partitions, aborted_transactions, losses, skipped })
    }

    /// Also creates the logs with keys. A cluster without a store gets one that stays empty.
    async fn open_store(
        &self,
        log: &Log,
        data_dir: &Path,
    ) -> Result<(Arc<dyn ObjectStore>, Arc<Tier>), RestoreError> {
        let (store, manifest): (Arc<dyn ObjectStore>, Arc<dyn ObjectStore>) = match &self.store {
            Some(store) => (store.clone(), tiering::copy(data_dir)?),
            None => (Arc::new(Memory::default()), Arc::new(Memory::default())),
        };
        if self.takes_store_over {
            store.create(&store::mark(&self.sources.all[0].label), Bytes::new()).await?;
            take_over(log, &store, &manifest, |_, _| ()).await?;
        }
        let config = PartitionConfig::default().with_compact(true).with_tiered(self.store.is_some());
        for name in group_partitions().map(|(_, name)| name).chain([PARTITION.to_owned()]) {
            if log.partition(&name).is_err() {
                log.start_create(&name, config).await.map_err(JournalError::from)?;
            }
        }
        Ok((store.clone(), start_tier(log, store, manifest).await?))
    }

    /// Gives the backup's metadata the defaults that its partitions show, if it has stored none.
    async fn recall_defaults(
        &mut self,
        (store, tier): (&Arc<dyn ObjectStore>, &Tier),
        configured: &StatedDefaults,
    ) -> Result<(), JournalError> {
        if StatedDefaults::stored(|key| self.sources.metadata.get(key)).is_some() {
            return Ok(());
        }
        let (metadata, mut applied) = (Found::of(&self.sources.metadata), Applied::default());
        for backup in &self.sources.all {
            applied.add_log(&backup.log).await;
        }
        applied.add_manifest(&tier.catalog_root(), false);
        if Applied::needs_diskless(&metadata) {
            applied.add_diskless(store.clone()).await;
        }
        let Change { key, value } =
            Change::put(STATED, &applied.defaults(&metadata, &configured.topic_defaults)?);
        self.sources.metadata.values.extend(value.map(|value| (key, value)));
        Ok(())
    }

    async fn merge(
        &mut self,
        log: &Log,
        journals: &mut Journals,
        defaults: &StatedDefaults,
    ) -> Result<Merge, RestoreError> {
        let values = journals.values(PARTITION).take_where(|_| true);
        let mut stored = Metadata::of(values.into_iter().map(Record::from))?;
        let info = log.partition(PARTITION).map_err(JournalError::from)?.describe().await;
        stored.end = info.map_or(Offset(0), |it| it.log_end);
        let (merge, metadata) = Merge::new(log, &self.sources.metadata, &stored, defaults)?;
        for (key, name) in group_partitions() {
            let backup = match self.sources.best(key, &name).await? {
                Some(source) => source.values().await?,
                None => Vec::new(),
            };
            let values = journals.values(&name);
            *values = merge.groups(backup, values);
            // The store's decisions are about later transactions than the backup's pending offsets.
            crate::groups::drop_pending(values);
            self.losses.extend(self.sources.lacks(key).then(|| format!("{name} {OUT_OF_SYNC}")));
        }
        journals.replace_metadata(log, metadata).await?;
        Ok(merge)
    }

    /// Adds the backup's records to a partition. Returns what it may lack.
    async fn fill(
        &self,
        log: &Log,
        wanted: &mut Wanted,
        merge: &Merge,
    ) -> Result<Option<String>, RestoreError> {
        if let Some((mode, _)) = wanted.in_store {
            if merge.stored.contains(&Uuid::from_u128(wanted.key.topic)) {
                return Ok(None);
            }
            wanted.may_be_local = true;
            if mode == StorageMode::Diskless || log.partition(&wanted.name).is_ok() {
                return Ok(Some("may lack records: the store does not have its topic".into()));
            }
        }
        let source = self.sources.best(wanted.key, &wanted.name).await?;
        let is_tiered = source.as_ref().is_some_and(|it| it.config.tiered);
        let copied = match source {
            Some(source) => copy(log, &wanted.name, &source).await?,
            None if wanted.in_store.is_some() => return Ok(Some("is in no backup, nor in the store".into())),
            None => Copied::Whole,
        };
        let deleted_to = self.sources.metadata.get::<u64>(&partition_record_key(LOG_STARTS, wanted.key));
        Ok(match copied {
            Copied::Diverged => Some("lacks the backup's last records: the store has others there".into()),
            Copied::From(start) if is_tiered && Some(start.0) > deleted_to => {
                Some(format!("starts at offset {start}: the store lacks the records before it"))
            }
            _ => self.sources.lacks(wanted.key).then(|| OUT_OF_SYNC.into()),
        })
    }
}
