//! What the steps of a commit need besides the shard's state. Each step is a method, in the step's file.

use std::sync::Arc;
use std::task::Waker;

use crate::append::formed::Formed;
use crate::append::group::Assigned;
use crate::config::Config;
use crate::mailbox::Mailbox;

/// The steps of a commit that need no I/O. The shard's thread has one, and so has a caller that commits.
pub(super) struct Pipeline {
    pub config: Arc<Config>,
    pub mailbox: Arc<Mailbox>,
    pub shards: u16,
    /// The batches of the group that is formed, until it is laid out.
    pub assigned: Vec<Assigned>,
    /// The callers that have their results, and are not woken yet.
    pub wakers: Vec<Waker>,
    /// Allocations that the next groups reuse.
    pub formed_pool: Vec<Formed>,
}

impl Pipeline {
    pub(super) fn new(config: Arc<Config>, mailbox: Arc<Mailbox>, shards: u16) -> Pipeline {
        Pipeline {
            config,
            mailbox,
            shards,
            assigned: Vec::new(),
            wakers: Vec::new(),
            formed_pool: Vec::new(),
        }
    }

    /// Another one for the same shard.
    pub(super) fn sibling(&self) -> Pipeline {
        Pipeline::new(self.config.clone(), self.mailbox.clone(), self.shards)
    }
}
