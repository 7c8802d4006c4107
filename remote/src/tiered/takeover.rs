//! Makes a program's directory the owner of its store: by a takeover, or by a recovery if it is empty.

use std::path::Path;
use std::sync::Mutex;

use thalweg::internal::LogExt;
use thalweg::internal::superblock::SUPERBLOCK_NAME;
use thalweg::{Config, Engine, Log};
use thalweg_io::mutex::lock;
use thalweg_io::small_file;

use super::state::{Event, FINAL, State};
use super::{Attachment, BROKER_METADATA, MANIFEST_COPY, OpenError, failed_at, files, has_given_up};
use crate::store::url::folder_of;
use crate::store::{Failure, Operation, StoreError};
use crate::threads::{Threads, block_on, in_context};
use crate::tier::handle::check_owner;
use crate::tier::manifest::catalog::Catalog;
use crate::tier::manifest::local_copy::last_copied;
use crate::tier::manifest::versions::{VERSIONS, last_number, load};
use crate::tier::recovery::accept::check_recoverable;
use crate::tier::{Acceptance, Held, RecoverError, StartError, TierConfig, TierError};

pub(super) const NO_STORE: &str = "the log has no object store, or is closed";
const TAKING_OVER: &str = "the data directory is taking its object store over";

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
/// Each partition continues where it ends in the store. The records stay in the store. The directory is
/// created with `config`, and may have another number of shards than its predecessor.
///
/// If the predecessor has not closed its log, the recovery logs a warning, and waits. A predecessor that
/// still runs stops its changes to tiered partitions at its next upload or check of the store, uploads the
/// rest, and releases the store. If it stays silent for [`recovery_wait_ms`](TierConfig::recovery_wait_ms),
/// by default two minutes, the offsets that it has not uploaded are given out again. Either way it no longer
/// owns the store. If the recovery is cancelled while it waits, the predecessor goes on within about 20 s.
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
/// A takeover is a recovery that keeps the disk's copy where it can. The store decides which partitions
/// exist, their settings and their starts, and the directory adds only the records after the store's end. A
/// tiered partition that the store lacks may have been erased there. It becomes local, and
/// [`upload`](crate::upload) and `close` fail until the program states `tiered` for it or deletes it. An
/// empty store gets all tiered partitions, and one that is only older gets the directory's settings and
/// starts.
///
/// The previous owner is fenced at once, even if it still runs, and can take the store back with this call.
/// What it has not uploaded is unknown here, and those offsets are given out again.
///
/// A partition may be created again, as when the store has more of it. Its handles then fail with
/// `NoSuchPartition`, so look partitions up again by their names.
///
/// # Errors
/// [`RecoverError::WouldDrop`] if the store's records would replace some that only the disk has.
/// [`RecoverError::Unrelated`] if this log has records, and has never used the store. Other [`OpenError`]s,
/// as after [`give_up`](crate::give_up). After a failure or a crash, call it again: the result includes what
/// the earlier call has lost.
pub fn take_over(log: &Log) -> Result<Vec<Held>, OpenError> {
    take_over_if(log, drops_nothing)
}

/// As [`take_over`], but it drops the records that only the disk has and that the store's replace. The result
/// includes them.
///
/// # Errors
/// As [`take_over`], except for [`RecoverError::WouldDrop`].
pub fn take_over_accepting_loss(log: &Log) -> Result<Vec<Held>, OpenError> {
    take_over_if(log, |_| Ok(()))
}

fn drops_nothing(plan: &Acceptance) -> Result<(), OpenError> {
    match plan.dropped() {
        [] => Ok(()),
        dropped => Err(RecoverError::WouldDrop(dropped.to_vec()).into()),
    }
}

fn take_over_if(
    log: &Log,
    confirm: fn(&Acceptance) -> Result<(), OpenError>,
) -> Result<Vec<Held>, OpenError> {
    check_may_change_store(log)?;
    let changing = log.extension::<Changing>();
    let _one_at_a_time = lock(&changing.0);
    let Some(attachment) = Attachment::of(log) else {
        return Err(OpenError::Refused(if has_given_up(log) { FINAL } else { NO_STORE }));
    };
    attachment.holds_log()?;
    if attachment.is_owner(log)? {
        return attachment.take_loss();
    }
    // Neither an append nor retention may outdate the plan.
    attachment.stop(log);
    log.refuse_tiered_changes(Some(TAKING_OVER.into()));
    attachment.read_only(log);
    let taken = attachment.take(log, confirm);
    if log.ended().is_none() {
        attachment.start(log)?;
    }
    taken?;
    attachment.take_loss()
}

/// Returns the data directory of a log that is open for writing. A guest has no tier.
pub(super) fn check_may_change_store(log: &Log) -> Result<&Path, OpenError> {
    if log.is_guest() {
        return Err(OpenError::Refused("only the owner of a shared log can change its object store"));
    }
    log.data_dir().filter(|_| log.ended().is_none()).ok_or(OpenError::Refused(NO_STORE))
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
        // A start that was refused or killed may have left a log without partitions.
        let may_recover =
            engine.partitions().is_empty() && self.recorded()?.state.after(Event::Recover)?.is_some();
        if may_recover && seen.map_or_else(|| self.has_log_to_recover(), Ok)? {
            self.advance(Event::Recover)?;
        }
        self.attach(&mut engine)?;
        Ok(engine)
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

    /// Carries out the recovery that this opening or an earlier one has begun.
    pub(super) fn finish_recovery(&self, log: &Log) -> Result<(), OpenError> {
        if !self.holds_log()? {
            return Err(RecoverError::Nothing(self.url.clone()).into());
        }
        with_runtime(|| {
            let mut plan = self.plan(log)?;
            drops_nothing(&plan)?;
            block_on(plan.await_release(self.config.recovery_wait_ms))?;
            self.carry_out(log, plan, drops_nothing)
        })??;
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
            checked => Ok(checked.is_ok() && log.tiered_refusal().is_none()),
        }
    }

    /// Takes the store for a log that runs no tier, if `confirm` accepts the plan. It is asked again if the
    /// previous owner's last uploads change what the disk loses. Call [`take_loss`](Self::take_loss) next.
    ///
    /// # Errors
    /// That of `confirm`, or an [`OpenError`].
    pub fn take<E: From<OpenError> + Send>(
        &self,
        log: &Log,
        confirm: impl Fn(&Acceptance) -> Result<(), E> + Send,
    ) -> Result<(), E> {
        with_runtime(move || {
            let plan = self.plan(log)?;
            confirm(&plan)?;
            self.carry_out(log, plan, confirm)
        })?
    }

    fn plan(&self, log: &Log) -> Result<Acceptance, OpenError> {
        let plan = block_on(Acceptance::new(log, self.store.clone(), self.copy()?, true))?;
        self.check_is_programs(&plan.root())?;
        if plan.root().number > 0 {
            self.recorded()?.state.after(Event::Takeover)?;
        }
        Ok(plan)
    }

    fn carry_out<E: From<OpenError>>(
        &self,
        log: &Log,
        mut plan: Acceptance,
        confirm: impl Fn(&Acceptance) -> Result<(), E>,
    ) -> Result<(), E> {
        let confirmed = plan.dropped().to_vec();
        block_on(plan.fence()).map_err(OpenError::from)?;
        if plan.dropped() != confirmed {
            confirm(&plan)?;
        }
        Ok(self.apply(log, plan)?)
    }

    fn apply(&self, log: &Log, plan: Acceptance) -> Result<(), OpenError> {
        if !plan.lost().is_empty() {
            warn_of(plan.lost());
            files::add_loss(&self.data_dir, plan.lost())?;
        }
        if plan.root().number > 0 {
            self.advance(Event::Takeover)?;
        } else if self.recorded()?.state == State::GivenUp {
            // An empty store is a new one, whatever its URL. It replaces no partition.
            self.record_url(log)?;
        }
        log.refuse_tiered_changes(Some(TAKING_OVER.into()));
        block_on(plan.apply())?;
        self.advance(Event::Taken)?;
        log.refuse_tiered_changes(None);
        Ok(())
    }

    /// Returns the offsets that takeovers have lost since the last call.
    ///
    /// # Errors
    /// [`OpenError::Io`].
    pub fn take_loss(&self) -> Result<Vec<Held>, OpenError> {
        files::take_loss(&self.data_dir)
    }
}

/// A program may crash before it has recorded the result of its call.
pub(super) fn warn_of(lost: &[Held]) {
    for Held { partition, from, to } in lost {
        tracing::warn!(partition, %from, %to, "the records at these offsets are lost");
    }
}
