//! Maintains the store of a program that always ends before a pass is due, or a grace period over.
//!
//! The data directory notes the garbage that the store had at some close. The first close a grace period
//! later deletes that garbage, runs one pass, and writes a new note. A lost note only delays that.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use thalweg::Log;
use thalweg::detail::FileNumber;
use thalweg_io::small_file;
use tokio::time::{Instant, timeout};

use super::Tier;
use crate::mutex::lock;
use crate::tier::maintenance::task::Job;

const NOTE_NAME: &str = "STORE-GARBAGE";
/// What does not fit into this time is left to a later close.
const PASS_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Serialize, Deserialize)]
struct Note {
    seen_ms: i64,
    files: BTreeSet<u64>,
}

pub(super) struct ShortRuns {
    data_dir: PathBuf,
    opened_at: Instant,
}

impl ShortRuns {
    pub(super) fn new(data_dir: PathBuf) -> ShortRuns {
        ShortRuns { data_dir, opened_at: Instant::now() }
    }

    /// Call it at a close, once the store has all records. The pass takes at most `time_max`.
    pub(super) fn maintain(
        &self,
        tier: &Tier,
        log: &Log,
        time_max: Duration,
    ) -> impl Future<Output = ()> + use<> {
        let (grace_ms, interval_ms) = (tier.config.gc_grace_ms, tier.config.check_interval_ms);
        // One pass sees the garbage, another deletes it, and a third records that.
        let needed_ms = grace_ms.saturating_add(interval_ms.saturating_mul(3));
        let is_short = self.opened_at.elapsed() < Duration::from_millis(needed_ms);
        let (maintainer, shared, catalog) =
            (tier.commands.1.clone(), tier.shared.clone(), tier.catalog.clone());
        let (data_dir, clock) = (self.data_dir.clone(), log.clock());
        async move {
            if !is_short {
                return;
            }
            let bytes = small_file::read(&data_dir, NOTE_NAME).unwrap_or_default();
            match serde_json::from_slice::<Note>(&bytes).ok().filter(|it| it.seen_ms <= clock.now_ms()) {
                Some(note) if clock.now_ms().abs_diff(note.seen_ms) < grace_ms.max(interval_ms) => return,
                Some(note) => {
                    *lock(&shared.ripe_garbage) = note.files.into_iter().map(FileNumber).collect();
                    let passed = timeout(time_max.min(PASS_TIMEOUT), maintainer.submit(Job::Closing)).await;
                    if let Ok(Err(error)) = passed {
                        tracing::warn!(%error, "cannot maintain the object store; a later close will retry");
                    }
                }
                None => {}
            }
            let files = catalog.read().garbage.keys().map(|file| file.0).collect();
            let note =
                serde_json::to_vec(&Note { seen_ms: clock.now_ms(), files }).expect("it is plain data");
            if let Err(error) = small_file::replace(&data_dir, NOTE_NAME, &note) {
                tracing::warn!(%error, "cannot write the file {NOTE_NAME}");
            }
        }
    }
}
