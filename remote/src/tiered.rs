//! Opens a log together with its object store, and records that store in the data directory.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use thalweg::internal::{LogExt, STORE_NAME, store_url};
use thalweg::{Config, Engine};
use thalweg_io::small_file;

use crate::redact;
use crate::store::{self, Folder, ObjectStore, RetryConfig, RetryingStore, StoreOptions};
use crate::threads::block_on;
use crate::tier::handle::embed;
use crate::tier::{StartError, Tier, TierConfig};

/// The folder in a data directory that has the local copy of the remote manifest.
pub const MANIFEST_COPY: &str = "history";
/// A broker's directory has this partition.
const BROKER_METADATA: &str = "broker/metadata";
/// A cluster's node has this file, and may lack that partition.
const NODE_IDENTITY: &str = "cluster.json";
/// What a path must not have in a `file:` URL.
const ESCAPED: &AsciiSet = &CONTROLS.add(b'%').add(b'?').add(b'#');

/// Why a log did not open with its store. No message shows a credential.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OpenError {
    /// The data directory did not open.
    #[error(transparent)]
    Engine(#[from] thalweg::OpenError),
    /// The URL leads to no store.
    #[error(transparent)]
    Url(#[from] store::OpenError),
    /// A setting is invalid, the store cannot be reached, or it does not belong to this data directory.
    #[error(transparent)]
    Start(#[from] StartError),
    /// This log cannot use this store.
    #[error("{0}")]
    Refused(&'static str),
    /// A file in the data directory cannot be read or written.
    #[error("{path}: {source}")]
    Io {
        /// The file or folder.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
}

fn failed_at(path: PathBuf) -> impl FnOnce(io::Error) -> OpenError {
    |source| OpenError::Io { path, source }
}

/// Opens a log whose `tiered` partitions continue in an object store. It needs no async runtime.
///
/// ```
/// # let dir = tempfile::tempdir()?;
/// # let config = thalweg::Config::small(dir.path().join("data"));
/// # let url = &format!("file://{}/bucket", dir.path().display());
/// let engine = thalweg_remote::open(config, url)?; // such as "s3://bucket/ticks"
/// let mut settings = thalweg::PartitionConfig { tiered: true, ..Default::default() };
/// settings.retention.age_max_ms = Some(3_600_000); // an hour on disk
/// settings.store_retention.age_max_ms = Some(365 * 86_400_000); // a year in all
/// engine.open_or_create("ticks", settings)?.append_blocking("101.25")?;
/// engine.close()?; // uploads the rest
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// `url` is the path of a directory, or a URL that [`store::open`] takes. Credentials come from the
/// environment, and a URL that has some is refused. Each log needs a store, or a prefix, of its own.
///
/// Reads, `trim`, deletion, retention, compaction and `info` cover the disk and the store. [`status`] shows
/// the backlog and the last error, and [`upload`] does not wait until an upload is due.
///
/// # During an outage
/// The log opens, unless it has never met the store. Reads of records that have left the disk fail, and so
/// does `trim`. [`Engine::close`] gives up after 10 s without an upload, and the records stay on disk.
///
/// Appends go on until the backlog reaches `backlog_bytes_max` or `backlog_age_max_ms` of the [`TierConfig`],
/// which is checked at least every 2 s. Appends to the partitions that have a backlog then wait, and so do
/// their flushes. An atomic append waits as a whole, and an appender fills its buffer. `try_submit` and
/// `within` refuse. Other partitions go on, unless they follow an atomic append that waits.
///
/// The wait ends when uploads or a deletion shrink the backlog, or when the log is closed, which stores the
/// waiting appends. If another log has taken the store over, they fail with `UploadsStopped` instead.
///
/// # The directory and its store
/// The directory records the URL, for readers and for the `thalweg log` commands.
///
/// | Case | What happens |
/// |---|---|
/// | The whole store has moved | Give its new URL. |
/// | The store is empty, or an older copy | Refused. Run `thalweg tier begin` or `thalweg tier accept`. |
/// | The store belongs to another log | Refused. `thalweg recover` takes it over for a new directory. |
/// | The directory is restored from a backup | Refused. Run `thalweg tier accept` or `thalweg tier begin`. |
/// | The directory was copied | Refused if the original is still at its path. Else it takes the store over. |
/// | [`Engine::open`] opens it | Nothing is uploaded, and whatever needs the store fails. |
///
/// # Errors
/// [`OpenError`], also if the store has no atomic conditional create.
///
/// [`status`]: crate::status
/// [`upload`]: crate::upload
pub fn open(config: Config, url: &str) -> Result<Engine, OpenError> {
    open_with(config, url, TierConfig::default())
}

/// As [`open`], with other settings for uploads, the backlog and the cache.
///
/// # Errors
/// [`OpenError`].
pub fn open_with(config: Config, url: &str, tier: TierConfig) -> Result<Engine, OpenError> {
    tier.validate().map_err(StartError::from)?;
    let (url, store) = open_store(url)?;
    let mut engine = Engine::open(config)?;
    attach_store(&mut engine, &url, store, tier)?;
    Ok(engine)
}

/// As [`open_with`], for an engine that is open for writing already.
///
/// # Errors
/// [`OpenError`]. The engine stays open, without a store.
pub fn attach(engine: &mut Engine, url: &str, tier: TierConfig) -> Result<(), OpenError> {
    data_dir(engine)?;
    let (url, store) = open_store(url)?;
    attach_store(engine, &url, store, tier)
}

/// As [`attach`], with the store that the data directory has recorded. Returns false if it has none, is
/// open read-only, or is a broker's.
///
/// # Errors
/// [`OpenError`], also for a copy of the directory, which would take the store from the original.
pub fn attach_recorded(engine: &mut Engine, tier: TierConfig) -> Result<bool, OpenError> {
    let Ok(data_dir) = &data_dir(engine) else { return Ok(false) };
    let Some(url) = store_url(data_dir).map_err(failed_at(data_dir.join(STORE_NAME)))? else {
        return Ok(false);
    };
    if !is_recorded(data_dir, &url) {
        return Err(OpenError::Refused(
            "the data directory was copied or moved since it last used its object store. If it replaces the \
             original, give the store's URL once. To test a copy, give it a copy of the store",
        ));
    }
    attach(engine, &url, tier).map(|()| true)
}

/// The URL of a store that is given as a URL or as the path of a directory.
///
/// # Errors
/// [`OpenError`].
pub fn absolute_url(url: &str) -> Result<String, OpenError> {
    if url.contains("://") {
        return Ok(url.to_owned());
    }
    // A mistyped URL or a connection string must not become the name of a directory.
    if url.is_empty() || url.split('/').next().is_some_and(|first| first.contains([':', '='])) {
        return Err(OpenError::Refused(
            "the store must be the path of a directory, or begin with file:///, s3://, gs:// or azblob://",
        ));
    }
    let path = std::path::absolute(url).map_err(failed_at(".".into()))?;
    let path = path.to_str().ok_or(OpenError::Refused("the store's path is not valid UTF-8"))?;
    Ok(format!("file://{}", utf8_percent_encode(path, ESCAPED)))
}

fn open_store(url: &str) -> Result<(String, Arc<dyn ObjectStore>), OpenError> {
    let url = absolute_url(url)?;
    let store = store::open(&url, &StoreOptions::default())?;
    check_recordable(&url)?;
    let retrying = RetryingStore::new(store, RetryConfig::default()).expect("the defaults are valid");
    Ok((url, Arc::new(retrying)))
}

fn check_recordable(url: &str) -> Result<(), OpenError> {
    if redact::setting("url", url) == url && !url.contains(char::is_control) {
        return Ok(());
    }
    Err(OpenError::Refused(
        "the store's URL has a credential or a control character. Credentials come from the environment",
    ))
}

fn data_dir(engine: &Engine) -> Result<PathBuf, OpenError> {
    let writable = engine.data_dir().map(Path::to_owned);
    let is_node = writable.as_ref().is_some_and(|it| small_file::exists(it, NODE_IDENTITY));
    if is_node || engine.partition(BROKER_METADATA).is_ok() {
        return Err(OpenError::Refused("the data directory is a broker's: give the broker a store.url"));
    }
    writable.ok_or(OpenError::Refused("only a data directory that is open for writing can use a store"))
}

/// As [`attach`], with the store at `url` opened by the caller.
///
/// # Errors
/// [`OpenError`].
pub fn attach_store(
    engine: &mut Engine,
    url: &str,
    store: Arc<dyn ObjectStore>,
    config: TierConfig,
) -> Result<(), OpenError> {
    let data_dir = data_dir(engine)?;
    if has_original(&data_dir, url) {
        return Err(OpenError::Refused(
            "the data directory is a copy, and its original still uses this object store. To replace the \
             original, first move or delete it; the file STORE has its path. To test a copy, give it a copy \
             of the store",
        ));
    }
    let folder = data_dir.join(MANIFEST_COPY);
    let copy = Folder::open_journaled(&folder).map_err(failed_at(folder))?;
    let tier = Tier::start(engine, store, Arc::new(copy), config, false)?;
    if tier.version() == 0 {
        // Claim a new store at once: a second log is then refused, and this one can open during an outage.
        block_on(tier.refresh()).map_err(StartError::from)?;
    }
    record_store(&data_dir, url)?;
    embed(engine, tier, data_dir);
    Ok(())
}

/// The file that records a store, up to the directory's path. The inode tells a directory from its copies.
fn record(data_dir: &Path, url: &str) -> io::Result<Vec<u8>> {
    Ok(format!("{url}\ninode={}\n", fs::metadata(data_dir)?.ino()).into_bytes())
}

fn is_recorded(data_dir: &Path, url: &str) -> bool {
    let found = small_file::read(data_dir, STORE_NAME).unwrap_or_default();
    record(data_dir, url).is_ok_and(|own| found.starts_with(&own))
}

/// Whether this is a copy of a directory that is still in its place, and uses the store at `url`.
fn has_original(data_dir: &Path, url: &str) -> bool {
    let found = small_file::read(data_dir, STORE_NAME).unwrap_or_default();
    let path = found.splitn(3, |byte| *byte == b'\n').nth(2).unwrap_or_default();
    !is_recorded(data_dir, url) && is_recorded(Path::new(OsStr::from_bytes(path)), url)
}

/// Records that a data directory uses the store at `url`.
///
/// # Errors
/// [`OpenError`].
pub fn record_store(data_dir: &Path, url: &str) -> Result<(), OpenError> {
    check_recordable(url)?;
    let written = record(data_dir, url).and_then(|mut own| {
        own.extend(std::path::absolute(data_dir)?.as_os_str().as_bytes());
        let is_current = small_file::read(data_dir, STORE_NAME).is_ok_and(|it| it == own);
        if is_current { Ok(()) } else { small_file::replace(data_dir, STORE_NAME, &own) }
    });
    // A full disk must not keep a renamed log from its store, which is what frees space.
    if is_recorded(data_dir, url) { Ok(()) } else { written.map_err(failed_at(data_dir.join(STORE_NAME))) }
}
