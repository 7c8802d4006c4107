//! The store's part of a log's close: the last upload, and the maintenance that is due.
//!
//! A program may always end before a pass is due, or a grace period over. So the data directory notes the
//! garbage that the store had at some close. The first close a grace period later deletes that garbage, runs
//! one pass, and writes a new note. A lost note only delays that.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use thalweg::Log;
use thalweg::detail::FileNumber;
use thalweg::internal::{CLOSE_WORK_TIME, LogExt};
use thalweg_io::mutex::lock;
use thalweg_io::small_file;
use tokio::time::{Instant, sleep, timeout};

use super::Tier;
use super::completeness::Durable;
use super::stall::{stalled, with_cause};
use crate::tier::commands::Job as UploadJob;
use crate::tier::maintenance::task::Job;

/// Without a timeout, a pass has this long in all to complete the rewrite that it has begun.
const PASS_TIME_MAX: Duration = Duration::from_mins(1);
/// How long a close that has uploaded everything waits for its last request.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(3);
/// How often a close checks its timeout.
const RECHECK: Duration = Duration::from_millis(100);

pub(crate) const NOTE_NAME: &str = "STORE-GARBAGE";

#[derive(Serialize, Deserialize)]
struct Note {
    seen_ms: i64,
    files: BTreeSet<u64>,
}

/// A run of a log with a store.
pub(crate) struct Run {
    pub log: Log,
    pub data_dir: PathBuf,
    pub opened_at: Instant,
}

/// Spares a recovery the wait for this owner. A failure costs only that wait.
async fn release(tier: &Tier) {
    let Some(manifest) = tier.manifest.upgrade() else { return };
    let marking = async { manifest.lock().await.mark_released().await };
    if let Ok(Err(error)) = timeout(RELEASE_TIMEOUT, marking).await {
        tracing::debug!(%error, "cannot mark the object store as released");
    }
}

impl Run {
    /// Fails only if the store lacks records or other changes, or a partition is undecided.
    pub(super) async fn finish(&self, tier: &Tier) -> Result<(), String> {
        let mut timed_out = std::pin::pin!(self.timed_out(tier));
        let durable = Durable::now(self.log.clone(), tier.shared.clone(), tier.catalog.clone()).await;
        let uploading = async {
            let flushed = tier.submit(UploadJob::Flush).await;
            flushed.and(tier.submit(UploadJob::Sync).await)
        };
        let reason = tokio::select! {
            biased;
            uploaded = uploading => uploaded.err().map(|error| error.to_string()),
            () = &mut timed_out => Some(with_cause("the close has timed out", &tier.shared)),
            error = stalled(&*tier.store, &tier.shared) => Some(error.to_string()),
        };
        let stored = durable.check_stored(reason.is_none()).await;
        if let Some(reason) = reason {
            stored.map_err(|missing| format!("{missing}; {reason}"))?;
        } else {
            let has_time = tokio::select! {
                biased;
                () = release(tier) => true,
                () = &mut timed_out => false,
            };
            if has_time {
                self.maintain(tier, timed_out).await;
            }
            stored?;
        }
        durable.check_decided().map_err(|error| error.to_string())
    }

    /// Resolves when the close has used up its timeout, which another thread may set or shorten meanwhile.
    async fn timed_out(&self, tier: &Tier) {
        let mut deadline = None;
        loop {
            let now = Instant::now();
            let from_now = self.log.close_limit().and_then(|timeout| now.checked_add(timeout));
            deadline = deadline.into_iter().chain(from_now).min();
            tier.shared.pace.end_by(deadline);
            match deadline {
                Some(deadline) if deadline <= now => return,
                Some(deadline) => sleep(RECHECK.min(deadline - now)).await,
                None => sleep(RECHECK).await,
            }
        }
    }

    /// Runs the pass that this run was too short for, if one is due.
    async fn maintain(&self, tier: &Tier, timed_out: impl Future<Output = ()>) {
        let (grace_ms, interval_ms) = (tier.config.gc_grace_ms, tier.config.check_interval_ms);
        // One pass sees the garbage, another deletes it, and a third records that.
        let needed_ms = grace_ms.saturating_add(interval_ms.saturating_mul(3));
        if self.opened_at.elapsed() >= Duration::from_millis(needed_ms) {
            return;
        }
        let clock = self.log.clock();
        let bytes = small_file::read(&self.data_dir, NOTE_NAME).unwrap_or_default();
        match serde_json::from_slice::<Note>(&bytes).ok().filter(|it| it.seen_ms <= clock.now_ms()) {
            Some(note) if clock.now_ms().abs_diff(note.seen_ms) < grace_ms.max(interval_ms) => return,
            Some(note) => {
                *lock(&tier.shared.ripe_garbage) = note.files.into_iter().map(FileNumber).collect();
                self.pass(tier, timed_out).await;
            }
            None => {}
        }
        let files = tier.catalog.read().garbage.keys().map(|file| file.0).collect();
        let note = serde_json::to_vec(&Note { seen_ms: clock.now_ms(), files }).expect("it is plain data");
        if let Err(error) = small_file::replace(&self.data_dir, NOTE_NAME, &note) {
            tracing::warn!(%error, "cannot write the file {NOTE_NAME}");
        }
    }

    async fn pass(&self, tier: &Tier, timed_out: impl Future<Output = ()>) {
        let timeout = self.log.close_limit();
        let job = Job::Closing { rewrites_for: timeout.unwrap_or(CLOSE_WORK_TIME) };
        tokio::select! {
            passed = tier.maintain(job) => if let Err(error) = passed {
                tracing::warn!(%error, "cannot maintain the object store; a later close will retry");
            },
            () = timed_out => {}
            () = sleep(PASS_TIME_MAX), if timeout.is_none() => {}
        }
    }
}
