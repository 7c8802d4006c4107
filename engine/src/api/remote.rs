//! Tells a log that tiered storage runs.

use std::sync::Arc;

use crate::api::log::Log;
use crate::api::ticket::Ticket;
use crate::mailbox::query::QueryRequest;
use crate::mailbox::remote::RemoteLog;

impl Log {
    /// Declares that a partition without a [remote range](crate::Partition::set_remote_range) has no records
    /// in tiered storage, and lets `remote` take its trims. Until then, whatever may need such records fails.
    ///
    /// This is for the tiering crate, `thalweg-remote`. Most programs do not need it.
    #[doc(hidden)]
    pub async fn set_remote_log(&self, remote: Arc<dyn RemoteLog>) {
        let tickets =
            Vec::from_iter(self.links().iter().map(|link| {
                Ticket::query(&link.mailbox, |slot| QueryRequest::RemoteLog(remote.clone(), slot))
            }));
        for ticket in tickets {
            ticket.await;
        }
    }
}
