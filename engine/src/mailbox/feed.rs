//! The bounded queue through which a shard hands its commit groups to a [`Feed`](crate::internal::Feed).

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Waker};

use thalweg_io::fork::Origin;
use thalweg_io::mutex::lock;

use crate::ids::{Offset, PartitionId};
use crate::record::BatchView;

/// The bytes charged for a queued item, and for each batch and truncation in it, on top of the batch data.
const OVERHEAD_BYTES: u64 = 128;

/// What a [`Feed`](crate::internal::Feed) delivers.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum FeedItem {
    /// The replicas' part of a commit group whose write has started. It is not durable yet.
    #[non_exhaustive]
    Group {
        /// Partitions and their new ends. They apply before the batches.
        truncations: Vec<(PartitionId, Offset)>,
        /// In order of partition, then of offset.
        batches: Vec<BatchView>,
    },
    /// The queue was full, and groups were left out here. The consumer catches up with
    /// [`Replica::fetch`](crate::Replica::fetch).
    Overflow,
}

impl FeedItem {
    fn bytes(&self) -> u64 {
        let FeedItem::Group { truncations, batches } = self else { return 0 };
        let bytes: u64 = batches.iter().map(|batch| u64::from(batch.header().len)).sum();
        bytes + OVERHEAD_BYTES * (1 + truncations.len() + batches.len()) as u64
    }
}

#[derive(Default)]
struct Queued {
    items: VecDeque<FeedItem>,
    bytes: u64,
    waker: Option<Waker>,
    is_closed: bool,
}

/// Shared by one shard and one consumer.
pub(crate) struct FeedQueue {
    queued: Mutex<Queued>,
    bytes_max: u64,
    origin: Origin,
}

impl FeedQueue {
    pub(crate) fn new(bytes_max: u64) -> Arc<FeedQueue> {
        Arc::new(FeedQueue { queued: Mutex::default(), bytes_max, origin: Origin::current() })
    }

    fn lock(&self) -> MutexGuard<'_, Queued> {
        // Nothing panics while it holds the lock.
        lock(&self.queued)
    }

    fn change(&self, change: impl FnOnce(&mut Queued)) {
        let mut queued = self.lock();
        change(&mut queued);
        let waker = queued.waker.take();
        drop(queued);
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// The next item; none once the shard has ended.
    pub(crate) fn poll(&self, context: &mut Context<'_>) -> Poll<Option<FeedItem>> {
        if self.origin.is_inherited() {
            return Poll::Ready(None);
        }
        let mut queued = self.lock();
        let item = queued.items.pop_front();
        queued.bytes -= item.as_ref().map_or(0, FeedItem::bytes);
        if item.is_none() && !queued.is_closed {
            queued.waker = Some(context.waker().clone());
            return Poll::Pending;
        }
        Poll::Ready(item)
    }
}

/// The shard's end of a feed. Dropping it ends the feed.
pub(crate) struct FeedSender(pub Arc<FeedQueue>);

impl FeedSender {
    pub(crate) fn has_consumer(&self) -> bool {
        Arc::strong_count(&self.0) > 1
    }

    /// Queues a group, or an overflow in its place. An empty queue takes a group of any size.
    pub(crate) fn send(&self, group: FeedItem) {
        let bytes = group.bytes();
        self.0.change(|queued| {
            if queued.bytes == 0 || queued.bytes + bytes <= self.0.bytes_max {
                queued.bytes += bytes;
                queued.items.push_back(group);
            } else if !matches!(queued.items.back(), Some(FeedItem::Overflow)) {
                queued.items.push_back(FeedItem::Overflow);
            }
        });
    }
}

impl Drop for FeedSender {
    fn drop(&mut self) {
        self.0.change(|queued| queued.is_closed = true);
    }
}
