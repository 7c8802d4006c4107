//! What the forwarder of a route shares with the command.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use kafka_protocol::error::ResponseError;
use thalweg_tuning::shell_word;

use crate::commands::log::forward::route::Route;
use crate::commands::log::forward::source::Source;

pub(super) struct Shared {
    pub route: Route,
    /// The consumer group, and the transactional id.
    pub id: String,
    pub source: Source,
    /// The committed position as it was last seen, or `u64::MAX`.
    next: AtomicU64,
    /// The records that this process has seen committed.
    pub forwarded: AtomicU64,
    pub is_stopping: AtomicBool,
}

impl Shared {
    pub(super) fn new(route: Route, id: String, source: Source) -> Shared {
        Shared { route, id, source, next: u64::MAX.into(), forwarded: 0.into(), is_stopping: false.into() }
    }

    pub(super) fn next(&self) -> Option<u64> {
        Some(self.next.load(Ordering::Relaxed)).filter(|next| *next != u64::MAX)
    }

    pub(super) fn set_next(&self, next: u64) {
        self.next.store(next, Ordering::Relaxed);
    }

    /// Says how to go on from another offset.
    pub(super) fn how_to_restart(&self, from: impl std::fmt::Display) -> String {
        format!("run `thalweg group delete {}`, and then forward with --from {from}", shell_word(&self.id))
    }

    /// What to change if the broker keeps returning this error.
    pub(super) fn remedy(&self, code: ResponseError) -> Option<String> {
        let raise = "raise the broker's transaction.max.timeout.ms (in Thalweg, transactions.timeout_max_ms)";
        match code {
            ResponseError::InvalidTransactionTimeout => Some(format!("{raise} to at least 1000")),
            ResponseError::ProducerFenced | ResponseError::InvalidProducerEpoch => {
                Some(format!("if no other forwarder has this route, and the link is slow, {raise} to 60000"))
            }
            ResponseError::UnknownLeaderEpoch => Some(format!(
                "give the cluster's other nodes with --broker too; if the broker was restored, start again; \
                 if the topic was created again, {}",
                self.how_to_restart("earliest")
            )),
            _ => None,
        }
    }
}
