//! The cores of a log's shards, and how other threads keep out of their way.

use thalweg_io::{pin, priority};

use crate::api::log::Log;
use crate::config::Config;
use crate::config::memory::given;

/// Which cores an engine's shards are pinned to.
#[derive(Clone, Copy)]
pub(super) enum Placement<'a> {
    /// The least used ones, if `threads.pin` is set, and either was given or helps on this host.
    Auto,
    /// The least used ones.
    Pinned,
    /// These, in turn.
    Given(&'a [usize]),
}

impl Placement<'_> {
    pub(super) fn claim(self, config: &Config, shards: usize) -> pin::Claim {
        let is_wanted = || given().iter().any(|key| key == "threads.pin") || pin::helps();
        match self {
            Placement::Given(cores) => pin::Claim::in_order(cores, shards),
            Placement::Auto if !(config.threads.pin && is_wanted()) => pin::Claim::in_order(&[], 0),
            Placement::Auto | Placement::Pinned => pin::Claim::least_used(&pin::preferred_cores(), shards),
        }
    }
}

impl Log {
    /// The core of each shard; empty if they are not pinned.
    #[must_use]
    pub fn cores(&self) -> &[usize] {
        self.inner.cores.get().map_or(&[], Vec::as_slice)
    }

    /// Records the cores that the shards are pinned to.
    pub(crate) fn runs_on(&self, cores: Vec<usize>) {
        self.inner.cores.get_or_init(|| cores);
    }

    /// Lowers the [priority](thalweg_io::priority::give_way) of the calling thread and of the threads it
    /// starts later. It also moves them off the shards' cores if there are others, because a shard that
    /// shares its core sleeps between commits.
    ///
    /// Use it only for work that nothing waits for: on a busy host, such a thread hardly runs.
    pub fn deprioritize_current_thread(&self) {
        // Best effort: the thread still works at its old priority.
        if let Err(error) = priority::give_way() {
            tracing::debug!(%error, "could not lower the priority of a background thread");
        }
        self.leave_shard_cores();
    }

    /// As [`deprioritize_current_thread`](Self::deprioritize_current_thread), for work that a client may wait
    /// for. The thread [yields to commits](priority::yield_to_commits), and keeps its share of the CPU.
    #[doc(hidden)]
    pub fn yield_to_shards(&self) {
        if let Err(error) = priority::yield_to_commits() {
            tracing::debug!(%error, "could not lengthen the time slice of a background thread");
        }
        self.leave_shard_cores();
    }

    fn leave_shard_cores(&self) {
        let others = self.other_cores();
        if !self.cores().is_empty()
            && !others.is_empty()
            && let Err(error) = pin::pin_to_any(&others)
        {
            tracing::debug!(%error, "could not move a background thread off the shards' cores");
        }
    }

    /// The calling thread's cores that have no shard.
    fn other_cores(&self) -> Vec<usize> {
        let mut others = pin::allowed_cores().unwrap_or_default();
        others.retain(|core| !self.cores().contains(core));
        others
    }

    /// The former name of [`deprioritize_current_thread`](Self::deprioritize_current_thread).
    #[doc(hidden)]
    #[deprecated(note = "use `deprioritize_current_thread`")]
    pub fn step_back(&self) {
        self.deprioritize_current_thread();
    }

    /// How many of the calling thread's cores are left when each shard has one; at least 1.
    ///
    /// This is for the tiering crate, `thalweg-remote`. Most programs do not need it.
    #[doc(hidden)]
    #[must_use]
    pub fn spare_cores(&self) -> usize {
        self.other_cores().len().saturating_sub(self.shards().saturating_sub(self.cores().len())).max(1)
    }
}
