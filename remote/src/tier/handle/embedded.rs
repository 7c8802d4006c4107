//! The tier that an engine owns, and the calls that reach it through the log.

use std::sync::{Arc, Mutex};

use thalweg::internal::LogExt;
use thalweg::{AppendError, Log};
use thalweg_io::mutex::lock;
use thalweg_io::signals;
use tokio::runtime::Handle;

use super::Tier;
use super::closing::Run;
use super::completeness::Durable;
use super::stall::stalled;
use crate::threads::block_on;
use crate::tier::commands::Job;
use crate::tier::error::{TierError, not_uploaded};
use crate::tier::maintenance::task as maintenance;
use crate::tier::status::TierStatus;
use crate::tier::upload::backlog::measure;

/// A log's extension. Callers only borrow the tier, so that none keeps it running after the engine.
#[derive(Default)]
struct Running(Mutex<Option<Tier>>);

fn with_tier<T>(log: &Log, ask: impl FnOnce(&Tier) -> T) -> Option<T> {
    // A forked child lacks the tier's threads, and one of them may have held a lock.
    if log.ended() == Some(AppendError::Forked) {
        return None;
    }
    lock(&log.extension::<Running>().0).as_ref().map(ask)
}

/// None unless the log runs a tier.
pub(crate) fn embedded_status(log: &Log) -> Option<TierStatus> {
    with_tier(log, Tier::status)
}

/// Turns every error that shows that the directory does not own its store into `NotOwner`.
fn explain(log: &Log, error: TierError) -> TierError {
    if log.is_guest() {
        return TierError::NotOwner(AppendError::OwnerOnly("the uploads".into()).to_string().into());
    }
    let is_denied = error.denies_ownership() || matches!(error, TierError::Stopped) && log.ended().is_none();
    is_denied.then(|| log.tiered_refusal()).flatten().map_or(error, TierError::NotOwner)
}

/// Uploads all durable records and changes of a log that was [opened](crate::open) with a store, and blocks
/// until the store has them. It fails with the cause when no byte has moved for 10 s, or within about a
/// second if the store refuses connections or credentials. Uploads are then retried in the background.
///
/// # Errors
/// [`TierError`]; the records stay on disk. [`TierError::NotOwner`] if the directory does not own its store.
/// [`TierError::Stopped`] if the log has no store, or is closed. [`TierError::Undecided`], after the other
/// partitions are uploaded, if nobody has stated `tiered` for a local one.
pub fn upload(log: &Log) -> Result<(), TierError> {
    let uploading = with_tier(log, |tier| {
        let uploader = tier.commands.0.clone();
        let store = tier.store.clone();
        let shared = tier.shared.clone();
        let durable = Durable::now(log.clone(), shared.clone(), tier.catalog.clone());
        tier.runtime.spawn(async move {
            let durable = durable.await;
            let flushed = tokio::select! {
                biased;
                flushed = uploader.submit(Job::Flush) => flushed,
                error = stalled(&*store, &shared) => Err(error.into()),
            };
            let Err(missing) = durable.check_stored(flushed.is_ok()).await else {
                return durable.check_decided();
            };
            Err(flushed.err().unwrap_or_else(|| not_uploaded(&*store, &missing)))
        })
    });
    let uploaded = uploading.and_then(|task| block_on(task).ok());
    uploaded.unwrap_or(Err(TierError::Stopped)).map_err(|error| explain(log, error))?;
    // With nothing to upload, a former owner sends no request that the store could refuse.
    log.tiered_refusal().map_or(Ok(()), |reason| Err(TierError::NotOwner(reason)))
}

/// Applies `store_retention`, deletions and compaction to the store now, and blocks until that is done.
/// Otherwise this happens every `check_interval_ms`, or at a close if the program ends sooner.
///
/// # Errors
/// As [`upload`].
pub fn maintain(log: &Log) -> Result<(), TierError> {
    let maintainer = with_tier(log, |tier| tier.commands.1.clone()).ok_or(TierError::Stopped);
    maintainer.and_then(|it| block_on(it.submit(maintenance::Job::Pass))).map_err(|error| explain(log, error))
}

/// Asks the store whether the log's tier is still its owner.
pub(crate) fn check_owner(log: &Log) -> Result<(), TierError> {
    let uploader = with_tier(log, |tier| tier.commands.0.clone()).ok_or(TierError::Stopped)?;
    block_on(uploader.submit(Job::CheckOwner))
}

/// Hands a tier that has just started to its log.
pub(crate) fn embed(log: &Log, tier: Tier) {
    let (measured, shared) = (log.clone(), tier.shared.clone());
    shared.embedded.get_or_init(|| tier.config.clone());
    // The backlog may be at its limit already.
    block_on(tier.on_own_threads(async move { drop(measure(&measured, &shared).await) }));
    *lock(&log.extension::<Running>().0) = Some(tier);
}

/// Ends the log's tier without a last upload, and releases the appends that wait for it.
pub(crate) fn stop_embedded(log: &Log) {
    let tier = lock(&log.extension::<Running>().0).take();
    drop_and_wait(tier);
    log.hold_appends(std::iter::empty(), None);
}

fn drop_and_wait(tier: impl Send + 'static) {
    if Handle::try_current().is_ok() {
        // Inside a runtime, the drop would not wait for the threads that write to the data directory.
        let dropping = signals::blocked(|| std::thread::Builder::new().spawn(move || drop(tier)));
        drop(dropping.map(std::thread::JoinHandle::join));
    }
}

/// Makes the last upload, and ends the log's tier. None if it has none.
pub(crate) fn close_embedded(run: Run) -> Option<Result<(), Arc<str>>> {
    let log = run.log.clone();
    let tier = Arc::new(lock(&log.extension::<Running>().0).take()?);
    let closing = tier.clone();
    let closed = block_on(tier.on_own_threads(async move { run.finish(&closing).await }));
    drop_and_wait(tier);
    let closed = closed.unwrap_or_else(|| Err("the uploads were interrupted".to_owned()));
    Some(closed.map_err(|reason| match log.tiered_refusal() {
        Some(refusal) => format!("{refusal}; {reason}").into(),
        None => reason.into(),
    }))
}
