//! Erases removed records now: in the cursors of subscriptions, then in the store, and then on each shard.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::{Arc, Mutex, OnceLock};

use thalweg_io::mutex::lock;

use crate::api::guests::guest::reply;
use crate::api::guests::protocol::{Call, Reply};
use crate::api::log::Log;
use crate::api::log_ext::LogExt;
use crate::api::ticket::Ticket;
use crate::files::store_record::store_url;
use crate::ids::{Offset, PartitionId};
use crate::mailbox::append::AppendError;
use crate::mailbox::erase::{EraseCall, EraseError, EraseOptions, Erased, ErasedPart, Remains};
use crate::mailbox::query::QueryRequest;
use crate::mailbox::slot::block_on;

/// The partition in which `thalweg-remote` keeps the cursors of subscriptions.
pub const CURSORS_PARTITION: &str = "shared/metadata";

/// The pending result of a step of an erasure.
pub type EraseFuture<T> = Pin<Box<dyn Future<Output = Result<T, EraseError>> + Send>>;
type StoreEraser = Arc<dyn Fn(EraseOptions) -> EraseFuture<ErasedPart> + Send + Sync>;

/// The steps of an erasure that `thalweg-remote` adds. It is an [extension](LogExt::extension) of the log.
#[derive(Default)]
pub struct Erasers {
    /// Deletes the cursors of deleted partitions.
    pub cursors: OnceLock<fn(Log) -> EraseFuture<()>>,
    /// Erases removed records in the store. The last tiered storage that has started sets it.
    pub store: Mutex<Option<StoreEraser>>,
}

impl Log {
    /// Waits until all records that were trimmed, deleted, expired or compacted away before the call have
    /// left the log's files, its shared tail and its store. So have the names of deleted partitions.
    /// Otherwise that takes up to [`purge_within_ms`](crate::MaintenanceConfig::purge_within_ms). A record
    /// counts as expired once retention has moved the log start offset past it.
    ///
    /// Appends and reads continue meanwhile, and all other records keep their offsets and timestamps. The
    /// call replaces the WAL files and manifests, and rewrites each segment and object that holds a removed
    /// record. It deletes objects without the store's grace period. A compaction rewrites each compacted
    /// partition that has changed since the last such call of this process, twice if it has tombstones: first
    /// for their values, on disk and in the store. So remove all records first, and then erase once. Even
    /// without `compact`, the store's copy of a partition is compacted if its copy on disk was.
    ///
    /// It never changes a backup. [`Erased::remains`] names the kinds of copy that it could not reach. It
    /// does not cover a broker's object store, the object WAL, cursors in etcd, or the messages that your
    /// program has logged. A replica's batches are not cut, so trim a replica to the end of a batch. A topic
    /// keeps its last record. A segment of 0.1.4 or earlier can keep the name of a deleted partition that had
    /// no record in it.
    ///
    /// ```
    /// # use thalweg::*;
    /// # let engine = Engine::open_in_memory(Config::small("unused"))?;
    /// # engine.create("account/alice", Default::default())?;
    /// engine.delete("account/alice")?;
    /// let erased = engine.erase(detail::EraseOptions { compact: true, ..Default::default() })?;
    /// assert!(erased.remains.contains(&detail::Remains::Backups));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// [`EraseError`] on a full disk, if the store is down or refuses a deletion, and if the log closes. A
    /// disk that hangs fails the call after `commit.io_timeout_ms`, and so does a running backup that needs a
    /// file that long.
    pub fn erase(&self, options: EraseOptions) -> Result<Erased, EraseError> {
        if self.links().iter().any(|link| link.mailbox.is_driven_here()) {
            return Err(AppendError::WouldWaitForItself.into());
        }
        block_on(self.erase_async(options))
    }

    /// As [`erase`](Self::erase), for any executor. Dropping the future leaves the erasure incomplete.
    ///
    /// # Errors
    /// As `erase`.
    pub async fn erase_async(&self, options: EraseOptions) -> Result<Erased, EraseError> {
        self.check_process()?;
        let Some(guest) = self.guest() else { return self.erase_here(options, false).await };
        // The owner may be a program without subscriptions.
        let erase_cursors = self.extension::<Erasers>().cursors.get().copied();
        if let Some(erase_cursors) = erase_cursors.filter(|_| self.partition(CURSORS_PARTITION).is_ok()) {
            erase_cursors(self.clone()).await?;
        }
        let call = Call::Erase { options, has_erased_cursors: erase_cursors.is_some() };
        guest.ask(self, call, reply!(Reply::Erased(erased) => erased)).await
    }

    pub(super) async fn erase_here(
        &self,
        options: EraseOptions,
        has_erased_cursors: bool,
    ) -> Result<Erased, EraseError> {
        let (erasers, mut erased) = (self.extension::<Erasers>(), Erased::default());
        erased.remains.extend([Remains::Backups, Remains::Readers, Remains::FreedBlocks]);
        let cursors = self.partition(CURSORS_PARTITION).ok().map(|partition| partition.id());
        match (cursors, erasers.cursors.get()) {
            _ if has_erased_cursors => {}
            (Some(_), Some(erase_cursors)) => erase_cursors(self.clone()).await?,
            (Some(_), None) => _ = erased.remains.insert(Remains::Cursors),
            (None, _) => {}
        }
        let (cursors, mut stored) = (cursors.filter(|_| !erased.remains.contains(&Remains::Cursors)), None);
        let erase_store = lock(&erasers.store).clone();
        if let Some(erase_store) = erase_store {
            stored = Some(self.erase_in_store(&erase_store, options, &mut erased).await?);
        } else if let Some(reason) = self.tiered_refusal() {
            return Err(AppendError::NotOwner(reason).into());
        } else if self.data_dir().is_some_and(|it| !matches!(store_url(it), Ok(None))) {
            // The store may still have a partition that was deleted.
            return Err(EraseError::NoTieredStorage);
        }
        let disk = self.erase_shards(options, cursors, stored).await?.erased;
        erased.rewritten_bytes += disk.rewritten_bytes;
        erased.remains.extend(disk.remains);
        Ok(erased)
    }

    /// Erases the store's copy. Returns how far each tiered partition may then be compacted on disk.
    async fn erase_in_store(
        &self,
        erase_store: &StoreEraser,
        options: EraseOptions,
        erased: &mut Erased,
    ) -> Result<BTreeMap<PartitionId, Offset>, EraseError> {
        let mut sealed_ends = BTreeMap::new();
        // A tiered partition is compacted on disk only in whole runs that the store has. So the records
        // must be sealed before the store takes them.
        if options.compact {
            let sealed = self.erase_shards(EraseOptions::default(), None, Some(BTreeMap::new())).await?;
            erased.rewritten_bytes += sealed.erased.rewritten_bytes;
            sealed_ends = sealed.ends;
        }
        let run = async |options| {
            let store = erase_store(options).await.map_err(|error| self.ended().map_or(error, Into::into))?;
            let stored_end = |id| store.ends.get(id).copied().unwrap_or_default();
            let ends = sealed_ends.iter().map(|(id, end)| (*id, stored_end(id).min(*end)));
            Ok::<_, EraseError>((BTreeMap::from_iter(ends), store.erased.remains))
        };
        // The values leave both copies before a tombstone leaves either. A replay that begins after a
        // tombstone is dropped is not told of it, and so must not find its value in the other copy.
        if !sealed_ends.is_empty() && !options.keep_tombstones {
            let values_only = EraseOptions { keep_tombstones: true, ..options };
            let (ends, _) = run(values_only).await?;
            let disk = self.erase_shards(values_only, None, Some(ends)).await?;
            erased.rewritten_bytes += disk.erased.rewritten_bytes;
        }
        let (ends, remains) = run(options).await?;
        erased.remains.extend(remains);
        Ok(ends)
    }

    async fn erase_shards(
        &self,
        options: EraseOptions,
        cursors: Option<PartitionId>,
        stored: Option<BTreeMap<PartitionId, Offset>>,
    ) -> Result<ErasedPart, EraseError> {
        let (stored, mut all) = (stored.map(Arc::new), ErasedPart::default());
        let tickets = Vec::from_iter(self.links().iter().map(|link| {
            let call = EraseCall { options, cursors, stored: stored.clone(), result: OnceLock::new() };
            Ticket::query(&link.mailbox, |slot| QueryRequest::Erase(Arc::new(call), slot))
        }));
        for ticket in tickets {
            let part = ticket.await.ok_or_else(|| self.ended().unwrap_or(AppendError::Closed))??;
            all.erased.rewritten_bytes += part.erased.rewritten_bytes;
            all.erased.remains.extend(part.erased.remains);
            all.ends.extend(part.ends);
        }
        Ok(all)
    }
}
