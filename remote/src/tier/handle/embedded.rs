//! The tier that an engine owns, and the calls that reach it through the log.

use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use thalweg::internal::{LogExt, OwnedTier, own_tier};
use thalweg::{AppendError, Engine, Log};
use thalweg_io::mutex::lock;
use thalweg_io::signals;
use tokio::runtime::Handle;
use tokio::time::Instant;

use super::Tier;
use super::closing::Run;
use crate::threads::block_on;
use crate::tier::commands::Job;
use crate::tier::error::TierError;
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

/// The upload backlog, the counters and the last error of a log that was [opened](crate::open) with a store.
/// None if it has no store, or is closed. It sends no request, and the backlog is up to 2 s old.
#[must_use]
pub fn status(log: &Log) -> Option<TierStatus> {
    with_tier(log, Tier::status)
}

/// Uploads all durable records of a log that was [opened](crate::open) with a store, and blocks until the
/// store has them. During an outage, it fails when the retries of a request end, after 90 s.
///
/// # Errors
/// [`TierError`]; the records stay on disk. [`TierError::Stopped`] if the log has no store, or is closed.
pub fn upload(log: &Log) -> Result<(), TierError> {
    let uploader = with_tier(log, |tier| tier.commands.0.clone()).ok_or(TierError::Stopped)?;
    block_on(uploader.submit(Job::Flush))
}

/// Applies `store_retention`, deletions and compaction to the store now, and blocks until that is done.
/// Otherwise this happens every `check_interval_ms`, or at a close if the program ends sooner.
///
/// # Errors
/// As [`upload`].
pub fn maintain(log: &Log) -> Result<(), TierError> {
    let maintainer = with_tier(log, |tier| tier.commands.1.clone()).ok_or(TierError::Stopped)?;
    block_on(maintainer.submit(maintenance::Job::Pass))
}

/// Hands a tier that has just started to its engine.
pub(crate) fn embed(engine: &mut Engine, tier: Tier, data_dir: PathBuf) {
    let (log, shared) = (engine.log().clone(), tier.shared.clone());
    shared.embedded.get_or_init(|| tier.config.clone());
    own_tier(engine, Box::new(Run { log: log.clone(), data_dir, opened_at: Instant::now() }));
    // The backlog may be at its limit already.
    block_on(tier.on_own_threads(async move { drop(measure(&log, &shared).await) }));
    *lock(&engine.extension::<Running>().0) = Some(tier);
}

impl OwnedTier for Run {
    fn close(self: Box<Self>) -> Result<(), Arc<str>> {
        let Some(tier) = lock(&self.log.extension::<Running>().0).take() else { return Ok(()) };
        let tier = Arc::new(tier);
        let closing = tier.clone();
        let closed = block_on(tier.on_own_threads(async move { self.finish(&closing).await }));
        if Handle::try_current().is_ok() {
            // Inside a runtime, the drop would not wait for the threads that write to the data directory.
            let dropping = signals::blocked(|| std::thread::Builder::new().spawn(move || drop(tier)));
            drop(dropping.map(std::thread::JoinHandle::join));
        }
        closed.unwrap_or_else(|| Err("the uploads were interrupted".to_owned())).map_err(Arc::from)
    }
}
