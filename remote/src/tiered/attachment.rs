//! Connects a program's log to its store: as the owner, which runs a tier, or else as a reader.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use thalweg::internal::superblock::SUPERBLOCK_NAME;
use thalweg::internal::{LogExt, STORE_NAME, StoreRecord, StoreRole, attach_archive};
use thalweg::{Engine, Log};
use thalweg_io::small_file;

use super::{Attachment, MANIFEST_COPY, OpenError, absolute_url, check_recordable, data_dir, failed_at};
use crate::archive::view::Source;
use crate::store::{self, Folder, ObjectStore, RetryConfig, RetryingStore};
use crate::threads::{Threads, block_on};
use crate::tier::claim::Claim;
use crate::tier::handle::{GARBAGE_NAME, embed, end_with_engine, stop_embedded};
use crate::tier::manifest::local_copy::last_copied;
use crate::tier::manifest::log::{OPENING_WAIT_MAX, within};
use crate::tier::manifest::versions::{VERSIONS, last_number};
use crate::tier::starts::STARTS;
use crate::tier::{Ownership, StartError, TierConfig, TierError, open_tier};

/// Keeps a log that has had a store from writing to an empty mount point, or to another disk in its place.
fn check_mount(data_dir: &Path, folder: &Path, was_used: bool) -> io::Result<()> {
    let copy = data_dir.join(MANIFEST_COPY);
    let is_owner = StoreRecord::read(data_dir)?.is_none_or(|it| it.role == StoreRole::Owner);
    if is_owner && last_copied(&copy)? == 0 {
        return Ok(());
    }
    let refuse = |reason: &str| Err(io::Error::new(ErrorKind::PermissionDenied, reason));
    if !folder.join(VERSIONS).try_exists()? {
        return refuse(
            "the store's directory is missing or empty. Mount it, or open the log with its new URL if it has \
             moved. If it is lost, call `give_up` (in Python and C: `give_up_store`)",
        );
    }
    // A running tier checks the manifest only at its start.
    if was_used && is_owner && folder.join(STARTS).exists() {
        let starts = Folder::names_in_journaled(&copy, STARTS)?;
        if !starts.iter().any(|name| folder.join(name).exists()) {
            return refuse("another store has replaced this directory. Put it back, or open the log again");
        }
    }
    Ok(())
}

impl Attachment {
    /// Checks the URL and the settings. It sends no request, and creates nothing.
    ///
    /// # Errors
    /// [`OpenError`].
    pub fn new(data_dir: &Path, url: &str, config: TierConfig) -> Result<Attachment, OpenError> {
        config.validate().map_err(StartError::from)?;
        let url = absolute_url(url)?;
        // An empty path is left for the engine to refuse.
        let data_dir = std::path::absolute(data_dir).unwrap_or_else(|_| data_dir.to_owned());
        let own = data_dir.clone();
        let check = Box::new(move |folder: &Path, was_used| check_mount(&own, folder, was_used));
        let store = store::url::open_on_demand(&url, check)?;
        check_recordable(&url)?;
        let store =
            Arc::new(RetryingStore::new(store, RetryConfig::default()).expect("the defaults are valid"));
        Ok(Attachment { url, store, config, data_dir })
    }

    /// Whether the store has a log. It writes nothing, and waits for at most 5 s.
    ///
    /// # Errors
    /// [`TierError`]: that is unknown.
    pub fn holds_log(&self) -> Result<bool, TierError> {
        let (runtime, _threads) = Threads::single("thalweg-tier").map_err(|_| TierError::Stopped)?;
        let store = self.store.clone();
        let listing = runtime.spawn(async move {
            let requests = async {
                store.probe().await?;
                Ok(last_number(&*store).await?.is_some())
            };
            within(&*store, OPENING_WAIT_MAX, requests).await
        });
        block_on(listing).unwrap_or(Err(TierError::Stopped))
    }

    /// Fails if the log is new and the store is seen to hold a log. Returns how long the opening may still
    /// wait.
    fn check_unused(&self) -> Result<Duration, OpenError> {
        let began = Instant::now();
        match self.holds_log() {
            Ok(true) => Err(OpenError::HasLog { store: self.url.clone() }),
            Ok(false) | Err(_) => Ok(OPENING_WAIT_MAX.saturating_sub(began.elapsed())),
        }
    }

    /// Opens the data directory with `open`, and attaches the store.
    ///
    /// # Errors
    /// [`OpenError`]. If the store refuses a new directory, `open` is not called.
    pub fn open(
        &self,
        open: impl FnOnce() -> Result<Engine, thalweg::OpenError>,
    ) -> Result<Engine, OpenError> {
        let is_new = !small_file::exists(&self.data_dir, SUPERBLOCK_NAME);
        let wait = if is_new { Some(self.check_unused()?) } else { None };
        let mut engine = open()?;
        self.attach_after(&mut engine, wait).map(|()| engine)
    }

    /// Attaches the store to the engine that has the data directory open.
    ///
    /// # Errors
    /// [`OpenError`].
    pub fn attach(&self, engine: &mut Engine) -> Result<(), OpenError> {
        self.attach_after(engine, None)
    }

    /// `checked` is the result of `check_unused`, if that has run.
    fn attach_after(&self, engine: &mut Engine, checked: Option<Duration>) -> Result<(), OpenError> {
        data_dir(engine)?;
        if Attachment::of(engine).is_some() {
            return Err(OpenError::Refused("the log is open with a store already"));
        }
        if self.stays_given_up(engine)? {
            end_with_engine(engine, self.data_dir.clone());
            return Ok(());
        }
        self.finish_recovery(engine)?;
        let wait = match checked {
            Some(wait) => wait,
            None if engine.partitions().is_empty()
                && self.record()?.is_none()
                && !self.has_committed()? =>
            {
                self.check_unused()?
            }
            None => OPENING_WAIT_MAX,
        };
        end_with_engine(engine, self.data_dir.clone());
        self.start_within(engine, wait)
    }

    pub(super) fn record(&self) -> Result<Option<StoreRecord>, OpenError> {
        StoreRecord::read(&self.data_dir).map_err(failed_at(self.data_dir.join(STORE_NAME)))
    }

    /// Whether the directory has committed to any store.
    pub(super) fn has_committed(&self) -> Result<bool, OpenError> {
        let folder = self.data_dir.join(MANIFEST_COPY);
        last_copied(&folder).map(|last| last > 0).map_err(failed_at(folder))
    }

    /// The directory's copy of the remote manifest.
    ///
    /// # Errors
    /// [`OpenError::Io`].
    pub fn copy(&self) -> Result<Arc<dyn ObjectStore>, OpenError> {
        let folder = self.data_dir.join(MANIFEST_COPY);
        Ok(Arc::new(Folder::open_journaled(&folder).map_err(failed_at(folder))?))
    }

    /// Whether the log comes from a backup of release 0.2.0 or earlier, which does not record its store.
    fn is_from_old_backup(&self, log: &Log) -> bool {
        let is_tiered = |it: &thalweg::Partition| it.describe().wait().is_some_and(|info| info.config.tiered);
        log.is_from_backup()
            && !small_file::exists(&self.data_dir, MANIFEST_COPY)
            && log.partitions().iter().any(is_tiered)
    }

    /// Records the URL at once, unless that would replace a store that the directory has used. In that case,
    /// the tier records it when the new store has passed the checks.
    fn record_first_store(&self, log: &Log) -> Result<Option<StoreRecord>, OpenError> {
        let role = match self.record()? {
            Some(found) if found.url == self.url || found.role == StoreRole::Copy => return Ok(Some(found)),
            found if self.has_committed()? => return Ok(found),
            None if self.is_from_old_backup(log) => StoreRole::Copy,
            _ => StoreRole::Owner,
        };
        let record = StoreRecord { url: self.url.clone(), role };
        record.write(&self.data_dir).map_err(failed_at(self.data_dir.join(STORE_NAME)))?;
        Ok(Some(record))
    }

    /// Starts again after [`stop`](Self::stop), as the owner if the directory and the store agree on that.
    ///
    /// # Errors
    /// [`OpenError`], but never for the state of the store.
    pub fn start(&self, log: &Log) -> Result<(), OpenError> {
        self.start_within(log, OPENING_WAIT_MAX)
    }

    fn start_within(&self, log: &Log, wait: Duration) -> Result<(), OpenError> {
        let record = self.record_first_store(log)?;
        log.refuse_tiered_appends(record.as_ref().and_then(StoreRecord::refusal));
        let is_copy = record.as_ref().is_some_and(|it| it.role == StoreRole::Copy);
        if is_copy || !self.start_tier(log, record, wait)? {
            tracing::warn!("{}", log.tiered_refusal().unwrap_or_default());
            attach_archive(log, &self.data_dir, &Source::Store(self.store.clone()).opener());
        }
        Attachment::set(log, Some(self.clone()));
        Ok(())
    }

    /// Returns false if the store shows that the directory is not its owner.
    fn start_tier(&self, log: &Log, record: Option<StoreRecord>, wait: Duration) -> Result<bool, OpenError> {
        // The trial precedes the first commit, and the recording of any later URL.
        let is_tried = record.is_some_and(|it| it.url == self.url) && self.has_committed()?;
        let (url, data_dir) = (self.url.clone(), self.data_dir.clone());
        let claim = Arc::new(Claim { log: log.clone(), data_dir, url, is_tried, wait });
        let (store, ownership) = (self.store.clone(), Ownership::Claimed(claim.clone()));
        match block_on(open_tier(log, store, Some(self.copy()?), self.config.clone(), ownership, None)) {
            Ok(tier) => embed(log, tier),
            Err(StartError::Tier(error)) if error.denies_ownership() => {
                tracing::warn!(%error, "the store shows that this data directory is not its owner");
                claim.lose();
                return Ok(false);
            }
            Err(error) => return Err(error.into()),
        }
        Ok(true)
    }

    /// Ends the log's tier, if one runs, without a last upload.
    pub fn stop(&self, log: &Log) {
        stop_embedded(log);
    }

    /// Makes a log whose tier is [stopped](Self::stop) one without a store. It changes no partition's
    /// settings, and nothing in the store.
    ///
    /// # Errors
    /// [`OpenError`]. The call may be repeated.
    pub fn forget(&self, log: &Log) -> Result<(), OpenError> {
        // An interrupted call must not leave an owner that seems never to have used its store. A full disk
        // must not prevent the call, though.
        drop(StoreRecord { url: self.url.clone(), role: StoreRole::Copy }.write(&self.data_dir));
        let (root, copy) = (&self.data_dir, self.data_dir.join(MANIFEST_COPY));
        let if_present = |removed: io::Result<()>| match removed {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            removed => removed,
        };
        // The empty folder tells the directory from an old backup.
        if_present(fs::remove_dir_all(&copy)).map_err(failed_at(copy)).and_then(|()| self.copy())?;
        for path in [GARBAGE_NAME, STORE_NAME].map(|name| root.join(name)) {
            if_present(fs::remove_file(&path)).map_err(failed_at(path))?;
        }
        fs::File::open(root).and_then(|it| it.sync_all()).map_err(failed_at(root.clone()))?;
        attach_archive(log, &self.data_dir, &Source::Recorded.opener());
        log.refuse_tiered_appends(None);
        Attachment::set(log, None);
        Ok(())
    }
}
