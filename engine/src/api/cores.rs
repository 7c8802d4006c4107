//! The cores of a log's shards, and how other threads keep out of their way.

use thalweg_io::{interrupts, pin, priority};

use crate::api::log::Log;
use crate::config::Config;

/// Claims a core for each shard: the `given` ones in turn, or with `threads.pin` the least used ones.
pub(super) fn claim_cores(config: &Config, given: Option<&[usize]>, shards: usize) -> pin::Claim {
    match given {
        Some(cores) => pin::Claim::in_order(cores, shards),
        None if config.threads.pin => {
            let interrupted = interrupts::cores_for_directory(&config.data_dir);
            pin::Claim::least_used(&pin::preferred_cores(&interrupted), shards)
        }
        None => pin::Claim::in_order(&[], 0),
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

    pub(super) fn leave_shard_cores(&self) {
        let others = self.other_cores();
        if !self.cores().is_empty()
            && !others.is_empty()
            && let Err(error) = pin::pin_to_any(&others)
        {
            tracing::debug!(%error, "could not move a background thread off the shards' cores");
        }
    }

    /// The calling thread's cores that have no shard.
    pub(super) fn other_cores(&self) -> Vec<usize> {
        let mut others = pin::allowed_cores().unwrap_or_default();
        others.retain(|core| !self.cores().contains(core));
        others
    }
}
