//! What a program needs to derive state from a partition.

use std::sync::Arc;

use crate::api::fetching::{FetchKind, FetchOptions, Fetching};
use crate::api::partition::Partition;
use crate::api::ticket::Ticket;
use crate::ids::{Offset, PartitionId};
use crate::mailbox::query::QueryRequest;
use crate::mailbox::request::ControlError;
use crate::record::DerivedState;

impl Partition {
    /// Passes all later changes of the partition to `state`, until the engine closes. Resolves as
    /// [`derived_state`](Self::derived_state) does.
    #[doc(hidden)]
    pub fn set_derived_state(&self, state: Arc<dyn DerivedState>) -> Ticket<Option<Arc<dyn DerivedState>>> {
        self.query_derived(Some(state))
    }

    /// The state that was set; none if the partition was deleted or the engine is closed.
    #[doc(hidden)]
    pub fn derived_state(&self) -> Ticket<Option<Arc<dyn DerivedState>>> {
        self.query_derived(None)
    }

    fn query_derived(&self, given: Option<Arc<dyn DerivedState>>) -> Ticket<Option<Arc<dyn DerivedState>>> {
        Ticket::query(&self.link.mailbox, |slot| QueryRequest::Derived(self.id, given, slot))
    }

    /// As [`Replica::fetch`](crate::Replica::fetch), whether or not the partition is a replica.
    #[doc(hidden)]
    pub fn fetch_uncommitted(&self, from: Offset, options: FetchOptions) -> Fetching {
        Fetching::new(self.id, self.link.clone(), from, options, FetchKind::PastWatermark)
    }

    /// As [`trim_local`](Self::trim_local), once the derived state has a snapshot that covers the records.
    ///
    /// # Errors
    /// [`ControlError::StateNotSaved`], and those of `trim_local`.
    #[doc(hidden)]
    pub async fn save_and_trim(&self, log_start: Offset) -> Result<PartitionId, ControlError> {
        if let Some(state) = self.derived_state().await
            && !state.save(log_start).await
        {
            return Err(ControlError::StateNotSaved(self.id));
        }
        self.trim_local(log_start).await
    }
}
