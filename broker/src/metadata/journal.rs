//! The metadata log: the single source of what the broker knows. Changes are durable before anybody
//! hears of them, and those that belong together are there together or not at all.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use thalweg::{
    AppendError, AppendResult, ControlError, FetchError, Log, Offset, Partition, PartitionConfig, ReadFrom,
    Record, Replica, Ticket,
};
use thalweg_cluster::node::{self, ChangeError, Node, Proposal};
use thalweg_cluster::replication::Leadership;
use thalweg_remote::modes::{Table, WalError};

/// Name of the engine's partition that holds it.
pub const PARTITION: &str = "broker/metadata";

/// Bytes of changes in one append, about, when all of them are written again.
const BYTES_AT_ONCE: usize = 1 << 20;

/// How long a write waits for other nodes.
pub(crate) const REPLICATION_TIMEOUT: Duration = Duration::from_secs(15);

/// One change: a key gets a value, or goes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// What it is about: a kind and a name, as `topic/orders`. `docs/format.md`, "Broker metadata".
    pub key: String,
    /// The new value, JSON; none deletes the key.
    pub value: Option<Bytes>,
}

impl Change {
    /// The key gets this value.
    pub fn put(key: impl Into<String>, value: &impl Serialize) -> Change {
        // Values are our own types, with keys that are strings.
        let value = serde_json::to_vec(value).expect("metadata values serialize to JSON");
        Change { key: key.into(), value: Some(value.into()) }
    }

    /// The key goes.
    pub fn delete(key: impl Into<String>) -> Change {
        Change { key: key.into(), value: None }
    }
}

impl From<Change> for node::Record {
    fn from(change: Change) -> node::Record {
        node::Record::new(change.key, change.value)
    }
}

/// Why metadata could not be read or changed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum JournalError {
    /// A change did not become durable.
    #[error("cannot write to the metadata log: {0}")]
    Append(#[from] AppendError),
    /// The partition could not be made.
    #[error("cannot create the metadata log: {0}")]
    Create(#[from] ControlError),
    /// It could not be read.
    #[error("cannot read the metadata log: {0}")]
    Read(#[from] FetchError),
    /// A record that this version does not understand.
    #[error("cannot load key {key:?} of the metadata log: {reason}; was it written by a newer version?")]
    Malformed {
        /// The key.
        key: String,
        /// What is wrong.
        reason: String,
    },
}

/// The metadata log of an open engine.
#[derive(Clone)]
pub struct Journal(Target);

#[derive(Clone)]
enum Target {
    Local(Partition),
    /// A replicated partition, for as long as this node leads it.
    Led(Leadership, Node),
    /// The metadata log of a cluster. Every node applies the changes from there, this one too.
    Cluster(Node),
    /// That of a stateless broker, in the object store.
    Table(Table),
    /// Refuses every write.
    Closed,
}

/// What the log held when it was opened: the last value of each key, in the order of keys.
#[derive(Debug, Default)]
pub struct Found(BTreeMap<String, Bytes>);

impl Journal {
    /// Opens the metadata log, making it if there is none, and reads all of it.
    ///
    /// # Errors
    /// [`JournalError`].
    pub fn open(log: &Log) -> Result<(Journal, Found), JournalError> {
        let config = PartitionConfig { compact: true, ..PartitionConfig::default() };
        let partition = match log.partition(PARTITION) {
            Ok(partition) => partition,
            Err(_) => log.create(PARTITION, config)?,
        };
        if let Some(replica) = partition.as_replica() {
            commit_all(&replica);
        }
        Journal::open_partition(partition)
    }

    /// Reads all that a compacted partition has committed, and writes there from then on.
    pub(crate) fn open_partition(partition: Partition) -> Result<(Journal, Found), JournalError> {
        let mut found = BTreeMap::new();
        for record in partition.read(ReadFrom::Earliest).to_end().records() {
            let (offset, record) = record?;
            let key = record.key.and_then(|key| String::from_utf8(key.into()).ok());
            let key = key.ok_or_else(|| JournalError::Malformed {
                key: format!("at offset {offset}"),
                reason: "the key is missing or is not UTF-8".into(),
            })?;
            match record.value {
                Some(value) => drop(found.insert(key, value)),
                None => drop(found.remove(&key)),
            }
        }
        Ok((Journal(Target::Local(partition)), Found(found)))
    }

    pub(crate) fn on(partition: Partition) -> Journal {
        Journal(Target::Local(partition))
    }

    pub(crate) fn led(leadership: Leadership, node: Node) -> Journal {
        Journal(Target::Led(leadership, node))
    }

    pub(crate) fn of_cluster(node: Node) -> Journal {
        Journal(Target::Cluster(node))
    }

    pub(crate) fn of_table(table: Table) -> (Journal, Found) {
        let found = Found(table.values());
        (Journal(Target::Table(table)), found)
    }

    pub(crate) fn closed() -> Journal {
        Journal(Target::Closed)
    }

    /// The node, if this is the metadata log of a cluster.
    pub(crate) fn cluster(&self) -> Option<&Node> {
        if let Target::Cluster(node) = &self.0 { Some(node) } else { None }
    }

    /// The epoch in which this node leads the partition. It is 0 on a single broker.
    pub(crate) fn epoch(&self) -> u32 {
        if let Target::Led(leadership, _) = &self.0 { leadership.epoch().0 } else { 0 }
    }

    /// Whether this node has stopped leading the partition.
    pub(crate) fn has_ended(&self) -> bool {
        matches!(&self.0, Target::Led(leadership, _) if leadership.has_ended())
    }

    /// Whether another node has probably taken over the partition.
    pub(crate) fn is_deposed(&self) -> bool {
        matches!(&self.0, Target::Led(leadership, node) if leadership.has_ended() || node.is_isolated())
    }

    /// Makes changes: when this returns without an error all of them are durable, else none is, or the
    /// engine has stopped. In a cluster or without a disk, an error means that they may still take effect.
    ///
    /// # Errors
    /// [`JournalError::Append`].
    pub async fn write(&self, changes: Vec<Change>) -> Result<(), JournalError> {
        if changes.is_empty() {
            return Ok(());
        }
        let partition = match &self.0 {
            Target::Local(partition) => partition,
            Target::Led(leadership, node) => return replicate(leadership, node, changes).await,
            Target::Cluster(node) => {
                let proposal = Proposal::of_records(changes.into_iter().map(Into::into).collect());
                let changed = node.change(REPLICATION_TIMEOUT, || Ok((proposal.clone(), ()))).await;
                return changed.map(drop).map_err(unconfirmed);
            }
            Target::Table(table) => {
                let writing = tokio::time::timeout(REPLICATION_TIMEOUT, write_table(table, changes));
                return writing.await.unwrap_or_else(|_| Err(not_stored(WalError::Timeout)));
            }
            Target::Closed => return Err(AppendError::Closed.into()),
        };
        match append(partition, changes.clone()).await {
            // A cancelled write was refused. No client was promised it, and this one is independent.
            Err(AppendError::EarlierAppendLost { .. }) => append(partition, changes).await?,
            appended => appended?,
        };
        Ok(())
    }

    /// As [`write`](Self::write), but a stateless broker waits out an outage of its store. It is for a change
    /// that must not take effect after it has failed.
    pub(crate) async fn write_without_timeout(&self, changes: Vec<Change>) -> Result<(), JournalError> {
        match &self.0 {
            Target::Table(table) => write_table(table, changes).await,
            _ => self.write(changes).await,
        }
    }

    /// As [`write`](Self::write), for a thread that may sleep.
    ///
    /// # Errors
    /// [`JournalError::Append`].
    pub fn write_now(&self, changes: Vec<Change>) -> Result<(), JournalError> {
        let Target::Local(partition) = &self.0 else { return Err(AppendError::Closed.into()) };
        append(partition, changes).wait()?;
        Ok(())
    }

    /// Writes what was found once more, the last value of each key, behind all that is there.
    ///
    /// # Errors
    /// [`JournalError::Append`].
    pub async fn write_again(&self, found: Found) -> Result<(), JournalError> {
        let (mut some, mut bytes) = (Vec::new(), 0);
        for (key, value) in found.0 {
            let more = key.len() + value.len();
            // A large one may fill an append by itself.
            if bytes + more > BYTES_AT_ONCE {
                self.write(std::mem::take(&mut some)).await?;
                bytes = 0;
            }
            bytes += more;
            some.push(Change { key, value: Some(value) });
        }
        self.write(some).await
    }
}

/// Lets the high watermark follow the flushed end: a single broker has no other replica to wait for.
pub(crate) fn commit_all(replica: &Replica) {
    replica.set_high_watermark(Offset(u64::MAX)).wait();
}

fn records(changes: Vec<Change>) -> Vec<Record> {
    let record = |Change { key, value }| Record { key: Some(String::into(key)), value, ..Record::default() };
    changes.into_iter().map(record).collect()
}

fn append(partition: &Partition, changes: Vec<Change>) -> Ticket<AppendResult> {
    partition.append(records(changes))
}

/// [`JournalError`] can't gain a variant, so the cause goes to the log.
pub(super) fn unconfirmed(error: ChangeError) -> JournalError {
    tracing::warn!(%error, "could not change the cluster's metadata");
    AppendError::Closed.into()
}

async fn write_table(table: &Table, changes: Vec<Change>) -> Result<(), JournalError> {
    table.write(changes.into_iter().map(|it| (it.key, it.value)).collect()).await.map_err(not_stored)
}

fn not_stored(error: WalError) -> JournalError {
    if let WalError::Engine(thalweg::ReplicaError::Append(error)) = error {
        return error.into();
    }
    tracing::warn!(%error, "could not write the metadata to the object store");
    AppendError::Closed.into()
}

async fn replicate(leadership: &Leadership, node: &Node, changes: Vec<Change>) -> Result<(), JournalError> {
    if !leadership.has_enough_replicas() {
        return Err(AppendError::Closed.into());
    }
    let end = match leadership.append(records(changes)).await {
        Ok(offsets) => offsets[0].end,
        Err(thalweg::ReplicaError::Append(error)) => return Err(error.into()),
        Err(_) => return Err(AppendError::Closed.into()),
    };
    let committing = tokio::time::timeout(REPLICATION_TIMEOUT, leadership.committed(end));
    let is_committed = tokio::select! {
        biased;
        committed = committing => committed == Ok(Ok(())),
        () = node.isolated() => false,
    };
    if is_committed { Ok(()) } else { Err(AppendError::Closed.into()) }
}

impl FromIterator<Change> for Found {
    fn from_iter<I: IntoIterator<Item = Change>>(changes: I) -> Found {
        Found(changes.into_iter().filter_map(|change| Some((change.key, change.value?))).collect())
    }
}

impl Found {
    /// Takes out all keys of a kind: what is behind `prefix` in each, and its value.
    ///
    /// # Errors
    /// [`JournalError::Malformed`] if a value is not of that type.
    pub fn take<T: DeserializeOwned>(&mut self, prefix: &str) -> Result<Vec<(String, T)>, JournalError> {
        let keys = self.0.range(prefix.to_owned()..).map(|(key, _)| key);
        let keys: Vec<_> = keys.take_while(|key| key.starts_with(prefix)).cloned().collect();
        let taken = keys.into_iter().map(|key| {
            let value = self.0.remove(&key).unwrap_or_default();
            let value = serde_json::from_slice(&value)
                .map_err(|error| JournalError::Malformed { key: key.clone(), reason: error.to_string() })?;
            Ok((key[prefix.len()..].to_owned(), value))
        });
        taken.collect()
    }

    /// Takes out all keys that `is_wanted` accepts, with their values as they are.
    pub(crate) fn take_where(&mut self, is_wanted: impl Fn(&str) -> bool) -> Vec<Change> {
        let taken = self.0.extract_if(.., |key, _| is_wanted(key));
        taken.map(|(key, value)| Change { key, value: Some(value) }).collect()
    }

    pub(crate) fn has_key(&self, is_wanted: impl Fn(&str) -> bool) -> bool {
        self.0.keys().any(|key| is_wanted(key))
    }

    /// Adds a value, as if it had been found.
    pub(crate) fn put(&mut self, change: Change) {
        self.0.extend(change.value.map(|value| (change.key, value)));
    }

    /// The first key that nobody took: what it is for is not known to this version.
    #[must_use]
    pub fn left(&self) -> Option<&str> {
        self.0.keys().next().map(String::as_str)
    }
}

#[cfg(test)]
mod tests {
    use thalweg::{Config, Engine};

    use super::*;

    fn engine(dir: &std::path::Path) -> Engine {
        let mut config = Config::new(dir);
        (config.threads.pin, config.commit.strategy) = (false, thalweg::config::CommitSetting::Dsync);
        config.wal.file_bytes = 4 << 20;
        config.cache.bytes = 16 << 20;
        Engine::open(config).unwrap()
    }

    #[test]
    fn a_value_that_fills_an_append_is_written_again_by_itself() {
        let dir = tempfile::tempdir().unwrap();
        let mut config = Config::new(dir.path());
        (config.threads.pin, config.commit.strategy) = (false, thalweg::config::CommitSetting::Dsync);
        config.limits.batch_bytes_max = 4_000_000;
        let engine = Engine::open(config).unwrap();
        let (journal, _) = Journal::open(&engine).unwrap();
        let value = |bytes: usize| Bytes::from(vec![b'0'; bytes]);
        let found = Found([("a".to_owned(), value(900_000)), ("b".to_owned(), value(3_900_000))].into());
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        runtime.block_on(journal.write_again(found)).unwrap();
    }

    #[test]
    fn the_last_value_of_each_key_is_there_after_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        {
            let engine = engine(dir.path());
            let (journal, found) = Journal::open(&engine).unwrap();
            assert_eq!(found.left(), None);
            let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
            runtime.block_on(async {
                journal.write(vec![Change::put("user/a", &1), Change::put("user/b", &2)]).await.unwrap();
                journal.write(vec![Change::put("user/a", &3), Change::delete("user/b")]).await.unwrap();
                journal.write(vec![Change::put("users", &4)]).await.unwrap();
            });
        }
        let engine = engine(dir.path());
        let (_, mut found) = Journal::open(&engine).unwrap();
        assert_eq!(found.take::<u32>("user/").unwrap(), [("a".to_owned(), 3)]);
        assert_eq!(found.left(), Some("users"));
        assert!(matches!(found.take::<String>("users"), Err(JournalError::Malformed { .. })));
    }
}
