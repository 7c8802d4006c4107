//! The rule for every fetch response: below the visible end, a partition advances.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::{Fetched, Isolation};
use crate::world::store;

/// A fetch that takes this long may have given up on memory, or on a search for markers.
const GIVEN_UP_AFTER: Duration = Duration::from_secs(2);
/// The retries of a read from the object store are closer together than this.
const STORE_RETRY: Duration = Duration::from_secs(10);

/// A partition on a node.
pub(super) type Source = (i32, String, i32);

struct Stall {
    position: (i64, Isolation),
    /// When a response showed more records. They may have arrived after that fetch had read the partition.
    since: Instant,
    /// The later responses without them.
    responses: usize,
}

/// The partitions that a consumer knows to have more records than it got.
#[derive(Default)]
pub(super) struct Progress(BTreeMap<Source, Stall>);

impl Progress {
    /// Takes a partition's part of the response to a request that was `sent` then: none if a session has left
    /// it out. Of so many `partitions`, each gets its turn to be the first, and must then advance.
    pub(super) fn check(
        &mut self,
        source: Source,
        position @ (from, isolation): (i64, Isolation),
        fetched: Option<&Fetched>,
        (sent, partitions): (Instant, usize),
    ) {
        let known = self.0.remove(&source).filter(|stall| stall.position == position);
        let is_stalled = fetched.map_or(known.is_some(), |it| {
            it.next == from && from < it.visible_end(isolation) && it.preferred_replica.is_none()
        });
        if !is_stalled {
            return;
        }
        let mut stall = known.unwrap_or(Stall { position, since: Instant::now(), responses: 0 });
        if sent.elapsed() >= GIVEN_UP_AFTER || store::was_read_within(STORE_RETRY) {
            stall.responses = 0;
        } else if sent >= stall.since {
            stall.responses += 1;
        }
        assert!(stall.responses < partitions, "{source:?} does not advance from {position:?}: {fetched:?}");
        self.0.insert(source, stall);
    }

    /// After an error, the node's next response may come from another leader epoch.
    pub(super) fn forget(&mut self, source: &Source) {
        self.0.remove(source);
    }
}
