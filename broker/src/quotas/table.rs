//! The quotas that are set. They are changed in the metadata log first.

use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, RwLock, RwLockReadGuard};
use std::time::Instant;

use thalweg_io::mutex::{lock, unpoisoned};

use super::bucket::{Bucket, Buckets};
use super::entity::{Entity, KEYS, Part, Rate};
use crate::metadata::{Change, Found, Journal, JournalError, View};
use crate::metrics::Counter;
use crate::session::Identity;

/// An entity's quotas, by [`Rate`].
pub(super) type Rates = [Option<NonZeroU64>; 2];

/// The pauses that one kind of quota has caused.
#[derive(Debug, Default)]
pub(crate) struct Throttled {
    pub requests: Counter,
    pub ms: Counter,
}

pub(crate) struct Quotas {
    pub(super) journal: Journal,
    entities: RwLock<BTreeMap<Entity, Rates>>,
    /// 0 while no quota is set. Otherwise it differs after each change.
    version: AtomicU64,
    changes: AtomicU64,
    buckets: Mutex<Buckets>,
    throttled: [Throttled; 2],
}

impl Quotas {
    pub(crate) fn open(journal: Journal, found: &mut Found) -> Result<Arc<Quotas>, JournalError> {
        let quotas = Quotas {
            journal,
            entities: RwLock::default(),
            version: AtomicU64::new(0),
            changes: AtomicU64::new(0),
            buckets: Mutex::default(),

            throttled: Default::default(),
        };
        quotas.apply(&quotas.journal.adopt(found, &[KEYS]))?;
        let quotas = Arc::new(quotas);
        quotas.journal.subscribe(&quotas);
        Ok(quotas)
    }

    pub(super) fn set(&self, entity: Entity, rate: Rate, value: Option<NonZeroU64>) {
        let mut entities = unpoisoned(self.entities.write());
        let mut rates = entities.remove(&entity).unwrap_or_default();
        rates[rate as usize] = value;
        if rates != Rates::default() {
            entities.insert(entity, rates);
        }
        let changes = self.changes.fetch_add(1, Ordering::Relaxed) + 1;
        self.version.store(if entities.is_empty() { 0 } else { changes }, Ordering::Relaxed);
    }

    pub(super) fn entities(&self) -> RwLockReadGuard<'_, BTreeMap<Entity, Rates>> {
        unpoisoned(self.entities.read())
    }

    pub(crate) fn entity_count(&self) -> usize {
        self.entities().len()
    }

    pub(super) fn version(&self) -> u64 {
        self.version.load(Ordering::Relaxed)
    }

    pub(crate) fn throttled(&self, rate: Rate) -> &Throttled {
        &self.throttled[rate as usize]
    }

    /// The bucket that a client's bytes go into, if a quota applies to it.
    pub(super) fn bucket(&self, rate: Rate, user: &Identity, client_id: &str) -> Option<Arc<Bucket>> {
        let (entity, limit) = {
            let entities = self.entities();
            Entity::candidates(user, client_id)
                .find_map(|entity| entities.get(&entity)?[rate as usize].map(|limit| (entity, limit)))?
        };
        let user = (entity.user != Part::Absent).then_some(&user.principal);
        let client_id = (entity.client_id != Part::Absent).then_some(client_id);
        let mut buckets = lock(&self.buckets);
        Some(buckets.of((rate, user, client_id), limit, Instant::now()))
    }
}

impl View for Quotas {
    fn apply(&self, changes: &[Change]) -> Result<(), JournalError> {
        for change in changes {
            let Some(key) = change.key.strip_prefix(KEYS) else { continue };
            let (entity, rate) = Entity::parse_key(key).map_err(|reason| change.malformed(reason))?;
            self.set(entity, rate, change.parse()?);
        }
        Ok(())
    }
}
