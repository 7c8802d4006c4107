//! The backups of a cluster's nodes, and which of them has the best copy of a partition.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use thalweg::config::PartitionSettings;
use thalweg::detail::ReplicaInfo;
use thalweg::{FetchOptions, Fetched, Log, Offset, Replica};
use thalweg_cluster::image::PartitionKey;
use thalweg_cluster::node::{BackupLabel, Metadata, NodeError, Record};

use crate::metadata::{Change, PARTITION};
use crate::recovery::restore::RestoreError;
use crate::tiering::LastStore;

/// One node's part of a backup, or a plain copy of its data directory. A restore only reads it.
#[non_exhaustive]
pub struct NodeBackup {
    path: PathBuf,
    pub(super) log: Log,
    pub(super) label: BackupLabel,
}

impl NodeBackup {
    /// `log` has the directory `path` open, and should be read-only.
    ///
    /// # Errors
    /// [`NodeError::Directory`] if it is not a node's, or the backup did not complete.
    pub fn new(path: &Path, log: &Log) -> Result<NodeBackup, NodeError> {
        let mut label = BackupLabel::load(path)?;
        label.store = label.store.or_else(|| LastStore::read(path)?.url);
        Ok(NodeBackup { path: path.to_owned(), log: log.clone(), label })
    }

    /// The URL of the node's object store. A plain copy from before release 0.1.2 does not name it.
    #[must_use]
    pub fn store_url(&self) -> Option<&str> {
        self.label.store.as_deref()
    }

    /// Whether both are parts of one backup, or plain copies from one cluster.
    fn is_of(&self, other: &NodeBackup) -> bool {
        (self.label.founder(), &self.label.backup) == (other.label.founder(), &other.label.backup)
    }

    fn unreadable(&self, partition: &str, reason: impl ToString) -> RestoreError {
        let (backup, partition) = (self.path.display().to_string(), partition.to_owned());
        RestoreError::Unreadable { backup, partition, reason: reason.to_string() }
    }

    async fn open(&self, name: &str) -> Result<Option<Source<'_>>, RestoreError> {
        let Ok(partition) = self.log.partition(name) else { return Ok(None) };
        let replica = partition.to_replica().await.map_err(|error| self.unreadable(name, error))?;
        let described = replica.describe().await.zip(partition.describe().await);
        let (info, settings) = described.ok_or_else(|| self.unreadable(name, "the log is closed"))?;
        Ok(Some(Source { backup: self, replica, info, config: settings.config }))
    }
}

/// A replica in a backup. All its records count: it does not know how many of them were committed.
pub(super) struct Source<'a> {
    backup: &'a NodeBackup,
    replica: Replica,
    pub info: ReplicaInfo,
    pub config: PartitionSettings,
}

impl Source<'_> {
    fn unreadable(&self, reason: impl ToString) -> RestoreError {
        self.backup.unreadable(self.replica.partition().name(), reason)
    }

    /// Reads on from an offset before the end.
    pub(super) async fn fetch(&self, from: Offset) -> Result<Fetched, RestoreError> {
        match self.replica.fetch(from, FetchOptions::default()).await {
            Ok(fetched) if fetched.next > from => Ok(fetched),
            Ok(_) => Err(self.unreadable(format_args!("it ends early, at offset {from}"))),
            Err(error) => Err(self.unreadable(error)),
        }
    }

    /// The last value of each key of the metadata log or of a group partition.
    pub(super) async fn values(&self) -> Result<Vec<Change>, RestoreError> {
        let (mut values, mut next) = (BTreeMap::new(), self.info.log_start);
        while next < self.info.log_end {
            let fetched = self.fetch(next).await?;
            for record in fetched.batches.iter().flat_map(|batch| batch.records()) {
                let record = record.map_err(|error| self.unreadable(error))?;
                let key = String::from_utf8_lossy(record.key().unwrap_or_default()).into_owned();
                match record.value() {
                    Some(value) => values.insert(key, Bytes::copy_from_slice(value)),
                    None => values.remove(&key),
                };
            }
            next = fetched.next;
        }
        Ok(values.into_iter().map(|(key, value)| Change { key, value: Some(value) }).collect())
    }
}

pub(super) struct Sources<'a> {
    /// At least one.
    pub all: Vec<&'a NodeBackup>,
    /// The parts of earlier backups that were given too, in sentences for the operator.
    pub skipped: Vec<String>,
    /// The newest that any of them has.
    pub metadata: Metadata,
    /// Whether the cluster had an object store.
    pub has_store: bool,
    /// The time of the last change of the metadata, which a backup ends with.
    pub last_ms: i64,
}

impl<'a> Sources<'a> {
    pub(super) async fn open(given: &'a [NodeBackup]) -> Result<Sources<'a>, RestoreError> {
        let no_metadata = || RestoreError::Refused("no backup has a metadata log".into());
        // Each backup ends with a record in that log, and a rebuilt quorum skips offsets.
        let mut ends = Vec::new();
        for backup in given {
            ends.extend(backup.open(PARTITION).await?.map(|it| (it.info.log_end, backup)));
        }
        let (_, latest) = ends.into_iter().max_by_key(|(end, _)| *end).ok_or_else(no_metadata)?;
        let (all, older): (Vec<_>, Vec<_>) = given.iter().partition(|it| it.is_of(latest));
        let skipped = older.iter().map(|it| skip(it, latest, &all)).collect::<Result<_, _>>()?;
        let newest = best(&all, PARTITION, |_| true).await?.ok_or_else(no_metadata)?;
        let mut metadata = Metadata::of(newest.values().await?.into_iter().map(Record::from))?;
        metadata.end = newest.info.log_end;
        let mut last_ms = 0;
        if metadata.end > newest.info.log_start {
            let last = newest.fetch(Offset(metadata.end.0 - 1)).await?.batches;
            last_ms = last.iter().map(|it| it.header().max_timestamp_ms).fold(0, i64::max);
        }
        Ok(Sources { all, skipped, metadata, has_store: newest.config.tiered, last_ms })
    }

    fn is_in_sync(&self, backup: &NodeBackup, key: PartitionKey) -> bool {
        let (image, node) = (&self.metadata.image, backup.label.node);
        image.partitions.get(&key).is_some_and(|it| it.isr.contains(&node))
            && image.nodes.get(&node).is_some_and(|it| it.registration.directory == backup.log.identity())
    }

    /// Whether the cluster had replicas of a partition, and none that was in sync is here.
    pub(super) fn lacks(&self, key: PartitionKey) -> bool {
        self.metadata.image.partitions.get(&key).is_some_and(|it| !it.is_external)
            && !self.all.iter().any(|backup| self.is_in_sync(backup, key))
    }

    pub(super) async fn best(
        &self,
        key: PartitionKey,
        name: &str,
    ) -> Result<Option<Source<'a>>, RestoreError> {
        best(&self.all, name, |backup| self.is_in_sync(backup, key)).await
    }
}

/// A backup leaves the part of a node that was down or removed as it is. Any other mix is a mistake.
fn skip(older: &NodeBackup, newest: &NodeBackup, all: &[&NodeBackup]) -> Result<String, RestoreError> {
    let (path, other, node) = (older.path.display(), newest.path.display(), older.label.node);
    let mix = format!("{path} and {other} are parts of different backups");
    if older.label.founder() != newest.label.founder() {
        Err(RestoreError::Refused(format!("{mix}, and of different clusters")))
    } else if older.label.backup.is_none()
        || newest.label.backup.is_none()
        || older.path.parent() != newest.path.parent()
        || all.iter().any(|it| it.label.node == node)
    {
        Err(RestoreError::Refused(format!("{mix}; the first is older")))
    } else {
        Ok(format!("skipped {path}: it is left from an earlier backup than {other}"))
    }
}

/// Prefers a replica that was in sync, then the later epoch, and then the longer log.
async fn best<'a>(
    all: &[&'a NodeBackup],
    name: &str,
    is_in_sync: impl Fn(&NodeBackup) -> bool,
) -> Result<Option<Source<'a>>, RestoreError> {
    let mut sources = Vec::new();
    for backup in all {
        sources.extend(backup.open(name).await?);
    }
    Ok(sources.into_iter().max_by_key(|Source { backup, info, .. }| {
        let epoch = info.epochs.last().map(|(epoch, _)| *epoch);
        (is_in_sync(backup), epoch, info.log_end, std::cmp::Reverse(info.log_start))
    }))
}
