//! The batches that the engine is writing, from the shards on which a replicator has led a partition.

use std::collections::BTreeSet;
use std::future::ready;
use std::task::{Context, Poll};

use futures_util::stream::{BoxStream, SelectAll};
use futures_util::{FutureExt, StreamExt};
use thalweg::Log;
use thalweg::internal::{FeedItem, LogExt};

#[derive(Default)]
pub(super) struct Feeds {
    shards: BTreeSet<usize>,
    items: SelectAll<BoxStream<'static, FeedItem>>,
}

impl Feeds {
    /// Returns whether the shard is new. Writes may overtake the subscription, so it starts with an overflow.
    pub(super) fn subscribe(&mut self, log: &Log, shard: usize, bytes_max: u64) -> bool {
        let is_new = self.shards.insert(shard);
        if is_new && let Some(mut feed) = log.feed(shard, bytes_max) {
            let subscribing = async move {
                feed.subscribed().await;
                ready(FeedItem::Overflow).into_stream().chain(feed)
            };
            self.items.push(subscribing.flatten_stream().boxed());
        }
        is_new
    }

    pub(super) fn take(&mut self, waker: &mut Context<'_>) -> Option<FeedItem> {
        if let Poll::Ready(item) = self.items.poll_next_unpin(waker) { item } else { None }
    }
}
