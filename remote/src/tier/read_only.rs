//! A tier that only reads, for a process that does not own the store.
//!
//! It has its own copy of the manifest's root, which the owner's commits outdate. It reloads that copy:
//!
//! 1. when the disk starts after the copy's end, because records have been uploaded and have left the disk;
//! 2. when an object is missing, because a rewrite or a trim has replaced it;
//! 3. when the copy is a second old, or its view has been refreshed, so that retention is seen.
//!
//! Concurrent fetches share a reload, which costs one listing and the new versions.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use thalweg::Offset;
use thalweg::internal::{RemoteFetch, RemoteLog, StoredLog, StoredPartition};
use thalweg_io::mutex::lock;
use tokio::runtime::{Builder, Handle};
use tokio::time::Instant;

use super::config::TierConfig;
use super::error::TierError;
use super::manifest::catalog::{Catalog, PartitionEntry};
use super::manifest::index::Index;
use super::manifest::root::SharedCatalog;
use super::manifest::shared::follow_commits;
use super::read::limit::ReadLimit;
use super::read::reader::Reader;
use crate::store::{ObjectStore, RetryConfig, RetryingStore};
use crate::threads::Threads;

/// A fetch does not use an older copy of the manifest.
pub(crate) const MANIFEST_AGE_MAX: Duration = Duration::from_secs(1);
/// The deadline of a request with its retries, ms. It is shorter than the owner's, because a reader waits.
const DEADLINE_MS: u64 = 30_000;
/// As many threads as the owner's tier has.
const THREADS: usize = 2;
/// How often a fetch follows its records to another object.
const MOVES_MAX: u32 = 16;
/// The most missing objects that are remembered.
const MISSING_MAX: usize = 1024;

/// Whose fetches the tier serves.
pub(crate) enum Client {
    /// A view of the data directory with this identity, whose copy of the manifest has reached this version.
    /// A directory that does not own the store gives that copy as `known`. It may end before the store, and
    /// have other partition ids, but still shares the oldest records.
    Directory { identity: u128, copied: u64, known: Option<Box<Catalog>> },
    /// A log without files, which is shown the manifest's partitions.
    Stored(StoredLog),
}

/// Clones share their state.
#[derive(Clone)]
pub(crate) struct ReadOnlyTier(Arc<Inner>);

struct Inner {
    runtime: Handle,
    store: Arc<dyn ObjectStore>,
    catalog: SharedCatalog,
    reader: Reader,
    client: Client,
    /// Held during a reload.
    last_reload: tokio::sync::Mutex<Option<Reload>>,
    expired_at: Mutex<Instant>,
    /// The objects that have caused a reload. One that is lost would otherwise cause one for each fetch.
    missing: Mutex<BTreeSet<String>>,
    /// Set once the store is known to have a start of the directory.
    has_started: OnceLock<()>,
}

struct Reload {
    /// When it began if it has succeeded, and otherwise when it ended. It answers those who asked earlier.
    at: Instant,
    result: Result<(), TierError>,
}

impl RemoteLog for ReadOnlyTier {
    fn fetch(&self, fetch: RemoteFetch) {
        let (tier, arrived) = (self.clone(), Instant::now());
        self.0.runtime.spawn(async move { tier.answer(fetch, arrived).await });
    }

    fn expire(&self) {
        *lock(&self.0.expired_at) = Instant::now();
    }
}

impl ReadOnlyTier {
    /// Starts its threads, which end with the second result. It sends no request yet.
    pub(crate) fn start(store: Arc<dyn ObjectStore>, client: Client) -> std::io::Result<(Self, Threads)> {
        let (runtime, threads) = Threads::start(
            Builder::new_multi_thread().worker_threads(THREADS).thread_name("thalweg-archive"),
        )?;
        Ok((ReadOnlyTier::on(runtime, store, client)?, threads))
    }

    pub(crate) fn on(runtime: Handle, store: Arc<dyn ObjectStore>, client: Client) -> std::io::Result<Self> {
        let requests = RetryConfig { deadline_ms: DEADLINE_MS, ..RetryConfig::default() };
        let store: Arc<dyn ObjectStore> =
            Arc::new(RetryingStore::new(store, requests).map_err(std::io::Error::other)?);
        let catalog = match client {
            Client::Directory { known: None, .. } => SharedCatalog::default(),
            Client::Directory { .. } => SharedCatalog::with_own_ids(),
            Client::Stored(_) => SharedCatalog::numbered(),
        };
        let cache_bytes = TierConfig::default().resolved().cache_bytes;
        let index = Arc::new(Index::new(store.clone(), catalog.clone(), cache_bytes / 2));
        // The limit applies only beside commits, which this process does not see.
        let new = || Reader::new(store.clone(), index, cache_bytes, ReadLimit::new(u64::MAX), || false);
        let inner = Inner {
            reader: crate::threads::in_context(&runtime, new)?,
            runtime,
            store,
            catalog,
            client,
            last_reload: tokio::sync::Mutex::default(),
            expired_at: Mutex::new(Instant::now()),
            missing: Mutex::default(),
            has_started: OnceLock::new(),
        };
        Ok(ReadOnlyTier(Arc::new(inner)))
    }

    pub(crate) fn runtime(&self) -> &Handle {
        &self.0.runtime
    }

    pub(crate) fn url(&self) -> &str {
        self.0.store.url()
    }

    pub(crate) fn catalog(&self) -> std::sync::RwLockReadGuard<'_, Catalog> {
        self.0.catalog.read()
    }

    /// Makes sure that the copy has every commit from before `since`. A caller that has `asked` during a
    /// reload that fails gets its error, instead of waiting for another.
    pub(crate) async fn reload(&self, since: Instant, asked: Instant) -> Result<(), TierError> {
        let mut last = self.0.last_reload.lock().await;
        if let Some(Reload { at, result }) = &*last
            && *at > if result.is_ok() { since } else { asked }
        {
            return result.clone();
        }
        let (began, was_reached) = (Instant::now(), last.as_ref().is_some_and(|it| it.result.is_ok()));
        let result = self.read_commits(was_reached).await;
        *last =
            Some(Reload { at: if result.is_ok() { began } else { Instant::now() }, result: result.clone() });
        result
    }

    async fn read_commits(&self, was_reached: bool) -> Result<(), TierError> {
        if !was_reached {
            self.0.store.probe().await?;
        }
        let known = self.catalog().number;
        let followed = follow_commits(&*self.0.store, &self.0.catalog).await;
        if let Client::Stored(log) = &self.0.client
            && self.catalog().number != known
        {
            let partitions = stored_partitions(&self.catalog());
            log.show(partitions, Arc::new(self.clone())).await;
        }
        followed
    }

    async fn answer(&self, mut fetch: RemoteFetch, arrived: Instant) {
        let since = (*lock(&self.0.expired_at)).max(arrived.checked_sub(MANIFEST_AGE_MAX).unwrap_or(arrived));
        let mut reloaded = self.reload(since, arrived).await;
        let end = self.catalog().of_id(fetch.partition()).map_or(Offset(0), PartitionEntry::end);
        if reloaded.is_ok() && end < fetch.on_disk().start {
            reloaded = self.reload(arrived, arrived).await;
        }
        for moves in 0.. {
            match reloaded {
                Ok(()) => {}
                Err(error @ TierError::Damaged { .. }) => return fetch.fail_corrupt(error),
                Err(error) => return fetch.fail(error),
            }
            let number = self.catalog().number;
            let Some(admitted) = self.admit(fetch).await else { return };
            let Some((again, error)) = self.0.reader.answer(admitted).await else { return };
            let (now, is_missing) = (Instant::now(), error.is_unreadable() && moves < MOVES_MAX);
            if is_missing && !lock(&self.0.missing).contains(&error.name) {
                reloaded = self.reload(now, now).await;
                let mut missing = lock(&self.0.missing);
                if missing.len() >= MISSING_MAX {
                    missing.clear();
                }
                missing.extend(reloaded.is_ok().then(|| error.name.clone()));
            }
            if !is_missing || reloaded.is_ok() && self.catalog().number == number {
                return self.0.reader.report(again, &error);
            }
            fetch = again;
        }
    }

    /// Returns a fetch that needs the store's objects, and answers any other.
    async fn admit(&self, fetch: RemoteFetch) -> Option<RemoteFetch> {
        let (number, owner) = {
            let catalog = self.catalog();
            (catalog.number, catalog.owner)
        };
        let url = self.url();
        // A drill has copied the owner's manifest.
        let is_related = |known: &Catalog| known.owner == owner || self.0.has_started.get().is_some();
        if let Client::Directory { identity, copied, ref known } = self.0.client
            && (owner != identity && !known.as_deref().is_some_and(is_related) || number < copied.max(1))
        {
            // A log that has committed nothing yet has only recorded its start.
            let starts = format!("starts/{identity:032x}/");
            let reason = match self.0.store.list(&starts, "", 1).await {
                Ok(starts) if number.max(copied) == 0 && !starts.is_empty() => return leave_to_disk(fetch),
                // Another directory has recovered this log.
                Ok(starts) if known.is_some() && !starts.is_empty() && number >= copied => {
                    self.0.has_started.get_or_init(|| ());
                    return self.admit_to_entry(fetch);
                }
                Err(error) => error.to_string(),
                Ok(_) if number == 0 => {
                    format!("{url} has no data of this log; check the URL and its prefix")
                }
                // It may lack whole partitions, or trims.
                Ok(_) if owner == identity => format!(
                    "{url} is an older copy of the store: its manifest is at version {number}, but the log \
                     has reached {copied}"
                ),
                Ok(_) => format!("{url} belongs to another log, {owner:032x}; give this log's store"),
            };
            fetch.fail(reason);
            return None;
        }
        self.admit_to_entry(fetch)
    }

    fn admit_to_entry(&self, fetch: RemoteFetch) -> Option<RemoteFetch> {
        let (id, url) = (fetch.partition(), self.url());
        if let Client::Directory { identity, known: Some(known), .. } = &self.0.client {
            // Only an entry's number shows that the owner has not created the partition again.
            let copied = known.of_id(id).filter(|_| known.owner == *identity).map(|it| it.meta.number);
            let number = copied.or_else(|| Some(self.catalog().of_name(fetch.name()?)?.meta.number));
            number.into_iter().for_each(|number| self.0.catalog.give_id(number, id));
        }
        let entry = self.catalog().of_id(id).map(|it| (it.meta.clone(), it.end()));
        // The partition has become tiered after its last trim, or has been deleted.
        let Some((meta, end)) = entry else { return leave_to_disk(fetch) };
        let (Range { start: local_start, end: log_end }, name) = (fetch.on_disk(), &meta.name);
        // A view is refreshed once for each read. Compaction may have removed a value whose successor the
        // view lacks, so then it has to keep up with the store.
        let checks_end = match self.0.client {
            Client::Directory { known: None, .. } => meta.config.compact || !fetch.continues(),
            Client::Directory { .. } => meta.config.compact && !fetch.is_probe(),
            Client::Stored(_) => false,
        };
        let (fetch, reason) = if fetch.name() != Some(name) {
            (fetch, format!("has the partition {name:?} under this id, so it holds another copy of the log"))
        } else if end < local_start && fetch.start() < local_start {
            let gap = format!("ends at offset {end}, but the disk starts at {local_start}");
            (fetch, format!("{gap}: the store may be an older copy"))
        } else if checks_end && end > log_end {
            let reason = format!(
                "has records up to offset {end}, but the log ends at {log_end}: the data directory is an \
                 older copy. Read the store without it, or run `thalweg tier accept`"
            );
            (fetch.repeat_after_refresh(end)?, reason)
        } else if fetch.is_probe() {
            let size = self.0.reader.stored_size(meta.id);
            fetch.describe(Some((meta.start..end, size)));
            return None;
        } else {
            return Some(fetch);
        };
        fetch.fail(format!("{url} {reason}"));
        None
    }
}

/// Answers a fetch of a partition that has no records in the store.
fn leave_to_disk(fetch: RemoteFetch) -> Option<RemoteFetch> {
    match fetch.is_probe() {
        true => fetch.describe(None),
        false => fetch.trimmed_to(Offset(u64::MAX))?.pass_on(),
    }
    None
}

/// A deleted partition's entry stays for a while, even if a later partition has its name.
pub(crate) fn is_latest(catalog: &Catalog, entry: &PartitionEntry) -> bool {
    catalog.of_name(&entry.meta.name).is_some_and(|latest| latest.meta.number == entry.meta.number)
}

fn stored_partitions(catalog: &Catalog) -> Vec<StoredPartition> {
    let stored = |entry: &PartitionEntry| StoredPartition {
        id: entry.meta.id,
        name: entry.meta.name[..].into(),
        config: entry.meta.config,
        range: entry.meta.start..entry.end(),
        size: entry.size(),
    };
    catalog.partitions.values().filter(|entry| is_latest(catalog, entry)).map(stored).collect()
}
