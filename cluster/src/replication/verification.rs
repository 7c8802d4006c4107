//! A leader reads its whole log before a follower deletes its own copy in favour of it.

use std::collections::BTreeSet;

use thalweg::{FetchError, FetchOptions, Offset, Replica};

use crate::replication::context::{Completion, Context};
use crate::replication::frame::Address;
use crate::replication::stream::Source;

/// Reads about `bytes_max` from `next` on, which checks the checksums. Returns where the read has ended.
pub(super) async fn read_on(replica: &Replica, next: Offset, bytes_max: u32) -> Result<Offset, FetchError> {
    // What has left the disk is in the object store, which all replicas share.
    let from = replica.describe().await.map_or(next, |info| next.max(info.log_start));
    match replica.fetch(from, FetchOptions { bytes_max, ..FetchOptions::default() }).await {
        Err(FetchError::BelowLogStart { log_start, .. }) => Ok(log_start),
        result => result.map(|fetched| fetched.next),
    }
}

#[derive(Default)]
pub(super) struct Verification {
    /// The followers that wait for the result. A read is in flight while there are any.
    waiting: BTreeSet<Address>,
    /// The next offset to read. A failed read does not advance it, so that the next attempt fails early.
    next: Offset,
    end: Offset,
}

impl Verification {
    /// Verifies the records before `flushed`, unless a verification is running.
    pub(super) fn request(
        &mut self,
        context: &mut Context,
        source: &Source,
        follower: Address,
        flushed: Offset,
    ) {
        if self.waiting.is_empty() {
            self.end = flushed;
            self.read(context, source);
        }
        self.waiting.insert(follower);
    }

    fn read(&self, context: &mut Context, source: &Source) {
        let (replica, next, bytes_max) = (source.replica.clone(), self.next, context.config.read_bytes);
        context.spawn(source.key, source.epoch, async move {
            let result = read_on(&replica, next, bytes_max).await;
            let log_start = replica.describe().await.map_or(Offset(0), |info| info.log_start);
            Completion::Verified { result, log_start }
        });
    }

    /// Handles the end offset of a read, or none if it has failed. After the last read, returns the followers
    /// that wait for the result.
    pub(super) fn finish_read(
        &mut self,
        context: &mut Context,
        source: &Source,
        next: Option<Offset>,
    ) -> BTreeSet<Address> {
        match next {
            Some(next) if next < self.end => {
                self.next = next;
                self.read(context, source);
                return BTreeSet::new();
            }
            Some(_) => self.next = Offset(0),
            None => {}
        }
        std::mem::take(&mut self.waiting)
    }
}
