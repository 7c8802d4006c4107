//! The tier that an engine owns, and the calls that reach it through the log.

use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::{StreamExt, stream};
use thalweg::internal::{LogExt, OwnedTier, own_tier};
use thalweg::{AppendError, Engine, Log};
use thalweg_io::signals;
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep, timeout};

use super::Tier;
use super::short_runs::ShortRuns;
use crate::mutex::lock;
use crate::threads::block_on;
use crate::tier::commands::Job;
use crate::tier::error::TierError;
use crate::tier::maintenance::task as maintenance;
use crate::tier::ranges::find_partition;
use crate::tier::status::TierStatus;
use crate::tier::upload::backlog::measure;

/// `close` gives up when no upload has completed for this long.
const CLOSE_PATIENCE: Duration = Duration::from_secs(10);
/// The time for uploads when an engine is dropped, and as much for a pass that is due.
const DROP_TIMEOUT: Duration = Duration::from_secs(1);
const FLUSHES_AT_ONCE: usize = 1024;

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
    own_tier(engine, Box::new(Embedded(log.clone(), ShortRuns::new(data_dir))));
    // The backlog may be at its limit already.
    block_on(tier.on_own_threads(async move { drop(measure(&log, &shared).await) }));
    *lock(&engine.extension::<Running>().0) = Some(tier);
}

/// Brings the store up to date, and fails only if it lacks records or deletions.
fn last_upload(tier: &Tier, log: Log) -> impl Future<Output = Result<(), String>> + use<> {
    let (uploader, shared, catalog) = (tier.commands.0.clone(), tier.shared.clone(), tier.catalog.clone());
    async move {
        let mut is_committed = false;
        let uploading = async {
            // Closing completes the queued appends. The engine itself reports their errors.
            let flushes = stream::iter(log.partitions());
            flushes.for_each_concurrent(FLUSHES_AT_ONCE, |it| async move { drop(it.flush().await) }).await;
            is_committed = true;
            let flushed = uploader.submit(Job::Flush).await;
            flushed.and(uploader.submit(Job::Sync).await)
        };
        let stalled = async {
            let mut progress = (shared.uploaded_bytes(), Instant::now());
            while progress.1.elapsed() < CLOSE_PATIENCE {
                sleep(CLOSE_PATIENCE / 20).await;
                if shared.uploaded_bytes() > progress.0 {
                    progress = (shared.uploaded_bytes(), Instant::now());
                }
            }
        };
        let reason = tokio::select! {
            uploaded = uploading => match uploaded {
                Ok(()) => return Ok(()),
                Err(error) => error.to_string(),
            },
            () = stalled => format!("no upload has completed for {} s", CLOSE_PATIENCE.as_secs()),
        };
        // The backlog counts only durable records.
        if !is_committed {
            return Err(format!("the disk has yet to commit the last appends; {reason}"));
        }
        let backlog: u64 = measure(&log, &shared).await.iter().flatten().map(|it| it.bytes).sum();
        let catalog = catalog.read();
        let mut stored = catalog.partitions.values().map(|it| &it.meta);
        let has_deleted = stored.any(|it| find_partition(&log, &it.name, it.id).is_none());
        match backlog {
            0 if has_deleted => Err(format!("it still has deleted partitions; {reason}")),
            0 => Ok(()),
            _ => Err(format!("{backlog} B are not uploaded; {reason}")),
        }
    }
}

struct Embedded(Log, ShortRuns);

impl Embedded {
    fn stop(&self, time_max: Duration) -> Result<(), String> {
        let Some(tier) = lock(&self.0.extension::<Running>().0).take() else { return Ok(()) };
        let uploading = last_upload(&tier, self.0.clone());
        let maintaining = self.1.maintain(&tier, &self.0, time_max);
        let ended = block_on(tier.on_own_threads(async move {
            let uploaded = timeout(time_max, uploading).await;
            if uploaded == Ok(Ok(())) {
                maintaining.await;
            }
            uploaded
        }));
        if Handle::try_current().is_ok() {
            // Inside a runtime, the drop would not wait for the threads that write to the data directory.
            let dropping = signals::blocked(|| std::thread::Builder::new().spawn(move || drop(tier)));
            drop(dropping.map(std::thread::JoinHandle::join));
        }
        ended.and_then(Result::ok).unwrap_or_else(|| Err("the uploads were interrupted".to_owned()))
    }
}

impl OwnedTier for Embedded {
    fn close(self: Box<Self>) -> Result<(), Arc<str>> {
        self.stop(Duration::MAX).map_err(Arc::from)
    }
}

impl Drop for Embedded {
    fn drop(&mut self) {
        if let Err(reason) = self.stop(DROP_TIMEOUT) {
            tracing::warn!(reason, "dropped without `close`: the next opening brings the store up to date");
        }
    }
}
