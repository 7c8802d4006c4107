//! Opens a log together with its object store, and records that store in the data directory.

mod attachment;
mod closing;
mod files;
mod give_up;
mod state;
mod takeover;

use std::path::{Path, PathBuf};

use thalweg::config::Access;
use thalweg::internal::{LogExt, is_shared_handle, open_shared};
use thalweg::{Config, Engine, Log};
use thalweg_io::small_file;

pub use self::attachment::Attachment;
use self::attachment::is_old_backup;
use self::give_up::go_local;
pub use self::give_up::{give_up, has_given_up};
use self::state::{Recorded, State};
pub use self::takeover::{open_or_recover, take_over, take_over_accepting_loss};
use crate::opening::failed_at;
pub use crate::opening::{OpenError, absolute_url};
use crate::redact;
use crate::tier::handle::embedded_status;
pub use crate::tier::manifest::local_copy::MANIFEST_COPY;
use crate::tier::{TierConfig, TierStatus};

/// A broker's directory has this partition.
const BROKER_METADATA: &str = "broker/metadata";
/// A cluster's node has this file, and may lack that partition.
const NODE_IDENTITY: &str = "cluster.json";
const OLD_BACKUP: &str = "this data directory comes from a backup of a release before 0.3.0, which does not \
    record its object store. That store may have later records. Open the log with the store's URL, and call \
    `take_over` or `give_up` (in Python and C: `take_over_store`, `give_up_store`)";

/// Opens a log whose `tiered` partitions continue in an object store. It needs no async runtime.
///
/// ```
/// # let dir = tempfile::tempdir()?;
/// # let config = thalweg::Config::small(dir.path().join("data"));
/// # let url = &format!("file://{}/bucket", dir.path().display());
/// let engine = thalweg_remote::open(config, url)?; // such as "s3://bucket/ticks"
/// let settings = thalweg::PartitionConfig::default()
///     .with_tiered(true)
///     .with_retention_age_max_ms(Some(3_600_000)) // an hour on disk
///     .with_store_retention_age_max_ms(Some(365 * 86_400_000)); // a year in all
/// engine.open_or_create("ticks", settings)?.append_blocking("101.25")?;
/// engine.close()?; // uploads the rest
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// `url` is the path of a directory, or a URL that [`store::open`] takes. Credentials come from the
/// environment, and a URL that has some is refused. Each log needs a store, or a prefix, of its own. An
/// engine has at most one tier and one object WAL at a time. A partition cannot turn `tiered` off while some
/// of its records are only in the store.
///
/// All processes of a [shared log](Access) must give the same URL. Its owner uploads, and only that process
/// has a [`status`], or can call [`upload`].
///
/// Reads, `trim`, deletion, retention, compaction and `info` cover the disk and the store. [`status`] shows
/// the backlog and the last error, and [`upload`] does not wait until an upload is due.
///
/// # While the store is in trouble
/// The log opens within 5 s, whether the network is down, a key is missing or revoked, or a mount is absent.
/// [`status`] says why uploads wait, and they start by themselves once the trouble ends. A store that is a
/// directory is created only for a log that has never had one.
///
/// Reads of records that have left the disk fail, and a `trim` reaches the store later.
/// [`Engine::close`] gives up when no byte has moved for 10 s, and the records stay on disk.
///
/// Appends go on until the backlog reaches `backlog_bytes_max` of the [`TierConfig`],
/// which is checked at least every 2 s. Appends to the partitions that have a backlog then wait, and so do
/// their flushes. An atomic append waits as a whole, and an appender fills its buffer. `try_submit` and
/// `within` refuse. Other partitions go on, unless they follow an atomic append that waits. The waiting
/// appends may hold 1 GiB, and further ones fail.
///
/// The wait ends when uploads or a deletion shrink the backlog, or when the log is closed, which stores the
/// waiting appends. If another log has taken the store over, they fail with `NotOwner` instead.
///
/// # The directory and its store
/// The directory and its backups record the URL. A directory owns the store if it is the very directory that
/// last wrote there, and is not older than the store. Any other directory opens too, and reads. It changes
/// nothing in the store, and keeps its tiered records on disk. It refuses to append to a tiered partition,
/// and to create, configure, trim or delete one, with [`NotOwner`](thalweg::AppendError::NotOwner), until
/// the program calls [`take_over`] or [`give_up`].
///
/// | Case | What happens |
/// |---|---|
/// | The directory was renamed, or its volume is mounted elsewhere | It is still the owner. |
/// | The whole store has moved | Give its new URL. |
/// | The directory is a copy, or a restored backup | It is not the owner, whichever URL it is given. |
/// | The directory is a snapshot of a whole volume | It or its original is the owner: the first to open. |
/// | Another directory has taken the store, or it holds another log | The directory is not the owner. |
/// | The store is empty, or an older copy | Uploads wait for the right store. |
/// | [`Engine::open`] opens the directory | Nothing is uploaded, and a close after tiered appends fails. |
///
/// # Errors
/// [`OpenError`]. The store causes one only if its URL is invalid, or if the directory is new and the store
/// is seen to [hold a log](OpenError::HasLog). Nothing has been created then. After [`give_up`], a store at
/// another URL must be empty.
///
/// [`store::open`]: crate::store::open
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
    let attachment = Attachment::new(&config.data_dir, url, tier)?;
    share_or_open(config, attachment, |attachment, config| attachment.open(|| Engine::open(config)))
}

/// Calls `open` now, or for a shared log when this process becomes its owner.
fn share_or_open(
    config: Config,
    attachment: Attachment,
    open: fn(&Attachment, Config) -> Result<Engine, OpenError>,
) -> Result<Engine, OpenError> {
    if config.access == Access::Exclusive {
        return open(&attachment, config);
    }
    open_shared(config, Some(attachment.url.clone()), move |config| open(&attachment, config))
}

/// Whether the directory owns its store, the upload backlog, the counters and the last error of a log that
/// was [opened](crate::open) with a store. None if it has no store, or is closed. It sends no request, and
/// the backlog is up to 2 s old. A directory that was not the owner at its opening has no counters.
#[must_use]
pub fn status(log: &Log) -> Option<TierStatus> {
    let status = match embedded_status(log) {
        Some(status) => status,
        None => TierStatus { store: Attachment::of(log)?.store.url().to_owned(), ..Default::default() },
    };
    let Some(reason) = log.tiered_refusal() else { return Some(TierStatus { is_owner: true, ..status }) };
    Some(TierStatus { is_owner: false, fenced: true, last_failure: Some(reason.to_string()), ..status })
}

/// As [`open_with`], for an engine that is open for writing already.
///
/// # Errors
/// [`OpenError`]. The engine stays open, without a store.
pub fn attach(engine: &mut Engine, url: &str, tier: TierConfig) -> Result<(), OpenError> {
    if is_shared_handle(engine) {
        return Err(OpenError::Refused("each process of a shared log must be opened with its store"));
    }
    Attachment::new(&data_dir(engine)?, url, tier)?.attach(engine)
}

/// As [`attach`], with the store that the data directory has recorded. Returns false if it has none, is
/// open read-only, or is a broker's. A backup from before 0.3.0 records no store, so its tiered partitions
/// then refuse changes.
///
/// # Errors
/// [`OpenError`].
pub fn attach_recorded(engine: &mut Engine, tier: TierConfig) -> Result<bool, OpenError> {
    let Ok(data_dir) = &data_dir(engine) else { return Ok(false) };
    match Recorded::read(data_dir)? {
        Recorded { state: State::GivenUp, url } => go_local(engine, data_dir, &url.unwrap_or_default())?,
        Recorded { url: Some(url), .. } => return attach(engine, &url, tier).map(|()| true),
        _ if is_old_backup(engine, data_dir) => engine.refuse_tiered_changes(Some(OLD_BACKUP.into())),
        _ => {}
    }
    Ok(false)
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
