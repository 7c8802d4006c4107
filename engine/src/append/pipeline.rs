//! What the steps of a commit need besides the shard's state. Each step is a method, in the step's file.

use std::sync::Arc;
use std::task::Waker;

use crate::append::compress::Compression;
use crate::append::conflict::Conflict;
use crate::append::formed::Formed;
use crate::append::gather::Gathering;
use crate::append::group::Assigned;
use crate::append::progress::Progress;
use crate::append::spacing::Spacing;
use crate::config::Config;
use crate::mailbox::Mailbox;

/// The steps of a commit that need no I/O. The shard lends it to callers with its state.
pub(super) struct Pipeline {
    pub config: Arc<Config>,
    pub mailbox: Arc<Mailbox>,
    pub shards: u16,
    /// The next group to write, if it has already admitted appends (see `open.rs`).
    pub open: Option<Formed>,
    /// The batches of the group that is formed, until it is laid out.
    pub assigned: Vec<Assigned>,
    /// The callers that have their results, and are not woken yet.
    pub wakers: Vec<Waker>,
    /// The refused requests that wait for the groups in flight.
    pub conflicts: Vec<Conflict>,
    /// Allocations that the next groups reuse.
    pub formed_pool: Vec<Formed>,
    pub gathering: Gathering,
    pub spacing: Spacing,
    pub compression: Compression,
    pub progress: Option<Progress>,
}

impl Pipeline {
    pub(super) fn new(config: Arc<Config>, mailbox: Arc<Mailbox>, shards: u16) -> Pipeline {
        Pipeline {
            gathering: Gathering::new(config.threads.poll_us),
            spacing: Spacing::default(),
            compression: Compression::default(),
            progress: None,
            config,
            mailbox,
            shards,
            open: None,
            assigned: Vec::new(),
            wakers: Vec::new(),
            conflicts: Vec::new(),
            formed_pool: Vec::new(),
        }
    }

    /// Moves the pipeline out, and leaves an empty one for the same shard.
    pub(super) fn take(&mut self) -> Pipeline {
        std::mem::replace(self, Pipeline::new(self.config.clone(), self.mailbox.clone(), self.shards))
    }
}
