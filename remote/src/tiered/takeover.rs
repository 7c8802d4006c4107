//! Makes a program's directory the owner of its store: by a takeover, or by a recovery if it is empty.

use std::sync::Mutex;

use thalweg::internal::superblock::SUPERBLOCK_NAME;
use thalweg::internal::{LogExt, STORE_NAME, StoreRecord, StoreRole, attach_archive};
use thalweg::{Config, Engine, Log};
use thalweg_io::mutex::lock;
use thalweg_io::small_file;

use super::give_up::{Former, GIVEN_UP_NAME};
use super::{Attachment, BROKER_METADATA, MANIFEST_COPY, OpenError, failed_at, record_store};
use crate::archive::view::Source;
use crate::store::url::folder_of;
use crate::store::{Failure, Operation, StoreError};
use crate::threads::{Threads, block_on, in_context};
use crate::tier::handle::check_owner;
use crate::tier::manifest::catalog::Catalog;
use crate::tier::manifest::local_copy::last_copied;
use crate::tier::manifest::versions::{VERSIONS, last_number, load};
use crate::tier::recovery::accept::check_recoverable;
use crate::tier::{Acceptance, Held, RecoverError, StartError, TierConfig, TierError};

/// This file exists from the start of a recovery to its end.
pub const RECOVERY_NAME: &str = "STORE-RECOVERY";
/// This file lists the ranges lost in a takeover until a call has returned them. A repeated takeover could
/// not compute them again.
const LOSS_NAME: &str = "STORE-LOSS";

/// A log's extension, which is locked during a change of ownership.
#[derive(Default)]
pub(super) struct Changing(pub Mutex<()>);

/// As [`open_with`](crate::open_with), but an empty directory resumes the log that the store holds. A device
/// can call it at every start: a directory that has a log opens as usual, and an empty store gives a new log.
///
/// ```
/// # let dir = tempfile::tempdir()?;
/// # let (lost, new) = (dir.path().join("lost"), dir.path().join("new"));
/// # let url = &format!("file://{}/bucket", dir.path().display());
/// # std::fs::create_dir(dir.path().join("bucket"))?;
/// use thalweg::{Config, Offset};
///
/// let engine = thalweg_remote::open_or_recover(Config::small(lost), url, Default::default())?;
/// engine.open_or_create("ticks", Default::default())?.append_blocking("101.25")?;
/// engine.close()?;
/// // On a new disk:
/// let engine = thalweg_remote::open_or_recover(Config::small(new), url, Default::default())?;
/// assert_eq!(engine.partition("ticks")?.append_blocking("101.5")?.base_offset, Offset(1));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// Each partition continues where it ends in the store, so offsets that were not uploaded are given out
/// again. The records stay in the store. The directory is created with `config`, and may have another number
/// of shards than its predecessor. That predecessor no longer owns the store, even if it still runs.
///
/// A recovery that is interrupted goes on at the next opening with the store.
///
/// # Errors
/// [`OpenError`]. An empty directory has to see its store, so it does not open during an outage. It fails
/// within 5 s, and creates nothing. A store that is a directory must exist, because its mount may be missing.
pub fn open_or_recover(config: Config, url: &str, tier: TierConfig) -> Result<Engine, OpenError> {
    let attachment = Attachment::new(&config.data_dir, url, tier)?;
    super::share_or_open(config, attachment, |it, config| it.open_or_recover(|| Engine::open(config)))
}

/// Makes the directory of an open log the owner of its store, and returns the offsets whose records are lost.
/// Call it if the directory is a copy or a restored backup, if another directory has taken its store, or if
/// only an older or empty store is left. It does nothing for the owner of an intact store.
///
/// The previous owner is fenced, even if it still runs, and can take the store back with this call. Each
/// partition continues from the side that has more of it. If both have different records at an offset, the
/// store's are kept, and the disk's are lost from there on. What the previous owner has not uploaded is
/// unknown here, and those offsets are given out again. What a copy has trimmed leaves the store, and counts
/// as lost.
///
/// A partition of which the store has more, or other records, is created again. Its handles then fail with
/// `NoSuchPartition`, so look it up again by its name. All other handles keep working.
///
/// # Errors
/// [`OpenError`]; [`RecoverError::Unrelated`] if this log has records, and has never used the store. After a
/// failure or a crash, call it again: the result includes what the earlier call has given up.
pub fn take_over(log: &Log) -> Result<Vec<Held>, OpenError> {
    super::check_not_guest(log)?;
    let changing = log.extension::<Changing>();
    let _one_at_a_time = lock(&changing.0);
    let attached = Attachment::of(log);
    let attachment = attached.clone().or_else(|| Former::of(log)).filter(|_| log.ended().is_none());
    let attachment = attachment.ok_or(OpenError::Refused("the log has no object store, or is closed"))?;
    attachment.holds_log()?;
    if attached.is_some() && attachment.is_owner(log)? {
        return attachment.take_loss();
    }
    // Neither an append nor retention may outdate the plan.
    attachment.stop(log);
    log.refuse_tiered_appends(Some("the data directory is taking its object store over".into()));
    attach_archive(log, &attachment.data_dir, &Source::Store(attachment.store.clone()).opener());
    let taken = attachment.take(log, |_| Ok::<(), OpenError>(()));
    if log.ended().is_none() && (attached.is_some() || attachment.record()?.is_some()) {
        attachment.start(log)?;
    } else {
        log.refuse_tiered_appends(None);
    }
    taken.and_then(|()| attachment.take_loss())
}

/// Runs `work`, which may block on futures that need tokio.
pub(super) fn with_runtime<T: Send>(work: impl FnOnce() -> T + Send) -> Result<T, OpenError> {
    let (runtime, _threads) = Threads::single("thalweg-tier").map_err(StartError::Threads)?;
    Ok(in_context(&runtime, work).map_err(StartError::Threads)?)
}

impl Attachment {
    /// As [`open_or_recover`], for a directory that `open` opens.
    ///
    /// # Errors
    /// [`OpenError`].
    pub fn open_or_recover(
        &self,
        open: impl FnOnce() -> Result<Engine, thalweg::OpenError>,
    ) -> Result<Engine, OpenError> {
        let is_new = !small_file::exists(&self.data_dir, SUPERBLOCK_NAME);
        let seen = is_new.then(|| self.has_log_to_recover()).transpose()?;
        let mut engine = open()?;
        if self.is_unused(&engine)? && seen.map_or_else(|| self.has_log_to_recover(), Ok)? {
            self.write_file(RECOVERY_NAME, &[])?;
            self.disown()?;
        }
        self.attach(&mut engine).map(|()| engine)
    }

    /// Whether the log is unused. A start that was refused or killed may have left such a log.
    fn is_unused(&self, log: &Log) -> Result<bool, OpenError> {
        let is_free = self.record()?.is_none_or(|it| it.role != StoreRole::Copy) && !self.has_committed()?;
        Ok(is_free && log.partitions().is_empty() && !small_file::exists(&self.data_dir, GIVEN_UP_NAME))
    }

    fn has_log_to_recover(&self) -> Result<bool, OpenError> {
        if !self.holds_log()? {
            let is_missing = folder_of(self.store.url()).is_some_and(|folder| !folder.exists());
            let reason = "the store's directory does not exist. Mount it, or create it for a new log";
            let missing = StoreError::new(&self.url, Operation::List, VERSIONS, Failure::Refused, reason);
            return if is_missing { Err(TierError::from(missing).into()) } else { Ok(false) };
        }
        let root = with_runtime(|| block_on(load(&*self.store)))??;
        self.check_is_programs(&root).map(|()| true)
    }

    fn check_is_programs(&self, root: &Catalog) -> Result<(), OpenError> {
        check_recoverable(&*self.store, root)?;
        let reason =
            "the object store is a broker's; check the URL, or run `thalweg recover` for that broker";
        root.of_name(BROKER_METADATA).is_none().ok_or(OpenError::Refused(reason))
    }

    /// Carries out the recovery that this opening or an earlier one has begun, if there is one.
    pub(super) fn finish_recovery(&self, log: &Log) -> Result<(), OpenError> {
        if !small_file::exists(&self.data_dir, RECOVERY_NAME) {
            return Ok(());
        } else if !self.holds_log()? {
            return Err(RecoverError::Nothing(self.url.clone()).into());
        }
        self.take(log, |_| Ok::<(), OpenError>(()))?;
        self.take_loss().map(drop)
    }

    /// Whether the log's tier runs as the owner, on a store that has all its commits.
    fn is_owner(&self, log: &Log) -> Result<bool, OpenError> {
        let folder = self.data_dir.join(MANIFEST_COPY);
        let copied = last_copied(&folder).map_err(failed_at(folder))?;
        let stored = with_runtime(|| block_on(last_number(&*self.store)))?;
        if stored.map_err(TierError::from)?.unwrap_or(0) < copied {
            return Ok(false);
        }
        match check_owner(log) {
            Err(error @ TierError::Store(_)) => Err(error.into()),
            checked => Ok(checked.is_ok()),
        }
    }

    /// Makes the directory refuse tiered appends, also after a crash. With a loss to report, it must not
    /// become the owner at its next opening, as a displaced directory does once the store agrees.
    fn disown(&self) -> Result<(), OpenError> {
        let is_copy = self.record()?.is_some_and(|it| it.role == StoreRole::Copy);
        let has_loss = small_file::exists(&self.data_dir, LOSS_NAME);
        let role = if is_copy || has_loss { StoreRole::Copy } else { StoreRole::Displaced };
        let record = StoreRecord { url: self.url.clone(), role };
        record.write(&self.data_dir).map_err(failed_at(self.data_dir.join(STORE_NAME)))
    }

    /// Takes the store for a log that runs no tier, if `confirm` accepts the plan. Call
    /// [`take_loss`](Self::take_loss) next.
    ///
    /// # Errors
    /// That of `confirm`, or an [`OpenError`].
    pub fn take<E: From<OpenError> + Send>(
        &self,
        log: &Log,
        confirm: impl FnOnce(&Acceptance) -> Result<(), E> + Send,
    ) -> Result<(), E> {
        with_runtime(|| {
            let planning = Acceptance::new(log, self.store.clone(), self.copy()?, true);
            let plan = block_on(planning).map_err(OpenError::from)?;
            self.check_is_programs(&plan.root())?;
            confirm(&plan)?;
            Ok(self.apply(log, plan)?)
        })?
    }

    fn apply(&self, log: &Log, mut plan: Acceptance) -> Result<(), OpenError> {
        block_on(plan.fence())?;
        if !plan.lost().is_empty() {
            warn_of(plan.lost());
            let mut lost =
                [&self.read_file::<Vec<Held>>(LOSS_NAME)?.unwrap_or_default(), plan.lost()].concat();
            lost.sort_by_key(|it| (it.partition.clone(), it.from, it.to));
            lost.dedup();
            self.write_file(LOSS_NAME, &serde_json::to_vec(&lost).expect("it is plain data"))?;
        }
        // An empty store replaces no partition, and would look like a missing mount to any but its owner.
        if plan.root().number > 0 {
            self.disown()?;
        }
        block_on(plan.apply())?;
        self.resume_tiering(log)?;
        record_store(&self.data_dir, &self.url)?;
        self.remove_file(RECOVERY_NAME)
    }

    /// Returns the offsets that takeovers have given up since the last call.
    ///
    /// # Errors
    /// [`OpenError::Io`].
    pub fn take_loss(&self) -> Result<Vec<Held>, OpenError> {
        let lost = self.read_file(LOSS_NAME)?.unwrap_or_default();
        self.remove_file(LOSS_NAME).map(|()| lost)
    }

    pub(super) fn read_file<T: serde::de::DeserializeOwned>(
        &self,
        name: &str,
    ) -> Result<Option<T>, OpenError> {
        let read = || Ok(serde_json::from_slice(&small_file::read(&self.data_dir, name)?)?);
        small_file::exists(&self.data_dir, name)
            .then(read)
            .transpose()
            .map_err(failed_at(self.data_dir.join(name)))
    }

    pub(super) fn write_file(&self, name: &str, bytes: &[u8]) -> Result<(), OpenError> {
        small_file::replace(&self.data_dir, name, bytes).map_err(failed_at(self.data_dir.join(name)))
    }

    pub(super) fn remove_file(&self, name: &str) -> Result<(), OpenError> {
        let path = self.data_dir.join(name);
        let remove =
            || std::fs::remove_file(&path).and_then(|()| std::fs::File::open(&self.data_dir)?.sync_all());
        if path.exists() { remove().map_err(failed_at(path.clone())) } else { Ok(()) }
    }
}

/// A program may crash before it has recorded the result of its call.
pub(super) fn warn_of(lost: &[Held]) {
    for Held { partition, from, to } in lost {
        tracing::warn!(partition, %from, %to, "the records at these offsets are lost");
    }
}
