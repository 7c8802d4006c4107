//! Checks that the data directory and the store of an [`ObjectLog`] belong together.

use std::path::PathBuf;
use std::sync::Arc;

use thalweg::{Engine, Offset};

use super::{Entry, FOLDERS, KEYS, Known, ObjectLog, ObjectLogConfig};
use crate::modes::pending::Spawner;
use crate::modes::{PartitionOptions, Pending, Positions, StorageMode};
use crate::store::{Folder, ObjectStore, Prefixed, RetryConfig, RetryingStore, StoreError};
use crate::threads::Threads;
use crate::tier::Starts;
use crate::wal::WalError;

/// The folder of the store that has all objects of the log.
const ROOT: &str = "embedded";
/// The folder of the data directory that has its starts.
const LOCAL: &str = "history";

fn invalid(error: impl ToString) -> WalError {
    WalError::Invalid(error.to_string())
}

/// Refuses an older copy of the directory or of the store, unless it `accepts` them, and records the start.
pub(super) async fn record_start(
    data_dir: PathBuf,
    identity: u128,
    store: Arc<dyn ObjectStore>,
    requests: RetryConfig,
    accepts: bool,
) -> Result<(), WalError> {
    let store: Arc<dyn ObjectStore> = Arc::new(RetryingStore::new(store, requests).map_err(invalid)?);
    if accepts {
        Positions::forget(&data_dir).map_err(invalid)?;
    }
    Positions::read(&data_dir).await.check_in(&store, FOLDERS).await?;
    let starts = match Folder::open_journaled(&data_dir.join(LOCAL)) {
        Ok(local) => Starts::new(Arc::new(local), identity),
        Err(error) => {
            // A full disk must not keep the log from opening.
            tracing::warn!(%error, "cannot record this start in the data directory");
            return Ok(());
        }
    };
    let store = Prefixed::wrap(store, ROOT);
    Ok(if accepts { starts.force(&*store).await } else { starts.record(&*store).await }?)
}

/// The partitions that a directory has, as the table would list them.
fn entries_on_disk(disk: &Engine) -> Vec<(String, Entry)> {
    let entry = |partition: thalweg::Partition| {
        let (name, id) = partition.name().rsplit_once('/')?;
        let (id, config) = (u64::from_str_radix(id, 16).ok()?, partition.describe().wait()?.config);
        let (mode, retention) = match config.tiered && partition.as_replica().is_some() {
            // Its total retention and its compaction were only in the table.
            true => (StorageMode::Hybrid, Default::default()),
            false => (StorageMode::Local, config.retention),
        };
        let expire_by_timestamp = config.expire_by_timestamp;
        let entry = Entry { id, mode, retention, expire_by_timestamp, compaction: None };
        (entry.stored_name(name) == partition.name()).then(|| (name.to_owned(), entry))
    };
    disk.partitions().into_iter().filter_map(entry).collect()
}

/// Whether a store has an [`ObjectLog`].
///
/// # Errors
/// [`StoreError`].
pub async fn has_object_log(store: &dyn ObjectStore) -> Result<bool, StoreError> {
    Ok(!store.list(&format!("{}/wal/claim/", FOLDERS[1]), "", 1).await?.is_empty())
}

impl ObjectLog {
    /// Lets [`open`](Self::open) go on with an older copy of `config.data_dir` or of the store, or with an
    /// empty store. The partitions in the directory are kept. It fences the previous writer, and blocks.
    ///
    /// Returns the offset at which each partition continues. Any records that it had from there on are lost.
    ///
    /// # Errors
    /// [`WalError`]. The call can be repeated.
    pub fn accept(
        store: Arc<dyn ObjectStore>,
        config: ObjectLogConfig,
    ) -> Result<Vec<(String, Offset)>, WalError> {
        let data_dir = config.data_dir.clone().ok_or_else(|| invalid("the log has no data_dir"))?;
        let disk = Engine::open(config.engine.clone().with_data_dir(&data_dir));
        let disk = disk.map_err(invalid)?;
        if disk.is_from_backup() {
            return Err(invalid("data_dir comes from a backup; open it with `Engine`"));
        }
        let (runtime, _threads) = Threads::single("thalweg-accept").map_err(invalid)?;
        let (identity, on_disk) = (disk.log().identity(), entries_on_disk(&disk));
        let recording = record_start(data_dir, identity, store.clone(), config.requests.clone(), true);
        Pending::spawn(&Spawner::new(runtime), recording).wait()?;
        disk.close().map_err(invalid)?;

        let log = ObjectLog::open(store, config)?;
        for (name, entry) in on_disk {
            log.restore(name, entry)?;
        }
        log.open_all().wait()?;
        let open =
            Vec::from_iter(log.inner.partitions().iter().map(|(name, it)| (name.clone(), it.open.clone())));
        let mut ends = Vec::new();
        for (name, partition) in open.into_iter().filter_map(|(name, open)| Some((name, open?))) {
            partition.flush().wait()?;
            ends.push((name, partition.offsets().wait()?.end));
        }
        log.close().map(|()| ends)
    }

    /// Adds a partition of the directory to the table, unless that has one of its name.
    fn restore(&self, name: String, entry: Entry) -> Result<(), WalError> {
        if self.inner.partitions().contains_key(&name) {
            return Ok(());
        }
        let value = serde_json::to_vec(&entry).expect("an entry serializes to JSON");
        let (table, change) = (self.inner.table.clone(), (format!("{KEYS}{name}"), Some(value.into())));
        self.change(async move { table.write(vec![change]).await }).wait()?;
        self.storage.register(&entry.stored_name(&name), &PartitionOptions::new(entry.mode));
        self.inner.partitions().insert(name, Known { entry, open: None });
        Ok(())
    }
}
