//! Tells a slow transfer from a stalled one.
//!
//! A store reports moving bytes to the task that polls its request. The report therefore passes through every
//! store that wraps it, and reaches each caller that [watches](Progress::watch) the work.

use std::sync::{Arc, Mutex};

use thalweg_io::mutex::lock;
use tokio::time::Instant;

use super::StoreError;

tokio::task_local! {
    static WATCHER: Progress;
}

/// Reports that the peer has received, or sent, `bytes` more bytes of the current request.
///
/// An [`ObjectStore`](super::ObjectStore) whose requests may take seconds calls this from the request's
/// future. [`RetryingStore`](super::RetryingStore) gives up on an attempt that reports nothing for
/// `timeout_ms`.
pub fn report_progress(bytes: u64) {
    _ = WATCHER.try_with(|watcher| watcher.moved(bytes));
}

/// What the requests of some work have done so far.
#[derive(Clone, Default)]
pub(crate) struct Seen {
    pub bytes: u64,
    /// When a byte last moved, or a request was completed.
    pub moved_at: Option<Instant>,
    /// The error of the last attempt that has failed since then.
    pub failure: Option<StoreError>,
    /// The bytes that moved in attempts that failed.
    pub lost_bytes: u64,
    /// The uploads that the peer has taken whole, and not confirmed. A proxy may still be passing them on.
    pub buffered_uploads: u32,
}

/// Counts as one of the [buffered uploads](Seen::buffered_uploads) until it is dropped.
pub(super) struct BufferedUpload(Progress);

impl Drop for BufferedUpload {
    fn drop(&mut self) {
        self.0.update(&|seen| seen.buffered_uploads -= 1);
    }
}

/// Collects the reports of some work. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct Progress {
    seen: Arc<Mutex<Seen>>,
    /// The watchers of the enclosing work, which get each report too.
    outer: Arc<[Progress]>,
}

impl Progress {
    /// For work that is part of what the current task does, and of `other` work.
    pub(crate) fn nested(other: Option<&Progress>) -> Progress {
        let outer = WATCHER.try_get().into_iter().chain(other.cloned()).collect();
        Progress { seen: Arc::default(), outer }
    }

    pub(crate) fn watch<F: Future>(&self, work: F) -> impl Future<Output = F::Output> + use<F> {
        WATCHER.scope(self.clone(), work)
    }

    pub(super) fn watch_blocking<T>(&self, work: impl FnOnce() -> T) -> T {
        WATCHER.sync_scope(self.clone(), work)
    }

    pub(crate) fn seen(&self) -> Seen {
        lock(&self.seen).clone()
    }

    pub(crate) fn moved(&self, bytes: u64) {
        let now = Instant::now();
        self.update(&|seen| {
            (seen.bytes, seen.moved_at, seen.failure) = (seen.bytes + bytes, Some(now), None)
        });
    }

    /// Records that the peer has taken all of this work, which is one attempt to upload.
    pub(super) fn buffered(&self) -> BufferedUpload {
        self.update(&|seen| seen.buffered_uploads += 1);
        BufferedUpload(self.clone())
    }

    /// Records that this work, which is one attempt, has failed.
    pub(super) fn failed(&self, error: &StoreError) {
        let lost = self.seen().bytes;
        self.update(&|seen| (seen.lost_bytes, seen.failure) = (seen.lost_bytes + lost, Some(error.clone())));
    }

    fn update(&self, change: &dyn Fn(&mut Seen)) {
        change(&mut lock(&self.seen));
        self.outer.iter().for_each(|outer| outer.update(change));
    }
}
