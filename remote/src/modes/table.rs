//! A small key-value table in a diskless partition, for the metadata of a process without a disk.
//!
//! The partition cannot be compacted. The table is instead written out again from time to time, and the
//! records before that checkpoint are trimmed.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use thalweg::{AppendError, Batch, FetchOptions, Offset, ReadFrom, Record};
use thalweg_io::mutex::lock;

use super::{PartitionOptions, Storage, StorageMode};
use crate::store::CONCURRENT_REQUESTS;
use crate::wal::{WalError, WalPartition};

/// A checkpoint is due when the changes since the last one exceed both this and the table's size.
const CHANGES_BYTES_MIN: usize = 1 << 20;
/// It is also due when the records are in this many objects, each of which costs a start two requests.
const RUNS_MAX: usize = 32;
/// A checkpoint is written in batches of about this size.
const BATCH_BYTES: usize = 256 << 10;

pub(super) type Values = BTreeMap<String, Bytes>;

#[derive(Default)]
struct State {
    values: Values,
    bytes: usize,
    /// Written since the last checkpoint.
    changes_bytes: usize,
    is_checkpointing: bool,
}

impl State {
    fn apply(&mut self, key: String, value: Option<Bytes>) {
        let size = |value: &Bytes| key.len() + value.len();
        self.changes_bytes += value.as_ref().map_or(key.len(), size);
        self.bytes += value.as_ref().map_or(0, size);
        self.bytes -= self.values.remove(&key).as_ref().map_or(0, size);
        self.values.extend(value.map(|value| (key, value)));
    }
}

/// A key-value table whose changes are committed to the object store. Cheap to clone.
#[derive(Clone)]
pub struct Table {
    partition: WalPartition,
    state: Arc<Mutex<State>>,
    batch_bytes_max: u32,
}

fn record(key: &str, value: Option<&Bytes>) -> Record {
    Record { key: Some(key.to_owned().into()), value: value.cloned(), ..Record::default() }
}

/// The first offset that the store has.
fn stored_start(partition: &WalPartition) -> Offset {
    partition.tier().remote_range(partition.partition().id()).map_or(Offset(0), |range| range.start)
}

/// Reads the table from `start`. It fails rather than skip a record, because the owner deletes every
/// partition that the table does not list.
async fn load(partition: &WalPartition, mut start: Offset) -> Result<State, WalError> {
    let log = partition.partition();
    let read_from = |start| (State::default(), log.read(ReadFrom::Offset(start)).to_end());
    let (mut state, mut reader) = read_from(start);
    loop {
        let batch = reader.next_batch().await;
        // The fenced owner may still complete the trim of its last checkpoint. The read then fails.
        if stored_start(partition) > start {
            start = stored_start(partition);
            (state, reader) = read_from(start);
            continue;
        }
        let Some(batch) = batch else { break };
        for record in batch?.records() {
            let record = record.map_err(|error| WalError::Invalid(format!("{}: {error}", log.name())))?;
            let key = String::from_utf8_lossy(record.key().unwrap_or_default()).into_owned();
            state.apply(key, record.value().map(Bytes::copy_from_slice));
        }
    }
    state.changes_bytes -= state.bytes;
    Ok(state)
}

impl Table {
    /// Opens or creates the table in the partition `name`, and reads all of it.
    ///
    /// # Errors
    /// [`WalError`].
    pub async fn open(storage: &Storage, name: &str) -> Result<Table, WalError> {
        let mut options = PartitionOptions::new(StorageMode::Diskless);
        // Somebody waits for each change, and nobody reads it again.
        (options.buffering.batching.timeout, options.buffering.ring_bytes) = (Duration::ZERO, 0);
        storage.register(name, &options);
        let partition = storage.attach(name, &options, None).await?;
        let log = partition.partition();
        partition.tier().set_apart(log.id());
        // This fills the cache for the sequential read below.
        let last_offsets = partition.tier().run_ends(log.id()).into_iter().map(|end| Offset(end.0 - 1));
        let prefetch = |last| async move { drop(log.fetch(last, FetchOptions::default()).await) };
        stream::iter(last_offsets).for_each_concurrent(CONCURRENT_REQUESTS, prefetch).await;
        let state = load(&partition, stored_start(&partition)).await?;
        Ok(Table {
            partition,
            state: Arc::new(Mutex::new(state)),
            batch_bytes_max: storage.batch_bytes_max(),
        })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    /// Every key with its value, including changes that are not committed yet.
    #[must_use]
    pub fn values(&self) -> BTreeMap<String, Bytes> {
        self.state().values.clone()
    }

    /// Sets keys, or deletes those without a value: all of them or none. Writes take effect in the order in
    /// which they are first polled. It has no timeout.
    ///
    /// # Errors
    /// [`WalError`]. After [`WalError::Fenced`], or if the future is dropped, the changes may still take
    /// effect.
    pub async fn write(&self, changes: Vec<(String, Option<Bytes>)>) -> Result<(), WalError> {
        self.update(|_| Ok(changes)).await
    }

    /// The value of a key, including a change that is not committed yet.
    pub(super) fn get(&self, key: &str) -> Option<Bytes> {
        self.state().values.get(key).cloned()
    }

    /// As [`write`](Self::write), with changes that depend on the present values.
    pub(super) async fn update(
        &self,
        changes: impl FnOnce(&Values) -> Result<Vec<(String, Option<Bytes>)>, WalError>,
    ) -> Result<(), WalError> {
        let ticket = {
            let mut state = self.state();
            let changes = changes(&state.values)?;
            let batch = Vec::from_iter(changes.iter().map(|(key, value)| record(key, value.as_ref())));
            let batch = Batch::from(batch);
            // A checkpoint must not bring back changes that the engine has refused.
            let (size, limit) = (batch.encoded_len_max(), self.batch_bytes_max);
            if size > u64::from(limit) {
                let partition = self.partition.partition().id();
                return Err(WalError::Engine(AppendError::BatchTooLarge { partition, size, limit }.into()));
            }
            let ticket = self.partition.append_urgent(batch)?;
            changes.into_iter().for_each(|(key, value)| state.apply(key, value));
            self.checkpoint_if_due(&mut state);
            ticket
        };
        self.partition.committed(ticket.await?[0].end).await
    }

    fn checkpoint_if_due(&self, state: &mut State) {
        let runs = || self.partition.tier().run_ends(self.partition.partition().id()).len();
        let is_due = || state.changes_bytes > state.bytes.max(CHANGES_BYTES_MIN) || runs() > RUNS_MAX;
        if !state.is_checkpointing && is_due() {
            (state.is_checkpointing, state.changes_bytes) = (true, 0);
            let table = self.clone();
            tokio::spawn(async move {
                if let Err(error) = table.checkpoint().await {
                    tracing::warn!(%error, "cannot write a checkpoint of the metadata; retrying later");
                }
                table.state().is_checkpointing = false;
            });
        }
    }

    /// Writes go on meanwhile. Each batch has the values of its own moment, so the later record always wins.
    async fn checkpoint(&self) -> Result<(), WalError> {
        let (start, mut from) = (self.partition.high_watermark(), Bound::Unbounded);
        loop {
            self.partition.room().await;
            let ticket = {
                let (state, mut batch, mut bytes) = (self.state(), Vec::new(), 0);
                for (key, value) in state.values.range((from.clone(), Bound::Unbounded)) {
                    bytes += key.len() + value.len() + 32;
                    if bytes > BATCH_BYTES && !batch.is_empty() {
                        break;
                    }
                    batch.push(record(key, Some(value)));
                    from = Bound::Excluded(key.clone());
                }
                if batch.is_empty() {
                    break;
                }
                self.partition.append_urgent(batch.into())?
            };
            ticket.await?;
        }
        self.partition.flush().await?;
        self.partition.trim(start).await
    }
}

#[cfg(test)]
mod tests {
    use thalweg::FetchError;

    use super::*;
    use crate::modes::StorageConfig;
    use crate::store::Memory;

    /// A table with two keys, whose records are merged only on request.
    async fn table() -> (Storage, Table) {
        let mut config = StorageConfig::new(Arc::new(Memory::default()));
        config.tier.upload_age_max_ms = 1 << 40;
        let storage = Storage::new(config);
        let table = Table::open(&storage, "table").await.unwrap();
        for key in ["a", "b"] {
            table.write(vec![(key.to_owned(), Some("value".into()))]).await.unwrap();
        }
        (storage, table)
    }

    #[tokio::test]
    async fn loading_fails_if_the_engine_hides_a_record() {
        let (_storage, Table { partition, .. }) = table().await;
        partition.partition().trim_local(Offset(1)).await.unwrap();
        let loaded = load(&partition, stored_start(&partition)).await;
        assert!(matches!(loaded, Err(WalError::Read(FetchError::BelowLogStart { .. }))));
    }

    #[tokio::test]
    async fn loading_starts_again_after_a_checkpoint() {
        let (_storage, table) = table().await;
        let start = stored_start(&table.partition);
        table.checkpoint().await.unwrap();
        assert!(stored_start(&table.partition) > start);
        assert_eq!(load(&table.partition, start).await.unwrap().values, table.values());
    }
}
