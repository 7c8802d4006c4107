//! A leader reads its whole log before a follower deletes its own copy in favour of it.

use std::collections::BTreeSet;

use thalweg::{FetchError, FetchOptions, Offset};

use crate::replication::context::{Completion, Context};
use crate::replication::frame::Address;
use crate::replication::stream::Source;

#[derive(Default)]
pub(super) struct Verification {
    /// The followers that wait for the result. A read is in flight while there are any.
    waiting: BTreeSet<Address>,
    /// It stays at a read that has failed, so that the next attempt fails early.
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
        let (replica, next) = (source.replica.clone(), self.next);
        let options = FetchOptions { bytes_max: context.config.read_bytes, ..FetchOptions::default() };
        context.spawn(source.key, source.epoch, async move {
            // What has left the disk is in the object store, which all replicas share.
            let from = replica.describe().await.map_or(next, |info| next.max(info.log_start));
            Completion::Verified(match replica.fetch(from, options).await {
                Err(FetchError::BelowLogStart { log_start, .. }) => Ok(log_start),
                result => result.map(|fetched| fetched.next),
            })
        });
    }

    /// Takes where a read has ended, or none if it has failed. After the last, returns who has waited.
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
