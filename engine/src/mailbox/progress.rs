//! Whether a shard's writes make progress. Other threads read this without asking the shard, because its
//! thread may be blocked on the disk.

use std::sync::Mutex;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use thalweg_io::mutex::lock;

use crate::mailbox::append::AppendError;

/// How a shard's writes are doing. See [`Log::progress`](crate::Log::progress).
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct ShardProgress {
    /// Whether a write is queued or in flight.
    pub has_work: bool,
    /// Grows whenever the shard starts, completes or refuses writes.
    pub steps: u64,
    /// The commit groups that have become durable.
    pub commits: u64,
    /// How long the device took for the last of them, ns.
    pub commit_ns: u64,
    /// The size of that group.
    pub commit_bytes: u64,
    /// Why appends are refused, or will be once the WAL is full.
    pub shortage: Option<AppendError>,
    /// Whether even an [essential](crate::detail::Priority::Essential) write was refused during this
    /// shortage.
    pub is_exhausted: bool,
}

/// The counters behind `ShardProgress`. Only the thread that holds the shard's state writes them.
#[derive(Default)]
pub(crate) struct Progress {
    steps: AtomicU64,
    commits: AtomicU64,
    commit_ns: AtomicU64,
    commit_bytes: AtomicU64,
    shortage: Mutex<Option<AppendError>>,
    is_exhausted: AtomicBool,
}

impl Progress {
    pub(crate) fn step(&self) {
        self.steps.store(self.steps.load(Relaxed) + 1, Relaxed);
    }

    pub(crate) fn committed(&self, nanos: u64, bytes: u64) {
        self.commit_ns.store(nanos, Relaxed);
        self.commit_bytes.store(bytes, Relaxed);
        self.commits.store(self.commits.load(Relaxed) + 1, Relaxed);
        self.step();
    }

    pub(crate) fn set_shortage(&self, shortage: Option<AppendError>) {
        *lock(&self.shortage) = shortage;
    }

    pub(crate) fn set_exhausted(&self, is_exhausted: bool) {
        self.is_exhausted.store(is_exhausted, Relaxed);
    }

    pub(crate) fn snapshot(&self, has_work: bool) -> ShardProgress {
        ShardProgress {
            has_work,
            steps: self.steps.load(Relaxed),
            commits: self.commits.load(Relaxed),
            commit_ns: self.commit_ns.load(Relaxed),
            commit_bytes: self.commit_bytes.load(Relaxed),
            shortage: lock(&self.shortage).clone(),
            is_exhausted: self.is_exhausted.load(Relaxed),
        }
    }
}
