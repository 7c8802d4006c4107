//! Reads a log's uploaded records from its store alone.

use std::sync::Arc;
use std::time::Duration;

use thalweg::internal::StoredLog;
use thalweg::{Engine, Partition, PartitionInfo};
use thalweg_io::fork::ProcessLocal;
use tokio::time::{Instant, sleep};

use crate::opening::{OpenError, absolute_url};
use crate::store::{self, ObjectStore};
use crate::threads::{Threads, block_on};
use crate::tier::TierError;
use crate::tier::read_only::{Client, MANIFEST_AGE_MAX, ReadOnlyTier, is_latest};

/// The longest pause between two polls of an idle store, which then takes 8,640 listings a day.
const POLL_PAUSE_MAX: Duration = Duration::from_secs(10);
/// The pause is the time for which the store has not changed, divided by this.
const IDLE_TIME_PER_PAUSE: u32 = 10;

/// Why an [`Archive`] cannot be opened or refreshed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ArchiveError {
    /// The URL leads to no store.
    #[error(transparent)]
    Url(#[from] OpenError),
    /// The store has failed, or its manifest is corrupt.
    #[error(transparent)]
    Store(#[from] TierError),
    /// Nothing has been uploaded to the store.
    #[error(
        "{0}: the store has no uploaded records; check the URL and its prefix. A broker keeps diskless \
         topics below /diskless or /stateless"
    )]
    Empty(String),
    /// The store has no such partition. It learns of a partition with the first upload.
    #[error("there is no partition {0:?} in the store")]
    NoSuchPartition(String),
    /// The archive was inherited through `fork`.
    #[error("the archive belongs to the parent of this forked process; open it again")]
    Forked,
    /// Its threads cannot be started.
    #[error("cannot start the archive's threads: {0}")]
    Threads(std::io::Error),
}

/// The records that a log has uploaded, read from its store alone, on any machine. It writes nothing, so its
/// credentials need to allow only reading and listing. It needs no async runtime, and is cheap to clone.
///
/// Its partitions are ordinary [`Partition`]s that refuse appends and changes. Each ends with the last upload
/// that the archive knows of. [`refresh`](Self::refresh) finds later ones, and so does a reader that waits at
/// the end. For it, the archive polls the store every second, and up to every 10 s once the store is idle. An
/// atomic append may be uploaded in parts. The ids of the partitions are not those of the data directory.
///
/// It shows a deleted partition until the writer has dropped it from the store, and has no named positions.
///
/// A broker's store can be read too: its partitions hold Kafka's batches as opaque records, which only the
/// commands decode. For hybrid and diskless topics, append `/diskless` or `/stateless` to the URL's path.
/// The archive leaves out the records that are still in WAL objects.
///
/// Keep the archive while you read its partitions: their readers end when the last clone is dropped. A forked
/// child has to open its own.
///
/// ```no_run
/// use thalweg::ReadFrom;
///
/// let archive = thalweg_remote::Archive::open("s3://market/ticks")?;
/// for info in archive.partitions()? {
///     let count = archive.partition(&info.name)?.read(ReadFrom::Earliest).to_end().records().count();
///     println!("{} has {count} records", info.name);
/// }
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone)]
pub struct Archive(Arc<ProcessLocal<Running>>);

struct Running {
    log: StoredLog,
    tier: ReadOnlyTier,
    // The shard ends first, so that fetches in flight say that it is closed.
    _engine: Engine,
    _threads: Threads,
}

impl Archive {
    /// Opens the store at `url`, and loads its manifest. `url` is the path of a directory, or a URL that
    /// [`store::open`] takes.
    ///
    /// # Errors
    /// [`ArchiveError`].
    pub fn open(url: &str) -> Result<Archive, ArchiveError> {
        Archive::with_store(open_store(url)?)
    }

    /// As [`open`](Self::open), for a store with keys of its own. The archive retries failed requests.
    ///
    /// # Errors
    /// [`ArchiveError`].
    pub fn with_store(store: Arc<dyn ObjectStore>) -> Result<Archive, ArchiveError> {
        let (log, engine) =
            StoredLog::start().map_err(|error| ArchiveError::Threads(std::io::Error::other(error)))?;
        let (tier, threads) =
            ReadOnlyTier::start(store, Client::Stored(log.clone())).map_err(ArchiveError::Threads)?;
        tier.runtime().spawn(follow_uploads(tier.clone(), log.clone()));
        let running = Running { log, tier, _engine: engine, _threads: threads };
        let archive = Archive(Arc::new(ProcessLocal::new(running)));
        archive.refresh()?;
        if archive.0.tier.catalog().number == 0 {
            return Err(ArchiveError::Empty(archive.0.tier.url().to_owned()));
        }
        Ok(archive)
    }

    /// Updates the partitions with all uploads, trims and deletions that were complete before the call.
    ///
    /// # Errors
    /// [`ArchiveError::Store`]; [`ArchiveError::Forked`].
    pub fn refresh(&self) -> Result<(), ArchiveError> {
        if self.0.is_inherited() {
            return Err(ArchiveError::Forked);
        }
        let tier = self.0.tier.clone();
        let reload = self.0.tier.runtime().spawn(async move {
            let now = Instant::now();
            tier.reload(now, now).await
        });
        Ok(block_on(reload).map_err(|_| TierError::Stopped)??)
    }

    /// Refreshes the archive, and lists its partitions, sorted by name.
    ///
    /// # Errors
    /// As [`refresh`](Self::refresh).
    pub fn partitions(&self) -> Result<Vec<PartitionInfo>, ArchiveError> {
        self.refresh()?;
        let catalog = self.0.tier.catalog();
        let latest = catalog.partitions.values().filter(|entry| is_latest(&catalog, entry));
        let all = Vec::from_iter(latest.map(|entry| self.0.log.partition(entry.meta.id, &entry.meta.name)));
        drop(catalog);
        let mut infos = Vec::from_iter(all.iter().filter_map(|partition| partition.describe().wait()));
        infos.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(infos)
    }

    /// Refreshes the archive, and returns the partition `name`.
    ///
    /// # Errors
    /// As [`refresh`](Self::refresh); [`ArchiveError::NoSuchPartition`].
    pub fn partition(&self, name: &str) -> Result<Partition, ArchiveError> {
        self.refresh()?;
        let id = self.0.tier.catalog().of_name(name).map(|entry| entry.meta.id);
        Ok(self.0.log.partition(id.ok_or_else(|| ArchiveError::NoSuchPartition(name.to_owned()))?, name))
    }
}

impl std::fmt::Debug for Archive {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Archive({:?})", self.0.tier.url())
    }
}

pub(super) fn open_store(url: &str) -> Result<Arc<dyn ObjectStore>, OpenError> {
    Ok(store::url::open_read_only(&absolute_url(url)?)?)
}

/// Polls the store while a reader waits. Readers wait out an outage, and fail after any other error.
async fn follow_uploads(tier: ReadOnlyTier, log: StoredLog) {
    let (mut version, mut changed_at, mut polled_at) = (0, Instant::now(), Instant::now());
    loop {
        sleep(MANIFEST_AGE_MAX).await;
        let now = Instant::now();
        if std::mem::replace(&mut version, tier.catalog().number) != version {
            changed_at = now;
        }
        let pause = ((now - changed_at) / IDLE_TIME_PER_PAUSE).min(POLL_PAUSE_MAX);
        if now - polled_at < pause || !log.has_waiting().await {
            continue;
        }
        polled_at = now;
        match tier.reload(now, now).await {
            Err(TierError::Store(error)) if error.is_retryable() => {}
            Err(error) => _ = log.fail_waiting(error.to_string()).await,
            Ok(()) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use std::any::Any;

    use futures_util::FutureExt;
    use thalweg::{Config, Offset, PartitionConfig, ReadFrom};
    use tokio::runtime::Handle;
    use tokio::sync::mpsc;

    use super::*;
    use crate::store::{Hook, Hooked, Memory, Request, StoreError, StoreFuture};
    use crate::tier::{Tier, TierConfig};

    /// Reports the time of each request.
    struct Timed(mpsc::UnboundedSender<Instant>);

    impl Hook for Timed {
        async fn handle<T: Any + Send>(
            &self,
            _: Request<'_>,
            send: StoreFuture<'_, T>,
        ) -> Result<T, StoreError> {
            _ = self.0.send(Instant::now());
            send.await
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_follower_backs_off_while_the_store_is_idle_and_is_prompt_after_an_upload() {
        let (store, writer) =
            (Arc::new(Memory::default()), Engine::open_in_memory(Config::small("w")).unwrap());
        let copy = Arc::new(Memory::default());
        let uploads = Tier::start(&writer, store.clone(), copy, TierConfig::default(), false).unwrap();
        let p = writer.create("p", PartitionConfig::default().with_tiered(true)).unwrap();
        let upload = || {
            p.append("record").wait().unwrap();
            block_on(uploads.flush()).unwrap();
        };
        upload();
        let ((log, _engine), (sender, mut requests)) =
            (StoredLog::start().unwrap(), mpsc::unbounded_channel());
        let timed = Hooked::new(store, Timed(sender));
        let tier = ReadOnlyTier::on(Handle::current(), timed, Client::Stored(log.clone())).unwrap();
        let began = Instant::now();
        tier.reload(began, began).await.unwrap();
        let stored = log.partition(tier.catalog().of_name("p").unwrap().meta.id, "p");
        let mut reader = stored.read(ReadFrom::Offset(Offset(1)));
        assert!(reader.next_batch().now_or_never().is_none());
        tokio::spawn(follow_uploads(tier, log));

        let mut count = 0;
        while requests.recv().await.unwrap() < began + Duration::from_hours(24) {
            count += 1;
        }
        assert!((8000..10_000).contains(&count), "{count} requests in a day");

        upload();
        assert_eq!(reader.next_batch().await.unwrap().unwrap().end_offset(), Offset(2));
        assert!(reader.next_batch().now_or_never().is_none());
        while requests.try_recv().is_ok() {}
        let (first, second) = (requests.recv().await.unwrap(), requests.recv().await.unwrap());
        assert_eq!(second - first, MANIFEST_AGE_MAX);
    }
}
