//! Connects a program's log to its store: as the owner, which runs a tier, or else as a reader.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Instant;

use thalweg::internal::superblock::SUPERBLOCK_NAME;
use thalweg::internal::{LogExt, attach_archive};
use thalweg::{Engine, Log};
use thalweg_io::mutex::lock;
use thalweg_io::small_file;

use super::closing::end_with_engine;
use super::give_up::{go_local, resume_tiering};
use super::state::{Event, FINAL, Recorded, State, advance};
use super::{MANIFEST_COPY, OpenError, absolute_url, check_recordable, data_dir, failed_at};
use crate::archive::view::Source;
use crate::store::{self, Folder, ObjectStore, RetryConfig, RetryingStore};
use crate::threads::{Threads, block_on};
use crate::tier::claim::{Claim, Recorder, Verdict};
use crate::tier::handle::{embed, stop_embedded};
use crate::tier::manifest::log::{OPENING_WAIT_MAX, within};
use crate::tier::manifest::versions::{VERSIONS, last_number};
use crate::tier::starts::STARTS;
use crate::tier::{Ownership, StartError, TierConfig, TierError, open_tier};

/// A data directory, and the store that a program gives it.
#[derive(Clone)]
pub struct Attachment {
    /// The store's URL, as the directory records it.
    pub url: String,
    /// The store.
    pub store: Arc<dyn ObjectStore>,
    /// The settings of the tier.
    pub config: TierConfig,
    /// The absolute path of the data directory.
    pub data_dir: PathBuf,
}

/// A log's extension.
#[derive(Default)]
struct Attached(Mutex<Option<Attachment>>);

/// Keeps a log that has had a store from writing to an empty mount point, or to another disk in its place.
fn check_mount(data_dir: &Path, folder: &Path, was_used: bool) -> io::Result<()> {
    let state = Recorded::read(data_dir).map_err(io::Error::other)?.state;
    if matches!(state, State::New | State::GivenUp) {
        return Ok(());
    }
    let refuse = |reason: &str| Err(io::Error::new(ErrorKind::PermissionDenied, reason));
    if !folder.join(VERSIONS).try_exists()? {
        return refuse(
            "the store's directory is missing or empty. Mount it, or open the log with its new URL if it has \
             moved. If it is lost, call `give_up` (in Python and C: `give_up_store`), and open the log with \
             a new URL",
        );
    }
    // A running tier checks the manifest only at its start.
    if was_used && state == State::Owner && folder.join(STARTS).exists() {
        let starts = Folder::names_in_journaled(&data_dir.join(MANIFEST_COPY), STARTS)?;
        if !starts.iter().any(|name| folder.join(name).exists()) {
            return refuse("another store has replaced this directory. Put it back, or open the log again");
        }
    }
    Ok(())
}

/// Whether a log without a recorded store comes from a backup of release 0.2.0 or earlier that had one.
pub(super) fn is_old_backup(log: &Log, data_dir: &Path) -> bool {
    let is_tiered = |it: &thalweg::Partition| it.describe().wait().is_some_and(|info| info.config.tiered);
    log.is_from_backup()
        && !small_file::exists(data_dir, MANIFEST_COPY)
        && log.partitions().iter().any(is_tiered)
}

/// When an opening that begins now stops waiting for its store.
fn opening_deadline() -> Instant {
    Instant::now() + OPENING_WAIT_MAX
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

    /// The attachment of an open log, if it has a store.
    #[must_use]
    pub fn of(log: &Log) -> Option<Attachment> {
        lock(&log.extension::<Attached>().0).clone()
    }

    pub(super) fn set(log: &Log, attachment: Option<Attachment>) {
        *lock(&log.extension::<Attached>().0) = attachment;
    }

    pub(super) fn recorded(&self) -> Result<Recorded, OpenError> {
        Recorded::read(&self.data_dir)
    }

    pub(super) fn advance(&self, event: Event) -> Result<State, OpenError> {
        advance(&self.data_dir, &self.url, event)
    }

    /// The directory's copy of the remote manifest.
    ///
    /// # Errors
    /// [`OpenError::Io`].
    pub fn copy(&self) -> Result<Arc<dyn ObjectStore>, OpenError> {
        let folder = self.data_dir.join(MANIFEST_COPY);
        Ok(Arc::new(Folder::open_journaled(&folder).map_err(failed_at(folder))?))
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

    /// Refuses a store that is seen to hold a log, for a log that is new.
    fn check_unused(&self) -> Result<(), OpenError> {
        match self.holds_log() {
            Ok(true) => Err(OpenError::HasLog { store: self.url.clone() }),
            Ok(false) | Err(_) => Ok(()),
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
        if small_file::exists(&self.data_dir, SUPERBLOCK_NAME) {
            let mut engine = open()?;
            self.attach(&mut engine)?;
            return Ok(engine);
        }
        let deadline = opening_deadline();
        self.check_unused()?;
        let opening_began = Instant::now();
        let mut engine = open()?;
        data_dir(&engine)?;
        end_with_engine(&mut engine, self.data_dir.clone());
        // Only the time that the store takes counts.
        self.start_by(&engine, deadline + opening_began.elapsed())?;
        Ok(engine)
    }

    /// Attaches the store to the engine that has the data directory open.
    ///
    /// # Errors
    /// [`OpenError`].
    pub fn attach(&self, engine: &mut Engine) -> Result<(), OpenError> {
        data_dir(engine)?;
        if Attachment::of(engine).is_some() {
            return Err(OpenError::Refused("the log is open with a store already"));
        }
        let recorded = self.recorded()?;
        let mut deadline = opening_deadline();
        match recorded.state {
            State::GivenUp if recorded.has_url(&self.url) => {
                tracing::warn!(
                    store = self.url,
                    "the data directory has given this store up, and uploads nothing"
                );
                end_with_engine(engine, self.data_dir.clone());
                return go_local(engine, &self.data_dir, &self.url);
            }
            // Another URL may lead to the same store.
            State::GivenUp if self.holds_log().unwrap_or(false) => return Err(OpenError::Refused(FINAL)),
            State::Recovering => {
                self.finish_recovery(engine)?;
                deadline = opening_deadline();
            }
            State::New if recorded.url.is_none() && engine.partitions().is_empty() => self.check_unused()?,
            _ => {}
        }
        end_with_engine(engine, self.data_dir.clone());
        self.start_by(engine, deadline)
    }

    /// Records the URL, unless that would replace a store that the directory has used. In that case, the tier
    /// records it when the new store has passed the checks. Returns the directory's state.
    pub(super) fn record_url(&self, log: &Log) -> Result<State, OpenError> {
        let recorded = self.recorded()?;
        if recorded.state == State::GivenUp {
            go_local(log, &self.data_dir, &self.url)?;
            resume_tiering(log, &self.data_dir)?;
        } else if recorded.has_url(&self.url) {
            return Ok(recorded.state);
        } else if recorded.url.is_none() && is_old_backup(log, &self.data_dir) {
            return self.advance(Event::OldBackup);
        } else if recorded.url.is_none() && log.is_from_backup() {
            // Its original may have given a store up.
            resume_tiering(log, &self.data_dir)?;
        }
        self.advance(Event::NewUrl)
    }

    /// Starts again after [`stop`](Self::stop), as the owner if the directory and the store agree on that.
    ///
    /// # Errors
    /// [`OpenError`], but never for the state of the store.
    pub fn start(&self, log: &Log) -> Result<(), OpenError> {
        self.start_by(log, opening_deadline())
    }

    fn start_by(&self, log: &Log, deadline: Instant) -> Result<(), OpenError> {
        let state = self.record_url(log)?;
        log.refuse_tiered_changes(state.refusal(self.recorded()?.url.as_ref().unwrap_or(&self.url)));
        if !state.claims_store() || !self.start_tier(log, deadline)? {
            tracing::warn!("{}", log.tiered_refusal().unwrap_or_default());
            self.read_only(log);
        }
        Attachment::set(log, Some(self.clone()));
        Ok(())
    }

    /// Lets a log without a tier read from the store.
    pub(super) fn read_only(&self, log: &Log) {
        attach_archive(log, &self.data_dir, &Source::Store(self.store.clone()).opener());
    }

    /// Returns false if the store shows that the directory is not its owner.
    fn start_tier(&self, log: &Log, deadline: Instant) -> Result<bool, OpenError> {
        // The trial precedes the first commit, and the recording of any later URL.
        let recorded = self.recorded()?;
        let is_tried =
            recorded.has_url(&self.url) && matches!(recorded.state, State::Owner | State::Displaced);
        let wait = deadline.saturating_duration_since(Instant::now());
        let claim = Arc::new(Claim::new(log, is_tried, wait, self.recorder()));
        let ownership = Ownership::Claimed(claim.clone());
        let copy = Some(self.copy()?);
        match block_on(open_tier(log, self.store.clone(), copy, self.config.clone(), ownership, None)) {
            Ok(tier) => embed(log, tier),
            Err(StartError::Tier(error)) if error.denies_ownership() => {
                tracing::warn!(%error, "the store shows that this data directory is not its owner");
                claim.record(Verdict::Rejected);
                return Ok(false);
            }
            Err(error) => return Err(error.into()),
        }
        Ok(true)
    }

    fn recorder(&self) -> Recorder {
        let data_dir = self.data_dir.clone();
        let url = self.url.clone();
        Box::new(move |verdict| {
            // A full disk must not keep a log from its store, which is what frees space.
            if let Err(error) = record_verdict(&data_dir, &url, verdict) {
                tracing::warn!(%error, "cannot update the file STORE; the next opening will retry");
            }
            match verdict {
                Verdict::Accepted => None,
                Verdict::Rejected => State::Displaced.refusal(&url),
            }
        })
    }

    /// Ends the log's tier, if one runs, without a last upload.
    pub fn stop(&self, log: &Log) {
        stop_embedded(log);
    }
}

fn record_verdict(data_dir: &Path, url: &str, verdict: Verdict) -> Result<(), OpenError> {
    let event = match verdict {
        Verdict::Accepted => Event::Accepted,
        // Keep the record of another store, because this URL may be mistyped.
        Verdict::Rejected if Recorded::read(data_dir)?.url.is_some_and(|own| own != url) => return Ok(()),
        Verdict::Rejected => Event::Rejected,
    };
    advance(data_dir, url, event).map(drop)
}
