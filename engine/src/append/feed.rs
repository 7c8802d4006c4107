//! Hands the replicas' part of a commit group to the shard's feeds, as its write starts.

use crate::append::formed::Formed;
use crate::mailbox::feed::{FeedItem, FeedSender};
use crate::record::{BatchHeader, BatchView, unpack};
use crate::state::State;
use crate::wal::group::Placed;
use crate::wal::replica::ReplicaControl;

/// The group must be in the tail cache.
pub(super) fn send_to_feeds(state: &mut State, formed: &Formed) {
    state.feeds.retain(FeedSender::has_consumer);
    if state.feeds.is_empty() {
        return;
    }
    let truncation = |control: &ReplicaControl| match *control {
        ReplicaControl::Truncate { partition, end } => Some((partition, end)),
        ReplicaControl::Replicate { .. } => None,
    };
    let truncations: Vec<_> = formed.replica_controls.iter().filter_map(truncation).collect();
    let is_replica = |placed: &&Placed| {
        state.partitions.get(placed.partition).is_some_and(|partition| partition.replica.is_some())
    };
    let places = formed.placed.iter().filter(is_replica).map(|placed| (placed.position, placed.len as usize));
    let mut batches = Vec::new();
    for bytes in state.cache.lend(places) {
        match BatchHeader::read(&bytes) {
            Ok(unit) if unit.is_unit() => batches.extend(unpack(&unit, &bytes).unwrap_or_default()),
            Ok(header) => batches.push(BatchView::checked(header, bytes)),
            Err(_) => {}
        }
    }
    if !truncations.is_empty() || !batches.is_empty() {
        let group = FeedItem::Group { truncations, batches };
        state.feeds.iter().for_each(|feed| feed.send(group.clone()));
    }
}
