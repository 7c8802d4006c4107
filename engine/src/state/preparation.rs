//! How far a shard is with [`Log::prepare`](crate::Log::prepare).

use std::sync::Arc;

use crate::mailbox::prepare::{PrepareError, PrepareReply};

#[derive(Default)]
pub(crate) struct Preparation {
    /// The calls that wait. They share one task.
    pub replies: Vec<Arc<PrepareReply>>,
    /// Why a WAL file could not be added or filled for them.
    pub error: Option<PrepareError>,
    /// Whether a call has succeeded. The shard then completes its ring again whenever it is idle.
    pub keeps_ring: bool,
}

impl Preparation {
    /// Whether a call waits for the WAL files.
    pub(crate) fn is_running(&self) -> bool {
        !self.replies.is_empty() && self.error.is_none()
    }

    /// Records that a WAL file could not be added or filled. Only a new call tries again.
    pub(crate) fn fail(&mut self, error: PrepareError) {
        self.keeps_ring = false;
        if self.is_running() {
            self.error = Some(error);
        }
    }

    /// Responds to the calls that wait.
    pub(crate) fn end(&mut self, result: &Result<(), PrepareError>) {
        (self.keeps_ring, self.error) = (result.is_ok(), None);
        self.replies.drain(..).for_each(|reply| reply.respond(result.clone()));
    }
}
