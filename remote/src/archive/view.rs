//! Views and read-only engines that read through to the log's store.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use thalweg::internal::{
    OpenArchive, RemoteFetch, RemoteLog, StoreRecord, StoreRole, ViewExt, set_default_archive, store_url,
};
use thalweg::{AttachError, LogView, Offset, PartitionId};
use thalweg_io::mutex::lock;

use super::bucket::open_store;
use super::copied::CopiedManifest;
use crate::opening::absolute_url;
use crate::store::ObjectStore;
use crate::threads::Threads;
use crate::tier::manifest::local_copy::{MANIFEST_COPY, last_copied, read_copied};
use crate::tier::read_only::{Client, ReadOnlyTier};

/// As [`LogView::open`], but the view also reads the records that have left the disk, from the store that the
/// data directory has recorded. Credentials come from the cloud's usual sources, and need to allow only
/// reading and listing.
///
/// A process has one view of each log. While you keep this one, every [`SharedReader`](thalweg::SharedReader)
/// and [`NamedReader`](thalweg::NamedReader) of the log therefore reads the store too.
///
/// The view starts no thread and sends no request until a read needs the store, so descriptions and the
/// records on disk are available during an outage. It writes nothing to the store. It sees the store's
/// retention within a second, and at once after a [`refresh`](LogView::refresh). If the store fails or is
/// another log's, the read fails with [`FetchError::History`](thalweg::FetchError::History).
///
/// While it reads the store, the view lists it once a second. During an outage, such a read fails within
/// about 30 s, and a shared or named reader's `try_next` and `seek` block until then. The view also refuses
/// an older copy of its store. After the log has moved to another store, open the view again.
///
/// A partition's `info` covers the store, but `describe` and `watermarks` cover only the disk. Unlike a
/// program, a broker may turn tiering off while some records are only in the store. The view then finds those
/// through the directory's copy of the manifest.
///
/// ```
/// # let dir = tempfile::tempdir()?;
/// # let data = dir.path().join("data");
/// # let engine = thalweg::Engine::open(thalweg::Config::small(&data))?;
/// # engine.create("ticks", Default::default())?.append("101.5").wait()?;
/// let view = thalweg_remote::open_view(&data)?;
/// for record in view.partition("ticks")?.read(thalweg::ReadFrom::Earliest).to_end().records() {
///     println!("{:?}", record?);
/// }
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// # Errors
/// As [`LogView::open`].
pub fn open_view(data_dir: impl AsRef<Path>) -> Result<LogView, AttachError> {
    open_view_of(data_dir.as_ref(), Source::Recorded)
}

/// As [`open_view`], with the store at `url`: for a broker's directory, or where this process reaches the
/// store by another address. It replaces the store of the process's view.
///
/// # Errors
/// As [`LogView::open`]. The first read that needs the store reports an invalid URL.
pub fn open_view_with(data_dir: impl AsRef<Path>, url: &str) -> Result<LogView, AttachError> {
    open_view_of(data_dir.as_ref(), Source::at(url))
}

/// As [`open_view_with`], from any source.
///
/// # Errors
/// As [`LogView::open`].
pub fn open_view_of(data_dir: &Path, source: Source) -> Result<LogView, AttachError> {
    let (view, replaces) = (LogView::open(data_dir)?, !matches!(source, Source::Recorded));
    view.set_archive(&source.opener(), replaces).map(|()| view)
}

/// Makes every view, reader and read-only engine that this process opens from now on read its log's store, as
/// [`open_view`] does. It costs nothing until a read needs a store.
pub fn read_archives() {
    Source::Recorded.make_default();
}

/// Where a log's store is.
#[derive(Clone)]
pub enum Source {
    /// At the URL that the data directory has recorded, if any.
    Recorded,
    /// At this URL.
    Url(String),
    /// It is this one, which a forked child must not use.
    Store(Arc<dyn ObjectStore>),
}

impl Source {
    /// The store at a URL or a path. A path keeps its meaning if the working directory changes.
    #[must_use]
    pub fn at(url: &str) -> Source {
        Source::Url(absolute_url(url).unwrap_or_else(|_| url.to_owned()))
    }

    /// As [`read_archives`]. Only the first call has an effect.
    pub fn make_default(self) {
        set_default_archive(self.opener());
    }

    pub(crate) fn opener(self) -> OpenArchive {
        Arc::new(move |data_dir, identity| {
            let (source, data_dir) = (self.clone(), data_dir.to_owned());
            let stored = Mutex::new(CopiedManifest::new(data_dir.join(MANIFEST_COPY), identity));
            Arc::new(LazyTier { source, data_dir, identity, started: Mutex::default(), stored })
        })
    }
}

/// Starts a tier for the first fetch that needs one.
struct LazyTier {
    source: Source,
    data_dir: PathBuf,
    identity: u128,
    started: Mutex<Option<Started>>,
    stored: Mutex<CopiedManifest>,
}

struct Started {
    tier: ReadOnlyTier,
    /// The URL that the data directory had recorded, if the tier follows that.
    recorded: Option<String>,
    _threads: Threads,
}

impl LazyTier {
    /// Whether the directory's copy of the manifest describes the store that this tier reads.
    fn reads_own_store(&self) -> bool {
        let recorded = store_url(&self.data_dir).ok().flatten();
        recorded.is_some_and(|own| !matches!(&self.source, Source::Url(url) if *url != own))
    }

    /// None if the log has no known store.
    fn tier(&self) -> Result<Option<ReadOnlyTier>, Box<dyn std::error::Error>> {
        let mut started = lock(&self.started);
        let recorded =
            if matches!(self.source, Source::Recorded) { store_url(&self.data_dir)? } else { None };
        if let Some(started) = &*started {
            // The earlier store would lack later partitions and trims.
            if started.recorded != recorded {
                return Err(
                    "the log has moved to another store; close its views and readers, and open them again"
                        .into(),
                );
            }
            return Ok(Some(started.tier.clone()));
        }
        let store = match (&self.source, &recorded) {
            (Source::Store(store), _) => store.clone(),
            (Source::Url(url), _) | (Source::Recorded, Some(url)) => open_store(url)?,
            (Source::Recorded, None) => return Ok(None),
        };
        let copied = last_copied(&self.data_dir.join(MANIFEST_COPY))?;
        let is_owner = StoreRecord::read(&self.data_dir)?.is_none_or(|it| it.role == StoreRole::Owner);
        let known =
            (!is_owner).then(|| read_copied(&self.data_dir.join(MANIFEST_COPY)).unwrap_or_default().into());
        let client = Client::Directory { identity: self.identity, copied, known };
        let (tier, threads) = ReadOnlyTier::start(store, client)?;
        *started = Some(Started { tier: tier.clone(), recorded, _threads: threads });
        Ok(Some(tier))
    }
}

impl RemoteLog for LazyTier {
    fn fetch(&self, fetch: RemoteFetch) {
        let uses_copy = !fetch.is_probe() || self.reads_own_store();
        let Some(fetch) = (if uses_copy { lock(&self.stored).answer(fetch) } else { Some(fetch) }) else {
            return;
        };
        match self.tier() {
            Ok(Some(tier)) => tier.fetch(fetch),
            // Dropping the fetch tells the reader that the records are not on disk.
            Ok(None) => {}
            Err(error) => fetch.fail(format!("cannot open the store: {error}")),
        }
    }

    fn expire(&self) {
        lock(&self.stored).expire();
        lock(&self.started).iter().for_each(|started| started.tier.expire());
    }

    fn has_records_before(&self, partition: PartitionId, local_start: Offset) -> bool {
        lock(&self.stored).has_records_before(partition, local_start)
    }
}
