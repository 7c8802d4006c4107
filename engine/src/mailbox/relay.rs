//! The mailboxes of a shared log's guest. They have no shard, and pass each request on.

use std::ops::Deref;
use std::sync::Arc;

use crate::ids::ShardId;
use crate::mailbox::{Mailbox, Request};

/// Takes a guest's requests to the log's owner.
pub(crate) trait Relay: Send + Sync {
    /// Takes a request, and refuses it through its slot if the log is closed.
    fn send(&self, shard: ShardId, request: Request);

    /// The number and the bytes of the appends that are not acknowledged yet.
    fn backlog(&self) -> (usize, u64);

    /// The shard's own mailbox, once this process has taken the log over.
    fn successor(&self, shard: ShardId) -> Option<&Arc<Mailbox>>;

    /// How many owners have ended so that records which were not durable may be lost.
    fn owners_lost(&self) -> u32;
}

/// Dereferences to the mailbox that takes a shard's requests now.
#[derive(Clone)]
pub(crate) struct Route(pub Arc<Mailbox>);

impl Route {
    /// See [`Relay::owners_lost`].
    pub(crate) fn owners_lost(&self) -> u32 {
        self.0.relay.as_ref().map_or(0, |relay| relay.owners_lost())
    }
}

impl Deref for Route {
    type Target = Arc<Mailbox>;

    #[inline]
    fn deref(&self) -> &Arc<Mailbox> {
        self.0.relay.as_ref().and_then(|relay| relay.successor(self.0.shard())).unwrap_or(&self.0)
    }
}
