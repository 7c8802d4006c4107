//! Prepares a log for its first appends.

use std::sync::Arc;

use crate::api::guests::guest::reply;
use crate::api::guests::protocol::{Call, Reply};
use crate::api::log::Log;
use crate::api::ticket::Ticket;
use crate::mailbox::Request;
use crate::mailbox::prepare::{PrepareError, PrepareReply};
use crate::mailbox::query::QueryRequest;
use crate::mailbox::slot::Slot;

impl Log {
    /// Makes the first appends as fast as later ones. A log otherwise starts small, and grows beside its
    /// first seconds of load.
    /// [`Config::prepare_log`](crate::Config::prepare_log) does this at each opening.
    ///
    /// Each shard [faults in its cache](Self::prefault_cache), keeps the threads that its commits need
    /// without io_uring, and writes the WAL files that a steady load uses: up to eight with the default
    /// settings. Until the log is closed, an idle shard replaces the files that it has used up.
    ///
    /// Appends may run meanwhile, and go first. Only what is missing is done, so a second call costs little.
    /// A log in memory or a read-only one has nothing to prepare.
    ///
    /// # Errors
    /// [`PrepareError`], after which the log works as before. A hung disk fails the call after
    /// `commit.io_timeout_ms`.
    pub fn prepare(&self) -> Ticket<Result<(), PrepareError>> {
        if let Err(error) = self.check_process() {
            return Ticket::ready(Err(error.into()));
        }
        if self.inner.in_memory.get().is_some() {
            return Ticket::ready(Ok(()));
        }
        if let Some(guest) = self.guest() {
            return guest.ask(self, Call::Prepare, reply!(Reply::Prepared(prepared) => prepared));
        }
        let (links, slot) = (self.links(), Arc::new(Slot::new()));
        let (reply, mut waiting) = (PrepareReply::new(slot.clone(), links.len()), Vec::new());
        for link in links {
            match link.mailbox.send(Request::Query(QueryRequest::Prepare(reply.clone()))) {
                Ok(part) => waiting.extend(part),
                Err((request, error)) => request.refuse(error),
            }
        }
        Ticket::sent_in_parts(&links[0].mailbox, slot, waiting)
    }

    /// Applies `prefault_cache` and `prepare_log`. A failure only warns: a log must open on a full disk too,
    /// so that its owner can delete partitions.
    pub(super) async fn warm_up(&self, prefaults: bool, prepares: bool) {
        if prefaults {
            for ticket in self.prefault_cache() {
                ticket.await;
            }
        }
        if prepares && let Err(error) = self.prepare().await {
            tracing::warn!(%error, "prepare_log failed, so the first appends may be slower");
        }
    }
}
