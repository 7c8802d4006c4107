//! One alarm for each group with a deadline, and one task that waits for the first.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use thalweg_io::mutex::lock;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

use super::table::Shared;

/// The times of groups, in ms since 1970.
#[derive(Debug)]
pub(super) struct Clock {
    began: Instant,
    began_ms: u64,
    /// Groups without a broker have none, and use the time of their deadlines throughout.
    of_broker: Option<thalweg::detail::Clock>,
}

impl Clock {
    pub(super) fn new(of_broker: Option<thalweg::detail::Clock>) -> Clock {
        Clock { began: Instant::now(), began_ms: crate::clock::now_ms().cast_unsigned(), of_broker }
    }

    /// The time for deadlines. It never jumps, so it is as wrong as the host's clock was at the start.
    pub(super) fn now_ms(&self) -> u64 {
        self.began_ms + self.began.elapsed().as_millis() as u64
    }

    /// The time to store with offsets and groups.
    pub(super) fn real_ms(&self) -> u64 {
        self.of_broker.as_ref().map_or_else(|| self.now_ms(), |it| it.now_ms().cast_unsigned())
    }

    /// The time by which they expire.
    pub(super) fn expiry_ms(&self) -> u64 {
        self.of_broker.as_ref().map_or_else(|| self.now_ms(), |it| it.expiry_ms().cast_unsigned())
    }
}

/// The alarms of all groups, by time.
#[derive(Debug, Default)]
pub(super) struct Alarms {
    set: Mutex<BTreeSet<(u64, Arc<str>)>>,
    earlier: Notify,
}

impl Alarms {
    fn lock(&self) -> MutexGuard<'_, BTreeSet<(u64, Arc<str>)>> {
        lock(&self.set)
    }

    /// Moves a group's alarm; none removes it.
    pub(super) fn reset(&self, group: &Arc<str>, from_ms: Option<u64>, to_ms: Option<u64>) {
        let mut set = self.lock();
        if let Some(from_ms) = from_ms {
            set.remove(&(from_ms, group.clone()));
        }
        let Some(to_ms) = to_ms else { return };
        let first = set.first().is_none_or(|(first_ms, _)| to_ms < *first_ms);
        set.insert((to_ms, group.clone()));
        if first {
            self.earlier.notify_one();
        }
    }

    /// Takes out the first alarm if its time has come, else tells how long that takes.
    fn pop(&self, now_ms: u64) -> Result<(u64, Arc<str>), Option<Duration>> {
        let mut set = self.lock();
        match set.first() {
            Some((at_ms, _)) if *at_ms <= now_ms => set.pop_first().ok_or(None),
            first => Err(first.map(|(at_ms, _)| Duration::from_millis(at_ms - now_ms))),
        }
    }
}

/// Wakes each group when its time has come, for ever.
pub(super) async fn ring(shared: Arc<Shared>) {
    loop {
        match shared.alarms.pop(shared.clock.now_ms()) {
            Ok((at_ms, group)) => {
                let Some(entry) = shared.find(&group) else { continue };
                shared.settle(&entry, |kept, now_ms| {
                    if kept.alarm_ms == Some(at_ms) {
                        kept.alarm_ms = None;
                    }
                    kept.group.tick(now_ms);
                });
                // Many groups may be due at once, and others want the core too.
                tokio::task::yield_now().await;
            }
            Err(Some(wait)) => {
                // Whichever comes first: then it looks again.
                let _ = timeout(wait, shared.alarms.earlier.notified()).await;
            }
            Err(None) => shared.alarms.earlier.notified().await,
        }
    }
}
