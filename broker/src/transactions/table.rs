//! The transactional ids that this broker coordinates.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use kafka_protocol::ResponseError;
use thalweg_io::mutex::lock;

use crate::catalog::Catalog;
use crate::config::TransactionsConfig;
use crate::groups::{Groups, PENDING};
use crate::metadata::{
    Change, CommitError, Found, IN_USE, Initialize, Journal, JournalError, ProducerIds, View,
};
use crate::producers::{NewestConnection, Stamp};
use crate::topology::{Topology, partition_of};
use crate::transactions::idle::Place;
use crate::transactions::record::{Record, State};
use crate::transactions::usage::{Usage, Weight};

/// What the keys of transactional ids start with.
pub(crate) const KEYS: &str = "txn/";
pub(crate) fn transactional_id_of_key(key: &str) -> Option<&str> {
    key.strip_prefix(KEYS)
}

/// Whether a record of the coordinator's log is one of those that end a transaction.
pub(crate) fn ends_transaction(key: &[u8], value: Option<&[u8]>) -> bool {
    match value {
        Some(value) if key.starts_with(KEYS.as_bytes()) => {
            serde_json::from_slice(value).is_ok_and(|it| Record::ends_transaction(&it))
        }
        Some(_) => false,
        None => key.starts_with(PENDING.as_bytes()),
    }
}

/// The parts of the broker that the coordinator uses.
pub(crate) struct Services {
    pub clock: thalweg::detail::Clock,
    pub metadata: Journal,
    pub topology: Arc<dyn Topology>,
    pub topics: Catalog,
    pub groups: Groups,
    pub producer_ids: ProducerIds,
}

/// The transaction coordinator of a broker.
pub(crate) struct Transactions {
    config: Mutex<TransactionsConfig>,
    /// None unless it is loaded, and one on a single broker.
    partitions: Mutex<Vec<Option<Arc<Partition>>>>,
    pub(super) services: Services,
    is_in_use: AtomicBool,
    /// Each decision to commit holds this for reading, so that a backup can pause them.
    pub(super) commits: Arc<tokio::sync::RwLock<()>>,
    pub(super) usage: Arc<Usage>,
    /// Transactions that were committed, aborted on request, and aborted by their timeout.
    pub(super) outcomes: [AtomicU64; 3],
    /// Idle ids that were forgotten to make room.
    pub(super) evicted: AtomicU64,
}

/// A partition of the coordinator's log, for as long as this broker leads it.
pub(crate) struct Partition {
    pub journal: Journal,
    entries: Mutex<HashMap<Arc<str>, Arc<Entry>>>,
    is_unloaded: AtomicBool,
    usage: Arc<Usage>,
}

/// One transactional id.
pub(crate) struct Entry {
    pub id: Arc<str>,
    /// Held while the record is changed, and while markers are written.
    pub turn: Arc<tokio::sync::Mutex<()>>,
    state: Mutex<Current>,
    usage: Arc<Usage>,
}

#[derive(Default)]
pub(crate) struct Current {
    /// None until it is first stored.
    pub record: Option<Record>,
    /// Rises before and after each round of markers.
    pub number: u64,
    /// That of the group coordinators when the producer last looked for one, if this node knows.
    pub coordinators_version: Option<u64>,
    /// The log does not say yet that the markers were written.
    pub is_unsaved: bool,
    pub is_removed: bool,
    /// Its place among the idle ids. None while a transaction is open.
    pub(super) idle: Option<Place>,
    /// Of the producer's present epoch.
    pub connection: NewestConnection,
    /// The stored start of the last transaction that a sweep found open, and when one first did.
    pub seen_open: Option<(i64, std::time::Instant)>,
    /// The record's `updated_ms` if a sweep found it ahead of the clock, and when one first did.
    pub seen_ahead: Option<(i64, std::time::Instant)>,
}

/// Numbers for stamps. They keep rising when an id is removed and used again.
pub(super) fn next_number() -> u64 {
    static NEXT: AtomicU64 = AtomicU64::new(1);
    NEXT.fetch_add(1, Ordering::Relaxed)
}

impl Transactions {
    /// A coordinator with so many partitions, none of which is loaded.
    pub(crate) fn new(services: Services, partitions: usize, found: &mut Found) -> Arc<Transactions> {
        let is_in_use = !services.metadata.adopt(found, &[IN_USE]).is_empty();
        let transactions = Arc::new(Transactions {
            config: Mutex::default(),
            partitions: Mutex::new(vec![None; partitions]),
            services,
            is_in_use: is_in_use.into(),
            commits: Arc::default(),
            usage: Arc::default(),
            outcomes: Default::default(),
            evicted: AtomicU64::new(0),
        });
        transactions.services.metadata.subscribe(&transactions);
        transactions
    }

    pub(crate) fn configure(&self, config: TransactionsConfig) {
        *lock(&self.config) = config;
    }

    pub(crate) fn config(&self) -> TransactionsConfig {
        *lock(&self.config)
    }

    /// Whether any partition may have transactions.
    pub(crate) fn is_in_use(&self) -> bool {
        self.is_in_use.load(Ordering::Acquire)
    }

    pub(super) async fn start_using(&self) -> Result<(), CommitError> {
        if !self.is_in_use() {
            self.services.metadata.execute(Initialize::new(IN_USE, "", &true)).await?;
        }
        Ok(())
    }

    /// Takes over the ids of a partition, unless its leadership has ended meanwhile.
    pub(crate) fn load(&self, index: usize, journal: Journal, found: &mut Found) -> Result<(), JournalError> {
        let (entries, is_unloaded, usage) = (Mutex::default(), false.into(), self.usage.clone());
        let partition = Partition { journal, entries, is_unloaded, usage };
        let now_ms = self.services.clock.now_ms();
        for (id, record) in found.take::<Record>(KEYS)? {
            let connection = (record.state == State::Ongoing).then(NewestConnection::unknown);
            let (entry, idle_ms) = (partition.find_or_add(&id), now_ms.saturating_sub(record.updated_ms));
            entry.set_aged(Some(record), idle_ms).connection = connection.unwrap_or_default();
        }
        let mut partitions = lock(&self.partitions);
        if !partition.journal.has_ended() {
            partitions[index] = Some(Arc::new(partition));
        }
        Ok(())
    }

    pub(crate) fn unload(&self, index: usize) {
        if let Some(partition) = lock(&self.partitions)[index].take() {
            partition.is_unloaded.store(true, Ordering::Relaxed);
        }
    }

    /// Ends the tasks that write markers. The next start repeats their work.
    pub(crate) fn close(&self) {
        (0..self.partitions().len()).for_each(|index| self.unload(index));
    }

    pub(crate) fn partitions(&self) -> Vec<Result<Arc<Partition>, ResponseError>> {
        let all = lock(&self.partitions).clone().into_iter().enumerate();
        all.map(|(index, it)| it.ok_or_else(|| self.services.topology.coordinator_error(index))).collect()
    }

    /// The partition of an id, if this broker coordinates it.
    pub(crate) fn partition(&self, id: &str) -> Result<Arc<Partition>, ResponseError> {
        let partitions = lock(&self.partitions);
        let index = partition_of(id) % partitions.len();
        let served = partitions[index].clone().filter(|it| !it.journal.is_deposed());
        served.ok_or_else(|| self.services.topology.coordinator_error(index))
    }
}

impl View for Transactions {
    fn apply(&self, changes: &[Change]) -> Result<(), JournalError> {
        if changes.iter().any(|change| change.key == IN_USE) {
            self.is_in_use.store(true, Ordering::Release);
        }
        Ok(())
    }
}

impl Partition {
    pub(super) fn is_unloaded(&self) -> bool {
        self.is_unloaded.load(Ordering::Relaxed)
    }

    pub(super) fn stamp(&self, number: u64) -> Stamp {
        Stamp { coordinator_epoch: self.journal.epoch(), number }
    }

    pub(crate) fn entries(&self) -> Vec<Arc<Entry>> {
        lock(&self.entries).values().cloned().collect()
    }

    pub(crate) fn find(&self, id: &str) -> Option<Arc<Entry>> {
        lock(&self.entries).get(id).cloned()
    }

    pub(super) fn find_or_add(&self, id: &str) -> Arc<Entry> {
        let new = |id: &Arc<str>| {
            let state = Mutex::new(Current { number: next_number(), ..Current::default() });
            Arc::new(Entry { id: id.clone(), turn: Arc::default(), state, usage: self.usage.clone() })
        };
        lock(&self.entries).entry(id.into()).or_insert_with_key(new).clone()
    }

    /// Stores an id's record, or deletes the id. The caller has the entry's turn.
    pub(super) async fn write(&self, entry: &Entry, record: Option<Record>) -> Result<(), CommitError> {
        let key = format!("{KEYS}{}", entry.id);
        let change = record.as_ref().map_or_else(|| Change::delete(&key), |record| Change::put(&key, record));
        match record.as_ref().is_some_and(Record::ends_transaction) {
            true => self.journal.store_urgent(vec![change]).await?,
            false => self.journal.store(vec![change]).await?,
        }
        if record.is_none() {
            self.remove(entry);
        }
        entry.set(record).is_unsaved = false;
        Ok(())
    }

    pub(super) fn remove(&self, entry: &Entry) {
        entry.lock().is_removed = true;
        lock(&self.entries).remove(&entry.id);
    }
}

impl Entry {
    pub(crate) fn lock(&self) -> MutexGuard<'_, Current> {
        lock(&self.state)
    }

    pub(super) fn weight(&self) -> Weight {
        Weight::of(&self.id, self.lock().record.as_ref())
    }

    pub(super) fn set(&self, record: Option<Record>) -> MutexGuard<'_, Current> {
        self.set_aged(record, 0)
    }

    fn set_aged(&self, record: Option<Record>, age_ms: i64) -> MutexGuard<'_, Current> {
        self.usage.replace(self.weight(), Weight::of(&self.id, record.as_ref()));
        let mut current = self.lock();
        if let Some(before) = &current.record {
            let is_legal = record.as_ref().map_or(!before.state.is_open(), |next| before.allows(next));
            assert!(is_legal, "transactional id {:?} changes from {before:?} to {record:?}", self.id);
            if record.as_ref().is_none_or(|next| next.producer != before.producer) {
                current.connection = NewestConnection::default();
            }
        }
        let is_idle = record.as_ref().is_some_and(|it| !it.state.is_open());
        self.usage.idle.remove(current.idle);
        current.idle = is_idle.then(|| self.usage.idle.insert(self.id.clone(), age_ms));
        current.record = record;
        current
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        self.usage.replace(self.weight(), Weight::default());
        self.usage.idle.remove(self.lock().idle);
    }
}
