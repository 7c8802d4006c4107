//! The size of the remote manifest, the latency and failures of commits, and the backlog of maintenance.

use std::sync::Mutex;

use serde::Serialize;
use thalweg_io::mutex::lock;
use tokio::time::Instant;

use super::manifest::catalog::Catalog;

/// The state of a log's remote manifest and of its maintenance.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct ManifestStatus {
    /// Its format: 1 or 2, and 0 before the first commit.
    pub format: u8,
    /// The bytes that a start reads: the last snapshot of the root, and the versions since.
    pub root_bytes: u64,
    /// The runs in the root, which is in memory.
    pub root_runs: u64,
    /// The index pages, which are read on demand.
    pub index_pages: u64,
    /// This log's commits since it was opened.
    pub commits: u64,
    /// How long they took in all, µs.
    pub commit_wait_us: u64,
    /// How long the slowest took, µs.
    pub commit_wait_max_us: u64,
    /// The commits that failed. They are retried.
    pub commit_failures: u64,
    /// How long commits have waited or failed without one succeeding, ms.
    pub stalled_ms: u64,
    /// The bytes that this log has planned to rewrite.
    pub rewrite_backlog_bytes: u64,
    /// The bytes of objects that wait for their deletion.
    pub garbage_bytes: u64,
    /// The objects that this log has failed to delete. It keeps trying.
    pub overdue_deletions: u64,
    /// The memory that cached blocks and index pages take.
    pub cached_bytes: u64,
}

#[derive(Default)]
struct State {
    status: ManifestStatus,
    in_flight: usize,
    stalled_since: Option<Instant>,
}

#[derive(Default)]
pub(crate) struct Health(Mutex<State>);

/// A commit in flight.
pub(crate) struct Commit<'a> {
    health: &'a Health,
    began: Instant,
}

impl Commit<'_> {
    pub(crate) fn end(self, has_succeeded: bool) {
        let (mut state, us) = (lock(&self.health.0), self.began.elapsed().as_micros() as u64);
        state.status.commits += 1;
        state.status.commit_wait_us += us;
        state.status.commit_wait_max_us = state.status.commit_wait_max_us.max(us);
        state.status.commit_failures += u64::from(!has_succeeded);
        if has_succeeded {
            state.stalled_since = (state.in_flight > 1).then(Instant::now);
        }
    }
}

impl Drop for Commit<'_> {
    fn drop(&mut self) {
        lock(&self.health.0).in_flight -= 1;
    }
}

impl Health {
    pub(crate) fn begin_commit(&self) -> Commit<'_> {
        let (mut state, began) = (lock(&self.0), Instant::now());
        state.in_flight += 1;
        state.stalled_since.get_or_insert(began);
        Commit { health: self, began }
    }

    /// Notes that no commit is in doubt any more.
    pub(crate) fn resolved(&self) {
        let mut state = lock(&self.0);
        state.stalled_since = state.stalled_since.filter(|_| state.in_flight > 0);
    }

    pub(crate) fn set_root_bytes(&self, bytes: u64) {
        lock(&self.0).status.root_bytes = bytes;
    }

    pub(crate) fn set_rewrite_backlog(&self, bytes: u64) {
        lock(&self.0).status.rewrite_backlog_bytes = bytes;
    }

    pub(crate) fn status(&self, catalog: &Catalog) -> ManifestStatus {
        let state = lock(&self.0);
        ManifestStatus {
            format: u8::from(catalog.number > 0) + u8::from(catalog.first_epoch.is_some()),
            root_runs: catalog.root_runs() as u64,
            index_pages: catalog.pages.len() as u64,
            stalled_ms: state.stalled_since.map_or(0, |since| since.elapsed().as_millis() as u64),
            garbage_bytes: catalog.garbage.values().map(|it| it.bytes).sum(),
            ..state.status
        }
    }
}
