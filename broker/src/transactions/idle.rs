//! The transactional ids without an open transaction, in the order in which a full broker forgets them.

use std::collections::BTreeMap;
use std::ops::Bound::{self, Excluded, Unbounded};
use std::sync::{Arc, Mutex};
use std::time::Instant;

use thalweg_io::mutex::lock;

/// When an id became idle, and a serial number. The time is monotonic, in ms since the queue was made: after
/// a wall clock that was ahead, the newest ids would be forgotten first.
pub(super) type Place = (i64, u64);

#[derive(Debug, Default)]
struct Queue {
    ids: BTreeMap<Place, Arc<str>>,
    serial: u64,
}

#[derive(Debug)]
pub(super) struct IdleIds {
    started: Instant,
    queue: Mutex<Queue>,
}

impl Default for IdleIds {
    fn default() -> IdleIds {
        IdleIds { started: Instant::now(), queue: Mutex::default() }
    }
}

impl IdleIds {
    /// Adds an id that has been idle for `idle_ms` already.
    pub(super) fn insert(&self, id: Arc<str>, idle_ms: i64) -> Place {
        let mut queue = lock(&self.queue);
        queue.serial += 1;
        let place = (self.started.elapsed().as_millis() as i64 - idle_ms.max(0), queue.serial);
        queue.ids.insert(place, id);
        place
    }

    pub(super) fn remove(&self, place: Option<Place>) {
        if let Some(place) = place {
            lock(&self.queue).ids.remove(&place);
        }
    }

    /// The ids, the longest idle first. It holds no lock between them.
    pub(super) fn oldest_first(&self) -> impl Iterator<Item = (Place, Arc<str>)> {
        let after = |start: Bound<Place>| {
            let queue = lock(&self.queue);
            queue.ids.range::<Place, _>((start, Unbounded)).next().map(|(place, id)| (*place, id.clone()))
        };
        std::iter::successors(after(Unbounded), move |(place, _)| after(Excluded(*place)))
    }
}
