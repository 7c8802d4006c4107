//! A log of keyed records, on the local disk, replicated or in an object store. Changes that are written
//! together take effect together or not at all.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::ResponseError;
use thalweg::internal::block_on;
use thalweg::{
    AppendError, AppendResult, FetchError, Log, Offset, Partition, PartitionConfig, ReadFrom, Record,
    Replica, Ticket,
};
use thalweg_cluster::node::{Node, Problem};
use thalweg_cluster::replication::Leadership;
use thalweg_remote::internal::modes::Table;
use thalweg_remote::modes::WalError;
use tokio::time::{sleep, timeout};

use crate::metadata::view::Applied;
use crate::metadata::{Change, CommitError, Found, JournalError};
use crate::refusal::Refusal;

/// The name of the engine's partition that holds the metadata log.
pub(crate) const PARTITION: &str = "broker/metadata";

/// The approximate size of one append when all keys are rewritten.
const BYTES_AT_ONCE: usize = 1 << 20;

/// How long a write waits for other nodes.
pub(crate) const REPLICATION_TIMEOUT: Duration = Duration::from_secs(15);

/// The metadata log of an open engine.
#[derive(Clone)]
pub struct Journal {
    pub(super) target: Target,
    pub(super) applied: Arc<Applied>,
}

#[derive(Clone)]
pub(super) enum Target {
    Local(Partition),
    /// A replicated partition, for as long as this node leads it.
    Led(Leadership, Node),
    /// The metadata log of a cluster. Only commands change it.
    Cluster(Node),
    /// The metadata log of a stateless broker, in the object store.
    Table(Table),
    /// Refuses every write.
    Closed,
}

impl Journal {
    fn new(target: Target) -> Journal {
        Journal { target, applied: Arc::default() }
    }

    /// Opens the metadata log, making it if there is none, and reads all of it.
    ///
    /// # Errors
    /// [`JournalError`].
    pub fn open(log: &Log) -> Result<(Journal, Found), JournalError> {
        block_on(Journal::load(log))
    }

    /// As [`open`](Self::open), without blocking.
    pub(crate) async fn load(log: &Log) -> Result<(Journal, Found), JournalError> {
        let config = PartitionConfig::default().with_compact(true);
        let partition = match log.partition(PARTITION) {
            Ok(partition) => partition,
            Err(_) => log.start_create(PARTITION, config).await?,
        };
        if let Some(replica) = partition.as_replica() {
            commit_all(&replica).await;
        }
        Journal::open_partition(partition).await
    }

    /// Reads all that a compacted partition has committed, and writes there from then on.
    pub(crate) async fn open_partition(partition: Partition) -> Result<(Journal, Found), JournalError> {
        let (mut found, mut reader) = (BTreeMap::new(), partition.read(ReadFrom::Earliest).to_end());
        while let Some(batch) = reader.next_batch().await {
            // Tiered storage has not started yet. A recovery leaves all values on the disk.
            if let Err(FetchError::NotOnDisk { local_start, .. }) = batch {
                reader = partition.read(ReadFrom::Offset(local_start)).to_end();
                continue;
            }
            let batch = batch?;
            let malformed = |reason: String| JournalError::Malformed {
                key: format!("in the batch at offset {}", batch.base_offset()),
                reason,
            };
            for record in batch.records() {
                let record = record.map_err(|error| malformed(error.to_string()))?;
                let key = record.key().and_then(|key| str::from_utf8(key).ok());
                let key = key.ok_or_else(|| malformed("the key is missing or is not UTF-8".into()))?;
                match record.value() {
                    Some(value) => found.insert(key.to_owned(), Bytes::copy_from_slice(value)),
                    None => found.remove(key),
                };
            }
        }
        Ok((Journal::new(Target::Local(partition)), Found(found)))
    }

    pub(crate) fn on(partition: Partition) -> Journal {
        Journal::new(Target::Local(partition))
    }

    pub(crate) fn led(leadership: Leadership, node: Node) -> Journal {
        Journal::new(Target::Led(leadership, node))
    }

    pub(crate) fn of_cluster(node: Node) -> Journal {
        Journal::new(Target::Cluster(node))
    }

    pub(crate) fn of_table(table: Table) -> (Journal, Found) {
        let found = Found(table.values());
        (Journal::new(Target::Table(table)), found)
    }

    pub(crate) fn closed() -> Journal {
        Journal::new(Target::Closed)
    }

    /// The epoch in which this node leads the partition. It is 0 on a single broker.
    pub(crate) fn epoch(&self) -> u32 {
        if let Target::Led(leadership, _) = &self.target { leadership.epoch().0 } else { 0 }
    }

    /// Whether this is a partition that a node of a cluster leads.
    pub(crate) fn is_replicated(&self) -> bool {
        matches!(self.target, Target::Led(..))
    }

    /// Whether this node has stopped leading the partition.
    pub(crate) fn has_ended(&self) -> bool {
        matches!(&self.target, Target::Led(leadership, _) if leadership.has_ended())
    }

    /// Whether another node has probably taken over the partition.
    pub(crate) fn is_deposed(&self) -> bool {
        matches!(&self.target, Target::Led(leadership, node) if leadership.has_ended() || node.is_isolated())
    }

    /// Makes changes: when this returns without an error all of them are durable, else none is, or the
    /// engine has stopped.
    ///
    /// # Errors
    /// [`JournalError::Append`]. In a cluster or without a disk, [`JournalError::Unconfirmed`].
    pub async fn write(&self, changes: Vec<Change>) -> Result<(), JournalError> {
        Ok(self.store(changes).await?)
    }

    /// As [`write`](Self::write), but its error tells a refusal from an unknown outcome.
    pub(crate) async fn store(&self, changes: Vec<Change>) -> Result<(), CommitError> {
        self.in_time(self.write_without_timeout(changes)).await
    }

    /// As [`store`](Self::store), for the end of a transaction. Followers with full disks catch up once they
    /// see it, so it is appended even if they lag.
    pub(crate) async fn store_urgent(&self, changes: Vec<Change>) -> Result<(), CommitError> {
        let Some(leadership) = self.led_with_full_peer() else { return self.store(changes).await };
        let urgent_end = &self.applied.urgent_end;
        let writing = async {
            // Nothing commits before the last such write does, so retries would only use up the reserve.
            committed(leadership, Offset(urgent_end.load(Ordering::Relaxed))).await?;
            let end = append_as_leader(leadership, changes).await?;
            urgent_end.fetch_max(end.0, Ordering::Relaxed);
            committed(leadership, end).await
        };
        self.in_time(writing).await
    }

    /// Lets followers with full disks catch up, by writing a `probe` that they take for the end of a
    /// transaction. It must have no effect, because it is written only while a peer's disk is full.
    pub(crate) async fn pull_full_followers(&self, probe: Change) {
        if self.led_with_full_peer().is_some() {
            // The write that waits for the followers reports the failure.
            let _ = self.store_urgent(vec![probe]).await;
        }
    }

    /// Whether this is a partition with too few replicas in sync for an ordinary write.
    pub(crate) fn lacks_replicas(&self) -> bool {
        matches!(&self.target, Target::Led(leadership, _) if !leadership.has_enough_replicas())
    }

    fn led_with_full_peer(&self) -> Option<&Leadership> {
        let Target::Led(leadership, node) = &self.target else { return None };
        (node.has_peer_with(Problem::DiskFull) && !node.is_isolated()).then_some(leadership)
    }

    async fn in_time(
        &self,
        writing: impl Future<Output = Result<(), CommitError>>,
    ) -> Result<(), CommitError> {
        tokio::select! {
            biased;
            written = writing => written,
            () = self.overdue() => Err(CommitError::Unknown("the write was not confirmed in time".into())),
        }
    }

    /// As [`store`](Self::store), but it waits for the outcome for as long as this broker owns the log.
    pub(crate) async fn write_without_timeout(&self, changes: Vec<Change>) -> Result<(), CommitError> {
        if changes.is_empty() {
            return Ok(());
        }
        let partition = match &self.target {
            Target::Local(partition) => partition,
            Target::Led(leadership, node) => return replicate(leadership, node, changes).await,
            Target::Table(table) => return write_table(table, changes).await,
            Target::Cluster(_) | Target::Closed => return Err(AppendError::Closed.into()),
        };
        match append(partition, changes.clone()).await {
            // A cancelled write was refused. No client was promised it, and this one is independent.
            Err(AppendError::EarlierAppendLost { .. }) => append(partition, changes).await?,
            appended => appended?,
        };
        Ok(())
    }

    /// Resolves when a client should stop waiting for a write that begins now.
    pub(crate) async fn overdue(&self) {
        match &self.target {
            Target::Led(_, node) if !node.is_isolated() => {
                drop(timeout(REPLICATION_TIMEOUT, node.isolated()).await)
            }
            Target::Led(..) | Target::Table(_) => sleep(REPLICATION_TIMEOUT).await,
            _ => std::future::pending().await,
        }
    }

    /// As [`write`](Self::write), for a thread that may sleep.
    ///
    /// # Errors
    /// [`JournalError::Append`].
    pub fn write_now(&self, changes: Vec<Change>) -> Result<(), JournalError> {
        let Target::Local(partition) = &self.target else { return Err(AppendError::Closed.into()) };
        append(partition, changes).wait()?;
        Ok(())
    }

    /// Appends the last value of each key in `found` to the log again.
    ///
    /// # Errors
    /// [`JournalError::Append`].
    pub(crate) async fn write_again(&self, found: Found) -> Result<(), JournalError> {
        let (mut some, mut bytes) = (Vec::new(), 0);
        for (key, value) in found.0 {
            let more = key.len() + value.len();
            // A large change may fill an append by itself.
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
pub(crate) async fn commit_all(replica: &Replica) {
    replica.set_high_watermark(Offset(u64::MAX)).await;
}

fn records(changes: Vec<Change>) -> Vec<Record> {
    let record = |Change { key, value }| Record { key: Some(String::into(key)), value, ..Record::default() };
    changes.into_iter().map(record).collect()
}

fn append(partition: &Partition, changes: Vec<Change>) -> Ticket<AppendResult> {
    partition.append(records(changes))
}

async fn write_table(table: &Table, changes: Vec<Change>) -> Result<(), CommitError> {
    table.write(changes.into_iter().map(|it| (it.key, it.value)).collect()).await.map_err(not_stored)
}

fn not_stored(error: WalError) -> CommitError {
    if let WalError::Engine(thalweg::ReplicaError::Append(error)) = error {
        return error.into();
    }
    CommitError::Unknown(format!("could not write to the object store: {error}"))
}

async fn replicate(leadership: &Leadership, node: &Node, changes: Vec<Change>) -> Result<(), CommitError> {
    if !leadership.has_enough_replicas() || node.is_isolated() {
        let why = "too few replicas are in sync, or this node is cut off from them";
        return Err(CommitError::Refused(Refusal::new(ResponseError::NotEnoughReplicas, why)));
    }
    let end = append_as_leader(leadership, changes).await?;
    committed(leadership, end).await
}

/// Returns the end offset of the changes, which are not committed yet.
async fn append_as_leader(leadership: &Leadership, changes: Vec<Change>) -> Result<Offset, CommitError> {
    match leadership.append(records(changes)).await {
        Ok(offsets) => Ok(offsets[0].end),
        Err(thalweg::ReplicaError::Append(error)) => Err(error.into()),
        Err(error) => Err(CommitError::Unknown(error.to_string())),
    }
}

async fn committed(leadership: &Leadership, end: Offset) -> Result<(), CommitError> {
    leadership.committed(end).await.map_err(|error| CommitError::Unknown(error.to_string()))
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
