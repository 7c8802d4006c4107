//! The errors of a recovery or a takeover.

use thalweg::ControlError;

use super::inspect::Held;
use crate::tier::error::TierError;

/// How many ranges a message names.
const NAMED_MAX: usize = 10;

/// Why a recovery or a takeover failed.
#[derive(Debug, thiserror::Error)]
pub enum RecoverError {
    /// The log already has partitions.
    #[error("the data directory already has {0} partitions: recover into a new one")]
    NotEmpty(usize),
    /// The store has no remote manifest.
    #[error("{0}: the store contains no tiered data; check the URL and its prefix")]
    Nothing(String),
    /// The store holds a log that this one has never been part of, and this one has records.
    #[error(
        "{0} holds another log, and this data directory has never written there; nothing was changed. Check \
         the URL. To keep this directory's records, call `give_up` (in Python and C: `give_up_store`), and \
         open it with a new prefix. To resume the store's log instead, open an empty directory with `recover`"
    )]
    Unrelated(String),
    /// The takeover would drop these records, which only the disk has.
    #[error(
        "the takeover would drop records that only this data directory has: {}. Nothing was dropped. Export \
         them if you need them, and then accept the loss with `take_over_accepting_loss` (in Python: \
         `take_over_store(accept_loss=True)`; in C: `thalweg_take_over_store_accepting_loss`). To keep this \
         directory's records and not the store's, call `give_up`",
        describe(.0)
    )]
    WouldDrop(Vec<Held>),
    /// The store failed, or its manifest cannot be used.
    #[error(transparent)]
    Tier(#[from] TierError),
    /// The log could not create or change a partition.
    #[error("cannot set up partition {name}: {source}")]
    Create {
        /// The partition.
        name: String,
        /// The log's error.
        source: ControlError,
    },
}

fn describe(ranges: &[Held]) -> String {
    let mut parts = Vec::new();
    for Held { partition, from, to } in ranges.iter().take(NAMED_MAX) {
        parts.push(format!("offsets {from}..{to} of {partition:?}"));
    }
    if ranges.len() > NAMED_MAX {
        parts.push(format!("and {} more ranges", ranges.len() - NAMED_MAX));
    }
    parts.join(", ")
}
