//! One consumer's partitions.
//!
//! A fetch reads only the *active* ones. A partition with nothing to report is *parked*: a task waits for it
//! to change, and then makes it active again.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Unbounded};
use std::time::Duration;

use kafka_protocol::messages::FetchRequest;
use tokio::sync::OwnedSemaphorePermit;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::Instant;

use crate::fetch_sessions::{FetchKey, Wanted};
use crate::partition::{FetchOffsets, Isolation, ReadReplica};

/// More than the largest full request can name.
const PARTITIONS_MAX: usize = 50_000;
const TOPIC_NAME_BYTES_MAX: usize = 249;
/// How often a parked partition is checked for the changes that wake no task: ACLs, the ISR, the log start.
const RECHECK_EVERY: Duration = Duration::from_secs(5);

enum State {
    /// Its position in the order of reading.
    Active(u64),
    Parked(AbortHandle),
}

struct Entry {
    wanted: Wanted,
    /// What the consumer was last told. None after an error or a redirect.
    reported: Option<FetchOffsets>,
    state: State,
}

pub(crate) struct FetchSession {
    pub id: i32,
    pub used_at: Instant,
    isolation: Isolation,
    entries: BTreeMap<FetchKey, Entry>,
    active: BTreeMap<u64, FetchKey>,
    next_position: u64,
    /// Tasks, not futures: the batch that ends a wait is then released even if the consumer has gone.
    watchers: JoinSet<FetchKey>,
    /// The partition that was checked last, and when.
    rechecked: (FetchKey, Instant),
    /// One permit of the cache for each entry.
    permits: OwnedSemaphorePermit,
}

impl FetchSession {
    pub(super) fn new(id: i32, permits: OwnedSemaphorePermit) -> FetchSession {
        let (entries, active, next_position, watchers) = Default::default();
        let (used_at, isolation) = (Instant::now(), Isolation::ReadUncommitted);
        let rechecked = (FetchKey::default(), used_at);
        FetchSession { id, used_at, isolation, entries, active, next_position, watchers, rechecked, permits }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Applies a request's changes. False if they exceed a limit; the session must then be closed.
    pub(super) fn update(&mut self, request: &FetchRequest) -> bool {
        self.used_at = Instant::now();
        self.activate_changed();
        let isolation = Isolation::of_level(request.isolation_level);
        if std::mem::replace(&mut self.isolation, isolation) != isolation {
            Vec::from_iter(self.entries.keys().cloned()).iter().for_each(|key| _ = self.activate(key));
        }
        for wanted in Wanted::all_of(request) {
            let key = wanted.key.clone();
            self.activate(&key);
            match self.entries.get_mut(&key) {
                Some(entry) => entry.wanted = wanted,
                None if key.name.len() > TOPIC_NAME_BYTES_MAX => return false,
                None => {
                    let state = self.enqueue(&key);
                    self.entries.insert(key, Entry { wanted, reported: None, state });
                }
            }
        }
        for topic in &request.forgotten_topics_data {
            for &index in &topic.partitions {
                let key = FetchKey { name: topic.topic.0.clone(), id: topic.topic_id, index };
                self.entries.remove(&key).into_iter().for_each(|entry| self.leave(entry.state));
            }
        }
        self.entries.len() <= PARTITIONS_MAX && self.reserve()
    }

    fn reserve(&mut self) -> bool {
        let (held, needed) = (self.permits.num_permits(), self.entries.len());
        drop(self.permits.split(held.saturating_sub(needed)));
        let more =
            self.permits.semaphore().clone().try_acquire_many_owned(needed.saturating_sub(held) as u32);
        more.map(|more| self.permits.merge(more)).is_ok()
    }

    fn enqueue(&mut self, key: &FetchKey) -> State {
        self.next_position += 1;
        self.active.insert(self.next_position, key.clone());
        State::Active(self.next_position)
    }

    fn leave(&mut self, state: State) {
        match state {
            State::Active(position) => drop(self.active.remove(&position)),
            State::Parked(watcher) => watcher.abort(),
        }
    }

    fn set_state(&mut self, key: &FetchKey, state: State) {
        let entry = self.entries.get_mut(key).expect("the session has the partition");
        let before = std::mem::replace(&mut entry.state, state);
        self.leave(before);
    }

    /// Returns the partition if it was parked.
    fn activate(&mut self, key: &FetchKey) -> Option<Wanted> {
        let wanted = self.entries.get(key).filter(|it| matches!(it.state, State::Parked(_)))?.wanted.clone();
        let state = self.enqueue(key);
        self.set_state(key, state);
        Some(wanted)
    }

    fn activate_changed(&mut self) -> Vec<Wanted> {
        let mut changed = Vec::new();
        while let Some(joined) = self.watchers.try_join_next() {
            changed.extend(joined.ok().and_then(|key| self.activate(&key)));
        }
        changed
    }

    /// Waits until parked partitions have changed, and makes them active. It may be cancelled.
    pub(crate) async fn changed(&mut self) -> Vec<Wanted> {
        while let Some(joined) = self.watchers.join_next().await {
            if let Some(first) = joined.ok().and_then(|key| self.activate(&key)) {
                return std::iter::once(first).chain(self.activate_changed()).collect();
            }
        }
        std::future::pending().await
    }

    /// Checks the share of the partitions that is due, and activates those whose `current` offsets differ.
    pub(crate) fn recheck(&mut self, mut current: impl FnMut(&Wanted) -> Option<FetchOffsets>) {
        let (last, now) = (&self.rechecked.0, Instant::now());
        let share = (now - self.rechecked.1).div_duration_f64(RECHECK_EVERY);
        let all = self.entries.range((Excluded(last), Unbounded)).chain(self.entries.range(..=last));
        let (mut last, mut changed) = (last, Vec::new());
        for (key, entry) in all.take((share * self.entries.len() as f64).ceil() as usize) {
            if matches!(entry.state, State::Parked(_)) && current(&entry.wanted) != entry.reported {
                changed.push(key.clone());
            }
            last = key;
        }
        self.rechecked = (last.clone(), now);
        changed.iter().for_each(|key| _ = self.activate(key));
    }

    /// The partitions to read, in order.
    pub(crate) fn active(&self) -> Vec<Wanted> {
        self.active.values().map(|key| self.entries[key].wanted.clone()).collect()
    }

    /// Takes what a fetch has found in an active partition: none after an error or a redirect. Returns
    /// whether the response must list the partition.
    pub(crate) fn report(
        &mut self,
        key: &FetchKey,
        found: Option<(ReadReplica, FetchOffsets)>,
        has_records: bool,
    ) -> bool {
        let entry = self.entries.get_mut(key).expect("the session has the partition");
        let before = std::mem::replace(&mut entry.reported, found.as_ref().map(|(_, offsets)| *offsets));
        if has_records {
            // It is read last next time, so that a full response starves no partition.
            let state = self.enqueue(key);
            self.set_state(key, state);
            return true;
        }
        let Some((replica, offsets)) = found.filter(|_| before == entry.reported) else { return true };
        if entry.wanted.offset >= offsets.visible_end(self.isolation) {
            let watched = key.clone();
            let watcher = self.watchers.spawn(async move {
                // The next fetch reports an error.
                let _ = replica.changed(offsets).await;
                watched
            });
            self.set_state(key, State::Parked(watcher));
        }
        false
    }
}
