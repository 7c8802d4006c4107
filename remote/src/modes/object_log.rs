//! A log in an object store, for programs that embed it.

pub(crate) mod directory;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, RwLock};
use std::time::{Duration, Instant};

use futures_util::future::{join_all, try_join_all};
use serde::{Deserialize, Serialize};
use thalweg::internal::{EXIT_TIMEOUT, LogExt};
use thalweg::{Config, Engine, Retention};
use thalweg_io::fork::ProcessLocal;
use thalweg_io::mutex::{lock, unpoisoned};
use tokio::runtime::Handle;

use super::object_clock::{self, CLOCK};
use super::object_cursors::{self, CURSORS};
use super::outcomes::Outcomes;
use super::pending::Spawner;
use super::{
    ComponentFactory, ModeStats, ObjectPartition, PartitionOptions, Pending, Storage, StorageConfig,
    StorageMode, Table,
};
use crate::store::{ObjectStore, RetryConfig};
use crate::tier::{KeyCompaction, TierConfig};
use crate::wal::{WalError, WalLimits};

/// Its own folders keep a log apart from a broker that has the same store.
const FOLDERS: [&str; 2] = ["embedded/hybrid", "embedded/diskless"];
/// The partition that lists the others. They have an id after a slash in their names.
const PARTITIONS: &str = "partitions";
const KEYS: &str = "partition/";
const NAME_BYTES_MAX: usize = 200;

/// The settings of an [`ObjectLog`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ObjectLogConfig {
    /// The directory of local and hybrid partitions. Default: none, which allows only diskless ones.
    pub data_dir: Option<PathBuf>,
    /// The engine's settings, other than its directory.
    pub engine: Config,
    /// Timeouts and retries of requests to the store.
    pub requests: RetryConfig,
    /// How WAL objects are merged into segments, and how those are cached.
    pub tier: TierConfig,
    /// The bounds of memory and of recovery.
    pub limits: WalLimits,
    /// How long an append or another change waits for the store. Default: 30 s.
    pub timeout: Duration,
    /// Replaces components of each partition with the program's own. Default: none.
    pub components: Option<Arc<dyn ComponentFactory>>,
}

impl Default for ObjectLogConfig {
    fn default() -> ObjectLogConfig {
        let (engine, requests, tier, limits) = Default::default();
        ObjectLogConfig {
            data_dir: None,
            engine,
            requests,
            tier,
            limits,
            timeout: Duration::from_secs(30),
            components: None,
        }
    }
}

/// A partition's entry in the table.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Entry {
    /// Tells its records from those of a deleted partition of the same name.
    id: u64,
    mode: StorageMode,
    retention: Retention,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    expire_by_timestamp: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    compaction: Option<KeyCompaction>,
}

impl Entry {
    fn new(id: u64, options: &PartitionOptions) -> Entry {
        Entry {
            id,
            mode: options.mode,
            retention: options.retention(),
            expire_by_timestamp: options.expires_by_timestamp(),
            compaction: options.compaction(),
        }
    }

    /// The options with which the log opens the partition before the program does.
    fn options(&self) -> PartitionOptions {
        let stated = PartitionOptions::new(self.mode)
            .with_retention(self.retention)
            .with_expire_by_timestamp(self.expire_by_timestamp)
            .with_compaction(self.compaction);
        stated.or(&stated)
    }

    fn needs_clock(&self) -> bool {
        self.mode == StorageMode::Diskless && self.retention.age_max_ms.is_some()
    }

    fn stored_name(&self, name: &str) -> String {
        format!("{name}/{:016x}", self.id)
    }
}

struct Known {
    entry: Entry,
    open: Option<ObjectPartition>,
}

struct Inner {
    table: Table,
    partitions: Mutex<BTreeMap<String, Known>>,
    /// One partition is opened or deleted at a time.
    changing: tokio::sync::Mutex<()>,
    timeout: Duration,
    /// An append holds it while it starts, so a close finds every append that it does not refuse.
    is_closing: Arc<RwLock<bool>>,
}

/// A log whose partitions commit to an object store, each in its own [`StorageMode`].
///
/// One process writes a log at a time: opening it fences the previous one. It works on its own threads, and
/// needs no async runtime. Dropping it gives the appends in flight 3 s to be committed, and reports no error.
///
/// ```
/// use std::sync::Arc;
/// use thalweg::ReadFrom;
/// use thalweg_remote::modes::{ObjectLog, ObjectLogConfig, PartitionOptions, StorageMode};
///
/// let bucket = Arc::new(thalweg_remote::store::Memory::default());
/// let diskless = PartitionOptions::new(StorageMode::Diskless);
///
/// let log = ObjectLog::open(bucket.clone(), ObjectLogConfig::default())?;
/// log.partition("orders", diskless).wait()?.append("order 1").wait()?;
/// drop(log);
///
/// let log = ObjectLog::open(bucket, ObjectLogConfig::default())?;
/// let orders = log.partition("orders", diskless).wait()?;
/// assert_eq!(orders.read(ReadFrom::Earliest).to_end().records().count(), 1);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct ObjectLog {
    inner: ProcessLocal<Arc<Inner>>,
    runtime: Spawner,
    storage: ProcessLocal<Arc<Storage>>,
    /// Last: it is closed after all that uses it.
    disk: Option<Engine>,
}

pub(super) async fn within<T>(
    limit: Duration,
    work: impl Future<Output = Result<T, WalError>>,
) -> Result<T, WalError> {
    tokio::time::timeout(limit, work).await.unwrap_or(Err(WalError::Timeout))
}

impl ObjectLog {
    /// Opens the log in `store`, or starts one there. It blocks while it fences the previous writer and reads
    /// the list of partitions. The log adds its own retries to `store`.
    ///
    /// # Errors
    /// [`WalError`]. With a `data_dir`, an older copy of the directory or of the store is refused until you
    /// [`accept`](Self::accept) it.
    pub fn open(store: Arc<dyn ObjectStore>, config: ObjectLogConfig) -> Result<ObjectLog, WalError> {
        let ObjectLogConfig { data_dir, engine, requests, tier, limits, timeout, components } = config;
        let disk =
            data_dir.clone().map(|data_dir| Engine::open(engine.clone().with_data_dir(data_dir))).transpose();
        let disk = disk.map_err(|error| WalError::Invalid(error.to_string()))?;
        if disk.as_ref().is_some_and(|engine| engine.is_from_backup()) {
            let reason = "data_dir comes from a backup, and would fence the original; open it with `Engine`";
            return Err(WalError::Invalid(reason.to_owned()));
        }
        let checking = disk.as_ref().zip(data_dir.clone()).map(|(disk, data_dir)| {
            directory::record_start(data_dir, disk.log().identity(), store.clone(), requests.clone(), false)
        });
        let storage = Arc::new(Storage::new(StorageConfig {
            data_dir,
            folders: FOLDERS.map(str::to_owned),
            disk: disk.as_ref().map(|engine| engine.log().clone()),
            requests,
            tier,
            limits,
            engine,
            components,
            ..StorageConfig::new(store)
        }));
        let (runtime, opener) = (Spawner::new(storage.runtime()?.clone()), storage.clone());
        checking.map(|checking| Pending::spawn(&runtime, checking).wait()).transpose()?;
        let table = Pending::spawn(&runtime, async move { Table::open(&opener, PARTITIONS).await }).wait()?;
        let mut partitions = BTreeMap::new();
        let mut expires = false;
        for (key, value) in
            table.values().into_iter().filter(|(key, _)| !key.starts_with(CURSORS) && key != CLOCK)
        {
            let entry = serde_json::from_slice::<Entry>(&value).ok().zip(key.strip_prefix(KEYS));
            let unknown = || WalError::Invalid(format!("the log's key {key:?} is from a newer version"));
            let (entry, name) = entry.ok_or_else(unknown)?;
            expires |= entry.needs_clock();
            partitions.insert(name.to_owned(), Known { entry, open: None });
        }
        // Before any retention is registered.
        object_clock::resume(&storage, &table, expires);
        for (name, Known { entry, .. }) in &partitions {
            storage.register(&entry.stored_name(name), &entry.options());
        }
        storage.set_complete();
        let inner = Inner {
            table,
            partitions: partitions.into(),
            changing: Default::default(),
            timeout,
            is_closing: Arc::default(),
        };
        let (inner, storage) = (ProcessLocal::new(Arc::new(inner)), ProcessLocal::new(storage));
        let log = ObjectLog { inner, runtime, storage, disk };
        log.open_all().wait()?;
        log.watch_clock();
        Ok(log)
    }

    /// Starts the task that stores the jumps of the clock. It does not keep the log open.
    fn watch_clock(&self) {
        let Some(guard) = object_clock::guard(&self.storage) else { return };
        let inner = Arc::downgrade(&self.inner);
        self.runtime.handle.spawn(async move {
            loop {
                tokio::time::sleep(object_clock::CHECK_EVERY).await;
                let Some(inner) = inner.upgrade().filter(|it| !*unpoisoned(it.is_closing.read())) else {
                    return;
                };
                object_clock::store_jump(&guard, &inner.table, inner.timeout).await;
            }
        });
    }

    /// WAL objects are merged only from open partitions.
    fn open_all(&self) -> Pending<()> {
        let (inner, storage, has_disk) = (self.inner.clone(), self.storage.clone(), self.disk.is_some());
        Pending::spawn(&self.runtime, async move {
            let closed =
                |(name, it): (&String, &Known)| it.open.is_none().then(|| (name.clone(), it.entry.clone()));
            let all = Vec::from_iter(inner.partitions().iter().filter_map(closed));
            let usable = all.iter().filter(|(_, entry)| has_disk || entry.mode == StorageMode::Diskless);
            let (inner, storage) = (&inner, &storage);
            let opening = Vec::from_iter(usable.map(|(name, entry)| async move {
                inner.open(storage, name, entry.clone(), &entry.options()).await
            }));
            try_join_all(opening).await?;
            // The objects of the last hybrid partition may still await their deletion.
            if has_disk && storage.was_used(StorageMode::Hybrid).await? {
                storage.start(StorageMode::Hybrid).await?;
            }
            let expires = all.iter().any(|(_, entry)| entry.needs_clock());
            object_clock::store(storage, &inner.table, expires, inner.timeout).await;
            Ok(())
        })
    }

    /// Opens a partition, and creates it if it does not exist. An existing one takes the options that are
    /// [stated](PartitionOptions), and keeps the others.
    ///
    /// # Errors
    /// [`WalError::Invalid`] if it exists in another mode, and others.
    pub fn partition(&self, name: &str, options: PartitionOptions) -> Pending<ObjectPartition> {
        let (inner, storage, name) = (self.inner.clone(), self.storage.clone(), name.to_owned());
        let has_disk = self.disk.is_some();
        let opening = async move {
            let _changing = inner.changing.lock().await;
            let before = inner.partitions().get(&name).map(|it| (it.entry.clone(), it.open.clone()));
            check(&name, &options, before.as_ref().map(|(entry, _)| entry), has_disk)?;
            let id =
                before.as_ref().map_or_else(|| uuid::Uuid::new_v4().as_u64_pair().1, |(entry, _)| entry.id);
            let options = options.or(&before.as_ref().map_or(options, |(entry, _)| entry.options()));
            let entry = Entry::new(id, &options);
            if before.as_ref().is_none_or(|(before, _)| *before != entry) {
                let value = serde_json::to_vec(&entry).expect("an entry serializes to JSON");
                let mut changes = vec![(format!("{KEYS}{name}"), Some(value.into()))];
                changes.extend(object_clock::change(&storage).filter(|_| entry.needs_clock()));
                inner.table.write(changes).await?;
            }
            storage.register(&entry.stored_name(&name), &options);
            let open = before.and_then(|(_, open)| open);
            inner.partitions().insert(name.clone(), Known { entry: entry.clone(), open: open.clone() });
            match open.and_then(|open| {
                Some((open.components.object_wal.clone().filter(|wal| !wal.has_ended())?, open))
            }) {
                Some((wal, open)) => {
                    storage.configure(&wal, &options).await?;
                    open.components.apply_own_buffer();
                    Ok(open)
                }
                None => inner.open(&storage, &name, entry, &options).await,
            }
        };
        self.change(opening)
    }

    /// The names of all partitions, with their modes; none in a forked child.
    #[must_use]
    pub fn partitions(&self) -> Vec<(String, StorageMode)> {
        if self.inner.is_inherited() {
            return Vec::new();
        }
        self.inner.partitions().iter().map(|(name, known)| (name.clone(), known.entry.mode)).collect()
    }

    /// Deletes a partition with its records, if it exists.
    pub fn delete(&self, name: &str) -> Pending<()> {
        let (inner, storage, name) = (self.inner.clone(), self.storage.clone(), name.to_owned());
        let deleting = async move {
            let _changing = inner.changing.lock().await;
            let stored_name = inner.partitions().get(&name).map(|known| known.entry.stored_name(&name));
            if let Some(prefix) = stored_name.as_deref().map(object_cursors::prefix) {
                let cursors = inner.table.values().into_keys().filter(|key| key.starts_with(&prefix));
                inner
                    .table
                    .write(cursors.chain([format!("{KEYS}{name}")]).map(|key| (key, None)).collect())
                    .await?;
            }
            let Some(Known { entry, open }) = inner.partitions().remove(&name) else { return Ok(()) };
            let wal = open.and_then(|open| open.components.object_wal);
            storage.delete(&entry.stored_name(&name), entry.mode, wal.as_ref()).await
        };
        self.change(deleting)
    }

    /// A change goes on after its timeout: the table may commit it, and the log must then agree.
    fn change<T: Send + 'static>(
        &self,
        work: impl Future<Output = Result<T, WalError>> + Send + 'static,
    ) -> Pending<T> {
        Pending::spawn(&self.runtime, within(self.inner.timeout, Pending::spawn(&self.runtime, work)))
    }

    /// The counters of the modes that are in use; none in a forked child.
    #[must_use]
    pub fn stats(&self) -> Vec<ModeStats> {
        if self.inner.is_inherited() {
            return Vec::new();
        }
        self.storage.stats()
    }

    /// Refuses further appends, commits the earlier ones, and merges the WAL objects so that the next start
    /// is quick. That may take the log's `timeout`. It then closes the `data_dir` as [`Engine::close`] does.
    ///
    /// # Errors
    /// [`WalError`]: appends that were not acknowledged may be lost. [`WalError::EarlierAppendLost`] as for a
    /// [flush](ObjectPartition::flush).
    pub fn close(self) -> Result<(), WalError> {
        let timeout = self.inner.timeout;
        self.finish_appends(timeout).inspect(|()| self.close_disk(None))
    }

    /// As [`close`](Self::close), within `timeout` in all.
    ///
    /// # Errors
    /// As [`close`](Self::close).
    pub fn close_timeout(self, timeout: Duration) -> Result<(), WalError> {
        let started_at = Instant::now();
        let finished = self.finish_appends(timeout);
        self.close_disk(Some(timeout.saturating_sub(started_at.elapsed())));
        finished
    }

    fn finish_appends(&self, timeout: Duration) -> Result<(), WalError> {
        let (inner, storage) = (self.inner.clone(), self.storage.clone());
        let closing = async move {
            let open = inner.commit_last_appends().await?;
            object_clock::store(&storage, &inner.table, false, inner.timeout).await;
            storage.merge().await?;
            join_all(Vec::from_iter(open.iter().map(|it| it.outcomes.earlier_appends()))).await;
            Ok(Vec::from_iter(open.into_iter().map(|it| it.outcomes.losses)))
        };
        let losses = Pending::spawn(&self.runtime, within(timeout, closing)).wait()?;
        losses.iter().try_for_each(|losses| losses.check_close())
    }

    fn close_disk(mut self, timeout: Option<Duration>) {
        let Some(disk) = self.disk.take() else { return };
        drop(self);
        timeout.inspect(|timeout| disk.limit_close(*timeout));
        // The flushes have reported whatever concerns the program's records.
        drop(disk.close());
    }
}

impl Drop for ObjectLog {
    fn drop(&mut self) {
        if self.inner.is_inherited() || *unpoisoned(self.inner.is_closing.read()) {
            return;
        }
        let inner = self.inner.clone();
        let committing = within(EXIT_TIMEOUT, async move { inner.commit_last_appends().await.map(drop) });
        if let Err(error) = Pending::spawn(&self.runtime, committing).wait() {
            tracing::warn!(%error, "the last appends of a dropped object log may be lost; call `close`");
        }
    }
}

fn check(
    name: &str,
    options: &PartitionOptions,
    before: Option<&Entry>,
    has_disk: bool,
) -> Result<(), WalError> {
    let (mode, existing) = (options.mode, before.map(|entry| entry.mode));
    Err(WalError::Invalid(
        if name.is_empty() || name.len() > NAME_BYTES_MAX || name.contains(char::is_control) {
            format!(
                "a partition's name must have 1 to {NAME_BYTES_MAX} bytes and no control characters: {name:?}"
            )
        } else if let Some(existing) = existing.filter(|existing| *existing != mode) {
            format!("partition {name:?} is {existing}, and its mode cannot change to {mode}")
        } else if mode != StorageMode::Diskless && !has_disk {
            format!("partition {name:?} cannot be {mode}: set the log's data_dir")
        } else if options.on_disk().compact || (mode == StorageMode::Local && options.compaction().is_some())
        {
            format!(
                "partition {name:?} cannot be compacted on disk: use the engine directly for that, or set \
                 `compaction` for a hybrid or diskless one"
            )
        } else {
            return Ok(());
        },
    ))
}

impl Inner {
    /// Refuses further appends, and commits the earlier ones. Returns the open partitions.
    async fn commit_last_appends(&self) -> Result<Vec<ObjectPartition>, WalError> {
        *unpoisoned(self.is_closing.write()) = true;
        let open = Vec::from_iter(self.partitions().values().filter_map(|known| known.open.clone()));
        let flushed = join_all(Vec::from_iter(open.iter().map(|it| it.components.wal.flush()))).await;
        flushed.into_iter().collect::<Result<(), _>>().map(|()| open)
    }

    fn partitions(&self) -> MutexGuard<'_, BTreeMap<String, Known>> {
        lock(&self.partitions)
    }

    async fn open(
        &self,
        storage: &Storage,
        name: &str,
        entry: Entry,
        options: &PartitionOptions,
    ) -> Result<ObjectPartition, WalError> {
        let components = storage.open(&entry.stored_name(name), options).await?;
        // Opening a partition again does not end its losses.
        let before = self.partitions().get(name).and_then(|it| Some(it.open.as_ref()?.outcomes.clone()));
        let open = ObjectPartition {
            components,
            table: self.table.clone(),
            runtime: Spawner::new(Handle::current()),
            timeout: self.timeout,
            is_closing: self.is_closing.clone(),
            outcomes: before.unwrap_or_else(|| Outcomes::new(name)),
        };
        self.partitions().insert(name.to_owned(), Known { entry, open: Some(open.clone()) });
        Ok(open)
    }
}
